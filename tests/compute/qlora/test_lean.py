"""Lean plans and banks of adapters change no bit, and need no more memory than their estimates."""

import gc
import weakref

import numpy as np
import pytest

from dcnr.cli.planning.recommended import unquantized
from dcnr.model import int8_blocks, templates
from dcnr.model.int8_memory import checkpoint_bytes, workspace_bytes
from dcnr.model.lora import INT8_BASE, LoRA
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.pnode.workers.data_parallel.parcels import packed, unpacked
from tests.compute.formats.tiny_models import TINY, config_of
from tests.compute.qlora.microbatches import ALL, Pipeline, examples, model_of, random_weights
from tests.compute.qlora.test_program import same

CONTEXT, VOCABULARY = 320, 100
SIZES = {"layers": 2, "dim": 48, "heads": 4, "vocab": VOCABULARY, "context": CONTEXT}


def model(name):
    if name not in TINY:
        return model_of(getattr(templates, name)(**SIZES))
    written = unquantized(config_of(name, max_position_embeddings=CONTEXT))
    return rewritten(written, (*TRAINING, LoRA(rank=3), INT8_BASE, "trim_padding"))


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.trial(long=name in TINY)) for name in ("llama", "gpt", *TINY)]
)
def test_chunks_and_banks_change_no_bit(name, monkeypatch):
    network, batch = model(name), examples([CONTEXT, 277], CONTEXT, VOCABULARY)
    weights = random_weights(network)
    expected = Pipeline(network, weights).run(*batch, spare_bytes=ALL)
    monkeypatch.setattr(int8_blocks, "_SMALL_ADAPTER_BYTES", 0)
    for host_of in (lambda group: "", lambda group: str(group // 2)):
        pipeline = Pipeline(network, weights, host_of=host_of)
        assert same(pipeline.run(*batch), expected)
        assert pipeline.forward(*batch, training=False)[-1].losses == (expected[0],)


def forward(pipeline, length, spare_bytes):
    return pipeline.forward(*examples([length], CONTEXT, VOCABULARY), spare_bytes=spare_bytes)


@pytest.mark.trial
def test_a_plan_is_lean_only_if_it_must_be_and_lent_memory_is_returned():
    network = model("llama")
    pipeline = Pipeline(network, random_weights(network), host_of=lambda group: str(group // 5))
    gc.disable()
    try:
        opened = [forward(pipeline, CONTEXT, ALL) for _ in range(2)]
        assert not opened[0][0].saved.plan.lean
        lent = [weakref.ref(passes[0].saved.slot.memory.obj) for passes in opened]
        while opened:
            pipeline.backward(opened.pop())
        assert forward(pipeline, CONTEXT, 0)[0].saved.plan.lean
        assert [mapping() for mapping in lent] == [None, None]
    finally:
        gc.enable()
    assert not forward(pipeline, 30, 0)[0].saved.plan.lean


@pytest.mark.trial
@pytest.mark.parametrize("training", [True, False])
def test_the_estimates_are_a_little_above_what_the_planner_reserves(training):
    network = model_of(templates.llama(4, 256, 4, 1, vocab=VOCABULARY, context=1024, hidden=1376))
    planner = Pipeline(network, random_weights(network)).programs[0]._planner(1, training)
    estimate = workspace_bytes(network, network.order, rows=1, training=training)
    estimate += checkpoint_bytes(network, network.order) if training else 0
    assert 0.75 < (len(planner._scratch) + planner.take(1024, 0)[0].touched_bytes) / estimate <= 1


def test_a_parcel_frees_its_arrays_without_the_garbage_collector():
    array = np.zeros(4, np.float32)
    known = weakref.ref(array)
    gc.disable()
    try:
        assert len(unpacked(packed({"a": array}))["a"]) == 4
        del array
        assert known() is None
    finally:
        gc.enable()
