"""An imported GGUF file is the model that llama.cpp computes with it, or it is refused by name."""

import math
import tracemalloc

import gguf
import numpy as np
import pytest
from safetensors.numpy import load

import dcnr
from dcnr.compute.formats.decoder import Rope
from dcnr.compute.formats.gguf import importing as gguf_import
from dcnr.compute.formats.gguf import reader as gguf_reader
from dcnr.compute.formats.recognition import described
from dcnr.errors import InvalidData, InvalidNetwork, UsageError
from dcnr.model.analysis import analyse
from dcnr.model.recipe.release_metadata import is_trained
from dcnr.model.tensor_types import is_quantized, without_tensor_types
from tests import llama_cpp
from tests.compute.formats.gguf_files import exported, rewritten, run
from tests.compute.formats.logits import logits
from tests.compute.formats.objects import object_of, tensors_of
from tests.compute.formats.test_gguf import FULL, LINEAR, LLAMA3, LOCAL, PROMPT, YARN, Weights

WIDE = {"hidden_size": 256, "intermediate_size": 256, "head_dim": 64}
"""Sizes at which ``llama-quantize`` uses its K-quants."""
ROUND_TRIPS = {
    "gpt2": ("gpt2", {"tie_word_embeddings": False, "scale_attn_by_inverse_layer_idx": True}, ["Q4_K_M"]),
    "llama, biases": ("llama", {"tie_word_embeddings": True, "attention_bias": True, "mlp_bias": True}, ["Q4_K_M"]),
    "llama 3": ("llama", {"rope_scaling": LLAMA3, "rope_theta": 5e5}, ["IQ4_XS"]),
    "mistral, gate and up differ": (
        "mistral",
        {"rope_scaling": LINEAR, "sliding_window": None},
        ["--tensor-type", "ffn_gate=q5_1", "Q4_0"],
    ),
    "ministral": ("ministral", {"sliding_window": 64, "layer_types": [LOCAL, FULL]}, ["Q4_1"]),
    "qwen2": ("qwen2", {"rope_scaling": YARN}, ["Q5_K_M"]),
    "qwen3": ("qwen3", {"head_dim": 32, "tie_word_embeddings": True}, ["IQ4_NL"]),
    "gemma": ("gemma", {"num_key_value_heads": 1, "head_dim": 32}, ["Q5_0"]),
    "gemma 3": (
        "gemma3_text",
        {"sliding_window": 5, "layer_types": [LOCAL, FULL], "rope_scaling": LINEAR, "rope_local_base_freq": 100},
        ["Q4_K_M"],
    ),
    "starcoder2": ("starcoder2", {}, ["Q8_0"]),
}


def decoded(model):
    """Returns the weights of an import as float32 objects, decoded by the package ``gguf``."""
    network, objects = analyse(model.definition), {}
    for vnode, data in model.weights():
        specs = network.vnodes[vnode].parameters
        arrays = load(data) if any(map(is_quantized, specs)) else tensors_of(data)
        arrays = {name.removeprefix("param."): array for name, array in arrays.items()}
        for spec in filter(is_quantized, specs):
            arrays[spec.name] = gguf.dequantize(arrays[spec.name], gguf.GGMLQuantizationType[spec.tensor_type])
        assert {name: array.shape for name, array in arrays.items()} == {spec.name: spec.shape for spec in specs}
        objects[vnode] = object_of(arrays)
    return objects


def distance(file, reference):
    """The largest difference between the logits of the imported ``file`` and those that llama.cpp gives for ``reference``."""
    model = dcnr.pretrained(file, context=len(PROMPT))
    tokens, theirs = llama_cpp.tokens_and_logits(reference, PROMPT)
    (ours,) = logits(without_tensor_types(model.definition), decoded(model), tokens[None].astype(np.int64))
    return float(np.abs(ours - theirs).max() / theirs.std())


