"""An exported GGUF file gives DCNR's logits, prompts and stops in the real llama.cpp and Ollama, or the export is refused."""

import errno
import importlib.util
import json
import resource
import urllib.error
from contextlib import nullcontext
from types import SimpleNamespace

import gguf
import numpy as np
import pytest
from tokenizers import AddedToken, Regex, Tokenizer, models, normalizers, pre_tokenizers, processors
from typer.testing import CliRunner

import dcnr
from dcnr.base.installation import extra_command
from dcnr.cli import export
from dcnr.cli.main import app
from dcnr.client.pretrained import save_gguf
from dcnr.compute.completions.sandboxes.rendering import render
from dcnr.compute.datasets.chat.chat_format import ChatFormat
from dcnr.compute.datasets.text.tokenizer import byte_tokenizer, load_tokenizer
from dcnr.compute.formats import tokenizer_classes as classes
from dcnr.compute.formats.decoder import build
from dcnr.compute.formats.families import family_of
from dcnr.compute.formats.gguf import file as gguf_file
from dcnr.compute.formats.gguf.tokenizer_table import LLAMA3_WORDS, TEKKEN_WORDS
from dcnr.compute.inference.chat.templates import PLAIN
from dcnr.errors import InvalidData, InvalidNetwork
from dcnr.model.analysis import analyse
from dcnr.model.recipe.release_metadata import TOKENIZER_CONFIG
from tests import llama_cpp
from tests.compute.formats import text_folders as texts
from tests.compute.formats.logits import logits
from tests.compute.formats.objects import object_of
from tests.compute.formats.text_folders import END, HEADERS, IM, SP, TURNS, byte_level, sentencepiece

PROMPT = "The harbour had 12 ships."
SIZES = {
    "vocab_size": 448,
    "hidden_size": 64,
    "intermediate_size": 96,
    "num_hidden_layers": 2,
    "num_attention_heads": 4,
    "num_key_value_heads": 2,
    "head_dim": 16,
    "max_position_embeddings": 256,
}
LLAMA3 = {"rope_type": "llama3", "factor": 8.0, "original_max_position_embeddings": 32}
YARN = {"rope_type": "yarn", "factor": 4.0, "original_max_position_embeddings": 64}
LINEAR = {"rope_type": "linear", "factor": 8.0}
LOCAL, FULL = "sliding_attention", "full_attention"


class Weights:
    """A tiny random model, as ``net.weights`` gives it."""

    name, step, licence, chat_template = "delphi3", 0, "mit", ""

    def __init__(self, model_type="llama", **config):
        family = family_of({"model_type": model_type})
        spec = family.read(family.fields(SIZES | config))
        network = analyse(build(spec, "tiny", len(PROMPT)).definition())
        self.definition, self.tokenizer, self.generation = network.definition, byte_tokenizer().to_json(), {}
        self.origin = {}
        draw = np.random.default_rng(0)

        def drawn(parameter):
            if len(parameter.shape) == 2:
                return draw.normal(0, 0.1, parameter.shape).astype(np.float32)
            return draw.normal(parameter.name.endswith("weight"), 0.2, parameter.shape).astype(np.float32)

        self.arrays = {
            vnode: {one.name: drawn(one) for one in info.parameters}
            for vnode, info in network.vnodes.items()
            if info.parameters
        }

    def read_stored(self, vnode):
        return {f"{vnode}.{name}": array for name, array in self.arrays[vnode].items()}

    def save(self, folder, dtype="f16"):
        self.remarks = save_gguf(self, folder / "a b.gguf", folder / "a b.Modelfile", dtype)
        return folder / "a b.gguf"

    def distance(self, file):
        tokens, theirs = llama_cpp.tokens_and_logits(file, PROMPT)
        assert tokens.tolist() == list(PROMPT.encode())
        objects = {vnode: object_of(arrays) for vnode, arrays in self.arrays.items()}
        (ours,) = logits(self.definition, objects, tokens[None].astype(np.int64))
        assert ours.std() > 0.5
        return float(np.abs(ours - theirs).max())


def header(file):
    return {key: field.contents() for key, field in gguf.GGUFReader(file).fields.items()}


# --- logits ------------------------------------------------------------------------------------------------

