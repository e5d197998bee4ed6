"""What the commands say of a name that nobody knows, and before a download."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest.mock import MagicMock

import pytest

from dcnr.cli.hub import with_hub
from dcnr.cli.planning.memory import fitting
from dcnr.compute.formats import hub
from dcnr.errors import Unavailable, UnknownName
from dcnr.model.recipe.recipe import FEATURES
from dcnr.model.templates import gpt
from tests.cli.test_nodes import node


@pytest.mark.parametrize("kind", [Unavailable, UnknownName])
def test_a_mistyped_path_is_not_reported_as_a_problem_of_the_hub(
    monkeypatch: pytest.MonkeyPatch, kind: type[Exception]
) -> None:
    def find(*_: Any) -> None:
        raise kind("huggingface.co cannot be reached")

    monkeypatch.setattr(hub, "find", find)
    net = MagicMock()
    net.sessions.return_value = net.networks.return_value = []
    net.named_release.return_value = None
    with pytest.raises(kind, match=r"^there is no file, model or release 'models/gpt', and huggingface\.co cannot"):
        with_hub(net, "models/gpt", yes=True)


def test_the_memory_to_train_is_named_once_and_is_what_decides() -> None:
    definition = gpt(layers=2).definition()
    pnode = node()
    pnode = replace(pnode, capabilities=replace(pnode.capabilities, features=tuple(FEATURES)))

    def to_train(free_mib: float) -> str:
        return fitting(definition, [replace(pnode, memory_free_bytes=int(free_mib * 2**20))])["to train all weights"]

    need, refusal = to_train(1).split(" MiB with AdamW; ")
    assert refusal.startswith("no: the connected PNodes have 1.0 MiB")
    assert "; no: " in to_train(float(need) - 0.1)
    assert to_train(float(need) + 0.1).endswith("; the connected PNodes have that")


def test_lora_fits_where_training_all_weights_does_not() -> None:
    pnode = node()
    offers = replace(pnode.capabilities, features=tuple(FEATURES), contributing_class="k")
    found = fitting(
        gpt(layers=4, dim=512).definition(), [replace(pnode, capabilities=offers, memory_free_bytes=200 << 20)]
    )
    assert "; no: " in found["to train all weights"]
    assert found["to train with --lora"].endswith("; the connected PNodes have that")
