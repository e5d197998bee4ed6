"""The tokenizer of an imported GGUF file gives the tokens, chats and stops of the real llama.cpp, or the file is refused.

``LLAMA_CPP_VOCABULARIES`` names the folder ``models`` of llama.cpp's sources, to also check the vocabularies that it publishes.
"""

import json
import os
import random
from dataclasses import replace
from functools import cache
from pathlib import Path

import gguf
import pytest
from gguf import TokenType
from tokenizers import Tokenizer, models, pre_tokenizers, trainers

from dcnr.compute.completions.sandboxes.rendering import render
from dcnr.compute.datasets.chat.chat_format import ChatFormat
from dcnr.compute.datasets.text.tokenizer import load_tokenizer
from dcnr.compute.formats.gguf import tokenizer as gguf_tokenizer
from dcnr.compute.formats.gguf.reader import read_header
from dcnr.compute.formats.gguf.sources import local_part
from dcnr.compute.formats.gguf.text import GgufText
from dcnr.compute.formats.gguf.tokenizer import read_text
from dcnr.compute.formats.gguf.tokenizer_table import BYTES, GEMMA4_MARKUP, PRE_TOKENIZERS
from dcnr.compute.formats.tokenizer_files import read_tokenizer
from dcnr.errors import InvalidData, InvalidNetwork
from dcnr.model.recipe.release_metadata import TOKENIZER_CONFIG
from tests import llama_cpp
from tests.compute.formats import text_folders as texts
from tests.compute.formats.test_gguf import QUESTION, READERS, Weights, prompts

VOCAB = 2000
PIECES = (
    *("The harbour's", "WE'LL", "GRÜN", "Grüße", "¿Qué?", "ПриветМир", "公园", "こんにちは", "한국어", "مرحبا", "😀"),
    *("1", "23", "45678", "3.14", "٣", "½", "def f(x_1):", "a->b[0];", "camelCase", "//", "--", "=="),
    *(" ", " ", " ", "  ", " " * 19, "\t", "\n", "\n\n", "\r\n", "\u00a0"),
)
TEXT = "".join(random.Random(0).choices(PIECES, k=1500))
WITH_TOKENS = f"<s>{TEXT} ไทย <|im_start|> a<think>b</think>\n<|im_end|><|im_end|>c <unk> [PAD1999] <0x41>"


def trained(pre_tokenizer, alphabet=()):
    """Returns the tokens and merges of a BPE that merges across words, which shows every difference between pre-tokenizers."""
    tokenizer = Tokenizer(models.BPE())
    tokenizer.pre_tokenizer = pre_tokenizer
    trainer = trainers.BpeTrainer(vocab_size=900, initial_alphabet=list(alphabet), show_progress=False)
    tokenizer.train_from_iterator([TEXT[n : n + 40] for n in range(0, len(TEXT), 40)], trainer)
    model = json.loads(tokenizer.to_str())["model"]
    return dict.fromkeys(model["vocab"], TokenType.NORMAL), [" ".join(pair) for pair in model["merges"]]


def keys(**values):
    return {f"tokenizer.ggml.{key}": value for key, value in values.items()}


def vocabulary(words, **values):
    words = {
        "<unk>": TokenType.UNKNOWN,
        **dict.fromkeys(("<s>", "</s>", "<|im_start|>"), TokenType.CONTROL),
        **dict.fromkeys(("<think>", "</think>"), TokenType.USER_DEFINED),
        "<|im_end|>": TokenType.NORMAL,
        **words,
    }
    words |= {f"[PAD{number}]": TokenType.UNUSED for number in range(len(words), VOCAB)}
    return keys(tokens=list(words), token_type=list(map(int, words.values())), **values)


@cache
def byte_level():
    split = pre_tokenizers.ByteLevel(add_prefix_space=False, use_regex=False)
    words, merges = trained(split, split.alphabet())
    words |= {"Ġharbour": TokenType.NORMAL}
    merges = [merge for merge in merges if merge.replace(" ", "") != "Ġharbour"]  # Only for ignore_merges.
    return vocabulary(words, model="gpt2", pre="gpt-2", merges=merges + merges[:50], bos_token_id=1, eos_token_id=2)


