"""The families of ``tiny_models``: their published layouts are imported, trained and exported, with the logits of ``transformers``."""

import json

import numpy as np
import pytest
import torch

from dcnr.huggingface import read_pretrained, write_pretrained
from tests.huggingface.logits import logits
from tests.huggingface.objects import tensors_of
from tests.huggingface.tiny_models import TINY, VOCAB, saved

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore::FutureWarning")

CONTEXT = 300
TOKENS = np.random.default_rng(0).integers(3, VOCAB, (1, CONTEXT))
EXPORTED_AS = {
    "gemma3": "gemma3_text",
    "granite": "granite",
    "granite4.0": "granite",
    "smollm3": "smollm3",
    "ministral3": "ministral3",
    "qwen3.5": "qwen3_5_text",
    "qwen3-moe": "qwen3_moe",
    "qwen3.5-moe": "qwen3_5_moe_text",
    "gemma4-e2b": "gemma4_text",
    "gemma4-12b": "gemma4_text",
    "gemma4-26b": "gemma4_text",
}


def expected(model):
    with torch.no_grad():
        return model(torch.from_numpy(TOKENS), use_cache=False).logits.numpy()


@pytest.mark.parametrize("name", TINY)
def test_import_and_export_keep_the_logits(transformers, tmp_path, name):
    theirs = expected(saved(transformers, name, tmp_path / "theirs"))
    read = read_pretrained(tmp_path / "theirs", context=CONTEXT)
    objects = dict(read.weights())

    assert read.ignored == ()
    assert theirs.std() > 0.05
    np.testing.assert_allclose(logits(read.definition, objects, TOKENS), theirs, rtol=0, atol=1e-4)

    write_pretrained(tmp_path / "ours", read.definition, lambda vnode: tensors_of(objects[vnode]))
    loaded, report = transformers.AutoModelForCausalLM.from_pretrained(tmp_path / "ours", output_loading_info=True)

    assert not any(report.values())
    assert json.loads((tmp_path / "ours" / "config.json").read_text())["model_type"] == EXPORTED_AS[name]
    np.testing.assert_allclose(expected(loaded.eval()), theirs, rtol=0, atol=1e-4)
    assert read_pretrained(tmp_path / "ours", name=read.definition.name, context=CONTEXT).definition == read.definition
