"""Gradients on an int8 base against those of the real ``peft`` on the dequantized weights, for a tiny model of each family."""

import numpy as np
import pytest
import torch
from safetensors.numpy import load_file

from dcnr.huggingface import read_pretrained, write_pretrained
from dcnr.huggingface.adapters import write_adapter
from dcnr.huggingface.model_card import Provenance
from dcnr.model.analysis import analyse
from dcnr.model.lora import INT8_BASE, LoRA
from dcnr.model.rewrite import TRAINING, rewritten
from tests.huggingface.conftest import peft, transformers  # noqa: F401
from tests.huggingface.objects import tensors_of
from tests.huggingface.test_adapters import BY_FAMILY, a_base
from tests.huggingface.test_transformers import CASES, CONTEXT, SIZES, _offline, make  # noqa: F401
from tests.qlora.microbatches import Pipeline, dequantized, examples, random_weights

pytestmark = pytest.mark.filterwarnings("ignore")


@pytest.mark.parametrize("case", BY_FAMILY)
def test_gradients_are_within_one_percent(case, make, peft, transformers, tmp_path):  # noqa: F811
    read, lora = read_pretrained(make(*CASES[case])[1], context=CONTEXT), LoRA(4, 6)
    network = rewritten(analyse(read.definition), (*TRAINING, lora, INT8_BASE, "trim_padding"))
    weights = random_weights(network) | {vnode: tensors_of(data) for vnode, data in read.weights()}
    tokens, targets = examples([CONTEXT, 7], CONTEXT, SIZES["vocab_size"])
    loss, gradients = Pipeline(network, weights).run(tokens, targets)

    def exported(name, parameters):
        write_adapter(tmp_path / name, read.definition, parameters, Provenance(name=name, lora=lora, base=a_base()))
        return load_file(tmp_path / name / "adapter_model.safetensors")

    adapter = exported("adapter", weights.get)
    ours = exported("gradients", lambda vnode: {name: gradients[vnode, name] for name in weights[vnode]})
    write_pretrained(tmp_path / "dequantized", read.definition, dequantized(network, weights).get)
    base = transformers.AutoModelForCausalLM.from_pretrained(tmp_path / "dequantized")
    model = peft.PeftModel.from_pretrained(base, tmp_path / "adapter", is_trainable=True).eval()
    logits = model(torch.tensor(tokens.clip(0))).logits
    expected = torch.nn.functional.cross_entropy(logits.flatten(0, 1), torch.tensor(targets).flatten())
    expected.backward()

    assert loss == pytest.approx(expected.item(), rel=1e-3)
    theirs = {name.replace(".default", ""): each.grad for name, each in model.named_parameters() if each.requires_grad}
    assert theirs.keys() == ours.keys()
    for name, gradient in theirs.items():
        # The export of GPT-2's fused projection is block-diagonal, and peft also differentiates its zeros.
        wanted = gradient.numpy() * (adapter[name] != 0)
        assert np.linalg.norm(ours[name] - wanted) < 0.01 * np.linalg.norm(wanted), name
