"""The kernels serve each of the newer families with the logits of the float32 reference on the dequantized weights."""

import numpy as np
import pytest

from dcnr.compute.formats import read_pretrained
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.inference.stored_weights import StoredWeights
from dcnr.model.analysis import analyse
from dcnr.model.lora import INT8_BASE, LoRA
from dcnr.model.rewrite import TRAINING, rewritten
from tests.compute.formats.conftest import transformers  # noqa: F401
from tests.compute.formats.logits import logits
from tests.compute.formats.objects import object_of, tensors_of
from tests.compute.formats.tiny_models import TINY, VOCAB, saved
from tests.compute.inference.test_equal_bits import IN_CI
from tests.compute.qlora.microbatches import dequantized

pytestmark = [pytest.mark.trial, pytest.mark.filterwarnings("ignore")]

TOKENS = np.random.default_rng(0).integers(3, VOCAB, (1, 300))


@pytest.mark.parametrize(
    "name", [pytest.param(n, marks=() if n in IN_CI else pytest.mark.trial(long=True)) for n in TINY]
)
def test_served_logits_are_those_of_the_reference(name, transformers, tmp_path, record_property):  # noqa: F811
    saved(transformers, name, tmp_path)
    read = read_pretrained(tmp_path, context=TOKENS.size)
    network, objects = analyse(read.definition), dict(read.weights())

    def served(precision):
        decoder = Decoder(network, StoredWeights(network, objects), precision=precision, slots=1)
        return decoder.step([(0, position, token) for position, token in enumerate(TOKENS[0].tolist())])[0]

    np.testing.assert_allclose(served("float32"), logits(read.definition, objects, TOKENS)[0], atol=1e-4)
    frozen = rewritten(network, (*TRAINING, LoRA(), INT8_BASE, "trim_padding"))
    rounded = dequantized(frozen, {vnode: tensors_of(data) for vnode, data in objects.items()})
    expected = logits(read.definition, {vnode: object_of(arrays) for vnode, arrays in rounded.items()}, TOKENS)[0]
    errors = np.linalg.norm(served("int8") - expected, axis=1) / np.linalg.norm(expected, axis=1)
    record_property("error", float(error := np.quantile(errors, 0.9)))  # A few tokens may choose another expert.
    assert error < 2e-3
