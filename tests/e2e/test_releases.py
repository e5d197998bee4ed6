"""From weights that somebody else has trained to a release of one's own, and back out."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest

import dcnr
from dcnr.cli.verification.session import collect, recompute
from dcnr.ids import VNodeId
from dcnr.model import state_format
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import TRAINING, as_written, rewritten
from dcnr.protocol.session.events import PNodeLost
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import WEIGHTS, release_in
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.following import ENDLESS, Following
from tests.e2e.processes import hosts

pytestmark = pytest.mark.trial


MODEL = dcnr.templates.gpt(layers=1, dim=32, heads=2, vocab=300, context=16)


@dataclass
class Half:
    """A model whose weights are stored in float16."""

    definition: Definition
    tokenizer: bytes
    parameters: int = 0
    size_bytes: int = 0
    chat_template: str = "{{ messages }}"
    licence: str = "mit"
    ignored: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        self.generation = {"temperature": 0.5}
        self.origin = {"hub": "somebody/words", "revision": "main"}
        draw = np.random.default_rng(0)
        self.run = rewritten(analyse(self.definition), TRAINING)
        self.arrays = {
            vnode: {spec.name: (0.05 * draw.standard_normal(spec.shape)).astype("<f2") for spec in info.parameters}
            for vnode, info in self.run.vnodes.items()
            if info.parameters
        }

    def weights(self) -> Iterator[tuple[VNodeId, bytes]]:
        for vnode, arrays in self.arrays.items():
            ordered = sorted(arrays.items())
            opening = state_format.encode_header([(f"param.{name}", "F16", array.shape) for name, array in ordered])
            yield vnode, opening + b"".join(array.tobytes() for _, array in ordered)


def test_weights_from_elsewhere_are_trained_and_promoted(tmp_path: Path) -> None:
    text = tmp_path / "text.txt"
    text.write_text("".join(f"def function_{i % 7}(x):\n    return x + {i % 11}\n\n" for i in range(3000)))
    with LocalNetwork(tmp_path / "network", 3, 1) as local, dcnr.connect(local.address) as net:
        data = net.add_data(str(text), tokenizer="bpe:300")
        tokenizer = net.train(MODEL, data, steps=1, batch_size=4)
        tokenizer.wait(progress=False)
        known = net.weights(tokenizer.id).tokenizer

        told: list[tuple[str, int, int]] = []
        half = Half(analyse(MODEL.definition()).definition, known)
        added = net.add_release(half, on_progress=lambda *progress: told.append(progress))
        assert (added.release.name, added.release.licence, added.used_by) == ("somebody/words", "mit", ())
        assert {what for what, *_ in told} == {"uploading", "checking"}
        assert net.add_release(half) == added
        held = {f"{vnode}.{name}": one for vnode, arrays in half.arrays.items() for name, one in arrays.items()}
        written = as_written(half.run, held, lambda array, first, last: array[first:last])
        exported = {name: array for part in net.weights("somebody/words") for name, array in part.items()}
        assert exported.keys() == written.keys()
        for name, array in exported.items():
            assert array.dtype == np.float32
            assert np.array_equal(array, written[name].astype(np.float32))

        run = net.train(
            "somebody/words", str(text), steps=ENDLESS, batch_size=4, microbatches=2, optimizer=dcnr.AdamW(lr=1e-2)
        )
        following = Following(run)
        following.until_step(1)
        local.kill(hosts(local, run)[0])
        following.until_regained()
        stored = following.suspend()
        assert len(following.all(PNodeLost)) == 1
        record = Record.from_bytes(run.files().record)
        assert (release_in(record.init), record.tokenizer) == (added.id, hashlib.sha256(known).hexdigest())
        assert recompute(net.address, collect(net, run)).equal
        assert net.release("somebody/words").used_by == (run.id,)
        with pytest.raises(dcnr.errors.Refused, match="is in use"):
            net.delete_release("somebody/words")

        tuned = net.promote(run.id, "tuned")
        origin = dict(tuned.release.origin)
        assert Recipe.from_bytes(str(origin.pop("recipe")).encode()) == record.recipe
        assert origin == {
            "session": run.id,
            "step": stored,
            "base": "somebody/words",
            "base_hub": "somebody/words",
            "base_revision": "main",
            "data": "text",
            "examples": record.rows_train,
        }
        assert (tuned.release.chat_template, tuned.release.generation) == (half.chat_template, half.generation)
        weights = run.state_dict()
        words = "".join(net.generate(run.id, "def function_", max_tokens=12, temperature=0.0))
        outputs = net.forward(run.id, {"tokens": np.zeros((1, 16), int)})
        run.delete()
        assert net.delete_release("somebody/words") == added.id
        assert "".join(net.generate("current", "def function_", max_tokens=12, temperature=0.0)) == words
        again = net.forward("tuned", {"tokens": np.zeros((1, 16), int)})
        assert all(np.array_equal(again[name], outputs[name]) for name in outputs)
        assert all(
            np.array_equal(array, weights[name]) for part in net.weights("tuned") for name, array in part.items()
        )

        last = net.train("tuned", data, steps=3, batch_size=4, precision="bf16")
        last.wait(progress=False)
        assert recompute(net.address, collect(net, last)).equal
        assert net.weights(last.id).definition.param_precision == "float32", "the precision is that of activations"
        shared = {path.name for path in (local.home / "store" / WEIGHTS).iterdir()}
        assert {f"{one.sha256}.safetensors" for one in tuned.release.weights.values()} <= shared
        with pytest.raises(dcnr.errors.UnknownName):
            net.train("somebody/else", data, steps=1)
