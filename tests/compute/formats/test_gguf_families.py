"""The newer families in GGUF files: the real llama.cpp computes DCNR's logits for their exports, and their files are imported.

``LLAMA_CPP_SOURCES`` names llama.cpp's sources, to also import what its converter makes of the models of ``transformers``.
"""

import json
import os
import re
import subprocess
import sys
import tracemalloc
from functools import cache

import gguf
import numpy as np
import pytest
import torch

import dcnr
from dcnr.client.pretrained import save_gguf
from dcnr.compute.formats.gguf import file as gguf_file
from dcnr.compute.formats.gguf import importing as gguf_import
from dcnr.compute.formats.gguf.reader import read_header
from dcnr.compute.formats.gguf.sources import local_part
from dcnr.compute.formats.wrappers import text_config
from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.inference.stored_weights import StoredWeights
from dcnr.errors import InvalidData, InvalidNetwork
from dcnr.model.analysis import analyse
from dcnr.model.lora import TARGETS
from dcnr.model.tensor_types import without_tensor_types
from tests import llama_cpp
from tests.compute.formats import tiny_models
from tests.compute.formats.gguf_files import rewritten, run
from tests.compute.formats.logits import logits
from tests.compute.formats.objects import object_of, tensors_of
from tests.compute.formats.test_gguf import FULL, LOCAL, PROMPT, Weights, ollama  # noqa: F401
from tests.compute.formats.test_gguf_base_exports import Imported, command, distance  # noqa: F401
from tests.compute.formats.test_gguf_import import decoded
from tests.compute.kernels.running import NATIVE

pytestmark = pytest.mark.filterwarnings("ignore")

MODELS = [name for name in tiny_models.TINY if name not in ("gemma3", "granite4.0")]
"""The other two have the graphs of ``gemma3_text`` and ``granite``."""
LINEAR = "linear_attention"


def tiny(name, **changes):
    """Returns random weights with which activations keep their magnitude, and logits have a spread of about 1."""
    config = dict(text_config(tiny_models.config_of(name, **changes)))
    config |= {"sliding_window": 5} if config.get("sliding_window") else {}
    weights = Weights(**config)
    for vnode, arrays in weights.arrays.items():
        for parameter, array in arrays.items():
            if array.ndim == 2:
                array[:] = (array * 10 / array.shape[1] ** 0.5).astype(np.float16)
            elif parameter in ("a_log", "dt_bias", "scale"):
                array[:] = array + 1 if parameter == "scale" else 5 * array - 1
            elif name.startswith("gemma4") and vnode.endswith("_attention"):
                array *= 0.5  # Its attention scores are not divided by sqrt(head_dim).
    weights.arrays["final_norm"]["weight"] *= config.get("logits_scaling", 1)
    return weights


@pytest.fixture(scope="module")
def exported(tmp_path_factory):
    @cache
    def made(name):
        weights = tiny(name)
        return weights, weights.save(tmp_path_factory.mktemp("tiny"))

    return made


def imported(file):
    model = dcnr.pretrained(file, context=len(PROMPT))
    return model.definition, list(model.weights())


@pytest.mark.trial
@pytest.mark.parametrize("name", MODELS)
def test_llama_cpp_gives_the_logits_of_an_export(name, exported, tmp_path, record_property):
    weights, file = exported(name)
    # llama.cpp rounds the inputs of an F16 matrix. A token can then choose another expert, and the delta rule amplifies the error.
    if name.startswith("qwen") or name == "gemma4-26b":
        run("llama-quantize", file, file := tmp_path / "wide.gguf", "F32", "1")
    record_property("distance", found := weights.distance(file))
    assert found <= 2e-2


