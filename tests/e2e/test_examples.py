"""Every example, on one, two and three real PNodes: the bits are those of one process, and the pictures are told apart."""

from __future__ import annotations

import contextlib
import hashlib
import io
import re
import runpy
from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import dcnr
from dcnr.client.blocking import Client
from dcnr.compute.oracle import Trainer
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import Recipe
from dcnr.orchestrator.placement.problem import own_optimizers
from dcnr.protocol.session.events import Placed
from dcnr.protocol.session.record import Record
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.waiting import until

pytestmark = pytest.mark.trial


EXAMPLES = Path(__file__).parents[2] / "examples"
Columns = dict[str, np.ndarray[Any, Any]]


@pytest.fixture(scope="module")
def local(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    with LocalNetwork(tmp_path_factory.mktemp("network"), 1, 1) as network:
        yield network


MEMORY_BYTES = 280_000
"""Of each PNode for the smallest examples, which would lie on one otherwise: a window of microbatches then needs more."""


@pytest.fixture(scope="module")
def small(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    with LocalNetwork(tmp_path_factory.mktemp("small"), 2, 1, memory_bytes=MEMORY_BYTES) as network:
        yield network


def tokens(vocabulary: int, context: int, rows: int = 40) -> Columns:
    drawn = np.random.default_rng(0).integers(0, vocabulary, (rows, context + 1))
    return {"tokens": drawn[:, :-1].copy(), "targets": drawn[:, 1:].copy()}


def floats(rows: int = 900, **columns: tuple[int, ...] | int) -> Columns:
    """Normal values of a shape, or classes below a number."""
    random = np.random.default_rng(0)
    return {
        name: random.integers(0, shape, rows)
        if isinstance(shape, int)
        else random.normal(size=(rows, *shape)).astype("float32")
        for name, shape in columns.items()
    }


SMALL = ("digits", "mlp", "branching")
LARGEST = "published-small"
RECIPE = Recipe(steps=2, checkpoint_every=0, seed=5)
LEAN = replace(RECIPE, weight_gradients="microbatch")
"""For the smallest examples: MEMORY_BYTES counts on what it needs."""
# The two largest take most of the time, and are computed once. Most of mlp is its middle layer, so that nothing spreads it over three.
CASES: dict[str, tuple[Columns, Recipe, tuple[int, ...]]] = {
    "digits": (floats(x=(64,), y=10), replace(LEAN, batch_size=256, microbatches=4), (1, 2, 3)),
    "mlp": (floats(x=(4,), y=(1,)), replace(LEAN, batch_size=848, microbatches=4), (1, 2)),
    "branching": (
        floats(x=(8,), y=(4,), label=5),
        replace(LEAN, batch_size=152, microbatches=2, optimizer=dcnr.AdamW(lr=1e-2)),
        (1, 2, 3),
    ),
    "llama": (tokens(1024, 64), replace(RECIPE, batch_size=4, microbatches=2, optimizer=dcnr.Muon(lr=1e-2)), (1, 2, 3)),
    "gpt-demo": (tokens(1024, 128), replace(RECIPE, batch_size=2, microbatches=2), (2,)),
    LARGEST: (tokens(10_000, 128), replace(RECIPE, steps=1, batch_size=2, microbatches=2), (3,)),
}


@cache
def one_process(name: str) -> tuple[dict[int, float], dict[str, str]]:
    """Losses by step, and the hash of every VNode's last state."""
    columns, recipe, _ = CASES[name]
    oracle = Trainer(dcnr.load(EXAMPLES / f"{name}.yaml"), recipe, columns)
    losses = {result.step: result.loss for result in oracle.run(recipe.steps)}
    return losses, {vnode: hashlib.sha256(data).hexdigest() for vnode, data in oracle.state_objects().items()}


def only(network: LocalNetwork, client: Client, count: int) -> None:
    """Wait until that many PNodes are here and host nothing; counts must grow from test to test."""
    assert len(network.pnodes) <= count
    while len(network.pnodes) < count:
        network.start_pnode()
    until(lambda: sum(node.colour == "green" and not node.vnodes for node in client.nodes()) >= count)


@pytest.mark.parametrize("count", [1, 2, 3])
def test_examples_have_the_bits_of_one_process(local: LocalNetwork, small: LocalNetwork, count: int) -> None:
    compare_with_one_process(local, small, count, [name for name in CASES if name != LARGEST])


@pytest.mark.trial(long=True)
def test_the_largest_example_has_the_bits_of_one_process(local: LocalNetwork, small: LocalNetwork) -> None:
    compare_with_one_process(local, small, 3, [LARGEST])


def compare_with_one_process(local: LocalNetwork, small: LocalNetwork, count: int, names: list[str]) -> None:
    for name in names:
        columns, recipe, counts = CASES[name]
        if count not in counts:
            continue
        network = small if name in SMALL and count > 1 else local
        with dcnr.connect(network.address) as client:
            only(network, client, count)
            run = client.train(
                dcnr.load(EXAMPLES / f"{name}.yaml"),
                data=columns,
                steps=recipe.steps,
                batch_size=recipe.batch_size,
                microbatches=recipe.microbatches,
                optimizer=recipe.optimizer,
                checkpoint_every=recipe.checkpoint_every,
                weight_gradients=recipe.weight_gradients,
                seed=recipe.seed,
            )
            placed = [event for event in run if isinstance(event, Placed)]
            files = run.files()
            manifest = run.manifest(files)
        assert [len(set(event.vnodes.values())) for event in placed] == [count], name
        chosen = own_optimizers(analyse(dcnr.load(EXAMPLES / f"{name}.yaml").definition()))
        assert Record.from_bytes(files.record).recipe == recipe.recorded(chosen)
        losses, hashes = one_process(name)
        assert run.losses == losses, name
        assert {vnode: state.sha256 for vnode, state in manifest.states.items()} == hashes, name


def test_text_comes_from_a_network_that_declares_no_output(local: LocalNetwork, tmp_path: Path) -> None:
    """Its heads are one attention in training, its logits exist only where they are asked for."""
    model = dcnr.templates.preset("published-small", layers=1, dim=32, heads=2, vocab=300, context=16)
    text = tmp_path / "text.txt"
    text.write_text("".join(f"def function_{i % 7}(x):\n    return x + {i % 11}\n\n" for i in range(500)))
    while len(local.pnodes) < 2:
        local.start_pnode()
    with dcnr.connect(local.address) as client:
        run = client.train(
            model,
            data=text,
            tokenizer="bytes",
            steps=4,
            batch_size=4,
            microbatches=2,
            checkpoint_every=2,
            eval_every=2,
        )
        kinds = [type(event).__name__ for event in run]
        assert "Evaluated" in kinds
        assert any("".join(run.generate("def ", max_tokens=8, seed=seed)) for seed in range(4)), "one may end at once"
        logits = client.forward(model, {"tokens": np.zeros((2, 16), np.int64)})["loss"]
        assert logits.shape == (2, 16, 300)
        weights = run.state_dict(as_torch=True)
        module = model.to_torch()
        module.load_state_dict(weights)
        assert "block_0_attention_head_2.q.weight" in weights


def printed_by(example: str) -> str:
    """What an example prints. It runs in this process, whose servers have loaded torch."""
    printed = io.StringIO()
    with contextlib.redirect_stdout(printed):
        runpy.run_path(str(EXAMPLES / example), run_name="__main__")
    return printed.getvalue()


def accuracy(printed: str) -> float:
    found = re.search(r"accuracy on \d+ digits not seen: ([\d.]+) %", printed)
    assert found is not None, printed
    return float(found.group(1))


def test_digits_are_told_apart() -> None:
    pytest.importorskip("sklearn")
    assert accuracy(printed_by("digits.py")) > 95


@pytest.mark.trial(long=True)
def test_convolutions_on_three_pnodes_tell_digits_apart_better() -> None:
    pytest.importorskip("sklearn")
    printed = printed_by("images.py")
    hosted = re.findall(r"^PNode \w+ has (.+)$", printed, re.MULTILINE)
    # Two convolutions have 95 % of the FLOPs. Whether a third stage is worth its link depends on the measured speeds.
    large = [{"conv2d_2", "conv2d_3"} & set(vnodes.split(", ")) for vnodes in hosted]
    assert sorted(map(len, large)) in ([1, 1], [0, 1, 1]), printed
    assert sorted(vnode for vnodes in hosted for vnode in vnodes.split(", ") if "conv" in vnode) == [
        "conv2d",
        "conv2d_2",
        "conv2d_3",
    ]
    assert accuracy(printed) > 97


@pytest.mark.trial(long=True)
def test_a_sweep_plots_three_learning_rates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("matplotlib")
    monkeypatch.chdir(tmp_path)
    found = dict(re.findall(r"learning rate (\S+): mean loss of the last 20 steps (\S+)", printed_by("sweep.py")))
    assert found.keys() == {"0.001", "0.03", "1"}
    assert min(found, key=lambda rate: float(found[rate])) == "0.03"
    assert (tmp_path / "sweep.png").read_bytes().startswith(b"\x89PNG")