@cache
def sentencepiece(gemma=False):
    words, _ = trained(pre_tokenizers.Metaspace(prepend_scheme="never", split=False))
    words = {word: kind for word, kind in words.items() if "▁▁" not in word}
    # The runs of spaces are in the vocabulary with equal scores in Llama 2, and are user-defined tokens in Gemma.
    runs = dict.fromkeys(
        (" ▁"[not gemma] * n for n in range(2, 9)), TokenType.USER_DEFINED if gemma else TokenType.NORMAL
    )
    metadata = vocabulary(dict.fromkeys(sorted(BYTES), TokenType.BYTE) | words | runs, model="llama")
    scores = [-1e9 if word in runs else -float(n) for n, word in enumerate(metadata["tokenizer.ggml.tokens"])]
    return metadata | keys(scores=scores) | (keys(add_space_prefix=False) if gemma else {})


def their_tokens(metadata, folder, text):
    writer = gguf.GGUFWriter(file := folder / "vocabulary.gguf", "llama")
    for key, value in metadata.items():
        writer.add_key_value(
            key, value, gguf.GGUFValueType.UINT32 if type(value) is int else gguf.GGUFValueType.get_type(value)
        )
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.close()
    return llama_cpp.tokens(file, text)


def exported(parts, vocab):
    return GgufText(parts.tokenizer, parts.chat_template, parts.generation, vocab, 256).metadata


def check(metadata, folder, *, export):
    parts = read_text(metadata, VOCAB)
    tokenizer = load_tokenizer(parts.tokenizer)
    tokens = tokenizer.encode_prompt(WITH_TOKENS, begins=True)
    assert tokens == their_tokens(metadata, folder, WITH_TOKENS)
    assert tokenizer.decode(tokenizer.encode(WITH_TOKENS.replace("think", ""))) == WITH_TOKENS.replace("think", "")
    assert not tokenizer.special.keys() & tokenizer.encode_prompt(tokenizer.escape(WITH_TOKENS), begins=False)
    assert tokenizer.token_bytes(VOCAB)[-1] == b""  # So no grammar allows the padding.
    if export:
        assert tokens == their_tokens(exported(parts, VOCAB), folder, WITH_TOKENS)


@pytest.mark.trial
@pytest.mark.parametrize(
    "names", dict.fromkeys(row.names for row in PRE_TOKENIZERS), ids=lambda names: names.split()[0]
)
def test_byte_level_tokens_equal_llama_cpps(names, tmp_path):
    for number, name in enumerate(names.split()):
        check(byte_level() | keys(pre=name), tmp_path, export=number == 0)


@pytest.mark.trial
@pytest.mark.parametrize("gemma", [False, True])
def test_sentencepiece_tokens_equal_llama_cpps(gemma, tmp_path):
    check(sentencepiece(gemma), tmp_path, export=True)


def gemma4():
    words, merges = trained(pre_tokenizers.Metaspace(prepend_scheme="never", split=False))
    # Like the published vocabulary, it has no token that joins a line break and other text.
    words = {word: kind for word, kind in words.items() if "\n" not in word or not word.strip("\n")}
    merges = [merge for merge in merges if merge.replace(" ", "") in words]
    markup = {"</s>": TokenType.NORMAL, "<turn|>": TokenType.CONTROL} | dict.fromkeys(
        GEMMA4_MARKUP, TokenType.USER_DEFINED
    )
    words = dict.fromkeys(sorted(BYTES), TokenType.BYTE) | words | markup
    return vocabulary(words, model="gemma4", merges=merges, bos_token_id=1, eos_token_id=6, add_bos_token=False)