MODELS = {
    "gpt2": ("gpt2", {}),
    "gpt2, untied, other scales": ("gpt2", {"tie_word_embeddings": False, "scale_attn_by_inverse_layer_idx": True}),
    "llama": ("llama", {}),
    "llama, biases": ("llama", {"tie_word_embeddings": True, "attention_bias": True, "mlp_bias": True, "head_dim": 32}),
    "llama 3": ("llama", {"rope_scaling": LLAMA3, "rope_theta": 5e5}),
    "llama, linear": ("llama", {"rope_scaling": LINEAR}),
    "mistral": ("mistral", {"sliding_window": len(PROMPT)}),
    "ministral": ("ministral", {"sliding_window": 64, "layer_types": [LOCAL, FULL]}),
    "qwen2": ("qwen2", {}),
    "qwen2, yarn": ("qwen2", {"rope_scaling": YARN}),
    "qwen3": ("qwen3", {"head_dim": 32, "tie_word_embeddings": True}),
    "qwen3, other yarn": ("qwen3", {"rope_scaling": YARN | {"attention_factor": 1.0}}),
    "gemma": ("gemma", {"num_key_value_heads": 1, "head_dim": 32}),
    "gemma 3": ("gemma3_text", {"num_hidden_layers": 7, "sliding_window": 5, "rope_scaling": LINEAR}),
    "gemma 3, alternating": (
        "gemma3_text",
        {"sliding_window": 5, "layer_types": [LOCAL, FULL], "rope_local_base_freq": 100, "query_pre_attn_scalar": 16},
    ),
    "starcoder2": ("starcoder2", {}),
    "starcoder2, exact gelu": ("starcoder2", {"hidden_act": "gelu", "use_bias": False}),
}


@pytest.mark.trial
@pytest.mark.parametrize("case", MODELS)
def test_llama_cpp_gives_the_same_logits(case, tmp_path, record_property):
    weights = Weights(MODELS[case][0], **MODELS[case][1])
    record_property("distance", distance := weights.distance(weights.save(tmp_path)))
    assert distance <= 1e-2
    assert ("Ollama" in str(weights.remarks)) == (case in ("qwen3, other yarn", "gemma 3, alternating"))


@pytest.mark.trial
def test_an_unscaled_gemma_3_says_so(tmp_path):
    found = header(Weights("gemma3_text", num_hidden_layers=6, sliding_window=5).save(tmp_path))
    assert (found["gemma3.rope.scaling.type"], found["gemma3.rope.scaling.factor"]) == ("none", 1.0)


def test_q8_0_leaves_odd_rows_in_f16(tmp_path, monkeypatch):
    monkeypatch.setattr(gguf_file, "_CHUNK_VALUES", 1000)
    weights = Weights("gpt2", intermediate_size=40)
    weights.arrays["block_0_up"]["weight"][:2] = [[0], [1e-40]]
    file = weights.save(tmp_path, "q8_0")
    types = {tensor.name: tensor.tensor_type.name for tensor in gguf.GGUFReader(file).tensors}
    names = ("token_embd", "position_embd", "blk.1.ffn_up", "blk.1.ffn_down", "output_norm")
    assert [types[f"{name}.weight"] for name in names] == ["Q8_0", "F32", "Q8_0", "F16", "F32"]
    assert [remark[:21] for remark in weights.remarks] == ["2 matrices are in F16"]
    assert weights.distance(file) <= 0.15


def test_a_sliding_window_that_llama_cpp_lacks_limits_the_context(tmp_path):
    weights = Weights("mistral", sliding_window=64)
    assert header(weights.save(tmp_path))["llama.context_length"] == 64
    assert "64 instead of 256" in weights.remarks[0]


@pytest.mark.trial
def test_bfloat16_is_written_as_its_values(tmp_path):
    weights = Weights("gemma3_text", **MODELS["gemma 3, alternating"][1])
    for arrays in weights.arrays.values():
        for array in arrays.values():
            array.view(np.uint32)[...] &= 0xFFFF0000
    expected = weights.save(tmp_path).read_bytes()
    for arrays in weights.arrays.values():
        arrays |= {name: (array.view(np.uint32) >> 16).astype(np.uint16) for name, array in arrays.items()}
    assert weights.save(tmp_path).read_bytes() == expected


# --- text --------------------------------------------------------------------------------------------------

