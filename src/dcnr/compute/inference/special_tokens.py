"""The special tokens of a model: the named ones that chat templates read, and those that end a completion.

Serving, ``dcnr generate``, new datasets and the export all follow these rules. ``generation`` is always
:attr:`dcnr.protocol.session.release.Release.generation`, or empty for a model without a release.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dcnr.model.recipe.release_metadata import TOKENIZER_CONFIG

END_OF_TEXT = (
    *("<|endoftext|>", "<|end_of_text|>", "</s>", "<eos>", "<|eos|>", "<EOS>", "[EOS]"),
    *("<\uff5cend\u2581of\u2581sentence\uff5c>", "<|im_end|>", "<|eot_id|>", "[SEP]", "<sep>"),
)
"""Names of the token that ends a document in published tokenizers, the most specific first."""
END_OF_TURN = ("<|im_end|>", "<|eot_id|>", "<|eom_id|>", "<end_of_turn>", "<turn|>", "<|tool_response>")
"""Names of the token that ends a message in published chat templates. A fine-tuned base model often names it nowhere else.
Gemma 4 ends a message with calls by beginning their results."""
_BYTE_FF = {"ByteLevel": "\xff", "ByteFallback": "<0xFF>"}
"""Spelling of the token for the byte 0xFF, by the tokenizer's decoder type. UTF-8 never has it, so it can separate documents."""


def steps(step: Mapping[str, Any] | None) -> list[Any]:
    """The steps of a normalizer, pre-tokenizer or decoder in a ``tokenizer.json``, with sequences flattened."""
    if step is None:
        return []
    inner = next((step[key] for key in ("normalizers", "pretokenizers", "decoders") if key in step), None)
    return [step] if inner is None else [leaf for one in inner for leaf in steps(one)]


def default_separator(document: Mapping[str, Any]) -> int | None:
    """The token between documents, judged by a ``tokenizer.json`` alone: a special token with a usual name, or else the byte 0xFF.
    ``None`` if every token could also be text."""
    special = {token["content"]: token["id"] for token in document.get("added_tokens") or [] if token.get("special")}
    vocab = document["model"]["vocab"]
    ids = vocab if isinstance(vocab, dict) else {piece: number for number, (piece, _) in enumerate(vocab)}
    byte_names = [_BYTE_FF.get(step["type"]) for step in steps(document.get("decoder"))]
    tokens: list[int | None] = [*map(special.get, END_OF_TEXT), *map(ids.get, byte_names)]
    return next((token for token in tokens if token is not None), None)


def named_tokens(generation: Mapping[str, Any], added: Mapping[int, str], template: str = "") -> dict[str, str]:
    """``bos_token``, ``eos_token`` and other named tokens. ``added``: the added tokens of the tokenizer, by id.

    For a release without its ``tokenizer_config.json``, they are inferred from the ids in ``generation``.
    """
    if isinstance(config := generation.get(TOKENIZER_CONFIG), dict):
        return {name: token for name, token in config.items() if isinstance(token, str)}
    named = {}
    for name in ("bos_token", "eos_token", "pad_token"):
        if known := [added[token] for token in _ids(generation.get(f"{name}_id")) if token in added]:
            # Of several end tokens, a chat template names the one that ends a message.
            named[name] = next((token for token in known if token in template), known[0])
    return named


def end_tokens(
    generation: Mapping[str, Any], added: Mapping[int, str], separator: int | None, template: str = ""
) -> tuple[int, ...]:
    """The tokens that end a completion. ``separator``: see :func:`default_separator`.

    With a ``tokenizer_config.json``, they are ``eos_token_id`` and ``eos_token``, as in vLLM. Other models were trained with ``separator``
    between documents, so they also end there. As in llama.cpp, all end at a usual end-of-turn token that their chat ``template`` writes.
    """
    ends, fallback = _ids(generation.get("eos_token_id")), _ids(separator)
    ends = ends + fallback if TOKENIZER_CONFIG not in generation else ends + _named_end(generation, added) or fallback
    written = [name for name in END_OF_TURN if name in template]
    return tuple(dict.fromkeys([*ends, *(token for token, name in added.items() if name in written)]))


def document_separator(generation: Mapping[str, Any], added: Mapping[int, str], separator: int | None) -> int | None:
    """The token between the documents of a new dataset. It is one of ``eos_token_id``, and ``eos_token`` if possible."""
    if TOKENIZER_CONFIG not in generation:
        return separator
    ends = _ids(generation.get("eos_token_id")) or end_tokens(generation, added, separator)
    return next((token for token in (*_named_end(generation, added), *ends) if token in ends), None)


def _named_end(generation: Mapping[str, Any], added: Mapping[int, str]) -> list[int]:
    name = named_tokens(generation, added).get("eos_token")
    return [token for token, content in added.items() if content == name]


def _ids(value: Any) -> list[int]:
    return [token for token in (value if isinstance(value, list) else [value]) if type(token) is int]


def import_advice(generation: Mapping[str, Any], added: Mapping[int, str], template: str) -> str:
    """Returns a warning if importing a release again could correct its chat prompts, else ''."""
    if TOKENIZER_CONFIG in generation:
        return ""
    spelled = [f"<|{rest.partition('|>')[0]}|>" for rest in template.split("<|")[1:]]
    uncertain = [
        *(name for name in ("bos_token", "eos_token", "pad_token", "unk_token") if name in template),
        *(name for name in spelled if name[2:-2].isidentifier() and name not in added.values()),
    ]
    if not uncertain:
        return ""
    return (
        f"its chat template uses {', '.join(dict.fromkeys(uncertain))}, but it was imported without tokenizer_config.json, so prompts "
        "may differ from those of transformers. Import the model again, with `dcnr model import-hf --name NEW`"
    )