@pytest.mark.trial
@pytest.mark.parametrize("case", ROUND_TRIPS)
def test_a_tiny_model_survives_export_quantization_and_import(case, tmp_path, monkeypatch, record_property):
    monkeypatch.setattr(gguf_import, "_CHUNK_BYTES", 20_000)
    model_type, config, (*options, variant) = ROUND_TRIPS[case]
    small, wide = tmp_path / "small.gguf", tmp_path / "wide.gguf"
    run("llama-quantize", *options, exported(tmp_path, model_type, "f16", **WIDE | config), small, variant, "1")
    # The same weights in float32, because llama.cpp rounds the activations of a quantized matrix to 8 bits.
    run("llama-quantize", "--allow-requantize", small, wide, "F32", "1")
    record_property("distance", found := distance(small, wide))
    assert found < 0.03
    model = dcnr.pretrained(small)
    assert model.origin["quantization"] == variant
    fused = any(node.type == "swiglu" for node in model.definition.nodes)
    assert fused == (model_type in ("llama", "ministral", "qwen2", "qwen3"))
    tensors, objects = gguf.GGUFReader(small).tensors, [data for _, data in model.weights()]
    assert 0 < sum(map(len, objects)) - sum(tensor.n_bytes for tensor in tensors) < 300 * len(tensors)


@pytest.fixture(scope="module")
def llama(tmp_path_factory):
    return exported(tmp_path_factory.mktemp("llama"))


@pytest.fixture(scope="module")
def gemma3(tmp_path_factory):
    config = {"num_hidden_layers": 6, "sliding_window": 5, "rope_scaling": LINEAR, "max_position_embeddings": 131_072}
    return exported(tmp_path_factory.mktemp("gemma3"), "gemma3_text", "f16", **config)


def spec_of(file):
    return described(analyse(without_tensor_types(dcnr.pretrained(file).definition)))


@pytest.mark.parametrize("variant", ["F16", "BF16", "F32"])
def test_floating_point_matrices_keep_their_type(variant, llama, tmp_path):
    run("llama-quantize", "--allow-requantize", llama, tmp_path / "a.gguf", variant, "1")
    network = analyse(dcnr.pretrained(tmp_path / "a.gguf").definition)
    assert {spec.tensor_type for info in network.vnodes.values() for spec in info.parameters} == {"", variant}
    assert distance(tmp_path / "a.gguf", tmp_path / "a.gguf") < 0.1


@pytest.mark.trial
def test_keys_that_converters_leave_out_have_the_defaults_of_llama_cpp(tmp_path):
    file = exported(tmp_path, "qwen2", "f16", num_key_value_heads=4)
    optional = "vocab_size attention.head_count_kv attention.key_length attention.value_length rope.dimension_count rope.freq_base"
    keys = {f"qwen2.{key}": None for key in optional.split()} | {"qwen2.rope.scale_linear": 2.0}
    bare = rewritten(file, tmp_path / "bare.gguf", keys | {"general.file_type": None})
    assert distance(bare, bare) < 0.01
    assert dcnr.pretrained(bare).origin["quantization"] == "F16"


@pytest.mark.parametrize(("head_dim", "factor"), [(128, 8.0), (64, 32.0)])
def test_the_rope_scaling_of_llama_3_is_recovered_from_its_divisors(head_dim, factor, tmp_path):
    file = exported(tmp_path, head_dim=head_dim, rope_theta=5e5, num_hidden_layers=1)
    wavelengths = 2 * np.float32(math.pi) * np.float32(5e5) ** (np.arange(0, head_dim, 2, dtype=np.float32) / head_dim)
    smooth = np.clip((8192 / wavelengths - 1) / 3, 0, 1)
    divisors = 1 / ((1 - smooth) / factor + smooth)
    (layer,) = spec_of(rewritten(file, tmp_path / "3.gguf", {}, {"rope_freqs.weight": divisors})).layers
    assert layer.rope == Rope(theta=5e5, kind="llama3", factor=factor, original_len=8192)


