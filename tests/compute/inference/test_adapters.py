"""Adapters beside the weights of their base: a sequence's bits depend only on its own adapter."""

import hashlib
from functools import cache

import numpy as np
import pytest

from dcnr.compute.inference.adapters import read_adapter
from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.inference.serving_class import _fixed
from dcnr.compute.kernels.target import find_target
from dcnr.errors import ComputeError
from dcnr.model.analysis import analyse
from dcnr.model.lora import LoRA
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.templates import llama
from tests.compute.kernels.running import RUNNABLE

pytestmark = pytest.mark.portable


# Widths that leave partial chunks, and a rank with which even one token is computed in several threads.
WRITTEN = analyse(llama(layers=2, dim=72, heads=4, hidden=330, vocab=90, context=200).definition())
NETWORK = rewritten(WRITTEN, SERVING)
LORAS = {1: LoRA(8), 2: LoRA(3, 5, "k v gate"), 3: LoRA(70, 20, "o down")}
TEXT = [position * 7 % 61 for position in range(150)]
DIGEST = "618c603b3586"
"""The logits with all three adapters. They are part of the serving class of GGUF weights, and must never change."""


@cache
def trained(number):
    """A model with an adapter, and the weights of both."""
    network = rewritten(WRITTEN, (*SERVING, LORAS[number]))
    specs = {f"{vnode}.{spec.name}": spec.shape for vnode, info in network.vnodes.items() for spec in info.parameters}
    return network, {key: _fixed(shape, sum(key.encode())) / (1 + 3 * ("_lora" in key)) for key, shape in specs.items()}


def decoder(*numbers, **options):
    model = Decoder(NETWORK, trained(1)[1], **options)
    for number in numbers:
        model.add_adapter(number, read_adapter(*trained(number)))
    return model


def rows(slot, first=0, end=None):
    return [(slot, position, token) for position, token in enumerate(TEXT)][first:end]


@cache
def alone(number):
    """The logits of a decoder that has never had another adapter."""
    return decoder(*filter(None, [number])).step(rows(0), adapters={0: number})[0]


@pytest.mark.parametrize("number", LORAS)
def test_an_adapter_computes_what_its_merged_weights_do(number):
    network, weights = trained(number)
    merged = dict(weights)
    for layer, adapter in network.adapters.items():
        own = (
            {spec.name: weights[f"{v}.{spec.name}"] for spec in network.vnodes[v].parameters}
            for v in (layer, adapter.vnode)
        )
        merged |= {f"{layer}.{name}": matrix for name, matrix in adapter.merged(*own).items()}
    (expected,) = Decoder(NETWORK, merged, precision="float32").step(rows(0, 0, 9))
    model = decoder(number, precision="float32")
    (logits,) = model.step(rows(0, 0, 9) + rows(1, 0, 9), adapters={1: number})
    np.testing.assert_allclose(logits[9:], expected, atol=2e-4)
    assert np.abs(logits[:9] - expected).max() > 0.1


@pytest.mark.trial
@pytest.mark.parametrize("target", RUNNABLE)
def test_bits_do_not_depend_on_the_batch_the_threads_or_the_cpu(target):
    assert hashlib.sha256(np.stack([alone(number) for number in LORAS])).hexdigest()[:12] == DIGEST
    for threads, chunk in ((1, 150), (2, 1), (3, 37)):
        model = decoder(3, 1, 2, backend=Backend(target=find_target(target), threads=threads))
        for first in range(0, 5 if chunk == 1 else len(TEXT), chunk):
            batch = [row for slot in range(4) for row in rows(slot, first, first + chunk)]
            # Without logits for all rows, the last layers compute fewer of them.
            wanted = range(len(batch) // 4 - 1, len(batch), len(batch) // 4)
            (logits,) = model.step(batch, wanted, adapters={1: 1, 2: 2, 3: 3})
            assert np.array_equal(logits, [alone(batch[row][0])[batch[row][1]] for row in wanted])


def test_adapters_come_and_go_while_sequences_run():
    model = decoder(1)
    model.step(rows(0, 0, 5) + rows(1, 0, 5), adapters={1: 1})
    model.add_adapter(2, read_adapter(*trained(2)))
    model.step(rows(0, 5, 6) + rows(1, 5, 6) + rows(2, 0, 6), adapters={1: 1, 2: 2})
    model.remove_adapter(1)
    with pytest.raises(ComputeError, match="no adapter 1"):
        model.step(rows(1, 6, 7), adapters={1: 1})
    model.add_adapter(1, read_adapter(*trained(3)))
    (logits,) = model.step(rows(0, 6, 7) + rows(2, 6, 7) + rows(1, 0, 7), [0, 1, 8], adapters={1: 1, 2: 2})
    assert np.array_equal(logits, [alone(number)[6] for number in (0, 2, 3)])


def test_kernels_that_miss_their_known_answer_serve_no_adapter(monkeypatch):
    monkeypatch.setattr("dcnr.compute.inference.decoder.KNOWN_ANSWER", "0" * 12)
    decoder().add_adapter(1, {})
    with pytest.raises(ComputeError, match="known-answer test"):
        decoder(1)


def test_pipeline_stages_have_their_parts_of_an_adapter():
    order = [vnode for vnode in NETWORK.order if vnode in NETWORK.upstream([NETWORK.results[0].node_id])]
    values = {}
    for own, others in ((order[:9], order[9:]), (order[9:], order[:9])):
        stage = decoder(vnodes=own)
        with pytest.raises(ComputeError, match="cannot be served beside its weights"):
            stage.add_adapter(0, read_adapter(*trained(1)))
        stage.add_adapter(0, read_adapter(*trained(1), others))
        outputs = stage.step(rows(0), entering=[values[key] for key in stage.entering])
        values = dict(zip(stage.leaving, outputs, strict=False))
    assert np.array_equal(outputs[0], alone(1))
