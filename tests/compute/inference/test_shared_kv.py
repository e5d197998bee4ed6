"""Gemma 4's shared keys and values and per-layer inputs: in a prefill, and in the pipeline stages of serving and of LoRA."""

from itertools import combinations, pairwise

import numpy as np
import pytest

from dcnr.compute.formats.decoder import build
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.kernels.binding import Call
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.kv_cache_support import serving_bytes
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.orchestrator.inference.splitting import layout_of
from tests.compute.formats.tiny_models import VOCAB, spec_of
from tests.compute.qlora.microbatches import ALL, Pipeline, examples, model_of, random_weights
from tests.compute.qlora.test_program import same

LENGTH = 70
ROWS = [(0, position, position * 7 % VOCAB) for position in range(LENGTH)]


def graph_of(name="gemma4-e2b", **changes):
    return build(spec_of(name, **changes).within(LENGTH), name, LENGTH)


def served(graph):
    return rewritten(analyse(graph.definition()), SERVING)


NETWORK = served(graph_of())
"""Blocks 3 and 4 attend to the keys and values of block 1, and block 5 to those of block 2."""
WEIGHTS = {f"{vnode}.{name}": array for vnode, own in random_weights(NETWORK).items() for name, array in own.items()}
LAYOUT = layout_of(NETWORK, "int8")
BLOCK_ENDS = [LAYOUT.vnodes.index(f"block_{number}_scale") + 1 for number in range(6)]
SLIDING_BYTES, FULL_BYTES = (2 * (2 * size + 4) for size in (32, 64))


def test_a_prefill_computes_the_shared_layers_only_for_the_wanted_tokens():
    decoder = Decoder(NETWORK, WEIGHTS)
    assert decoder.position_bytes == 2 * SLIDING_BYTES + FULL_BYTES
    (expected,) = decoder.step(ROWS)
    decoder.kv_cache.free(0)
    assert not len(decoder.step(ROWS[:30], logits_rows=[])[0])
    assert np.array_equal(decoder.step(ROWS[30:60], logits_rows=[4, 29])[0], expected[[34, 59]])
    assert np.array_equal(decoder.step(ROWS[60:])[0], expected[60:])
    attending = [
        index
        for index, call in enumerate(decoder._operations)
        if isinstance(call, Call) and any(array is decoder.kv_cache.tables for array in call.arrays)
    ]
    assert [index < decoder._split for index in attending[1::2]] == [True] * 3 + [False] * 3


@pytest.mark.parametrize("width", [0, 32])
def test_every_block_ends_with_a_cut(width):
    layout = layout_of(served(graph_of(hidden_size_per_layer_input=width)), "int8")
    assert {f"block_{number}_scale" for number in range(6)} <= {layout.vnodes[cut - 1] for cut in layout.cuts}


@pytest.mark.parametrize("template", ["gpt", "llama", "published"])
def test_other_models_are_cut_only_where_one_tensor_crosses(template):
    network = served(getattr(templates, template)(layers=3, dim=16, heads=2, vocab=9, context=8))
    layout = layout_of(network, "int8")

    def crossing(cut):
        before, edges = layout.vnodes[:cut], network.definition.edges
        return {(e.source, e.source_slot) for e in edges if e.source in before and e.target in layout.vnodes[cut:]}

    assert list(layout.cuts[:-1]) == [cut for cut in range(len(layout.vnodes)) if len(crossing(cut)) == 1]


def test_a_stage_counts_each_cache_that_its_layers_use_once():
    for first, last in combinations((0, *LAYOUT.cuts), 2):
        assert LAYOUT.cache(first, last).position == serving_bytes(NETWORK, "int8", LAYOUT.vnodes[first:last])[1]
    assert LAYOUT.cache(BLOCK_ENDS[2], BLOCK_ENDS[4]).position == SLIDING_BYTES
    assert LAYOUT.cache(BLOCK_ENDS[1], BLOCK_ENDS[5]).position == SLIDING_BYTES + FULL_BYTES


@pytest.mark.trial
@pytest.mark.parametrize("blocks", [(0, 1, 2, 3, 4), (1, 3), (2,)])
def test_served_stages_compute_the_bits_of_the_whole(blocks):
    (expected,) = Decoder(NETWORK, WEIGHTS).step(ROWS)
    spans = list(pairwise((0, *(BLOCK_ENDS[block] for block in blocks), len(LAYOUT.vnodes))))
    stages = [Decoder(NETWORK, WEIGHTS, vnodes=LAYOUT.vnodes[first:last]) for first, last in spans]
    assert [stage.kv_cache._claimed_bytes for stage in stages] == [64 * LAYOUT.cache(*span).position for span in spans]
    for first, end in pairwise((0, 40, 68, 69, 70)):
        values = {}
        for stage in stages:
            outputs = stage.step(ROWS[first:end], [end - first - 1], [values[value] for value in stage.entering])
            values.update(zip(stage.leaving, outputs, strict=False))
        assert np.array_equal(outputs[0], expected[end - 1 : end])


@pytest.mark.trial
def test_trained_stages_compute_the_bits_of_the_whole_and_pass_each_shared_tensor_once():
    network, batch = model_of(graph_of()), examples((LENGTH, 9), LENGTH, VOCAB)
    weights = random_weights(network)
    expected = Pipeline(network, weights).run(*batch, spare_bytes=ALL)
    # Each block has three kernel groups, and the first group has the embedding.
    pipeline = Pipeline(network, weights, host_of=lambda group: str((group + 2) // 3 % 7))
    assert max(len(segment.grads_out) for segment in pipeline.segments) == 2
    assert same(pipeline.run(*batch), expected)