@pytest.mark.trial
def test_gemma_3_27b_scales_its_scores_by_the_size_of_the_embedding(tmp_path):
    config = {"num_hidden_layers": 62, "sliding_window": 5, "head_dim": 8, "intermediate_size": 32}
    assert {layer.scale for layer in spec_of(exported(tmp_path, "gemma3_text", **config)).layers} == {16**-0.5}


@pytest.mark.trial
def test_ollamas_gemma_3_is_the_same_model_without_its_vision_tensors(gemma3, tmp_path):
    lacking = "attention.layer_norm_rms_epsilon rope.freq_base rope.freq_base_swa rope.scaling.type rope.scaling.factor"
    keys = {f"gemma3.{key}": None for key in lacking.split()} | {"tokenizer.chat_template": None}
    keys |= {"gemma3.rope.global.freq_base": 1e6, "gemma3.attention.sliding_window_pattern": [True] * 5 + [False]}
    for key, more in {"tokenizer.ggml.tokens": "<image_soft_token>", "tokenizer.ggml.token_type": 4}.items():
        keys[key] = [*gguf.GGUFReader(gemma3).fields[key].contents(), more]
    vision = {"v.patch_embedding.weight": np.ones((2, 3, 4, 4)), "mm.mm_soft_emb_norm.weight": np.ones(8)}
    theirs, ours = dcnr.pretrained(rewritten(gemma3, tmp_path / "o.gguf", keys, vision)), dcnr.pretrained(gemma3)
    assert (theirs.definition, list(theirs.weights())) == (ours.definition, list(ours.weights()))


def test_the_origin_names_the_file_its_variant_and_its_base(llama, tmp_path):
    keys = {"general.base_model.0.repo_url": "https://huggingface.co/org/tiny", "general.license": "other"}
    model = dcnr.pretrained(rewritten(llama, tmp_path / "Tiny@1.GGUF", keys | {"general.license.name": "own"}))
    named = {"gguf": "Tiny-1", "file": "Tiny@1.GGUF", "quantization": "Q8_0", "base_model": "org/tiny"}
    assert (model.origin, model.licence) == (named | {"digest": model.origin["digest"]}, "own")
    with pytest.raises(UsageError, match=r"expected 1 to 256 \(llama.context_length\)"):
        dcnr.pretrained(llama, context=257)


def test_an_export_of_trained_weights_is_known_as_one(tmp_path):
    weights = Weights()
    weights.origin = {"session": "s"}
    assert is_trained(dcnr.pretrained(weights.save(tmp_path)).origin)


NAN_SCALE = np.frombuffer((bytes(34 * 127) + b"\0\x7e" + bytes(32)) * 7, np.uint8).reshape(448, -1)
REFUSED = {
    'general.architecture: found "phi3", expected gpt2, llama, qwen2': ({"general.architecture": "phi3"}, {}),
    "vision projector": ({"general.architecture": "clip"}, {}),
    "LoRA adapter": ({"general.type": "adapter"}, {}),
    "llama.expert_count: found 8": ({"llama.expert_count": 8}, {}),
    "llama.rope.dimension_count: found 8": ({"llama.rope.dimension_count": 8}, {}),
    'llama.rope.scaling.type: found "longrope"': ({"llama.rope.scaling.type": "longrope"}, {}),
    "llama.block_count: found 4000000000": ({"llama.block_count": 4 * 10**9}, {}),
    "llama.context_length: found null": ({"llama.context_length": None}, {}),
    r"llama.attention.head_count_kv: found \[2, 4\]": ({"llama.attention.head_count_kv": [2, 4]}, {}),
    "the pre-tokenizer 'chameleon'": ({"tokenizer.ggml.pre": "chameleon"}, {}),
    "a chat template of more than": ({"tokenizer.chat_template": "x" * 100_001}, {}),
    "type Q3_K, expected Q4_0.*fetch the variant Q4_K_M": ({}, {"output.weight": (np.zeros((1, 110), "u1"), "Q3_K")}),
    "found no tensor blk.1.ffn_up.weight": ({}, {"blk.1.ffn_up.weight": None}),
    "token_embd.weight: found null": ({}, {"token_embd.weight": None}),
    "found also blk.0.attn_sinks.weight": ({}, {"blk.0.attn_sinks.weight": np.ones(4)}),
    r"output_norm.weight: found shape \[63\]": ({}, {"output_norm.weight": np.ones(63)}),
    "output_norm.weight: found the type Q8_0": ({}, {"output_norm.weight": (np.zeros(68, "u1"), "Q8_0")}),
    "the divisors of Llama 3.1": ({}, {"rope_freqs.weight": np.arange(1, 9)}),
    "output.weight: found NaN": ({}, {"output.weight": (NAN_SCALE, "Q8_0")}),
}