@pytest.mark.trial
@pytest.mark.parametrize("name", MODELS)
def test_an_export_is_imported_with_its_graph_and_weights(name, exported, monkeypatch):
    monkeypatch.setattr(gguf_import, "_CHUNK_BYTES", 3000)
    weights, file = exported(name)
    model = dcnr.pretrained(file, context=len(PROMPT))
    assert {vnode: lazy[:] for vnode, lazy in model.lazy_weights()} == dict(model.weights())
    definition = without_tensor_types(model.definition)
    assert definition.edges == weights.definition.edges
    for node, original in zip(definition.nodes, weights.definition.nodes, strict=True):
        assert dict(node.config) == {key: pytest.approx(value) for key, value in original.config.items()}
    objects = {vnode: tensors_of(data) for vnode, data in decoded(model).items()}
    assert objects.keys() == weights.arrays.keys()
    for vnode, arrays in weights.arrays.items():
        for parameter, array in arrays.items():
            np.testing.assert_allclose(objects[vnode][parameter], array, rtol=1e-3, atol=1e-6)


@pytest.mark.trial
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[] if name in ("qwen3.5-moe", "gemma4-e2b") else pytest.mark.trial(long=True))
        for name in MODELS
    ],
)
def test_a_quantized_base_and_its_adapter_are_exported(name, exported, command, transformers, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setattr(gguf_file, "_CHUNK_VALUES", 5000)
    # transformers has only one tokenizer for Qwen3.5's mixtures.
    own = rewritten(exported(name)[1], tmp_path / "own.gguf", {"tokenizer.ggml.pre": "qwen35"})
    run("llama-quantize", own, file := tmp_path / "base.gguf", "Q4_0", "1")
    run("llama-quantize", "--allow-requantize", file, wide := tmp_path / "wide.gguf", "F32", "1")
    targets = [target for target in TARGETS if target != "per_layer"] if name.startswith("qwen3.5-") else ()
    alpha = 8 if name == "granite" else 1  # Its multipliers attenuate the blocks, and with them an adapter.
    base, tuned = Imported(file), Imported(file, dcnr.LoRA(4, alpha, targets))
    command("export-gguf", tuned, "lora.gguf")
    tokens, theirs = llama_cpp.tokens_and_logits(wide, PROMPT, "--lora", "lora.gguf")
    before = base.logits(tokens)
    assert np.abs(tuned.logits(tokens) - theirs).max() <= 2e-2 < 0.2 < (before - theirs).std()
    command("export-gguf", base, "again.gguf")
    again = stored(tmp_path / "again.gguf")
    for tensor, array in stored(wide).items():
        np.testing.assert_allclose(again[tensor].squeeze(), array.squeeze(), rtol=1e-3, atol=1e-6)
    command("export-hf", base, "folder")
    with torch.no_grad():
        loaded = transformers.AutoModelForCausalLM.from_pretrained("folder", dtype=torch.float32)
        np.testing.assert_allclose(loaded(torch.tensor([tokens.tolist()])).logits[0], before, atol=1e-4)


@pytest.mark.trial(long=True)
@pytest.mark.parametrize("name", MODELS)
def test_the_kernels_serve_a_quantized_file_as_llama_cpp_computes_it(name, exported, tmp_path, record_property):
    run("llama-quantize", exported(name)[1], file := tmp_path / "small.gguf", "Q4_0", "1")
    run("llama-quantize", "--allow-requantize", file, wide := tmp_path / "wide.gguf", "F32", "1")
    tokens, theirs = llama_cpp.tokens_and_logits(wide, PROMPT)
    definition, objects = imported(file)
    network = analyse(definition)
    decoder = Decoder(network, StoredWeights(network, dict(objects)), precision="gguf", backend=Backend(target=NATIVE))
    ours = decoder.step([(0, position, int(token)) for position, token in enumerate(tokens)])[0]
    record_property("distance", found := float(np.abs(ours - theirs).max()))
    assert found <= 2e-2


@pytest.mark.trial
def test_an_adapter_that_llama_cpp_would_ignore_is_refused(exported, tmp_path):
    tuned = Imported(exported("gemma4-e2b")[1], dcnr.LoRA(4, 1, ["per_layer"]))
    with pytest.raises(InvalidNetwork, match="an adapter for per_layer_model_proj"):
        save_gguf(tuned, tmp_path / "a.gguf", tmp_path / "a.Modelfile", None)


@pytest.mark.trial(long=True)
@pytest.mark.parametrize("name", MODELS)
def test_ollama_gives_the_log_probabilities_of_an_export(name, ollama, tmp_path):  # noqa: F811
    weights, prompt = tiny(name), "The"  # Ollama has each family's tokenizer built in. All agree on single letters.
    # It reports no log probability for a token that is not text.
    weights.arrays.get("head", weights.arrays["embedder"])["weight"][128:] = 0
    ollama.create("tiny", weights.save(tmp_path).with_suffix(".Modelfile"))
    options = {"temperature": 0, "num_thread": 1, "num_ctx": 256, "num_predict": 1}
    body = {"raw": True, "stream": False, "logprobs": True, "top_logprobs": 20, "keep_alive": 0, "options": options}
    likeliest = ollama.ask("/api/generate", model="tiny", prompt=prompt, **body)["logprobs"][0]["top_logprobs"]
    theirs = {ord(one["token"]): one["logprob"] for one in likeliest if re.fullmatch("[!-~]", one["token"])}
    objects = {vnode: object_of(arrays) for vnode, arrays in weights.arrays.items()}
    (ours,) = logits(weights.definition, objects, np.array([list(PROMPT.encode())]))
    expected = torch.from_numpy(ours[len(prompt) - 1]).log_softmax(0)
    assert max(abs(float(expected[token]) - logprob) for token, logprob in theirs.items()) <= 2e-2


# --- the variants of published files -----------------------------------------------------------------------


def stored(file):
    return {tensor.name: np.array(tensor.data) for tensor in gguf.GGUFReader(file).tensors}


def merged(file, whole, *parts):
    """Returns the changes to a file's tensors that concatenate ``parts`` in each block that has them."""
    tensors, changes = stored(file), {}
    for block in range(8):
        if set(names := [f"blk.{block}.{part}.weight" for part in parts]) <= tensors.keys():
            joined = np.concatenate([tensors[name] for name in names], axis=-2)
            changes |= dict.fromkeys(names) | {f"blk.{block}.{whole}.weight": (joined.view(np.uint8), "F16")}
    assert changes
    return changes


def renamed(file, old, new):
    tensors = {name: array for name, array in stored(file).items() if name.endswith(old)}
    assert tensors
    return dict.fromkeys(tensors) | {name.replace(old, new): array for name, array in tensors.items()}


OTHER_MODELS = dict.fromkeys(
    ("v.blk.0.attn_q.weight", "mm.0.weight", "a.conv1d.0.weight", "mtp.fc.weight"), np.ones((2, 2))
)
VARIANTS = {
    "merged experts": ("gemma4-26b", lambda file: ({}, merged(file, "ffn_gate_up_exps", "ffn_gate_exps", "ffn_up_exps"))),
    "merged projections": (
        "qwen3.5",
        lambda file: (
            {},
            merged(file, "attn_qkv_gate", "attn_qkv", "attn_gate")
            | merged(file, "ssm_beta_alpha", "ssm_beta", "ssm_alpha")
            | merged(file, "attn_qkv", "attn_q", "attn_k", "attn_v"),
        ),
    ),
    "multi-token prediction": (
        "qwen3.5",
        lambda _: (
            {"qwen35.block_count": 5, "qwen35.nextn_predict_layers": 1, "qwen35.attention.recurrent_layers": [True] * 3 + [False] * 2},
            dict.fromkeys(("blk.4.attn_q.weight", "blk.4.nextn.eh_proj.weight"), np.ones((2, 2))),
        ),
    ),
    "unused keys and values": (
        "gemma4-e2b",
        lambda _: ({}, {f"blk.{n}.attn_{part}.weight": np.ones((2, 2)) for n in (3, 5) for part in ("k", "v", "k_norm")}),
    ),
    "arrays of equal values": ("granite", lambda _: ({"granite.attention.head_count_kv": [2] * 4, "granite.expert_count": 0}, {})),
    "Ollama's Qwen3.5": (
        "qwen3.5-moe",
        lambda file: (
            {"qwen35moe.attention.head_count_kv": [0, 0, 0, 2], "qwen35moe.full_attention_interval": 2, "qwen35moe.feed_forward_length": 0},
            OTHER_MODELS | renamed(file, "ssm_dt.bias", "ssm_dt"),
        ),
    ),
    "Ollama's Gemma 4": (
        "gemma4-26b",
        lambda file: ({}, OTHER_MODELS | renamed(file, "ffn_down_exps.scale", "ffn_gate_inp.per_expert_scale")),
    ),
    "Ollama's Ministral 3": (
        "ministral3",
        lambda _: (
            {
                **dict.fromkeys(("mistral3.rope.scaling.yarn_log_multiplier", "mistral3.attention.temperature_scale")),
                **{"mistral3.rope.scaling.yarn_beta_fast": 0.0, "tokenizer.ggml.pre": "default"},
            },
            OTHER_MODELS,
        ),
    ),
}  # fmt: skip


@pytest.mark.trial
@pytest.mark.parametrize("case", VARIANTS)
def test_a_variant_of_a_file_is_the_same_model(case, exported, tmp_path, monkeypatch):
    monkeypatch.setattr(gguf_import, "_CHUNK_BYTES", 20_000)
    name, changes = VARIANTS[case]
    _, file = exported(name)
    assert imported(rewritten(file, tmp_path / "a.gguf", *changes(file))) == imported(file)


NOT_IMPORTED = {
    "gpt-oss's attention sinks": ("granite", {"general.architecture": "gpt-oss"}, {}),
    "Mamba layers are not supported": ("granite", {"general.architecture": "granitehybrid"}, {}),
    "granite.rope.scaling.finetuned: found false": ("granite", {"granite.rope.scaling.finetuned": False}, {}),
    "granite.expert_count: found 8": ("granite", {"granite.expert_count": 8}, {}),
    "the type MXFP4": ("qwen3-moe", {}, {"blk.0.ffn_up_exps.weight": (np.zeros((8, 32, 34), "u1"), "MXFP4")}),
    "qwen3moe.expert_used_count: found 9": ("qwen3-moe", {"qwen3moe.expert_used_count": 9}, {}),
    "qwen3moe.rope.dimension_count: found 8": ("qwen3-moe", {"qwen3moe.rope.dimension_count": 8}, {}),
    "yarn": ("qwen3.5", {"qwen35.rope.scaling.type": "yarn", "qwen35.rope.scaling.factor": 4.0}, {}),
    "blk.1.ssm_a: found 0 or more": ("qwen3.5", {}, {"blk.1.ssm_a": -np.arange(6.0)}),
    "sliding_window_pattern: found 2": ("gemma4-12b", {"gemma4.attention.sliding_window_pattern": 2}, {}),
    "proportional RoPE": ("gemma4-12b", {}, {"rope_freqs.weight": np.arange(1, 33)}),
    "rope_freqs.weight: found null": ("gemma4-12b", {}, {"rope_freqs.weight": None}),
    "shared_kv_layers: found 2": ("gemma4-e2b", {"gemma4.attention.shared_kv_layers": 2}, {}),
}


@pytest.mark.parametrize("message", NOT_IMPORTED)
def test_what_cannot_be_imported_is_refused_by_name(message, exported, tmp_path):
    name, *changes = NOT_IMPORTED[message]
    with pytest.raises((InvalidData, InvalidNetwork), match=message):
        dcnr.pretrained(rewritten(exported(name)[1], tmp_path / "a.gguf", *changes))


@pytest.mark.trial
def test_a_table_whose_blocks_span_several_layers_is_refused(tmp_path):
    file = tiny("gemma4-e2b", hidden_size_per_layer_input=16).save(tmp_path, "q8_0")
    assert imported(file)  # The export keeps the table in F16.
    table = {"per_layer_token_embd.weight": (np.zeros((tiny_models.VOCAB, 3 * 34), "u1"), "Q8_0")}
    with pytest.raises(InvalidData, match=r"per_layer_token_embd\.weight: found Q8_0 with parts of 16"):
        dcnr.pretrained(rewritten(file, tmp_path / "a.gguf", {}, table))


NOT_EXPORTED = {
    "no_rope_layers": ("smollm3", {"no_rope_layers": [1, 0, 1, 0]}),
    "mlp_bias": ("smollm3", {"mlp_bias": True}),
    "norm_topk_prob": ("qwen3-moe", {"norm_topk_prob": False}),
    "linear_value_head_dim 16": ("qwen3.5", {"linear_value_head_dim": 16}),
    "full attention in every n-th block": ("qwen3.5", {"layer_types": [LINEAR, FULL, FULL, FULL]}),
    "before those that share": ("gemma4-e2b", {"num_kv_shared_layers": 2}),
    "a sliding window in the first block": ("gemma4-12b", {"layer_types": [FULL, LOCAL, LOCAL, FULL]}),
}


@pytest.mark.parametrize("message", NOT_EXPORTED)
def test_what_llama_cpp_would_compute_differently_is_not_exported(message, tmp_path):
    name, changes = NOT_EXPORTED[message]
    with pytest.raises(InvalidNetwork, match=message):
        tiny(name, **changes).save(tmp_path)


@pytest.mark.trial
@pytest.mark.parametrize("name", ["qwen3.5-moe", "gemma4-e2b", "ministral3"])
def test_any_value_of_any_key_gives_a_model_or_a_refusal(name, exported, monkeypatch):
    _, file = exported(name)
    original, draw = read_header([local_part(file)]), np.random.default_rng(0)
    architecture = original.metadata["general.architecture"]
    keys = [key for key in original.metadata if key.startswith(architecture)]
    keys += [f"{architecture}.{key}" for key in ("nextn_predict_layers", "attention.recurrent_layers")]
    values = [0, -1, 1, 3, 2**64 - 1, 1e38, np.nan, True, "", "yarn", [], [0], [1, 2], ["a"], [True] * 4, [0] * 6]
    refused = 0
    for _ in range(count := 1500 if os.environ.get("TRIALS") == "all" else 40):
        changes = {
            keys[draw.integers(len(keys))]: values[draw.integers(len(values))] for _ in range(draw.integers(1, 3))
        }
        changed = type(original)(metadata=original.metadata | changes, tensors=original.tensors)
        monkeypatch.setattr(gguf_import, "read_header", lambda _, changed=changed: changed)
        try:
            analyse(dcnr.pretrained(file).definition)
        except (InvalidData, InvalidNetwork):
            refused += 1
    assert 0 < refused < count


@pytest.mark.trial
def test_the_table_of_all_layers_is_never_in_memory(exported, tmp_path, monkeypatch):
    monkeypatch.setattr(gguf_import, "_CHUNK_BYTES", 1 << 16)
    vocab = 50_000
    tables = {"token_embd.weight": 2, "per_layer_token_embd.weight": 6}
    tensors = {name: (np.zeros((vocab, blocks * 34), np.uint8), "Q8_0") for name, blocks in tables.items()}
    model = dcnr.pretrained(rewritten(exported("gemma4-e2b")[1], tmp_path / "a.gguf", {}, tensors))
    tracemalloc.start()
    try:
        assert sum(len(data) for _, data in model.weights()) > vocab * 8 * 34
        assert tracemalloc.get_traced_memory()[1] < 0.7 * vocab * 6 * 34
    finally:
        tracemalloc.stop()


# --- llama.cpp's converter ---------------------------------------------------------------------------------

_CONVERT = """
import runpy, sys
sys.path[:0] = [sources := sys.argv.pop(1), sources + "/gguf-py"]
from conversion.base import TextModel
write_metadata = TextModel.prepare_metadata

def bytes_only(self):
    from tokenizers.pre_tokenizers import ByteLevel
    words = sorted(ByteLevel.alphabet())
    self.gguf_writer.add_tokenizer_model("gpt2")
    self.gguf_writer.add_tokenizer_pre("gpt-2")
    self.gguf_writer.add_token_list(words + [f"<{number}>" for number in range(256, %d)])
    self.gguf_writer.add_token_merges(["<1> <2>"])
    self.gguf_writer.add_eos_token_id(300)

def prepare_metadata(self, vocab_only):
    self.set_vocab = lambda: bytes_only(self)
    write_metadata(self, vocab_only)

TextModel.prepare_metadata = prepare_metadata
runpy.run_path(sources + "/convert_hf_to_gguf.py", run_name="__main__")
"""
"""Runs the converter with another vocabulary, because it knows only those of published models."""


@pytest.mark.trial(long=True)
@pytest.mark.parametrize(
    ("name", "merge"), [*((name, False) for name in tiny_models.TINY), ("qwen3.5-moe", True), ("smollm3", True)]
)
def test_a_file_of_llama_cpps_converter_has_the_logits_of_transformers(
    name, merge, transformers, tmp_path, record_property
):
    if not (sources := os.environ.get("LLAMA_CPP_SOURCES")):
        pytest.skip("LLAMA_CPP_SOURCES is not set")
    # The converter reads these fields, for which transformers has defaults. For Granite 4.0, it takes the other width.
    defaults = {"num_kv_shared_layers": 0} if name in ("gemma4-12b", "gemma4-26b") else {}
    if name == "granite4.0":
        mamba = {"n_groups": 1, "expand": 2, "d_conv": 4, "d_state": 8, "d_head": 32}
        defaults = {"intermediate_size": 128} | {f"mamba_{key}": value for key, value in mamba.items()}
    theirs = tiny_models.saved(transformers, name, folder := tmp_path / "tiny", **defaults)
    config = json.loads((folder / "config.json").read_text()) | {"architectures": [type(theirs).__name__]}
    (folder / "config.json").write_text(json.dumps(config))
    (folder / "tokenizer.json").write_text(
        json.dumps({"model": {"vocab": [0] * tiny_models.VOCAB}, "added_tokens": []})
    )
    tokens = np.random.default_rng(0).integers(3, 256, (1, 300))
    with torch.no_grad():
        expected = theirs(input_ids=torch.tensor(tokens)).logits.numpy()

    def logits_of(file):
        model = dcnr.pretrained(file, context=300)
        return logits(without_tensor_types(model.definition), decoded(model), tokens)

    options = [
        "--outtype",
        "f32",
        "--outfile",
        file := tmp_path / "a.gguf",
        *["--fuse-qkv", "--fuse-gate-up-exps"] * merge,
    ]
    command = [sys.executable, "-c", _CONVERT % tiny_models.VOCAB, sources, folder, *options]  # noqa: F811
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-3000:]
    record_property("distance", found := float(np.abs(logits_of(file) - expected).max()))
    assert found <= 1e-4
    run("llama-quantize", file, small := tmp_path / "small.gguf", "Q8_0", "1")
    run("llama-quantize", "--allow-requantize", small, wide := tmp_path / "wide.gguf", "F32", "1")
    np.testing.assert_allclose(quantized := logits_of(small), logits_of(wide), atol=1e-4)
    assert 0 < (quantized - expected).std() < 0.2 * expected.std()
