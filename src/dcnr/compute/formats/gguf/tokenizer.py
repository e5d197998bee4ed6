"""Reads the tokenizer, chat template, end tokens and sampling defaults in the header of a GGUF file, which is untrusted.

The resulting ``tokenizer.json`` gives llama.cpp's tokens, also where those differ from the model's original tokenizer.
"""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any

from gguf import TokenType

from dcnr.base.limits import LIMITS
from dcnr.compute.formats.gguf import tokenizer_table as table
from dcnr.compute.formats.named_templates import merged_templates
from dcnr.compute.formats.tokenizer_classes import SENTENCEPIECE_DECODER, SPACE, STRIP_SPACE
from dcnr.compute.inference.chat.templates import PLAIN
from dcnr.errors import InvalidData
from dcnr.model.recipe.release_metadata import TOKENIZER_CONFIG
from dcnr.model.requests import RANGES

_SQUARED_LENGTHS_MOST = 1 << 26
"""Limit on the sum of the tokens' squared lengths, which bounds the time to derive merges. Command R reaches a quarter of it."""
_MERGES_MOST = 1 << 20
"""Limit on the merges, each of which takes some hundred bytes in every process that tokenizes. Gemma has about 515,000."""
_ADDED_MOST = 1 << 15
"""Limit on the tokens that are searched for in every prompt. Gemma 3 has about 6,400."""
_LLAMA3_EOT = 128_009
"""The id by which Ollama recognizes its own early files of Llama 3, which name no pre-tokenizer."""
_NAMED = {"bos": "bos_token", "eos": "eos_token", "unknown": "unk_token", "padding": "pad_token"}
_END_KEYS = (*table.END_KEYS, "fim_pad", "fim_rep", "fim_sep")
_SENTENCEPIECE_IDS = {"unknown": 0, "bos": 1, "eos": 2}
"""The ids that llama.cpp assumes if the file has none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TextParts:
    """How the model of a GGUF file reads and writes text."""

    tokenizer: bytes
    """Content of a ``tokenizer.json``."""
    chat_template: str
    generation: Mapping[str, Any]
    """Generation defaults and named tokens, as in :attr:`dcnr.protocol.session.release.Release.generation`."""
    remarks: tuple[str, ...]
    added: frozenset[str]
    """The tokens that are matched before a text is split."""
    prefix: str
    """The token that the tokenizer puts before a text; '' = none."""

    def with_template(self, template: str) -> TextParts:
        """Returns the parts with a chat template. llama.cpp also adds BOS to chats, whereas DCNR leaves that to the template."""
        if template and self.prefix and "bos_token" not in template and self.prefix not in template:
            template = "{% if true %}{{ bos_token }}{% endif %}\n" + template
        return replace(self, chat_template=template)


def read_text(metadata: Mapping[str, Any], vocab: int) -> TextParts:
    """Read the text metadata of a model with ``vocab`` embeddings. Raises :class:`InvalidData` if it is malformed or not supported."""
    model = _value(metadata, "model", "")
    if model not in ("gpt2", "llama", table.GEMMA4):
        raise _invalid("model", _shown(model), "gpt2 (byte-level BPE), llama or gemma4 (SentencePiece)")
    pre = _pre_tokenizer(metadata) if model == "gpt2" else None
    words, added = _vocabulary(metadata, vocab)
    ids = {word: number for number, word in enumerate(words)}
    given = {key: _value(metadata, f"{key}_token_id", -1) for key in (*_NAMED, *_END_KEYS)}
    # As in llama.cpp, an id outside of the vocabulary counts as missing.
    known = dict(_SENTENCEPIECE_IDS) if model == "llama" else {}
    known |= {key: number for key, number in given.items() if 0 <= number < len(words)}
    document = _byte_level(metadata, ids, pre) if pre else _sentencepiece(metadata, ids, added)
    flags = dict.fromkeys(("single_word", "lstrip", "rstrip", "normalized"), False)
    document["added_tokens"] = [
        {"id": ids[word], "content": word, **flags, "special": special} for word, special in added.items()
    ]

    template, prefix, remarks = file_template(metadata), "", []
    if _value(metadata, "add_bos_token", pre is None or pre.ignore_merges) or model == table.GEMMA4:
        if "bos" not in known:
            raise _invalid("bos_token_id", "no token", "one, because add_bos_token is set")
        prefix = words[known["bos"]]
        document["post_processor"] = _beginning_with(prefix, known["bos"])
    if _value(metadata, "add_eos_token", False):
        remarks.append("add_eos_token is ignored: no end token is appended to prompts")
    end_names = table.end_names(added)
    ends = [
        *(known[key] for key in _END_KEYS if key in known),
        *(number for number in _array(metadata, "eos_token_ids", int) if 0 <= number < len(words)),  # Ollama's key.
        *(ids[word] for word in added if word in end_names),
    ]
    ends = list(dict.fromkeys(ends))
    if not 1 <= len(ends) <= LIMITS.max_stop_tokens:
        raise _invalid("eos_token_id", f"{len(ends):,} end tokens", f"1 to {LIMITS.max_stop_tokens}")
    generation = {
        **{f"{name}_id": known[key] for key, name in _NAMED.items() if key in known and key != "unknown"},
        "eos_token_id": ends,
        **_sampling(metadata),
        TOKENIZER_CONFIG: {name: words[known[key]] for key, name in _NAMED.items() if key in known},
    }
    try:
        tokenizer = json.dumps({"version": "1.0", **document}, ensure_ascii=False, separators=(",", ":")).encode()
        template.encode()
    except UnicodeEncodeError:
        raise InvalidData("tokenizer: found a token or chat template that is not UTF-8, expected text") from None
    parts = TextParts(
        tokenizer=tokenizer,
        chat_template="",
        generation=generation,
        remarks=tuple(remarks),
        added=frozenset(added),
        prefix=prefix,
    )
    return parts.with_template(template)


def _invalid(key: str, found: str, expected: str) -> InvalidData:
    return InvalidData(f"tokenizer.ggml.{key}: found {found}, expected {expected}")


def _shown(text: str) -> str:
    return repr(text[:60]) if text else "none"


def _value(metadata: Mapping[str, Any], key: str, default: Any) -> Any:
    """Returns a value below ``tokenizer.ggml``, which must have the type of its default."""
    value = metadata.get(f"tokenizer.ggml.{key}", default)
    if type(value) is not type(default):
        raise _invalid(key, f"the type {type(value).__name__}", type(default).__name__)
    return value


def _array(metadata: Mapping[str, Any], key: str, *types: type, length: int | None = None) -> list[Any]:
    """Returns an array below ``tokenizer.ggml``, or an empty one."""
    values: list[Any] = _value(metadata, key, [])
    if wrong := set(map(type, values)).difference(types):
        raise _invalid(key, f"an element of the type {min(kind.__name__ for kind in wrong)}", types[0].__name__)
    if values and length not in (None, len(values)):
        raise _invalid(key, f"{len(values):,} elements", f"one for each of the {length:,} tokens")
    return values


def _pre_tokenizer(metadata: Mapping[str, Any]) -> table.PreTokenizer:
    name = _value(metadata, "pre", "")
    if name in ("", "default") and _array(metadata, "tokens", str)[_LLAMA3_EOT:][:1] == ["<|eot_id|>"]:
        name = "llama-bpe"
    for row in table.PRE_TOKENIZERS:
        if name in row.names.split():
            return row
    supported = ", ".join(dict.fromkeys(row.names.split()[0] for row in table.PRE_TOKENIZERS))
    raise _invalid(
        "pre",
        f"the pre-tokenizer {_shown(name)}",
        f"{supported} or an alias of these. Import the model's safetensors instead, with `dcnr model import-hf`",
    )


def _vocabulary(metadata: Mapping[str, Any], vocab: int) -> tuple[list[str], dict[str, bool]]:
    """Returns the tokens, and for each one that is matched before a text is split, whether it is special."""
    words = _array(metadata, "tokens", str)
    if not 0 < len(words) <= vocab:
        raise _invalid("tokens", f"{len(words):,} tokens", f"1 to the model's {vocab:,}")
    if sum(len(word) ** 2 for word in words) > _SQUARED_LENGTHS_MOST:
        raise _invalid("tokens", f"tokens of up to {max(map(len, words)):,} characters", "fewer or shorter ones")
    types = _array(metadata, "token_type", int, length=len(words)) or [TokenType.NORMAL] * len(words)
    # Converters pad the vocabulary to the size of the embedding.
    size = max((number + 1 for number, kind in enumerate(types) if kind != TokenType.UNUSED), default=1)
    words = [word or f"[EMPTY_{number}]" for number, word in enumerate(words[:size])]
    word, count = Counter(words).most_common(1)[0]
    if count > 1:
        raise _invalid("tokens", f"{_shown(word)} {count:,} times", "each token once")
    by_name = {*table.end_names(words), *table.GEMMA4_MARKUP}
    added = {}
    for word, kind in zip(words, types, strict=False):
        special = kind in (TokenType.CONTROL, TokenType.UNKNOWN) or word in by_name
        if special or kind == TokenType.USER_DEFINED:
            added[word] = special
    if len(added) > _ADDED_MOST:
        raise _invalid("token_type", f"{len(added):,} control and user-defined tokens", f"at most {_ADDED_MOST:,}")
    return words, added


def _bpe(ids: Mapping[str, int], merges: Sequence[tuple[str, str]], **options: bool) -> dict[str, Any]:
    if len(merges) > _MERGES_MOST:
        raise _invalid("merges", f"more than {_MERGES_MOST:,} merges", "fewer")
    return {"type": "BPE", **options, "vocab": ids, "merges": merges}


def _listed_merges(metadata: Mapping[str, Any], ids: Mapping[str, int]) -> list[tuple[str, str]]:
    if not (listed := _array(metadata, "merges", str)):
        raise _invalid("merges", "none", "those of a BPE")
    pairs = (merge.partition(" ")[::2] for merge in dict.fromkeys(listed))
    merges = list(islice((pair for pair in pairs if pair[0] in ids and pair[1] in ids), _MERGES_MOST + 1))
    if unknown := next((left + right for left, right in merges if left + right not in ids), ""):
        raise _invalid("merges", f"one that gives {_shown(unknown)}", "a token of the vocabulary")
    return merges


def _byte_level(metadata: Mapping[str, Any], ids: Mapping[str, int], pre: table.PreTokenizer) -> dict[str, Any]:
    return {
        "pre_tokenizer": {"type": "Sequence", "pretokenizers": pre.steps},
        "decoder": pre.steps[-1],
        "model": _bpe(ids, _listed_merges(metadata, ids), ignore_merges=pre.ignore_merges),
    }


def _scored_merges(
    metadata: Mapping[str, Any], ids: Mapping[str, int], added: Mapping[str, bool]
) -> list[tuple[str, str]]:
    count = len(metadata["tokenizer.ggml.tokens"])
    scores = _array(metadata, "scores", float, int, length=count) or [0.0] * count
    if any(map(math.isnan, scores)):
        raise _invalid("scores", "NaN", "numbers")
    # llama.cpp joins the neighbors that give the token with the highest score, and of equal ones the leftmost. Those are mostly runs of
    # spaces, where the leftmost pair is the one whose left part has already grown.
    splits = ((word[:cut], word[cut:]) for word in ids if not added.get(word) for cut in range(1, len(word)))
    merges = list(islice((pair for pair in splits if pair[0] in ids and pair[1] in ids), _MERGES_MOST + 1))
    return sorted(merges, key=lambda pair: (-scores[ids["".join(pair)]], -len(pair[0])))


def _sentencepiece(metadata: Mapping[str, Any], ids: Mapping[str, int], added: Mapping[str, bool]) -> dict[str, Any]:
    if missing := table.missing_byte(ids):
        raise _invalid("tokens", f"no token {missing}", "one for each byte")
    scored = _value(metadata, "model", "") != table.GEMMA4
    merges = _scored_merges(metadata, ids, added) if scored else _listed_merges(metadata, ids)
    normalizers: list[Any] = [{"type": "Replace", "pattern": {"String": " "}, "content": SPACE}]
    decoders = [*SENTENCEPIECE_DECODER]
    if scored and _value(metadata, "add_space_prefix", True):
        normalizers.insert(0, {"type": "Prepend", "prepend": SPACE})
        decoders.append(STRIP_SPACE)
    return {
        "normalizer": {"type": "Sequence", "normalizers": normalizers},
        "decoder": {"type": "Sequence", "decoders": decoders},
        "model": _bpe(ids, merges, byte_fallback=True),
    }


def _beginning_with(word: str, number: int) -> dict[str, Any]:
    """Returns the post-processor that puts a token before each text."""
    first, second = (
        [{"SpecialToken": {"id": word, "type_id": place}}, {"Sequence": {"id": name, "type_id": place}}]
        for place, name in enumerate("AB")
    )
    tokens = {word: {"id": word, "ids": [number], "tokens": [word]}}
    return {"type": "TemplateProcessing", "single": first, "pair": first + second, "special_tokens": tokens}


def file_template(metadata: Mapping[str, Any]) -> str:
    """Returns the chat template in a file's metadata; '' = none. Raises :class:`InvalidData`."""
    named, prefix = {}, "tokenizer.chat_template."
    for key, template in metadata.items():
        if f"{key}.".startswith(prefix):
            if not isinstance(template, str):
                raise InvalidData(f"{_shown(key)}: found the type {type(template).__name__}, expected str")
            named[key[len(prefix) :] or "default"] = template
    # The export gives DCNR's plain template to a model that has none.
    return merged_templates({name: template for name, template in named.items() if template not in ("", PLAIN)})


def _sampling(metadata: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the sampling defaults, without the rounding error of float32. Values outside of the possible ranges are ignored."""
    defaults = {}
    for name, key in table.SAMPLING_KEYS.items():
        value, (least, most) = metadata.get(f"general.sampling.{key}"), RANGES[name]
        if isinstance(value, int | float) and least <= value <= most:
            defaults[name] = type(least)(float(f"{value:.7g}"))
    return defaults | ({"do_sample": defaults.get("temperature") != 0} if defaults else {})
