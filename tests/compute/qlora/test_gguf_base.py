"""A model whose matrices have every GGUF tensor type, served and fine-tuned, against float32 on the dequantized weights."""

import hashlib
from types import SimpleNamespace

import numpy as np
import pytest

from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.inference.serving_class import backend_for
from dcnr.compute.inference.stored_weights import StoredWeights
from dcnr.compute.kernels.gguf_self_test import KNOWN_ANSWERS
from dcnr.compute.kernels.packing import CacheFile
from dcnr.errors import ComputeError, InvalidNetwork
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.compatibility import needed
from dcnr.model.int8_base import NO_KERNELS
from dcnr.model.kv_cache_support import serving_bytes
from dcnr.model.recipe.fit import same_weights
from dcnr.model.tensor_types import TENSOR_TYPES, with_tensor_types, without_tensor_types
from tests.compute.kernels.running import NATIVE
from tests.compute.qlora.microbatches import ALL, Pipeline, examples, model_of, random_weights
from tests.gguf_types import quantized

pytestmark = pytest.mark.trial


LENGTH, VOCABULARY = 45, 300


def plain():
    graph = Graph("every type")
    x = graph.embedder(
        graph.input("tokens", [LENGTH], "int64"), vocab_size=VOCABULARY, dim=256, alias="table", id="table"
    )
    for _ in range(2):
        x = x + graph.attention(graph.rmsnorm(x), num_heads=4, num_kv_heads=1, dim=256, qkv_bias=True)
        x = x + graph.linear(graph.swiglu(graph.linear(graph.rmsnorm(x), out_dim=512)), out_dim=256)
    logits = graph.linear(graph.rmsnorm(x), tie="table", bias=False)
    graph.output("logits", logits)
    graph.cost("ce_logits", logits, target="targets")
    return graph.definition()


DEFINITION, OBJECTS = quantized(plain(), list(TENSOR_TYPES))
NETWORK = analyse(DEFINITION)
GRAPH = SimpleNamespace(definition=lambda: DEFINITION)
KERNELS = Backend(target=NATIVE)


def logits(precision, chunk=LENGTH, backend=KERNELS, **options):
    decoder = Decoder(NETWORK, StoredWeights(NETWORK, OBJECTS), precision=precision, backend=backend, **options)
    rows = [(0, position, position**2 % VOCABULARY) for position in range(LENGTH)]
    return np.concatenate([decoder.step(rows[first : first + chunk])[0] for first in range(0, LENGTH, chunk)])


def digest(*arrays):
    return hashlib.sha256(b"".join(array.tobytes() for array in arrays)).hexdigest()[:12]


@pytest.mark.parametrize("backend", [KERNELS, Backend(target=None)], ids=["kernels", "torch"])
def test_logits_are_those_of_the_dequantized_weights(backend):
    assert NETWORK.tensor_types == sorted(TENSOR_TYPES)
    expected = logits("float32")
    assert np.linalg.norm(logits("gguf", backend=backend) - expected) < 2e-3 * np.linalg.norm(expected)


@pytest.mark.portable
def test_the_batch_the_threads_and_the_packed_file_change_no_bit(tmp_path):
    packed = CacheFile(tmp_path / "packed")
    found = [
        logits("gguf"),
        logits("gguf", 1, packed=packed),
        logits("gguf", 7, Backend(target=NATIVE, threads=3), packed=packed),
    ]
    assert set(map(digest, found)) == {"75705a3f6bae"}
    others = sum(spec.bytes for info in NETWORK.vnodes.values() for spec in info.parameters if not spec.tensor_type)
    assert packed.path.stat().st_size + others == pytest.approx(serving_bytes(NETWORK, "gguf")[0], abs=100)


def test_gradients_are_those_of_the_dequantized_weights():
    from tests.compute.qlora.test_program import in_torch

    network = model_of(GRAPH)
    weights, batch = random_weights(network) | OBJECTS, examples((LENGTH, 20), LENGTH, VOCABULARY)
    loss, gradients = Pipeline(network, weights).run(*batch)
    done, expected = in_torch(GRAPH, weights, *batch)
    assert loss == pytest.approx(done.losses[0], rel=1e-3)
    assert gradients.keys() == expected.keys()
    for key, gradient in gradients.items():
        assert np.linalg.norm(gradient - expected[key]) < 0.01 * np.linalg.norm(expected[key]), key


@pytest.mark.portable
def test_threads_stages_and_checkpointing_change_no_bit_of_the_gradients():
    network = model_of(GRAPH)
    weights, batch = random_weights(network) | OBJECTS, examples((LENGTH, 20), LENGTH, VOCABULARY)
    _, gradients = Pipeline(network, weights).run(*batch)
    _, others = Pipeline(network, weights, threads=3, host_of=lambda group: "b" * (5 < group < 14)).run(
        *batch, spare_bytes=ALL
    )
    assert {digest(*(each[key] for key in sorted(each))) for each in (gradients, others)} == {"d2c7ebd664c2"}


def test_a_wrong_known_answer_keeps_the_kernels_of_a_type_from_serving_and_training(monkeypatch):
    network = model_of(GRAPH)
    monkeypatch.setitem(KNOWN_ANSWERS, "Q6_K", (KNOWN_ANSWERS["Q6_K"][0], "other"))
    assert backend_for(NETWORK, KERNELS) == KERNELS
    with pytest.raises(ComputeError, match=f"^{NO_KERNELS}.* test of Q6_K gave"):
        Pipeline(network, random_weights(network) | OBJECTS)
    monkeypatch.setitem(KNOWN_ANSWERS, "Q6_K", ("other", ""))
    assert "test of Q6_K gave" in backend_for(NETWORK, KERNELS).fallback


def test_weights_of_another_type_are_refused():
    other = analyse(quantized(plain(), "Q8_0")[0])
    with pytest.raises(ValueError, match=r"'param.weight' is .* expected U8 \[300, 272\]"):
        StoredWeights(other, OBJECTS)["table.weight"][:1]
    with pytest.raises(InvalidNetwork, match=r"table.weight: the model has Q8_0 \[300, 256\], the release Q4_0"):
        same_weights(other, NETWORK, "release")


def test_only_a_model_with_tensor_types_needs_pnodes_that_know_them():
    assert analyse(without_tensor_types(DEFINITION)).id == analyse(plain()).id
    assert needed([NETWORK]) - needed([analyse(plain())]) == {"*.tensor_types"}


@pytest.mark.parametrize(
    ("types", "problem"),
    [
        ({"weight": "Q3_K"}, "found 'weight=Q3_K', expected MATRIX=TYPE"),
        ({"bias": "F16"}, r"each own matrix \(weight\)"),
        ({"weight": "Q4_K"}, "found rows of 96 weights in weight, expected a multiple of 256"),
    ],
)
def test_impossible_tensor_types_are_refused(types, problem):
    graph = Graph("wrong")
    graph.output("y", graph.linear(graph.input("x", [96]), out_dim=4, id="layer"))
    with pytest.raises(InvalidNetwork, match=problem):
        analyse(with_tensor_types(graph.definition(), {"layer": types}))
