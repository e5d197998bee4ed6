"""The native forward and backward pass against the torch path on the dequantized weights, and what must not influence its bits."""

from dataclasses import replace

import numpy as np
import pytest
import torch

from dcnr.compute.training.gradients import Gradients
from dcnr.compute.training.segment_program import SegmentProgram
from dcnr.compute.training.state import VNodeState
from dcnr.errors import ComputeError
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.graph import MetricSpec
from dcnr.model.lora import LoRA
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from tests.compute.qlora.microbatches import (
    ALL,
    Pipeline,
    dequantized,
    examples,
    model_of,
    random_weights,
    state_object,
)
from tests.compute.qlora.models import (
    CONTEXT,
    MODELS,
    SIZES,
    VOCABULARY,
)

LENGTHS = 37, CONTEXT, 1


def in_torch(graph, weights, tokens, targets):
    """Returns the loss and the gradients of the float32 path."""

    network = rewritten(analyse(graph.definition()), (*TRAINING, LoRA(rank=3), "trim_padding"))
    states = {
        vnode: VNodeState.begin(network, Recipe(steps=1), vnode, state_object(own), training=True)
        for vnode, own in weights.items()
    }
    program = SegmentProgram(network, network.segments(dict.fromkeys(network.order, ""))[0])
    done = program.forward(
        parameters={vnode: state.reader(training=True) for vnode, state in states.items()},
        inputs=[torch.tensor(tokens), torch.tensor(targets)],
        valid_targets=[int((targets != -100).sum())],
        seed=1, step=2, first_row=3, training=True, top_k=20,
    )  # fmt: skip
    sums = {vnode: Gradients() for vnode in network.adapter_vnodes}
    program.backward(done.saved, [], weights=sums, microbatch=0)
    return done, {(v, name): values.numpy() for v in sums for name, values in sums[v].total([v]).items()}


def same(ours, theirs):
    return ours[0] == theirs[0] and all(np.array_equal(ours[1][key], values) for key, values in theirs[1].items())


@pytest.mark.parametrize("name", MODELS)
def test_loss_and_gradients_are_those_of_torch_on_the_dequantized_weights(name):
    network, batch = model_of(graph := MODELS[name]()), examples(LENGTHS, CONTEXT, VOCABULARY)
    weights = random_weights(network)
    pipeline = Pipeline(network, weights)
    loss, gradients = pipeline.backward(passes := pipeline.forward(*batch, top_k=20))
    done, expected = in_torch(graph, dequantized(network, weights), *batch)
    assert loss == pytest.approx(done.losses[0], rel=1e-4)
    assert passes[0].correct == done.correct
    assert gradients.keys() == expected.keys()
    for key, values in expected.items():
        if values.any():
            assert np.linalg.norm(gradients[key] - values) < 0.005 * np.linalg.norm(values), key
        else:  # The queries of an attention layer of which only the keys and values are used.
            assert name == "every variant"
            assert not gradients[key].any(), key


@pytest.mark.trial
@pytest.mark.parametrize("name", MODELS)
def test_checkpointing_threads_and_placement_change_no_bit(name):
    network, batch = model_of(MODELS[name]()), examples(LENGTHS, CONTEXT, VOCABULARY)
    weights = random_weights(network)
    expected = Pipeline(network, weights).run(*batch, spare_bytes=ALL)
    for host_of in (lambda group: "", str, lambda group: str(group // 2 % 2)):
        pipeline = Pipeline(network, weights, host_of=host_of, threads=3)
        for spare_bytes in (0, 400_000, ALL, 0):
            assert same(pipeline.run(*batch, spare_bytes=spare_bytes), expected)
        if "dropout" not in name:
            assert pipeline.forward(*batch, training=False)[-1].losses == (expected[0],)


@pytest.mark.trial
def test_open_microbatches_of_any_length_do_not_disturb_each_other():
    network = model_of(MODELS["llama"]())
    pipeline = Pipeline(network, weights := random_weights(network), host_of=lambda group: str(group // 3))
    batches = [examples([length], CONTEXT, VOCABULARY, length) for length in (5, 140, 64, 33)]
    expected = [Pipeline(network, weights).run(*batch) for batch in batches]
    for spare_bytes in (0, ALL, 0):
        opened = [pipeline.forward(*batch, spare_bytes=spare_bytes) for batch in batches]
        assert all(map(same, map(pipeline.backward, opened), expected))


def test_a_tensor_of_another_length_gives_nan_instead_of_an_error():
    network = model_of(templates.gpt(**SIZES))
    pipeline = Pipeline(network, random_weights(network), host_of=lambda group: str(group // 3))
    first = pipeline.forward(*examples([20], CONTEXT, VOCABULARY))[0]
    _, gradients = pipeline.programs[0].backward(first.saved, [first.outputs[0][:, :9]])
    assert all(np.isnan(values).all() for own in gradients.values() for values in own.values())


@pytest.mark.parametrize("received", [np.inf, -np.nan, 3e38])
def test_a_stage_sends_the_same_nan_on_every_cpu(received):
    network = model_of(MODELS["llama"]())
    pipeline = Pipeline(network, random_weights(network), host_of=lambda group: str((group + 1) // 3))
    segment, program, wrong = pipeline.segments[1], pipeline.programs[1], np.full((1, 5, 48), received, np.float32)
    inputs, place = [wrong] * len(segment.in_edges), {"seed": 1, "step": 1, "first_row": 0}
    done = program.forward(adapters=pipeline.adapters, inputs=inputs, valid_targets=[], training=True, **place)
    sent, _ = program.backward(done.saved, [wrong] * len(segment.grads_in))
    assert np.unique(np.concatenate([*done.outputs, *sent]).view(np.uint32)).tolist() == [0x7FC00000]


@pytest.mark.parametrize(
    ("column", "message"), [(0, "expected token ids from 0 to 299"), (1, "expected a class from 0 to 299")]
)
def test_tokens_and_targets_beyond_the_vocabulary_are_refused(column, message):
    network, batch = model_of(MODELS["llama"]()), examples([20], CONTEXT, VOCABULARY)
    batch[column][0, 15] = VOCABULARY
    with pytest.raises(ComputeError, match=message):
        Pipeline(network, random_weights(network)).run(*batch)


def test_a_metric_measures_an_activation_as_torch_does():
    metrics = (MetricSpec(name="hidden", type="activation_rms", node_id="block_0_swiglu"),)
    graph = Graph.from_definition(replace(MODELS["llama"]().definition(), metrics=metrics))
    network, batch = model_of(graph), examples((9, 30), CONTEXT, VOCABULARY)
    weights = random_weights(network)
    ((name, square),) = Pipeline(network, weights).forward(*batch)[0].squares
    assert dict(in_torch(graph, dequantized(network, weights), *batch)[0].squares) == {
        name: pytest.approx(square, rel=1e-3)
    }