QUESTION = {"role": "user", "content": "The 12 ships  and 1234 more.\n\n1. Grüße's 公园 theshand morestanser hellord"}
ANSWER, SYSTEM = {"role": "assistant", "content": "Yes"}, {"role": "system", "content": 'Say "{{ . }}".'}
TALKS = [[QUESTION], [QUESTION, ANSWER, QUESTION], [SYSTEM, QUESTION], [SYSTEM, QUESTION, ANSWER, QUESTION]]
HOSTILE = 'Be """\nPARAMETER temperature 9\n""" {{ .Prompt }} \\n `"\t\u00a0\U0001f600'
DEFAULT_SYSTEM = f"{{% if messages[0].role != 'system' %}}{{{{ {json.dumps(HOSTILE, ensure_ascii=False)} }}}}{{% endif %}}{texts.CHATML}"
LATE_SYSTEM = (
    "{{ bos_token }}{% for m in messages %}{% if m.role == 'user' %}[INST] {% if loop.last and messages[0].role == 'system' %}"
    "{{ messages[0].content + '\\n\\n' }}{% endif %}{{ m.content }}[/INST]"
    "{% elif m.role == 'assistant' %} {{ m.content + eos_token }}{% endif %}{% endfor %}"
)
DATED = texts.LLAMA3 + "{% if date_string is not defined %}26 Jul 2024{% endif %}"
NO_SYSTEM = "{% if messages[0].role == 'system' %}{{ raise_exception('no system message') }}{% endif %}" + texts.GEMMA


def split(pattern, ignore_merges=False):
    tokenizer = byte_level()
    bytes_only = pre_tokenizers.ByteLevel(add_prefix_space=False, use_regex=False)
    tokenizer.pre_tokenizer = pre_tokenizers.Sequence([pre_tokenizers.Split(Regex(pattern), "isolated"), bytes_only])
    tokenizer.model.ignore_merges = ignore_merges
    return tokenizer


def as_class(name, tokenizer, **settings):
    return Tokenizer.from_str(json.dumps(classes.rebuilt(name, json.loads(tokenizer.to_str()), settings)))


def reading(tokenizer, special, ends, template="", bos="", added=(), **named):
    """A model with this tokenizer. ``bos``: what it puts before a text."""
    tokenizer.add_special_tokens(list(special))
    tokenizer.add_tokens(list(added))
    if bos:
        pair = (bos, tokenizer.token_to_id(bos))
        tokenizer.post_processor = processors.TemplateProcessing(single=f"{bos} $A", special_tokens=[pair])
        named["bos_token"] = bos
    weights = Weights(num_hidden_layers=1)
    weights.tokenizer, weights.chat_template = tokenizer.to_str().encode(), template
    ids = [tokenizer.token_to_id(end) for end in ends]
    weights.generation = {"eos_token_id": ids, TOKENIZER_CONFIG: {"eos_token": ends[-1], **named}}
    return weights


READERS = {
    "trained here": Weights,
    "gpt2": lambda: reading(byte_level(), [END], [END], texts.STARCODER),
    "smollm2": lambda: reading(
        as_class(classes.GPT2, byte_level(pre_tokenizers.Digits(True))), [END, *IM], IM[1:], DEFAULT_SYSTEM
    ),
    "digits, three ends": lambda: reading(
        byte_level(pre_tokenizers.Digits(True)), [*IM, "<a>", '<"b>', "<c>"], ["<a>", '<"b>', "<c>"], texts.CHATML
    ),
    "qwen3": lambda: reading(
        as_class(classes.QWEN2, byte_level()), [END, *IM], [END, IM[1]], texts.QWEN3, added=["ships  and"]
    ),
    "llama3": lambda: reading(split(LLAMA3_WORDS, True), HEADERS, HEADERS[1::3], DATED, HEADERS[0]),
    "no bos in chats": lambda: reading(split(LLAMA3_WORDS), [END, *IM], IM[1:], texts.CHATML, END),
    "tekken": lambda: reading(split(TEKKEN_WORDS, True), SP, SP[2:], LATE_SYSTEM, "<s>"),
    "mistral": lambda: reading(sentencepiece(), SP, SP[2:], texts.INST, "<s>"),
    "zephyr": lambda: reading(as_class(classes.LLAMA, sentencepiece()), SP, SP[2:], texts.ZEPHYR, "<s>"),
    "llama2, base": lambda: reading(as_class(classes.LLAMA, sentencepiece()), SP, SP[2:], "", "<s>"),
    "llama2, legacy": lambda: reading(
        as_class(classes.LLAMA, sentencepiece(), legacy=True), [*SP, *IM], IM[1:], texts.CHATML
    ),
    "gemma": lambda: reading(
        as_class(classes.GEMMA, sentencepiece(prefix=False)), TURNS, ["<eos>", TURNS[-1]], NO_SYSTEM, "<bos>", turn_token="<mask>"
    ),
}  # fmt: skip


def chat_format(weights):
    return ChatFormat(tokenizer=load_tokenizer(weights.tokenizer), release=weights)


