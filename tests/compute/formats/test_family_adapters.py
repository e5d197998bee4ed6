"""Adapters of the newer families go to the real ``peft`` and come from it, on the published layouts of their base models."""

import warnings

import numpy as np
import pytest

import dcnr
from dcnr.compute.formats.adapters import read_adapter
from dcnr.compute.formats.decoder import build
from dcnr.errors import InvalidData, InvalidNetwork
from dcnr.model.analysis import analyse
from dcnr.model.lora import lora_in
from dcnr.model.rewrite import rewritten
from tests.compute.formats.objects import object_of, tensors_of
from tests.compute.formats.test_adapters import Imported, save_with_peft
from tests.compute.formats.test_transformers import _offline, drawn, expected  # noqa: F401
from tests.compute.formats.tiny_models import TINY, saved, spec_of

pytestmark = pytest.mark.filterwarnings("ignore")

TOKENS = drawn()[:1] + 3
ATTENTION = ["q_proj", "k_proj", "v_proj", "o_proj"]
WITHOUT_EXPERTS = {
    "qwen3-moe": {"target_modules": ATTENTION},
    "qwen3.5-moe": {"target_modules": r".*\.layers\..*(_proj|in_proj_.*|shared_expert_gate)"},
    "gemma4-26b": {"exclude_modules": ["router.proj"]},
}
"""What replaces ``all-linear`` where that includes routers or experts."""
IN_CI = ("qwen3.5-moe", "gemma4-e2b")
NAMES = [pytest.param(name, marks=() if name in IN_CI else pytest.mark.trial(long=True)) for name in TINY]


def loaded(peft, base, folder):
    """Loads an adapter, which must have a tensor for every module that its config selects."""
    with warnings.catch_warnings():
        warnings.filterwarnings("error", message=".*missing adapter keys")
        return peft.PeftModel.from_pretrained(base, folder).eval()


@pytest.mark.trial
@pytest.mark.parametrize("name", NAMES)
def test_all_linear_there_and_back(name, peft, transformers, tmp_path):
    model, folder = saved(transformers, name, tmp_path / "base"), tmp_path / "base"
    plain = expected(model, TOKENS)
    wanted = expected(save_with_peft(peft, model, tmp_path / "adapter", **WITHOUT_EXPERTS.get(name, {})), TOKENS)
    assert np.abs(wanted - plain).max() > 0.01
    imported = Imported(folder, tmp_path / "adapter")
    np.testing.assert_allclose(imported.served(TOKENS[0], tmp_path), wanted[0], atol=2e-4)

    # As after training here: no two targets share their A.
    random = np.random.default_rng(0)
    for vnode in [vnode for vnode in imported.objects if vnode.endswith("_lora")]:
        shapes = {key: array.shape for key, array in tensors_of(imported.objects[vnode]).items()}
        imported.objects[vnode] = object_of({n: random.normal(0, 0.1, s).astype("f4") for n, s in shapes.items()})
    wanted = imported.served(TOKENS[0], tmp_path)
    imported.export(tmp_path / "ours")
    adapted = loaded(peft, type(model).from_pretrained(folder), tmp_path / "ours")
    np.testing.assert_allclose(expected(adapted, TOKENS)[0], wanted, atol=2e-4)
    again = Imported(folder, tmp_path / "ours")
    assert again.lora == imported.lora
    assert np.array_equal(again.served(TOKENS[0], tmp_path), wanted)

    imported.export_merged(tmp_path / "merged")
    merged = transformers.AutoModelForCausalLM.from_pretrained(tmp_path / "merged").eval()
    np.testing.assert_allclose(expected(merged, TOKENS)[0], wanted, atol=2e-4)
    if "text_config" in TINY[name]:  # The language model alone has other module names.
        with pytest.raises(ValueError, match="not found in the base model"):
            peft.PeftModel.from_pretrained(merged, tmp_path / "ours")


@pytest.mark.trial
def test_a_vision_tower_is_skipped_by_name_and_layers_are_counted_in_the_wrapper(peft, transformers, tmp_path):
    model = saved(transformers, "gemma3", tmp_path / "base")
    adapted = save_with_peft(peft, model, tmp_path / "adapter", target_modules=["q_proj"], layers_to_transform=[0, 2])
    (skipped,) = read_adapter(tmp_path / "adapter").skipped
    assert skipped.startswith("model.vision_tower.")
    imported = Imported(tmp_path / "base", tmp_path / "adapter")
    np.testing.assert_allclose(imported.served(TOKENS[0], tmp_path), expected(adapted, TOKENS)[0], atol=2e-4)


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("gemma4-26b", r"layers\.0\.router\.proj.* fits no layer"),
        ("qwen3-moe", r"target_parameters: found \[.*experts"),
    ],
)
def test_adapters_of_routers_and_experts_are_refused_by_name(name, message, peft, transformers, tmp_path):
    save_with_peft(peft, saved(transformers, name, tmp_path / "base"), tmp_path / "adapter")
    with pytest.raises(InvalidData, match=message):
        Imported(tmp_path / "base", tmp_path / "adapter")


def targets_of(name, block, targets=()):
    network = rewritten(analyse(build(spec_of(name), name, 8).definition()), [dcnr.LoRA(targets=targets).rewrite])
    own = {vnode: adapter for vnode, adapter in network.adapters.items() if vnode.startswith(f"block_{block}_")}
    return {vnode.split("_", 2)[2]: " ".join(part.target for part in adapter.parts) for vnode, adapter in own.items()}


def test_the_default_targets_are_attention_and_dense_layers():
    shared, dense = {"up_gate": "up gate", "down": "down"}, {"gate": "gate", "up": "up", "down": "down"}
    assert targets_of("qwen3.5-moe", 0) == {"delta_qkv": "qkv", "delta_z": "z", "delta_out": "out", **shared}
    assert targets_of("qwen3-moe", 0) == {"attention": "q k v o"}
    assert targets_of("gemma4-26b", 1) == {"attention": "q k o", **dense}
    assert targets_of("gemma4-e2b", 5) == {"attention": "q o", **dense}


def test_further_targets_are_chosen_by_name():
    assert targets_of("qwen3.5-moe", 0, "q_proj,in_proj_a,shared_gate") == {
        "delta_a": "decay",
        "shared_weight": "shared_gate",
    }
    assert "delta_z" in targets_of("qwen3.5", 0, "all-linear,beta")
    assert dcnr.LoRA(targets="q k v o up gate down qkv z out").rewrite.endswith("targets=all-linear")
    further = dcnr.LoRA(targets="all-linear per_layer")
    assert lora_in([further.rewrite]) == further != dcnr.LoRA()
    with pytest.raises(InvalidNetwork, match=r"cannot adapt qkv: .* has k, o, q, v$"):
        targets_of("qwen3-moe", 0, "qkv")