@pytest.mark.trial
def test_gemma_4s_tokens_equal_llama_cpps_and_its_html_tag_ends_nothing(tmp_path):
    check(metadata := gemma4(), tmp_path, export=True)
    parts, words = read_text(metadata, VOCAB), metadata["tokenizer.ggml.tokens"]
    assert {words[end] for end in parts.generation["eos_token_id"]} == {"<|im_end|>", "<turn|>", "<|tool_response>"}
    assert words.index("<|tool_call>") in load_tokenizer(parts.tokenizer).special
    written = exported(parts, VOCAB)
    assert written["tokenizer.ggml.model"] == "gemma4"
    assert written["tokenizer.ggml.token_type"][words.index("<|tool_call>")] == TokenType.USER_DEFINED


@pytest.mark.trial
def test_gemma_4_without_a_bos_in_its_tokenizer_needs_one_in_its_chats():
    parts = read_text(gemma4(), VOCAB)
    bare = json.dumps(json.loads(parts.tokenizer) | {"post_processor": None}).encode()
    text = GgufText(bare, "{{ bos_token }}" + texts.CHATML, parts.generation, VOCAB, 256)
    assert text.metadata["tokenizer.ggml.add_bos_token"]
    assert "outside of chats" in text.remarks[0]
    with pytest.raises(InvalidNetwork, match="chats that do not begin with <s>"):
        GgufText(bare, texts.CHATML, parts.generation, VOCAB, 256)


def test_a_pattern_that_keeps_its_matches_as_granites_does_is_exported(tmp_path):
    parts = read_text(byte_level() | keys(pre="dbrx"), VOCAB)
    document = json.loads(parts.tokenizer)
    document["pre_tokenizer"]["pretokenizers"][0] |= {"behavior": "Removed", "invert": True}
    parts = replace(parts, tokenizer=json.dumps(document).encode())
    assert load_tokenizer(parts.tokenizer).encode(TEXT) == their_tokens(exported(parts, VOCAB), tmp_path, TEXT)


@pytest.mark.parametrize(
    "model_type",
    ["qwen3_5", "qwen3_5_text", "qwen3_5_moe_text", "qwen3_moe", "granite", "granitemoehybrid", "mistral3", "smollm3"],
)
def test_the_tokenizer_class_of_a_family_is_that_of_transformers(model_type, transformers, tmp_path):
    (tmp_path / "tokenizer.json").write_bytes(read_text(byte_level(), VOCAB).tokenizer)
    (tmp_path / "tokenizer_config.json").write_text(json.dumps({"tokenizer_class": "Qwen2Tokenizer"}))
    (tmp_path / "config.json").write_text(json.dumps(config := {"model_type": model_type}))
    theirs = json.loads(transformers.AutoTokenizer.from_pretrained(tmp_path).backend_tokenizer.to_str())
    ours = json.loads(Tokenizer.from_buffer(read_tokenizer(tmp_path, config, VOCAB).data).to_str())
    assert [ours[key] for key in ("normalizer", "pre_tokenizer")] == [
        theirs[key] for key in ("normalizer", "pre_tokenizer")
    ]


@pytest.mark.trial(long=True)
@pytest.mark.parametrize(
    "name", ["gpt-2", "mpt", "starcoder", "refact", "command-r", "qwen2", "qwen35", "llama-bpe", "deepseek-coder", "llama-spm", "phi-3", "gemma-4"]
)  # fmt: skip
def test_the_published_vocabularies(name, tmp_path):
    if not (folder := os.environ.get("LLAMA_CPP_VOCABULARIES")):
        pytest.skip("LLAMA_CPP_VOCABULARIES is not set")
    file = Path(folder) / f"ggml-vocab-{name}.gguf"
    metadata = read_header([local_part(file)]).metadata
    parts = read_text(metadata, vocab := len(metadata["tokenizer.ggml.tokens"]))
    tokenizer = load_tokenizer(parts.tokenizer)
    cases = Path(f"{file}.inp").read_bytes().decode().removesuffix(between := "\n__ggml_vocab_test__\n").split(between)
    expected = [list(map(int, line.split())) for line in Path(f"{file}.out").read_text().splitlines()]
    assert len(cases) > 40
    assert [tokenizer.encode(case) for case in cases] == expected
    tokens = tokenizer.encode_prompt(text := TEXT + "".join(cases), begins=True)
    assert tokens == llama_cpp.tokens(file, text) == their_tokens(exported(parts, vocab), tmp_path, text)


