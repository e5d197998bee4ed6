"""Serving causal_conv and gated_delta: the logits of training, and bits that depend on neither the batch nor the CPU."""

import numpy as np
import pytest
import torch

from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.inference.layers.delta import FAMILY
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from tests.compute.inference.texts import module_of, text_of, weights_of
from tests.compute.kernels.running import NATIVE

pytestmark = pytest.mark.trial


LENGTH = 70


def _model():
    graph = Graph("recurrent")
    x = graph.embedder(graph.input("tokens", [LENGTH], "int64"), vocab_size=50, dim=70, init_std=0.3)
    graph.output("logits", graph.linear(FAMILY.test_layers(graph, x), out_dim=50))
    return graph.definition()


MODEL = _model()
TEXTS = [np.roll(text_of(MODEL, LENGTH), 9 * slot).tolist() for slot in range(3)]
ROWS = [[(slot, position, token) for position, token in enumerate(text)] for slot, text in enumerate(TEXTS)]
BACKENDS = {"kernels": Backend(target=NATIVE, threads=2), "torch": Backend(target=None)}


@pytest.mark.parametrize("backend", BACKENDS)
def test_any_batch_gives_the_bits_of_decoding_and_the_logits_of_training(backend):
    decoder = Decoder(analyse(MODEL), weights_of(MODEL), precision="float32", backend=BACKENDS[backend], slots=3)
    alone = {row: decoder.step([row])[0][0] for rows in ROWS for row in rows}
    with torch.no_grad():
        expected = module_of(MODEL)(torch.tensor(TEXTS)).flatten(0, 1).numpy()
    np.testing.assert_allclose([*alone.values()], expected, rtol=0, atol=1e-4 * np.abs(expected).max())
    first, second, third = ROWS
    interleaved = [row for rows in zip(third[:9], first[2:11], second[5:14], strict=True) for row in rows]
    for batch in (second[:5] + first[:2], interleaved, first[11:] + third[9:] + second[14:]):
        assert np.array_equal(decoder.step(batch)[0], [alone[row] for row in batch])
