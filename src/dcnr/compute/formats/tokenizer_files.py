"""Reads and writes the tokenizer of a folder so that it behaves as ``AutoTokenizer`` does.

A release has one ``tokenizer.json``, into which the import merges the added tokens and the class of ``tokenizer_config.json``. The named
tokens, such as ``bos_token``, are kept beside it (:data:`dcnr.model.recipe.release_metadata.TOKENIZER_CONFIG`).
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from dcnr.compute.formats import tokenizer_classes as classes
from dcnr.compute.formats.small_files import (
    TOKENIZER,
    TOKENIZER_CONFIG,
    check_tokenizer_format,
    file_in,
    read_json,
    read_optional,
    some,
)
from dcnr.compute.inference.special_tokens import END_OF_TEXT, default_separator, end_tokens, named_tokens
from dcnr.errors import InvalidData
from dcnr.ids import sha256_of
from dcnr.model.recipe import release_metadata

_ADDITIONAL = "additional_special_tokens"
_FLAGS = ("single_word", "lstrip", "rstrip", "normalized", "special")
_ORDER = ("bos_token", "eos_token", "unk_token", "sep_token", "pad_token", "cls_token", "mask_token")
"""Order in which named special tokens get ids if the vocabulary lacks them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportedTokenizer:
    """The tokenizer of a ``transformers`` folder, merged into one file, with notes for the user."""

    data: bytes
    """Content of the merged ``tokenizer.json``; empty = the folder has none."""
    generation: Mapping[str, Any]
    """The tokenizer's entries for :attr:`dcnr.protocol.session.release.Release.generation`: its named special tokens."""
    remarks: tuple[str, ...]


def read_tokenizer(folder: Path, config: Mapping[str, Any], vocab: int) -> ImportedTokenizer:
    """Merge a folder's tokenizer files into one ``tokenizer.json``. ``config``: the parsed ``config.json``.

    Added tokens beyond the model's ``vocab`` are dropped. Raises :class:`InvalidData` if other tokens exceed it, or for another format.
    """
    check_tokenizer_format(folder)
    path = file_in(folder, TOKENIZER)
    if not path.is_file():
        return ImportedTokenizer(
            data=b"", generation={}, remarks=(f"found no {TOKENIZER}: the model has no tokenizer",)
        )
    document, settings = read_json(path), _read_settings(folder)
    name, remarks = classes.class_of(config, settings), []
    try:
        words = _words(document)
        size = max(words.values(), default=-1) + 1
        added = {token["content"]: token for token in document.get("added_tokens") or []}
        own = [token for token in added.values() if token["id"] < vocab]
        original = _compact(document | ({"added_tokens": own} if added else {}))
        following = max([size, *(token["id"] + 1 for token in added.values())])
        if name and classes.suits(name, document):
            document = classes.rebuilt(name, document, settings)
            settings = {**classes.DEFAULT_TOKENS[name], **settings}
    except (TypeError, ValueError, KeyError, AttributeError) as error:
        raise InvalidData(f"{path}: found no vocabulary, expected a tokenizer") from error
    if size > vocab:
        raise InvalidData(f"{path}: found {size:,} tokens, expected at most vocab_size {vocab:,}")
    try:
        listed, named, additional = _tokens_of(settings)
    except (TypeError, ValueError, KeyError, AttributeError) as error:
        raise InvalidData(
            f"{file_in(folder, TOKENIZER_CONFIG)}: found a malformed token, expected its text or an object with `content`"
        ) from error
    for token in (*listed, *(token for token in (*named.values(), *additional) if token["content"] not in added)):
        content = token["content"]
        if content not in added:
            added[content] = {"id": words.get(content, following), **token}
            following += content not in words
        elif token in listed:
            added[content] |= token | {"special": token["special"] or added[content].get("special", False)}
    for token in named.values():
        added[token["content"]]["special"] = True
    kept = {content: token for content, token in added.items() if token["id"] < vocab}
    if added:
        document["added_tokens"] = sorted(kept.values(), key=lambda token: token["id"])
    if unknown := [content for content in added if content not in kept]:
        remarks.append(
            f"the tokenizer has special tokens that the model does not know, which are left out: {some(unknown)}"
        )
    if lacking := vocab - len({*words.values(), *(token["id"] for token in kept.values())}):
        remarks.append(f"the tokenizer lacks {lacking:,} of the {vocab:,} ids of vocab_size")
    names: dict[str, Any] = {key: token["content"] for key, token in named.items() if token["content"] in kept}
    if further := [token["content"] for token in additional if token["content"] in kept]:
        names[_ADDITIONAL] = further
    data = _compact(document)
    if data != original and len(kept) == len(own):
        names[release_metadata.SAME_IDS] = [sha256_of(original)]
    if settings.get("split_special_tokens"):
        remarks.append("split_special_tokens is ignored: in prompts, the names of special tokens mean these tokens")
    return ImportedTokenizer(data=data, generation={release_metadata.TOKENIZER_CONFIG: names}, remarks=tuple(remarks))