@pytest.mark.parametrize("case", ["trained here", "digits, three ends", "llama3", "zephyr", "gemma"])
def test_an_export_is_imported_with_its_chats_and_stops(case):
    before = READERS[case]()
    after = read_text(exported(before, 448), 448)
    assert [tokens for _, _, tokens in prompts(after)] == [tokens for _, _, tokens in prompts(before)]
    ends = [ChatFormat(tokenizer=load_tokenizer(one.tokenizer), release=one).ends for one in (before, after)]
    assert set(ends[0]) <= set(ends[1])
    assert bool(after.chat_template) == bool(before.chat_template)


def test_chats_and_stops_equal_llama_cpps(tmp_path, monkeypatch):
    """The template has no BOS, which llama.cpp adds, and the file names only two of the tokens at which it stops."""
    metadata = sentencepiece() | keys(eot_token_id=5) | {"tokenizer.chat_template": texts.CHATML}
    monkeypatch.setattr(GgufText, "metadata", property(lambda _: metadata, lambda *_: None), raising=False)
    ours = read_text(metadata, VOCAB)
    assert ours.generation["eos_token_id"] == [2, 5, 6]
    assert ours.generation[TOKENIZER_CONFIG] == {"bos_token": "<s>", "eos_token": "</s>", "unk_token": "<unk>"}
    with llama_cpp.llama_server(Weights(vocab_size=VOCAB, num_hidden_layers=1).save(tmp_path)) as server:
        for talk, _, tokens in prompts(ours):
            assert server.prompt(talk) == tokens
        for token in range(1, 7):
            forced = server.ask("/completion", prompt="a", n_predict=2, logit_bias=[[token, 100]])
            assert (forced["stop_type"] == "eos") == (token in ours.generation["eos_token_id"])


def test_more_end_tokens_than_keys_are_exported_by_their_names():
    words = list(byte_level()["tokenizer.ggml.tokens"])
    words[3:6] = "<|endoftext|>", "<|fim_pad|>", "<|repo_name|>"
    parts = read_text(byte_level() | keys(tokens=words, eom_token_id=0), VOCAB)
    assert sorted(parts.generation["eos_token_id"]) == [0, 2, 3, 4, 5, 6]
    assert exported(parts, VOCAB).items() >= keys(eos_token_id=2, eot_token_id=0).items()


@pytest.mark.trial
def test_ollamas_llama_3_needs_no_pre_tokenizer():
    words = list(byte_level()["tokenizer.ggml.tokens"])
    words += [*(f"<{number}>" for number in range(VOCAB, 128_009)), "<|eot_id|>"]
    parts = read_text(byte_level() | keys(pre="default", tokens=words, token_type=[]), len(words))
    assert json.loads(parts.tokenizer)["model"]["ignore_merges"]
    assert 128_009 in parts.generation["eos_token_id"]


def test_named_templates_and_sampling_defaults():
    sampling = {"temp": 0.6000000238418579, "top_k": 20, "top_p": float("nan"), "min_p": "0", "penalty_repeat": -1.0}
    metadata = {f"general.sampling.{key}": value for key, value in sampling.items()} | keys(add_eos_token=True)
    templates = {
        "tokenizer.chat_template.tool_use": "B",
        "tokenizer.chat_template": "A",
        "tokenizer.chat_templates": ["tool_use"],
    }
    parts = read_text(byte_level() | metadata | templates, VOCAB)
    defaults = {key: value for key, value in parts.generation.items() if "token" not in key}
    assert defaults == {"temperature": 0.6, "top_k": 20, "do_sample": True}
    assert [
        render(parts.chat_template, {"messages": [QUESTION], "tools": tools}, 100)["text"] for tools in (None, [1])
    ] == ["A", "B"]
    assert "add_eos_token" in parts.remarks[0]


