"""Estimates for training on an int8 base, against sums by hand."""

from __future__ import annotations

import pytest

from dcnr.base.limits import LIMITS
from dcnr.cli.planning.recommended import FOR_DOCUMENTS_CONFIG, unquantized
from dcnr.model import inference_memory
from dcnr.model.analysis import analyse
from dcnr.model.int8_blocks import trained_bytes
from dcnr.model.int8_memory import SECOND_WORKER_BYTES, packed_bytes, recomputed_bytes
from dcnr.model.kv_cache_support import serving_bytes
from dcnr.model.lora import INT8_BASE, LoRA
from dcnr.model.memory import contributor_bytes, memory, training_passes
from dcnr.model.recipe.defaults import DataSize, batches
from dcnr.model.rewrite import SERVING, TRAINING, rewritten
from dcnr.model.templates import llama

TOKENS, DIM, HIDDEN = 100, 128, 512


def model(layers=3, vocab=1000, tied=True):
    written = analyse(llama(layers, DIM, 2, vocab=vocab, context=TOKENS, hidden=HIDDEN, tied=tied).definition())
    return written, rewritten(written, [*TRAINING, LoRA(), INT8_BASE])


def need(network, **options):
    return memory(network, network.order, **{"rows": 1, "window": 1, "training": True, **options})


@pytest.mark.parametrize("tied", [True, False])
def test_the_frozen_weights_are_as_large_as_those_that_serve_and_logits_exist_for_a_chunk(tied):
    written, network = model(vocab=10_000, tied=tied)
    assert packed_bytes(network) == serving_bytes(rewritten(written, SERVING), "int8")[0]
    assert packed_bytes(rewritten(written, [LoRA()])) == 0
    wider = model(vocab=11_000, tied=tied)[1]
    assert (
        need(wider, rows=4).total - need(network, rows=4).total
        == packed_bytes(wider) - packed_bytes(network) + 1000 * 128 * 6
    )


def test_a_layer_adds_two_checkpoints_and_no_workspace():
    three, four = model(3)[1], model(4)[1]
    assert need(four, rows=2).activations - need(three, rows=2).activations == 2 * 2 * TOKENS * DIM * 4
    assert need(four).transient == need(three).transient
    assert need(four, training=False).activations == need(three, training=False).activations
    attention, feed_forward = (3 + 3) * DIM, 3 * DIM + 3 * HIDDEN
    assert recomputed_bytes(four, rows=1) - recomputed_bytes(three, rows=1) == 4 * TOKENS * (attention + feed_forward)


def test_threads_cost_a_contributor_no_memory_and_an_updater_has_the_base_once():
    network = model()[1]
    one, eight = (contributor_bytes(network, rows=1, threads=threads) for threads in (1, 8))
    host = need(network, data_parallel=True)
    assert one == eight
    assert (
        host.total + contributor_bytes(network, rows=1, threads=1, updates=True) == one + host.optimizer + host.snapshot
    )


def test_activation_checkpointing_costs_less_than_another_forward_pass():
    written, network = model()
    layer = next(iter(network.adapters))
    assert 0 < training_passes(network, layer) - training_passes(rewritten(written, [LoRA()]), layer) < 1


def session_bytes(written, lora, rows=1):
    """The estimate for one PNode that updates, contributes and evaluates."""
    network = rewritten(written, [*TRAINING, lora, INT8_BASE])
    updater = need(network, rows=rows, data_parallel=True).total
    updater += contributor_bytes(network, rows=rows, threads=1, updates=True)
    return updater + need(network, rows=rows, training=False).total - packed_bytes(network) + SECOND_WORKER_BYTES


def test_smollm3_trains_on_1024_tokens_beside_two_served_adapters_in_5120_mib():
    written = unquantized(FOR_DOCUMENTS_CONFIG, 1024)
    network = rewritten(written, [*TRAINING, LoRA(), INT8_BASE])
    mostly_short = DataSize(train=100, validation=5, mean_tokens=50, chat=True, longest=1024)
    batch_size, microbatches = batches(None, None, mostly_short, lora=True, int8_base=True)
    replica = inference_memory.memory(rewritten(written, SERVING), "int8", LIMITS)
    serving = replica.fixed + replica.least - packed_bytes(network) + 2 * trained_bytes(network, network.order)
    training = session_bytes(written, LoRA(), batch_size // microbatches)
    assert LIMITS.pnode_overhead_bytes + serving + training <= 5120 << 20