def token_ids(tokenizer: bytes) -> dict[str, int]:
    """Returns the id of every token of a ``tokenizer.json``, including the added ones."""
    document = json.loads(tokenizer)
    return _words(document) | {token["content"]: token["id"] for token in document.get("added_tokens") or []}


def _words(document: Mapping[str, Any]) -> dict[str, int]:
    vocab = document["model"]["vocab"]
    return (
        {piece: number for number, (piece, _) in enumerate(vocab)} if isinstance(vocab, list) else dict(vocab.items())
    )


def _compact(document: Mapping[str, Any]) -> bytes:
    return json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode()


def _read_settings(folder: Path) -> dict[str, Any]:
    """Read ``tokenizer_config.json``; in older folders, without ``added_tokens_decoder``, also ``special_tokens_map.json``."""
    settings = read_optional(file_in(folder, TOKENIZER_CONFIG))
    if "added_tokens_decoder" in settings:
        return settings
    return settings | read_optional(file_in(folder, "special_tokens_map.json"))


def _tokens_of(settings: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any], list[Any]]:
    """The tokens of ``added_tokens_decoder``, the named ones, and the additional special ones, in the form of ``tokenizer.json``."""
    listed = sorted((settings.get("added_tokens_decoder") or {}).items(), key=lambda entry: int(entry[0]))
    extra = settings.get("extra_special_tokens") or []
    named = {
        **dict.fromkeys(_ORDER),
        **{key: value for key, value in settings.items() if key.endswith("_token") and isinstance(value, str | dict)},
        **(extra if isinstance(extra, dict) else {}),
    }
    additional = extra if extra and isinstance(extra, list) else settings.get(_ADDITIONAL) or []
    return (
        [_token(value, special=value.get("special", False)) for _, value in listed if _content(value)],
        {key: _token(value, special=True) for key, value in named.items() if value and _content(value)},
        [_token(value, special=True) for value in additional if _content(value)],
    )


def _content(value: Any) -> str:
    """The text of a token, which may be empty. Raises ``AttributeError``, ``KeyError`` or ``ValueError`` if it has none."""
    content: str = value if isinstance(value, str) else value["content"]
    content.encode()
    return content


def _token(value: Any, *, special: bool) -> dict[str, Any]:
    given = {"normalized": not special, **({} if isinstance(value, str) else value), "special": special}
    return {"content": _content(value), **{flag: bool(given.get(flag)) for flag in _FLAGS}}


# --- export ------------------------------------------------------------------------------------------------


def keeps_tokens(model_type: str, tokenizer: bytes, *, from_gguf: bool = False) -> bool:
    """Whether ``AutoTokenizer`` would follow this ``tokenizer.json`` in the folder of a model of this type. ``from_gguf``: it may add the
    normalization to NFC, which the model had before its conversion to GGUF."""
    name = classes.FORCED.get(model_type)
    if not name or not tokenizer:
        return True
    document = json.loads(tokenizer) | ({"normalizer": {"type": "NFC"}} if from_gguf else {})
    return classes.suits(name, document) and classes.rebuilt(name, document, {}) == document


def exported(tokenizer: bytes, template: str, generation: Mapping[str, Any]) -> tuple[bytes, dict[str, Any], list[int]]:
    """Returns ``tokenizer.json`` and ``tokenizer_config.json`` for an export, and the tokens that end a completion."""
    document = json.loads(tokenizer)
    added = {token["id"]: token["content"] for token in document.get("added_tokens") or []}
    separator = default_separator(document)
    ends = end_tokens(generation, added, separator, template)
    trained_here = release_metadata.TOKENIZER_CONFIG not in generation
    if trained_here and separator is not None and separator not in added and "merges" in document["model"]:
        # The byte 0xFF never occurs in text. Other programs need a special token in its place, or they print U+FFFD at the end.
        name, words = END_OF_TEXT[0], _words(document)
        if name not in (*words, *added.values()):
            added[separator] = name
            words = {name if number == separator else word: number for word, number in words.items()}
            tokens = [*(document.get("added_tokens") or []), {"id": separator, **_token(name, special=True)}]
            tokenizer = _compact(document | {"added_tokens": tokens, "model": document["model"] | {"vocab": words}})
    names = dict(generation.get(release_metadata.TOKENIZER_CONFIG) or {})
    names.pop(release_metadata.SAME_IDS, None)
    inferred = named_tokens({**generation, "eos_token_id": list(ends)}, added, template)
    settings = {
        "tokenizer_class": "PreTrainedTokenizerFast",
        "clean_up_tokenization_spaces": False,
        # Otherwise a forced class would add its defaults.
        **dict.fromkeys(classes.DEFAULT_TOKENS[classes.QWEN2]),
        **inferred,
        **names,
        **({"chat_template": template} if template else {}),
    }
    return tokenizer, settings, list(ends)