def with_tokens(metadata, *first):
    return metadata | keys(tokens=[*first, *metadata["tokenizer.ggml.tokens"][len(first) :]])


REFUSED = {
    "model: found 'bert'": lambda: byte_level() | keys(model="bert"),
    "model: found none": dict,
    "pre-tokenizer 'falcon'": lambda: byte_level() | keys(pre="falcon"),
    "pre-tokenizer none": lambda: byte_level() | keys(pre=""),
    "pre: found the type list": lambda: byte_level() | keys(pre=["gpt-2"]),
    "found 0 tokens": lambda: byte_level() | keys(tokens=[]),
    "found 2,001 tokens": lambda: byte_level() | keys(tokens=list(map(str, range(VOCAB + 1)))),
    "an element of the type int": lambda: with_tokens(byte_level(), 1),
    "'a' 2 times": lambda: with_tokens(byte_level(), "a"),
    "not UTF-8": lambda: with_tokens(byte_level(), "\udcff"),
    "up to 1,000,000 characters": lambda: with_tokens(sentencepiece(), "a" * 10**6),
    "token_type: found 1 elements": lambda: byte_level() | keys(token_type=[1]),
    "merges: found none": lambda: byte_level() | keys(merges=[]),
    "one that gives '~~'": lambda: byte_level() | keys(merges=["~ ~"]),
    "scores: found NaN": lambda: sentencepiece() | keys(scores=[float("nan")] * VOCAB),
    "no token <0x00>": lambda: with_tokens(sentencepiece(), *(f"<{n}>" for n in range(8))),
    "because add_bos_token": lambda: byte_level() | keys(add_bos_token=True, bos_token_id=VOCAB),
    "0 end tokens": lambda: with_tokens(byte_level(), *(f"<{n}>" for n in range(7))) | keys(eos_token_id=2**32 - 1),
    "chat_template': found the type int": lambda: byte_level() | {"tokenizer.chat_template": 1},
}


@pytest.mark.parametrize("named", REFUSED)
def test_bad_metadata_is_refused_by_name(named):
    with pytest.raises(InvalidData) as caught:
        read_text(REFUSED[named](), VOCAB)
    assert named in str(caught.value)


@pytest.mark.parametrize(("limit", "named"), [("_MERGES_MOST", "more than 5 merges"), ("_ADDED_MOST", "7 control")])
def test_the_limits(limit, named, monkeypatch):
    monkeypatch.setattr(gguf_tokenizer, limit, 5)
    for metadata in (byte_level(), sentencepiece()):
        with pytest.raises(InvalidData, match=named):
            read_text(metadata, VOCAB)


@pytest.mark.trial
def test_damaged_metadata_is_refused_or_gives_a_working_tokenizer():
    odd = (
        None,
        -1,
        0,
        5,
        300,
        2**64,
        1.5,
        float("inf"),
        True,
        "",
        " ",
        "a b",
        "▁",
        "\ud800",
        "<0x41>",
        b"a",
        [],
        [[]],
        [""],
    )
    accepted = 0
    for seed in range(200):
        draw = random.Random(seed)
        metadata = dict(draw.choice([byte_level, sentencepiece])())
        key = draw.choice(
            [*metadata, *keys(add_bos_token=0, eot_token_id=0, eos_token_ids=0), "tokenizer.chat_template"]
        )
        if isinstance(values := metadata.get(key), list) and draw.random() < 0.8:
            metadata[key] = list(values)
            metadata[key][draw.randrange(draw.choice([8, len(values)]))] = draw.choice(odd)
        else:
            metadata[key] = draw.choice(odd)
        try:
            parts = read_text(metadata, VOCAB)
        except InvalidData:
            continue
        accepted += 1
        json.dumps(parts.generation, allow_nan=False)
        assert max(load_tokenizer(parts.tokenizer).encode_prompt(WITH_TOKENS[-300:], begins=True)) < VOCAB
    assert 20 < accepted < 180
