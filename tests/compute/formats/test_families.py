"""The families of ``tiny_models``: their published layouts are imported, trained and exported, with the logits of ``transformers``."""

import json
from dataclasses import replace

import numpy as np
import pytest
import torch
from safetensors.numpy import load_file, save_file

from dcnr.compute.formats import read_definition, read_pretrained, write_pretrained
from dcnr.compute.formats.decoder import build
from dcnr.compute.formats.exporting import match_family
from dcnr.compute.oracle import Trainer
from dcnr.errors import InvalidData, InvalidNetwork, UsageError
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import SGD, Constant, Recipe
from tests.compute.formats.logits import logits
from tests.compute.formats.objects import tensors_of
from tests.compute.formats.tiny_models import TINY, VOCAB, config_of, saved, spec_of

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


def expected(model, tokens=TOKENS):
    with torch.no_grad():
        return model(torch.from_numpy(tokens), use_cache=False).logits.numpy()


@pytest.mark.trial
@pytest.mark.parametrize("name", TINY)
def test_import_and_export_keep_the_logits(transformers, tmp_path, name):
    theirs = expected(saved(transformers, name, tmp_path / "theirs"))
    read = read_pretrained(tmp_path / "theirs", context=CONTEXT)
    objects = dict(read.weights())

    assert {vnode: lazy[:] for vnode, lazy in read.lazy_weights()} == objects
    assert read.ignored == ()
    assert theirs.std() > 0.05
    np.testing.assert_allclose(logits(read.definition, objects, TOKENS), theirs, rtol=0, atol=1e-4)

    write_pretrained(tmp_path / "ours", read.definition, lambda vnode: tensors_of(objects[vnode]))
    loaded, report = transformers.AutoModelForCausalLM.from_pretrained(tmp_path / "ours", output_loading_info=True)

    assert not any(report.values())
    assert json.loads((tmp_path / "ours" / "config.json").read_text())["model_type"] == EXPORTED_AS[name]
    np.testing.assert_allclose(expected(loaded.eval()), theirs, rtol=0, atol=1e-4)
    assert read_pretrained(tmp_path / "ours", name=read.definition.name, context=CONTEXT).definition == read.definition


@pytest.mark.trial
@pytest.mark.parametrize("name", ["granite", "smollm3", "qwen3-moe", "qwen3.5-moe", "gemma4-e2b", "gemma4-26b"])
def test_a_step_of_full_training_changes_each_weight_as_in_transformers(transformers, tmp_path, name):
    model = saved(transformers, name, tmp_path / "before")
    tokens, targets = TOKENS[:, :32], TOKENS[:, 1:33]
    read = read_pretrained(tmp_path / "before", context=32)
    before = dict(read.weights())
    recipe = Recipe(steps=1, batch_size=1, microbatches=1, optimizer=SGD(lr=1.0), schedule=Constant(), clip_norm=0.0)
    trainer = Trainer(read.definition, recipe, {"tokens": tokens, "targets": targets})
    trainer.load_weights(before)
    trainer.step()

    # Gemma 4's layer_scalar is a buffer there, and trained here.
    scalars = [buffer.requires_grad_() for key, buffer in model.named_buffers() if key.endswith("layer_scalar")]
    found = model(torch.from_numpy(tokens), use_cache=False).logits[0]
    torch.nn.functional.cross_entropy(found, torch.from_numpy(targets)[0]).backward()
    torch.optim.SGD([*model.parameters(), *scalars], lr=1.0).step()
    model.save_pretrained(tmp_path / "after")

    ours = trainer.state_dict()
    last_scale = f"block_{len(scalars) - 1}_scale"  # The final norm cancels it, so it has no gradient.
    for vnode, data in read_pretrained(tmp_path / "after", context=32).weights():
        for key, theirs in tensors_of(data).items():
            change = np.linalg.norm(theirs - tensors_of(before[vnode])[key])
            assert vnode == last_scale or np.linalg.norm(ours[f"{vnode}.{key}"] - theirs) < 0.01 * change, (vnode, key)


def rope_of(name, **changes):
    return {"rope_parameters": config_of(name)["text_config"]["rope_parameters"] | changes}


