"""Gradients on an int8 base against those of the real ``peft`` on the dequantized weights, for a tiny model of each family."""

from functools import partial

import numpy as np
import pytest
import torch
from safetensors.numpy import load_file

import dcnr
from dcnr.compute.formats import read_pretrained, write_pretrained
from dcnr.compute.formats.adapters import write_adapter
from dcnr.compute.formats.model_card import Provenance
from dcnr.compute.inference.stored_weights import StoredWeights
from dcnr.model.adapters import present_targets
from dcnr.model.analysis import analyse
from dcnr.model.lora import INT8_BASE, LoRA
from dcnr.model.rewrite import TRAINING, rewritten
from tests.compute.formats.conftest import peft, transformers  # noqa: F401
from tests.compute.formats.gguf_files import run
from tests.compute.formats.test_adapters import BY_FAMILY, a_base
from tests.compute.formats.test_gguf_families import MODELS, tiny
from tests.compute.formats.test_transformers import CASES, CONTEXT, SIZES, _offline, make  # noqa: F401
from tests.compute.formats.tiny_models import TINY, VOCAB, saved
from tests.compute.qlora.microbatches import Pipeline, dequantized, examples, random_weights

pytestmark = [pytest.mark.trial, pytest.mark.filterwarnings("ignore")]


LENGTH = 70
"""More than the sliding windows of the newer families, and than one chunk of the delta rule."""


def models(names, *in_ci):
    return [pytest.param(name, marks=() if name in in_ci else pytest.mark.trial(long=True)) for name in names]


@pytest.fixture
def compare(peft, transformers, tmp_path):  # noqa: F811
    return partial(compare_with_peft, peft, transformers, tmp_path)


@pytest.mark.parametrize("case", BY_FAMILY)
def test_gradients_are_within_one_percent(case, make, compare):  # noqa: F811
    compare(read_pretrained(make(*CASES[case])[1], context=CONTEXT), SIZES["vocab_size"])


@pytest.mark.parametrize("name", models(TINY, "gemma4-26b"))
def test_gradients_of_the_newer_families_are_within_one_percent(name, compare, transformers, tmp_path, record_property):  # noqa: F811
    saved(transformers, name, tmp_path / "base")
    # With some batches, two router logits are within 1e-4. The int16 activations then choose the other expert, which peft does not.
    record_property("error", compare(read_pretrained(tmp_path / "base", context=LENGTH), VOCAB, seed=5))


@pytest.mark.parametrize("name", models(MODELS, "qwen3.5-moe", "gemma4-e2b"))
def test_gradients_on_a_gguf_file_are_within_one_percent(name, compare, tmp_path, record_property):
    run("llama-quantize", tiny(name).save(tmp_path), tmp_path / "base.gguf", "Q4_0", "1")
    read = dcnr.pretrained(tmp_path / "base.gguf", context=LENGTH)
    assert "Q4_0" in analyse(read.definition).tensor_types
    record_property("error", compare(read, VOCAB))


def compare_with_peft(peft, transformers, folder, read, vocabulary, seed=0):  # noqa: F811
    """Trains every target of the model ``read`` for a step, and returns the largest relative error of a gradient."""
    written, (context,) = analyse(read.definition), read.definition.inputs[0].shape
    lora, objects = LoRA(4, 6, sorted(present_targets(written))), dict(read.weights())
    network = rewritten(written, (*TRAINING, lora, INT8_BASE, "trim_padding"))
    weights = random_weights(network) | objects
    tokens, targets = examples([context, 7], context, vocabulary, seed)
    loss, gradients = Pipeline(network, weights).run(tokens, targets)

    def exported(name, parameters):
        write_adapter(folder / name, read.definition, parameters, Provenance(name=name, lora=lora, base=a_base()))
        return load_file(folder / name / "adapter_model.safetensors")

    adapter = exported("adapter", weights.get)
    ours = exported("gradients", lambda vnode: {name: gradients[vnode, name] for name in weights[vnode]})
    stored = StoredWeights(written, objects)
    floats = {v: {spec.name: stored[f"{v}.{spec.name}"][:] for spec in written.vnodes[v].parameters} for v in objects}
    write_pretrained(
        folder / "dequantized", read.definition, (floats if written.gguf else dequantized(network, floats)).get
    )
    base = transformers.AutoModelForCausalLM.from_pretrained(folder / "dequantized")
    model = peft.PeftModel.from_pretrained(base, folder / "adapter", is_trainable=True).eval()
    logits = model(torch.tensor(tokens.clip(0)), use_cache=False).logits
    expected = torch.nn.functional.cross_entropy(logits.flatten(0, 1), torch.tensor(targets).flatten())
    expected.backward()

    assert loss == pytest.approx(expected.item(), rel=1e-3)
    theirs = {name.replace(".default", ""): each.grad for name, each in model.named_parameters() if each.requires_grad}
    assert theirs.keys() == ours.keys()
    errors = {}
    for name, gradient in theirs.items():
        # The export of a module with several adapters is block-diagonal, and peft also differentiates its zeros.
        wanted = gradient.numpy() * (adapter[name] != 0)
        errors[name] = np.linalg.norm(ours[name] - wanted) / np.linalg.norm(wanted)
        assert errors[name] < 0.01, name
    return float(max(errors.values()))
