"""The kernels of mixtures of experts, in serving and in LoRA training."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch

from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.inference.layers import runs_in_torch
from dcnr.compute.inference.layers.experts import FAMILY
from dcnr.compute.inference.stored_weights import StoredWeights
from dcnr.compute.kernels import routing
from dcnr.compute.kernels.program import Program
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.int8_base import why_no_int8_base
from dcnr.model.rewrite import SERVING, rewritten
from tests.compute.inference.texts import module_of, text_of, weights_of
from tests.compute.kernels.running import NATIVE
from tests.compute.qlora.microbatches import ALL, Pipeline, dequantized, examples, model_of, random_weights
from tests.compute.qlora.test_program import in_torch, same
from tests.gguf_types import quantized

LENGTH, VOCABULARY = 150, 300


def model(layers, dim=70):
    graph = Graph("mixture")
    x = graph.embedder(graph.input("tokens", [LENGTH], "int64"), vocab_size=VOCABULARY, dim=dim, init_std=1.0)
    logits = graph.linear(layers(graph, x), out_dim=VOCABULARY)
    graph.output("logits", logits)
    graph.cost("ce_logits", logits, target="targets")
    return graph


def one_mixture(hidden):
    def layers(graph, x):
        x = graph.linear(x, out_dim=256)
        return graph.experts(x, graph.linear(x, out_dim=5, id="router"), top_k=2, hidden_dim=hidden, init_std=0.2)

    return model(layers, 256)


def logits_of(decoder, text, chunk):
    rows = [(0, position, token) for position, token in enumerate(text)]
    return np.concatenate([decoder.step(rows[first : first + chunk])[0] for first in range(0, len(rows), chunk)])


@pytest.mark.parametrize("graph", [model(FAMILY.test_layers), one_mixture(20)], ids=["kernels", "odd sizes in torch"])
def test_logits_are_those_of_training(graph):
    definition = graph.definition()
    network, text = rewritten(analyse(definition), SERVING), text_of(definition, LENGTH)
    with torch.no_grad():
        expected = module_of(definition)(torch.tensor([text]))[0].numpy()
    decoder = Decoder(network, weights_of(definition), precision="float32")
    in_torch = [info for info in network.vnodes.values() if runs_in_torch(info, decoder.backend)]
    assert any(info.settings.get("hidden_dim") for info in in_torch) == ("router" in network.vnodes)
    assert np.abs(logits_of(decoder, text, 140) - expected).max() < 1e-5 * np.abs(expected).max()


def test_without_kernels_the_packed_experts_are_served():
    """A copy in float32 would take several times the memory that was reserved, and give the logits of other weights."""
    definition = model(FAMILY.test_layers).definition()
    network, text = rewritten(analyse(definition), SERVING), text_of(definition, 12)
    weights = {key: array * (1 + 4 * key.startswith("experts")) for key, array in weights_of(definition).items()}

    def logits(target, chunk):
        return logits_of(Decoder(network, weights, precision="int8", backend=Backend(target=target)), text, chunk)

    found, expected = logits(None, 12), logits(NATIVE, 12)
    assert np.linalg.norm(found - expected) < 1e-3 * np.linalg.norm(expected)
    assert np.array_equal(logits(None, 5), found)


def test_only_the_kernels_compute_a_mixture_in_larger_batches():
    def max_tokens(graph, target):
        network, weights = analyse(graph.definition()), weights_of(graph.definition())
        return Decoder(network, weights, backend=Backend(target=target)).max_tokens

    mixture, dense = model(FAMILY.test_layers), model(lambda graph, x: x)
    assert [max_tokens(mixture, NATIVE), max_tokens(mixture, None), max_tokens(dense, NATIVE)] == [256, 128, 128]


def routed(logits, top_k):
    shares, indexes = np.ones_like(logits), np.zeros((2, len(logits), top_k), np.int64)
    weights, ends = np.zeros((len(logits), top_k), np.float32), np.zeros(logits.shape[1], np.int64)
    calls = (
        routing.route.bind(
            NATIVE,
            logits=logits,
            normalize=1,
            scales=shares[0].copy(),
            shares=shares,
            chosen=indexes[0],
            weights=weights,
        ),
        routing.sort.bind(NATIVE, chosen=indexes[0], places=indexes[1], ends=ends),
    )
    Program(calls, len(logits), 1, NATIVE)(len(logits))
    return *indexes, ends


def test_equal_logits_rank_by_index_and_tokens_are_grouped_by_expert():
    logits = np.random.default_rng(0).integers(-2, 2, (40, 37)).astype(np.float32)
    logits[0], logits[1] = -np.inf, np.inf
    chosen, places, ends = routed(logits, 11)
    assert np.array_equal(chosen, np.argsort(-logits, kind="stable")[:, :11])
    assert np.array_equal(np.argsort(places.ravel()), np.argsort(chosen.ravel(), kind="stable"))
    assert np.array_equal(ends, np.bincount(chosen.ravel(), minlength=37).cumsum())


def test_logits_that_are_not_numbers_still_give_valid_rows():
    logits = np.array([[np.nan] * 3, [1, np.nan, 2], [np.nan, 1, 1]], np.float32)
    chosen, places, _ = routed(logits, 3)
    assert set(chosen.ravel()) <= {0, 1, 2}
    assert sorted(places.ravel()) == list(range(9))


DEFINITION, OBJECTS = quantized(one_mixture(96).definition(), ["Q4_K", "Q4_K", "Q4_K", "Q6_K", "Q4_K", "Q8_0"])


@pytest.mark.trial
def test_gguf_experts_give_the_same_bits_for_any_batch_and_threads():
    network, text = analyse(DEFINITION), [position**2 % VOCABULARY for position in range(LENGTH)]

    def logits(precision, chunk, threads=1):
        backend = Backend(target=NATIVE, threads=threads)
        return logits_of(
            Decoder(network, StoredWeights(network, OBJECTS), precision=precision, backend=backend), text, chunk
        )

    found, expected = logits("gguf", LENGTH), logits("float32", LENGTH)
    assert np.linalg.norm(found - expected) < 2e-3 * np.linalg.norm(expected)
    for chunk, threads in ((1, 1), (1, 3), (7, 2), (LENGTH, 3)):
        assert np.array_equal(logits("gguf", chunk, threads), found)


@pytest.mark.trial
@pytest.mark.parametrize("base", ["int8", "gguf"])
def test_gradients_pass_through_the_frozen_experts_and_the_routing_weights(base):
    graph = model(FAMILY.test_layers) if base == "int8" else SimpleNamespace(definition=lambda: DEFINITION)
    network, batch = model_of(graph), examples((LENGTH, 37, LENGTH, 1), LENGTH, VOCABULARY)
    weights = random_weights(network) | ({} if base == "int8" else OBJECTS)
    found = loss, gradients = Pipeline(network, weights).run(*batch, spare_bytes=ALL)
    done, expected = in_torch(graph, dequantized(network, weights) if base == "int8" else weights, *batch)
    assert loss == pytest.approx(done.losses[0], rel=1e-3)
    assert gradients.keys() == expected.keys()
    for key, gradient in gradients.items():
        assert np.linalg.norm(gradient - expected[key]) < 0.01 * np.linalg.norm(expected[key]), key
    assert same(Pipeline(network, weights, threads=3, host_of=str).run(*batch), found)


def test_experts_whose_gradients_would_overflow_the_scratch_memory_do_not_train_on_the_kernels():
    widest, wider = (why_no_int8_base(analyse(one_mixture(hidden).definition())) for hidden in (8192, 8224))
    assert not widest
    assert "has experts of width 8224" in wider