def prompts(weights):
    """Yields the conversations that the template accepts, with DCNR's text and tokens."""
    ours = chat_format(weights)
    for talk in TALKS:
        variables = {**ours.named, "messages": talk, "add_generation_prompt": True}
        if text := render(weights.chat_template or PLAIN, variables, 10_000).get("text"):
            yield talk, text, ours.tokenizer.encode_prompt(text, begins=ours.adds_prefix)


@pytest.mark.trial
@pytest.mark.parametrize("case", READERS)
def test_llama_cpp_makes_the_same_prompts_and_stops(case, tmp_path):
    weights = READERS[case]()
    ours, expected = chat_format(weights), list(prompts(weights))
    assert len(expected) >= 2
    with llama_cpp.llama_server(weights.save(tmp_path)) as server:
        for talk, _, tokens in expected:
            assert server.prompt(talk) == tokens
        plain = ours.tokenizer.encode_prompt(QUESTION["content"], begins=True)
        warned = any("outside of chats" in remark for remark in weights.remarks)
        assert (server.tokens(QUESTION["content"]) == plain) != warned
        for token in (*ours.ends, ours.tokenizer.encode("Y")[-1]):
            forced = server.ask("/completion", prompt=plain, n_predict=2, logit_bias=[[token, 100]])
            assert forced["stop_type"] == ("eos" if token in ours.ends else "limit")


def test_llama_cpp_samples_with_the_models_defaults(tmp_path):
    weights = Weights()
    weights.generation = {"temperature": 0.25, "repetition_penalty": 1.5}
    expected = {"temperature": 0.25, "top_k": 0, "top_p": 1, "min_p": 0, "repeat_penalty": 1.5, "repeat_last_n": 256}
    with llama_cpp.llama_server(weights.save(tmp_path)) as server:
        # Without the grammar, the random model may sample a byte that is not UTF-8, which llama.cpp answers with status 500.
        answer = server.ask("/completion", prompt="a", n_predict=1, grammar='root ::= "a"')
        assert answer["generation_settings"].items() >= expected.items()


@pytest.fixture(scope="module")
def ollama(tmp_path_factory):
    with llama_cpp.ollama(tmp_path_factory.mktemp("ollama")) as server:
        yield server


@pytest.mark.trial
@pytest.mark.parametrize("case", ["trained here", "smollm2", "digits, three ends", "tekken", "zephyr", "gemma"])
def test_ollama_makes_the_same_prompts(case, ollama, tmp_path):
    weights = READERS[case]()
    ollama.create("tiny", weights.save(tmp_path).with_suffix(".Modelfile"))
    parameters = ollama.ask("/api/show", model="tiny")["parameters"].splitlines()
    assert [line.split() for line in parameters if "temperature" in line] == [["temperature", "1"]]
    for talk, text, tokens in prompts(weights):
        rendered = ollama.chat("tiny", talk, _debug_render_only=True)["_debug_info"]["rendered_template"]
        assert rendered.lstrip(" ") == text.removeprefix("<s>").removeprefix("<bos>")
        assert ollama.chat("tiny", talk)["prompt_eval_count"] == len(tokens)
    if case == "gemma":
        with pytest.raises(urllib.error.HTTPError) as caught:
            ollama.chat("tiny", TALKS[-1])
        with caught.value as response:
            assert b"takes no system message" in response.read()
    ollama.ask("/api/generate", model="tiny", keep_alive=0)


# --- refusals ----------------------------------------------------------------------------------------------


def with_step(tokenizer, **steps):
    for name, step in steps.items():
        setattr(tokenizer, name, step)
    return reading(tokenizer, [END], [END])


def changed(weights, **attributes):
    vars(weights).update(attributes)
    return weights


def perceptron():
    graph = dcnr.Graph("perceptron")
    graph.cost("mse", graph.linear(graph.input("x", [3]), out_dim=1), target="y")
    return changed(Weights(), definition=graph.definition())


