"""The kernels of causal_conv and gated_delta, forward and backward, against their definitions in float64."""

import numpy as np
import pytest
import torch

from dcnr.compute.inference.compiler import Backend, Compiler, Weights
from dcnr.compute.inference.layers import add_layer
from dcnr.compute.kernels.program import Program
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.catalogue.recurrent import DeltaSizes
from dcnr.model.types import CATALOGUE
from dcnr.model.weight_formats import WEIGHT_FORMATS
from tests.compute.kernels.running import NATIVE, guarded, poisoned
from tests.compute.training import recurrences

LENGTHS = 5, 1, 70, 2
TOKENS = sum(LENGTHS)


class Guarded(Compiler):
    """A compiler for whole sequences, whose buffers are full of NaN and end at a guard page."""

    saved_bytes = 0

    def saved(self, name, *shape):
        self.saved_bytes += (buffer := guarded(poisoned(*shape))).nbytes
        return buffer

    def _allocate_temporary(self, shape, dtype):
        return guarded(poisoned(*shape))

    def gradient(self, like):
        return guarded(poisoned(*like.shape))


def normal(seed, *shape):
    return np.random.default_rng(seed).normal(size=shape).astype(np.float32)


def computed(kind, config, inputs, weights, dy, lengths=LENGTHS):
    """Returns a layer's output and input gradients, and its compiler."""
    graph = Graph(kind)
    symbols = [graph.input(f"x{slot}", list(x.shape), "float32") for slot, x in enumerate(inputs)]
    graph.output("y", getattr(graph, kind)(*symbols, **config))
    network = analyse(graph.definition())
    (info,) = network.vnodes.values()
    compiler = Guarded(
        backend=Backend(target=NATIVE),
        format=WEIGHT_FORMATS["float32"],
        weights=Weights(network, {f"{info.node.id}.{name}": values for name, values in weights.items()}),
        matrices={},
        kv_cache=None,
        context=max(lengths),
        locations=guarded(np.array([(length, position) for length in lengths for position in range(length)])),
    )
    y = guarded(poisoned(*dy.shape))
    gradients = add_layer(compiler, info, [guarded(x) for x in inputs], [y])(guarded(dy))
    assert compiler.saved_bytes == CATALOGUE[kind].saved(info.settings, info.inputs, info.outputs)
    Program(compiler.operations, len(y), 2, NATIVE)(len(y))
    return [y, *gradients], compiler


def assert_definition(kind, config, inputs, weights, dy, lengths=LENGTHS):
    leaves = [torch.tensor(x).double().requires_grad_() for x in inputs]
    exact = {name: torch.tensor(values).double() for name, values in weights.items()}
    sequences = zip(*(x[None].split(lengths, 1) for x in leaves), strict=True)
    y = torch.cat([getattr(recurrences, kind)(config, *each, **exact) for each in sequences], 1)[0]
    expected = y.detach(), *torch.autograd.grad(y, leaves, torch.tensor(dy).double())
    for ours, theirs in zip(computed(kind, config, inputs, weights, dy, lengths)[0], expected, strict=True):
        np.testing.assert_allclose(ours, theirs, rtol=0, atol=2e-5 * theirs.abs().max().item())


def delta_arguments(sizes, tokens=TOKENS):
    heads = sizes[1]
    return {
        "kind": "gated_delta",
        "config": dict(zip(("num_key_heads", "num_value_heads", "key_dim", "value_dim"), sizes, strict=True)),
        "inputs": [
            normal(1, tokens, sum(DeltaSizes(*sizes).widths)),
            normal(2, tokens, heads),
            normal(3, tokens, heads),
        ],
        "weights": {"a_log": np.linspace(-4, 2, heads, dtype=np.float32), "dt_bias": normal(4, heads)},
        "dy": normal(5, tokens, heads, sizes[3]),
    }


@pytest.mark.parametrize(
    ("dim", "taps", "activation"), [(1, 1, "none"), (33, 4, "silu"), (64, 7, "none"), (3001, 2, "silu")]
)
def test_the_convolution_and_its_gradient(dim, taps, activation):
    config, weights = {"kernel_size": taps, "activation": activation}, {"weight": normal(1, dim, taps)}
    assert_definition("causal_conv", config, [normal(2, TOKENS, dim)], weights, normal(3, TOKENS, dim))


@pytest.mark.parametrize("sizes", [(1, 1, 2, 1), (2, 6, 33, 31), (11, 33, 5, 65), (2, 2, 128, 128)], ids=str)
def test_the_delta_rule_and_its_gradients(sizes):
    assert_definition(**delta_arguments(sizes))


@pytest.mark.trial
@pytest.mark.parametrize(("a_log", "dt_bias"), [(-9, 0), (4, -12), (2, 1), (-4, 90)])
def test_slow_and_fast_decay_are_accurate_over_a_long_sequence(a_log, dt_bias):
    """The gradient of the decay is a running sum, whose errors must stay small beside a gradient that is itself small."""
    arguments = delta_arguments((1, 1, 8, 8), 500)
    arguments["inputs"][1] /= 10
    arguments["weights"] = {"a_log": np.float32([a_log]), "dt_bias": np.float32([dt_bias])}
    assert_definition(**arguments, lengths=(500,))


def test_a_state_that_only_decays_never_becomes_subnormal():
    arguments = delta_arguments((1, 2, 32, 32), 400)
    arguments["inputs"][0][1:, 64:] = arguments["dy"][:-1] = 0
    arguments["inputs"][0][1:, 32:48] = 0
    arguments["weights"] = {"a_log": np.float32([-1, 0]), "dt_bias": np.float32([0, 0])}
    results, compiler = computed(**arguments, lengths=(400,))
    assert np.abs(results[0][-1]).max() < 1e-14
    states = [array for call in compiler.operations for array in call.written if array.ndim == 5]
    assert len(states) == 3
    assert min(np.abs(state).min() for state in states) > np.finfo(np.float32).tiny


@pytest.mark.parametrize("slot", range(3))
def test_a_nan_is_passed_on_within_its_sequence(slot):
    arguments = delta_arguments((1, 1, 4, 4))
    arguments["inputs"][slot][2] = np.nan
    y = computed(**arguments)[0][0]
    assert np.flatnonzero(np.isnan(y).any(axis=(1, 2))).tolist() == [2, 3, 4]


def test_the_temporaries_of_training_are_those_of_the_estimate():
    compiler = computed(**delta_arguments((1, 2, 32, 64)))[1]
    (info,) = compiler.weights.model.vnodes.values()
    estimate = CATALOGUE["gated_delta"].scratch(info.settings, info.inputs, info.outputs)
    assert sum(buffer.nbytes for buffer in compiler._temporaries.values()) == estimate


def test_padding_changes_no_gradient():
    """Later pipeline stages get the examples of a microbatch padded to one length."""
    arguments = delta_arguments((1, 2, 4, 4), 9)
    arguments["dy"][5:] = 0
    padded = computed(**arguments, lengths=(9,))[0]
    arguments |= {"inputs": [x[:5] for x in arguments["inputs"]], "dy": arguments["dy"][:5]}
    for ours, unpadded in zip(padded[1:], computed(**arguments, lengths=(5,))[0][1:], strict=True):
        assert np.array_equal(ours, np.pad(unpadded, ((0, 4), (0, 0))))