VARIANTS = {
    "weights of experts that are not normalized": ("qwen3-moe", {"norm_topk_prob": False, "attention_bias": True}),
    "default blocks without RoPE": ("smollm3", {"no_rope_layers": None, "no_rope_layer_interval": 2}),
    "Qwen3.5 with scaled RoPE, biases and equal heads": (
        "qwen3.5",
        {
            **rope_of("qwen3.5", rope_type="linear", factor=4.0),
            "attention_bias": True,
            "linear_num_value_heads": 2,
            "linear_key_head_dim": 16,
            "layer_types": None,
            "full_attention_interval": 2,
        },
    ),
    "Gemma 4 E4B, with several readers of one cache": (
        "gemma4-e2b",
        {"num_key_value_heads": 2, "use_double_wide_mlp": False, "attention_k_eq_v": True, "attention_bias": True},
    ),
    "another quotient of YaRN": ("ministral3", rope_of("ministral3", mscale=2.0)),
}


@pytest.mark.parametrize("case", VARIANTS)
def test_other_settings(transformers, tmp_path, case):
    name, changes = VARIANTS[case]
    tokens = TOKENS[:, :40]
    theirs = expected(saved(transformers, name, tmp_path / "theirs", **changes), tokens)
    read = read_pretrained(tmp_path / "theirs", context=40)
    objects = dict(read.weights())
    write_pretrained(tmp_path / "ours", read.definition, lambda vnode: tensors_of(objects[vnode]))

    np.testing.assert_allclose(logits(read.definition, objects, tokens), theirs, rtol=0, atol=1e-4)
    loaded = transformers.AutoModelForCausalLM.from_pretrained(tmp_path / "ours").eval()
    np.testing.assert_allclose(expected(loaded, tokens), theirs, rtol=0, atol=1e-4)


@pytest.mark.parametrize("name", ["gemma3", "qwen3-moe", "qwen3.5-moe", "gemma4-26b"])
def test_the_forms_in_which_transformers_saves_give_the_same_model(transformers, tmp_path, name):
    """They have other prefixes, the other form of experts, ``num_local_experts`` and ``per_layer_config``."""
    model = saved(transformers, name, tmp_path / "published")
    model.save_pretrained(tmp_path / "saved", save_original_format=name == "qwen3.5-moe")
    published, again = read_pretrained(tmp_path / "published"), read_pretrained(tmp_path / "saved")

    assert (again.definition, again.ignored) == (published.definition, ())
    assert dict(again.weights()) == dict(published.weights())


@pytest.mark.parametrize(
    ("name", "published"),
    [
        ("gemma3", ["language_model.model.embed_tokens.weight", "vision_tower.", "multi_modal_projector."]),
        ("qwen3-moe", ["model.layers.1.mlp.experts.7.gate_proj.weight"]),
        ("qwen3.5-moe", ["model.language_model.layers.0.mlp.experts.gate_up_proj", "model.visual.", "mtp."]),
        ("gemma4-e2b", ["model.language_model.layers.5.self_attn.k_proj", "model.audio_tower.", "model.vision_tower."]),
    ],
)
def test_only_known_tensors_are_skipped(transformers, tmp_path, name, published):
    saved(transformers, name, tmp_path)
    tensors = load_file(tmp_path / "model.safetensors")
    assert all(any(key.startswith(prefix) for key in tensors) for prefix in published)

    extra = {"model.adapter.weight": np.zeros(2, np.float32)}
    save_file({key: tensor.copy() for key, tensor in tensors.items()} | extra, tmp_path / "model.safetensors")
    with pytest.raises(InvalidData, match=r"found also adapter\.weight, expected"):
        read_pretrained(tmp_path)


def test_shards_without_the_language_model_need_not_be_there(transformers, tmp_path):
    saved(transformers, "qwen3.5", tmp_path)
    whole = read_pretrained(tmp_path)
    objects, tensors = dict(whole.weights()), load_file(tmp_path / "model.safetensors")
    text = {key: tensor.copy() for key, tensor in tensors.items() if key.startswith("model.language_model.")}
    save_file(text, tmp_path / "text.safetensors")
    files = {key: "text.safetensors" if key in text else "absent.safetensors" for key in tensors}
    (tmp_path / "model.safetensors.index.json").write_text(json.dumps({"weight_map": files}))
    header_bytes = int.from_bytes((tmp_path / "model.safetensors").read_bytes()[:8], "little") + 8
    (tmp_path / "model.safetensors").unlink()

    assert dict(read_pretrained(tmp_path).weights()) == objects
    assert whole.size_bytes == header_bytes + sum(tensor.nbytes for tensor in text.values())


def definition_of(folder, config, **options):
    (folder / "config.json").write_text(json.dumps(config))
    return read_definition(folder, **options)