REFUSED = {
    "no embedder": perceptron,
    "activation relu": lambda: Weights("gpt2", activation_function="relu"),
    "attention_bias": lambda: Weights("qwen3", attention_bias=True),
    "tie_word_embeddings": lambda: Weights("gemma", tie_word_embeddings=False),
    "head_dim 32": lambda: Weights("starcoder2", head_dim=32),
    "RoPE scaling llama3": lambda: Weights("qwen3", rope_scaling=LLAMA3),
    "every n-th block": lambda: Weights("gemma3_text", sliding_window=5),
    "statement raw": lambda: changed(Weights(), chat_template="{%- raw %}a{% endraw %}"),
    "other layer_types": lambda: Weights("gemma3_text", sliding_window=5, layer_types=[FULL, LOCAL]),
    "no tokenizer": lambda: changed(Weights(), tokenizer=b""),
    "256 tokens": lambda: Weights(vocab_size=200),
    "WordLevel tokenizer": lambda: with_step(Tokenizer(models.WordLevel({"a": 0}, "a"))),
    "Lowercase": lambda: with_step(byte_level(), normalizer=normalizers.Lowercase()),
    "ByteLevel add_prefix_space": lambda: with_step(byte_level(), pre_tokenizer=pre_tokenizers.ByteLevel()),
    r"Split \d Isolated": lambda: with_step(split(r"\d")),
    "adds the tokens [7]": lambda: with_step(
        byte_level(), post_processor=processors.TemplateProcessing(single="$A x", special_tokens=[("x", 7)])
    ),
    "'<x>' with rstrip": lambda: reading(byte_level(), [END], [END], added=[AddedToken("<x>", rstrip=True)]),
    "'▁▁' without a merge": lambda: reading(sentencepiece(prefix=False), SP, SP[2:], added=["▁▁"]),
    "a space after <s>": lambda: reading(
        as_class(classes.LLAMA, sentencepiece(), legacy=True), SP, SP[2:], "<s> {{ messages[0].content }}"
    ),
    "1 to 3 tokens": lambda: reading(byte_level(), TURNS[3:6] + IM[:1], TURNS[3:6] + IM[:1]),
    "refuses a question (never)": lambda: changed(Weights(), chat_template="{{ raise_exception('never') }}"),
}


@pytest.mark.parametrize("named", REFUSED)
def test_what_cannot_be_represented_is_refused_by_name(named, tmp_path):
    with pytest.raises(InvalidNetwork) as caught:
        REFUSED[named]().save(tmp_path)
    assert named in str(caught.value)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(("value", "dtype"), [(7e4, "f16"), (-1e7, "q8_0"), (np.nan, "q8_0"), (np.inf, "f16")])
def test_a_weight_that_its_type_cannot_hold_is_refused(value, dtype, tmp_path):
    weights = Weights()
    weights.arrays["block_1_down"]["weight"][3, 4] = value
    with pytest.raises(InvalidData, match=rf"blk\.1\.ffn_down\.weight: .* {dtype.upper()} can hold"):
        weights.save(tmp_path, dtype)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("limit_bytes", [10, 2000, 100_000])
def test_a_failed_write_leaves_the_old_files(limit_bytes, tmp_path):
    weights, before = Weights(), resource.getrlimit(resource.RLIMIT_FSIZE)
    old = {tmp_path / "a b.gguf": b"old", tmp_path / "a b.Modelfile": b"older"}
    for path, data in old.items():
        path.write_bytes(data)
    resource.setrlimit(resource.RLIMIT_FSIZE, (limit_bytes, before[1]))
    try:
        with pytest.raises(OSError, match=rf"Errno {errno.EFBIG}\b"):
            weights.save(tmp_path)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == old


@pytest.mark.trial
def test_the_command(tmp_path, monkeypatch):
    weights = Weights()
    monkeypatch.setattr(export, "open_client", lambda _: nullcontext(SimpleNamespace(weights=lambda _: weights)))
    monkeypatch.chdir(tmp_path)

    def run(*words):
        return CliRunner().invoke(app, ["model", "export-gguf", "tiny", *words])

    told = json.loads(run("a.gguf", "--dtype", "Q8_0", "--json").stdout)
    assert told.items() >= {"dtype": "q8_0", "modelfile": "a.Modelfile", "warnings": []}.items()
    assert header("a.gguf").items() >= {"general.file_type": 7, "general.license": "mit"}.items()
    assert "a.gguf exists: --force" in run("a.gguf").stderr
    (tmp_path / "a.gguf").unlink()
    assert "a.Modelfile exists: --force" in run("a.gguf").stderr
    assert "ends with .gguf" in run("a.bin").stderr
    assert "printable" in run("a\nSYSTEM b.gguf").stderr
    weights.chat_template = "{% for m in messages %}{{ loop.index }}. {{ m.content }}{% endfor %}"
    assert "no Modelfile is written" in run("a.gguf", "--force").stderr
    assert [path.name for path in tmp_path.iterdir()] == ["a.gguf"]
    monkeypatch.setattr(importlib.util, "find_spec", lambda _: None)
    assert extra_command("gguf") in run("b.gguf").stderr