@pytest.mark.parametrize("message", REFUSED)
def test_what_cannot_be_imported_is_refused_before_any_weights_are_given_out(message, llama, tmp_path):
    with pytest.raises((InvalidData, InvalidNetwork), match=f"^{tmp_path}/a.gguf: .*{message}"):
        dcnr.pretrained(rewritten(llama, tmp_path / "a.gguf", *REFUSED[message]))


@pytest.mark.trial
@pytest.mark.parametrize("model", ["llama", "gemma3"])
def test_any_value_of_any_key_gives_a_model_or_a_refusal(model, request, monkeypatch):
    file, draw = request.getfixturevalue(model), np.random.default_rng(0)
    header = gguf_reader.read_header(dcnr.pretrained(file)._source.parts)
    more = ["rope.scaling.factor", "rope.scaling.original_context_length", "attention.sliding_window_pattern"]
    keys = [*(key for key in header.metadata if not key.startswith("tokenizer.")), *(f"{model}.{key}" for key in more)]
    values = [0, -1, 1, 3, 2**31, 2**64 - 1, 1e-30, 1e38, math.nan, math.inf, True, "", "yarn", [], [1], [[]], ["a"]]
    refused = 0
    for _ in range(100):
        changes = {keys[draw.integers(len(keys))]: values[draw.integers(len(values))] for _ in range(2)}
        changed = gguf_reader.Header(metadata=header.metadata | changes, tensors=header.tensors)
        monkeypatch.setattr(gguf_import, "read_header", lambda _, changed=changed: changed)
        try:
            analyse(dcnr.pretrained(file).definition)
        except (InvalidData, InvalidNetwork):
            refused += 1
    assert 0 < refused < 100


def test_the_weights_take_little_more_memory_than_the_largest_tensor(llama, tmp_path, monkeypatch):
    monkeypatch.setattr(gguf_import, "_CHUNK_BYTES", 1 << 16)
    large = (np.zeros((100_000, 68), np.uint8), "Q8_0")
    file = rewritten(llama, tmp_path / "a.gguf", {}, {"token_embd.weight": large, "output.weight": large})
    model = dcnr.pretrained(file)
    tracemalloc.start()
    try:
        assert max(len(data) for _, data in model.weights()) > large[0].nbytes
        assert tracemalloc.get_traced_memory()[1] < 1.25 * large[0].nbytes
    finally:
        tracemalloc.stop()


@pytest.mark.trial
def test_an_upload_reads_the_largest_tensors_in_ranges(llama, tmp_path, monkeypatch):
    monkeypatch.setattr(gguf_import, "_CHUNK_BYTES", 1 << 16)
    large = (np.random.default_rng(0).integers(64, size=(100_000, 68), dtype=np.uint8), "Q8_0")
    file = rewritten(llama, tmp_path / "a.gguf", {}, {"token_embd.weight": large, "output.weight": large})
    model, step = dcnr.pretrained(file), 100_003
    objects = dict(model.weights())
    tracemalloc.start()
    try:
        for vnode, lazy in model.lazy_weights():
            assert len(lazy) == len(objects[vnode])
            for start in reversed(range(0, len(lazy), step)):
                assert lazy[start : start + step] == objects[vnode][start : start + step]
        assert tracemalloc.get_traced_memory()[1] < large[0].nbytes / 5
    finally:
        tracemalloc.stop()