@pytest.mark.trial
def test_gemma_3_4b_leaves_the_defaults_of_transformers_out(transformers, tmp_path):
    text = {"hidden_size": 2560, "intermediate_size": 10240, "num_hidden_layers": 34, "sliding_window": 1024}
    network = analyse(definition_of(tmp_path, {"model_type": "gemma3", "text_config": text}))
    with torch.device("meta"):
        model = transformers.Gemma3ForCausalLM(transformers.AutoConfig.from_pretrained(tmp_path).text_config)

    assert network.parameter_count == model.num_parameters()


def test_ministral_3_ends_where_its_queries_would_be_scaled(transformers, tmp_path):
    saved(transformers, "ministral3", tmp_path)
    read = read_pretrained(tmp_path)

    assert {node.config["seq_len"] for node in read.definition.nodes if node.type == "attention"} == {512}
    assert any(remark.startswith("the context length is 512: beyond it") for remark in read.remarks)
    with pytest.raises(UsageError, match=r"found 513, expected 1 to 512 .*scales its queries"):
        read_definition(tmp_path, context=513)


FP8 = {
    "quantization_config": {"activation_scheme": "static", "modules_to_not_convert": ["x" * 99], "quant_method": "fp8"}
}
REFUSED = {
    "Mamba layers": [
        {"model_type": "nemotron_h"},
        config_of("granite4.0", layer_types=["mamba", "attention"] * 2),
        config_of("granite4.0", layer_types=None),
    ],
    "gpt-oss": [{"model_type": "gpt_oss"}],
    "vision models": [{"model_type": "qwen3_vl"}, {"model_type": "gemma4_vision"}],
    "audio models": [{"model_type": "whisper"}, {"model_type": "gemma4_audio"}],
    "FP8 checkpoints are not supported: import the model's BF16": [TINY["ministral3"] | FP8, TINY["qwen3-moe"] | FP8],
    "text_config: found null": [{"model_type": "gemma4", "vision_config": {}}],
    "Granite's experts": [config_of("granite4.0", num_local_experts=8)],
    "position_embedding_type": [config_of("granite4.0", position_embedding_type="nope")],
    "no_rope_layers": [config_of("smollm3", no_rope_layers=[1, 0])],
    "mlp_only_layers": [config_of("qwen3-moe", mlp_only_layers=[0])],
    "decoder_sparse_step": [config_of("qwen3-moe", decoder_sparse_step=2)],
    "num_experts_per_tok: found 9, expected an integer from 1 to 8": [config_of("qwen3-moe", num_experts_per_tok=9)],
    "top_k_experts: found null": [config_of("gemma4-26b", top_k_experts=None)],
    "linear_num_value_heads: found 5": [config_of("qwen3.5", linear_num_value_heads=5)],
    "at least one full_attention": [config_of("qwen3.5", layer_types=["linear_attention"] * 4)],
    "partial_rotary_factor: found 2": [config_of("qwen3.5", **rope_of("qwen3.5", partial_rotary_factor=2))],
    "no YaRN": [config_of("qwen3.5", **rope_of("qwen3.5", rope_type="yarn", factor=4.0))],
    "use_bidirectional_attention": [config_of("gemma4-12b", use_bidirectional_attention="all")],
    "num_kv_shared_layers: found 4": [config_of("gemma4-e2b", num_kv_shared_layers=4)],
    "vocab_size_per_layer_input": [config_of("gemma4-e2b", vocab_size_per_layer_input=256)],
    "per_layer_config": [config_of("gemma4-26b", per_layer_config={"1": {"sliding_window": 4}})],
}


@pytest.mark.parametrize("cause", REFUSED)
def test_refusals_name_their_cause(tmp_path, cause):
    for config in REFUSED[cause]:
        with pytest.raises(InvalidNetwork, match=cause):
            definition_of(tmp_path, config)


def with_block(spec, number, **changes):
    layers = [replace(layer, **changes) if at == number else layer for at, layer in enumerate(spec.layers)]
    return replace(spec, layers=tuple(layers))


@pytest.mark.parametrize(
    ("spec", "difference"),
    [
        (with_block(spec_of("gemma4-e2b"), 4, kv_source=0), "gemma4_text.*layer 4: found kv_source 0, expected 1"),
        (with_block(spec_of("qwen3.5"), 2, hidden=32), "qwen3_5_text.*layer 2: found hidden 32, expected 96"),
        (replace(spec_of("qwen3-moe"), softcap=5.0), "qwen3_moe.*found softcap 5, expected 0"),
    ],
)
def test_a_graph_that_no_config_describes_is_not_exported(spec, difference):
    with pytest.raises(InvalidNetwork, match=f"The nearest is {difference}"):
        match_family(analyse(build(spec, "mine", 8).definition()), b"")
