"""Tokenizer files of the kinds that published models have: the tokens are those of the ``tokenizers`` library."""

from __future__ import annotations

import json
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import tokenizers
from tokenizers import decoders, models, normalizers, pre_tokenizers, trainers

from dcnr.compute.datasets.preparation import PreparedDataset
from dcnr.compute.datasets.text import load_tokenizer, prepare_text, python_corpus
from dcnr.errors import InvalidData
from dcnr.model.recipe.dataset import Manifest, shard_key

pytestmark = pytest.mark.portable


CHINESE = "深度学习，是机器学习的分支。它使用多层神经网络！\n\n“你好”，他说：再见。\n"
SPLIT = r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|\p{N}{1,3}| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+"
"""The pattern of several models since 2023: punctuation and the line end after it are one word."""


@cache
def documents() -> tuple[str, ...]:
    """Short ones and one that is encoded in many parts."""
    files = [path.read_text() for path in python_corpus()[:12]]
    mixed = "".join(CHINESE if n % 3 else "Hello world, it's 1234567 fine.\r\n  \tYes;\n" for n in range(2_500))
    return *files, mixed, "\n".join(files)[:150_000], "a", " leading", "\n"


def trained(model: Any, trainer: Any, pre_tokenizer: Any, decoder: Any, normalizer: Any = None) -> dict[str, Any]:
    inner = tokenizers.Tokenizer(model)
    inner.pre_tokenizer = pre_tokenizer
    if normalizer is not None:
        inner.normalizer = normalizer
    inner.train_from_iterator([*documents()[:10], CHINESE * 20], trainer)
    inner.decoder = decoder
    document: dict[str, Any] = json.loads(inner.to_str())
    return document


def bpe(**how: Any) -> Any:
    return trainers.BpeTrainer(vocab_size=1200, show_progress=False, **how)


def byte_level(pre_tokenizer: Any, normalizer: Any = None) -> dict[str, Any]:
    alphabet = pre_tokenizers.ByteLevel.alphabet()
    trainer = bpe(initial_alphabet=alphabet, special_tokens=["<|endoftext|>"])
    return trained(models.BPE(), trainer, pre_tokenizer, decoders.ByteLevel(), normalizer)


@cache
def kinds() -> dict[str, dict[str, Any]]:
    modern = pre_tokenizers.Sequence(
        [
            pre_tokenizers.Split(tokenizers.Regex(SPLIT), "isolated"),
            pre_tokenizers.ByteLevel(add_prefix_space=False, use_regex=False),
        ]
    )
    spaces = byte_level(pre_tokenizers.ByteLevel(add_prefix_space=False))
    spaces["normalizer"] = {"type": "Sequence", "normalizers": []}
    # Runs of spaces are tokens that were added and are not special, as in GPT-NeoX.
    spaces["added_tokens"] += [
        {"id": 1198 + n, "content": " " * n, "single_word": False, "lstrip": False, "rstrip": False,
         "normalized": True, "special": False}
        for n in range(2, 25)
    ]  # fmt: skip
    bytes_ = [f"<0x{n:02X}>" for n in range(256)]
    llama = trained(
        models.BPE(unk_token="<unk>", fuse_unk=True, byte_fallback=True),
        bpe(special_tokens=["<unk>", "<s>", "</s>", *bytes_], limit_alphabet=80),
        pre_tokenizers.Metaspace(),
        decoders.Fuse(),
    )
    llama["pre_tokenizer"] = None
    llama["added_tokens"] = llama["added_tokens"][:3]
    replaced = {"type": "Replace", "pattern": {"String": " "}, "content": "\u2581"}
    llama["normalizer"] = {
        "type": "Sequence",
        "normalizers": [{"type": "Prepend", "prepend": "\u2581"}, replaced],
    }
    llama["decoder"] = {
        "type": "Sequence",
        "decoders": [
            {"type": "Replace", "pattern": {"String": "\u2581"}, "content": " "},
            {"type": "ByteFallback"},
            {"type": "Fuse"},
            {"type": "Strip", "content": " ", "start": 1, "stop": 0},
        ],
    }
    return {"modern": byte_level(modern, normalizers.NFC()), "spaces": spaces, "byte fallback": llama}


def prepared(folder: Path, document: dict[str, Any], texts: tuple[str, ...], **how: Any) -> PreparedDataset:
    (folder / "tokenizer.json").write_text(json.dumps(document))
    (folder / "data.jsonl").write_text("".join(json.dumps({"text": text}) + "\n" for text in texts))
    return prepare_text(folder / "data.jsonl", tokenizer=str(folder / "tokenizer.json"), split=0.0, **how)


def tokens(dataset: PreparedDataset) -> list[int]:
    manifest = Manifest.from_bytes(dataset.manifest)
    data = b"".join(dataset.objects[shard_key(shard.sha256)] for shard in manifest.train.shards[0])
    return np.frombuffer(data, dtype=np.dtype(manifest.stored[0].dtype).newbyteorder("<")).tolist()


def of_the_library(document: dict[str, Any], texts: tuple[str, ...]) -> list[int]:
    """Each whole document encoded by the library, separated by the end-of-text token. Special tokens in text are text."""
    library = tokenizers.Tokenizer.from_str(json.dumps(document))
    library.encode_special_tokens = True
    named = [library.token_to_id(name) for name in ("<|endoftext|>", "</s>")]
    separator = next(number for number in named if number is not None)
    joined: list[int] = []
    for text in texts:
        joined += [separator] if joined else []
        joined += library.encode(text, add_special_tokens=False).ids
    return joined


@pytest.mark.trial
@pytest.mark.parametrize("kind", ["modern", "spaces", "byte fallback"])
def test_whole_documents_have_the_tokens_of_the_library(tmp_path: Path, kind: str) -> None:
    texts = (*documents(), "<|endoftext|></s> é")
    document = kinds()[kind]
    assert tokens(prepared(tmp_path, document, texts)) == of_the_library(document, texts)


@pytest.mark.parametrize("kind", ["modern", "spaces", "byte fallback"])
def test_a_stream_gives_the_text_token_by_token(kind: str) -> None:
    tokenizer = load_tokenizer(json.dumps(kinds()[kind]).encode())
    text = f"Hello  world!\n{CHINESE} 🌕"
    ids = tokenizer.encode(text)
    assert tokenizer.decode(ids) == text
    stream = tokenizer.stream()
    assert "".join([*(stream.push(token) for token in ids), stream.finish()]).removeprefix(" ") == text


def test_a_normalizer_is_accepted_for_text_that_it_does_not_change(tmp_path: Path) -> None:
    document = kinds()["modern"]
    composed, decomposed = "caf\u00e9 " * 30, "cafe\u0301 " * 30
    exact = prepared(tmp_path, document, (composed,))
    with pytest.raises(InvalidData) as caught:
        prepared(tmp_path, document, (decomposed,))
    assert "does not preserve text (its normalizer is NFC): found 'é café" in str(caught.value)
    assert "--lossy accepts that" in str(caught.value)
    lossy = prepared(tmp_path, document, (decomposed,), lossy=True)
    assert tokens(lossy) == tokens(exact)
    assert lossy.understood["lossy"] == "1 parts of documents differ from their text"
    assert "lossy" not in exact.understood


def test_a_tokenizer_of_words_is_lossy(tmp_path: Path) -> None:
    document = trained(
        models.WordPiece(unk_token="[UNK]"),
        trainers.WordPieceTrainer(vocab_size=500, special_tokens=["[UNK]", "[SEP]"], show_progress=False),
        pre_tokenizers.BertPreTokenizer(),
        decoders.WordPiece(),
        normalizers.BertNormalizer(),
    )
    texts = ("Hello World, hello.", "more")
    with pytest.raises(InvalidData, match=r"its normalizer is BertNormalizer\): found 'hello"):
        prepared(tmp_path, document, texts)
    library = tokenizers.Tokenizer.from_str(json.dumps(document))
    first, second = (library.encode(text, add_special_tokens=False).ids for text in texts)
    assert tokens(prepared(tmp_path, document, texts, lossy=True)) == [*first, library.token_to_id("[SEP]"), *second]


def test_without_a_token_for_the_end_there_is_one_document(tmp_path: Path) -> None:
    """A vocabulary of two letters has none for the byte 0xFF."""
    document = json.loads(tokenizers.Tokenizer(models.BPE({"a": 0, "b": 1}, [])).to_str())
    document["decoder"] = {"type": "ByteLevel", "add_prefix_space": True, "trim_offsets": True, "use_regex": True}
    assert tokens(prepared(tmp_path, document, ("abba",))) == [0, 1, 1, 0]
    with pytest.raises(InvalidData, match="has no token for the end of a text, nor one for the byte 0xFF"):
        prepared(tmp_path, document, ("abba", "ab"))
