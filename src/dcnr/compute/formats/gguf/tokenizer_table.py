"""What llama.cpp knows about tokenizers by name: its pre-tokenizers and end tokens. The import and the export share these tables."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from dcnr.compute.formats.tokenizer_classes import QWEN2_WORDS, QWEN3_5_WORDS

LLAMA3_WORDS = QWEN2_WORDS.replace(r"|\p{N}|", r"|\p{N}{1,3}|")
_CASED_WORDS = r"{0}{1}*{2}+|{0}{1}+{2}*|\p{{N}}| ?[^\s\p{{L}}\p{{N}}]+[\r\n/]*|\s*[\r\n]+|\s+(?!\S)|\s+"
_LEADING = r"[^\r\n\p{L}\p{N}]?"
TEKKEN_WORDS = _CASED_WORDS.format(_LEADING, r"[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]", r"[\p{Ll}\p{Lm}\p{Lo}\p{M}]")
_ASCII_TEKKEN_WORDS = _CASED_WORDS.format(_LEADING, r"(?:(?![a-z])[\p{L}\p{M}])", r"(?:(?![A-Z])[\p{L}\p{M}])")
"""Tekken's pattern as llama.cpp runs it, which knows the case of ASCII letters only."""
_DEEPSEEK_CODER = (r"[\r\n]", r"\s?\p{L}+", r"\s?\p{P}+", "[\u0800-\u9fa5\uac00-\ud7ff]+", r"\p{N}")
_GPT2 = {"type": "ByteLevel", "add_prefix_space": False, "trim_offsets": True, "use_regex": True}


def _splitting(*patterns: str, invert: bool = False) -> list[Mapping[str, Any]]:
    """Returns the steps that split at patterns. ``invert``: keep only the matches, which is the same for a pattern that matches all text."""
    options = {"behavior": "Removed" if invert else "Isolated", "invert": invert}
    splits = [{"type": "Split", "pattern": {"Regex": one}, **options} for one in patterns]
    return [*splits, _GPT2 | {"use_regex": False}]


@dataclass(frozen=True, slots=True, kw_only=True)
class PreTokenizer:
    """How a byte-level BPE splits a text into words."""

    names: str
    """The values of ``tokenizer.ggml.pre`` that mean this pre-tokenizer, separated by spaces. The export writes the first."""
    steps: Sequence[Mapping[str, Any]]
    """The steps of ``pre_tokenizer`` in a ``tokenizer.json``."""
    ignore_merges: bool = False
    """Whether a word that is in the vocabulary is one token. For these, llama.cpp also adds BOS by default."""


PRE_TOKENIZERS = (
    PreTokenizer(names="gpt-2 phi-2 gigachat a.x-4.0 mellum mpt olmo jais trillion granite-docling", steps=[_GPT2]),
    PreTokenizer(
        names="smollm starcoder refact command-r codeshell exaone minerva-7b",
        steps=[{"type": "Digits", "individual_digits": True}, _GPT2],
    ),
    PreTokenizer(names="qwen2 deepseek-r1-qwen kormo megrez stablelm2 hunyuan", steps=_splitting(QWEN2_WORDS)),
    PreTokenizer(names="qwen35", steps=_splitting(QWEN3_5_WORDS)),
    PreTokenizer(names="dbrx smaug-bpe", steps=_splitting(LLAMA3_WORDS)),
    PreTokenizer(names="dbrx smaug-bpe", steps=_splitting(LLAMA3_WORDS, invert=True)),
    PreTokenizer(
        names="llama-bpe llama3 llama-v3 falcon3 midm-2.0", steps=_splitting(LLAMA3_WORDS), ignore_merges=True
    ),
    PreTokenizer(names="tekken", steps=_splitting(_ASCII_TEKKEN_WORDS), ignore_merges=True),
    PreTokenizer(names="tekken", steps=_splitting(TEKKEN_WORDS), ignore_merges=True),
    PreTokenizer(names="deepseek-coder", steps=_splitting(*_DEEPSEEK_CODER)),
)
"""The import takes the first row that has the file's name, and the export the row that has the tokenizer's steps."""
END_KEYS = ("eos", "eot", "eom")
"""The three keys that llama.cpp has for end tokens."""
END_NAMES = frozenset((
    "<|eot_id|>", "<|eom_id|>", "<|im_end|>", "<|end|>", "<end_of_turn>", "<end_of_utterance>", "<|endoftext|>", "<|end_of_text|>",
    "</s>", "<eos>", "<EOT>", "_<EOT>", "[EOT]", "[EOS]", "<\uff5cend\u2581of\u2581sentence\uff5c>",
    "<|fim_pad|>", "<fim-pad>", "<fim_pad>", "<PAD>", "[PAD]", "<|fim_repo|>", "<|repo_name|>", "<fim-repo>", "<REPO>", "<reponame>",
    "<|file_sep|>", "<turn|>", "<|tool_response>",
))  # fmt: skip
"""Tokens that llama.cpp makes special and stops at, whatever the file says about them. See :func:`end_names` for the exception."""
GEMMA4 = "gemma4"
"""The ``tokenizer.ggml.model`` of a SentencePiece vocabulary with a list of merges instead of scores. llama.cpp always adds its BOS."""
GEMMA4_MARKUP = (
    "<|channel>",
    "<channel|>",
    "<|tool_call>",
    "<tool_call|>",
    "<|tool_response>",
    "<tool_response|>",
    '<|"|>',
)
"""Special tokens of Gemma 4 that a file marks as user-defined, because llama.cpp's parser of answers has to see them."""
SAMPLING_KEYS = {
    "temperature": "temp",
    "top_k": "top_k",
    "top_p": "top_p",
    "min_p": "min_p",
    "repetition_penalty": "penalty_repeat",
}
"""The keys below ``general.sampling``, by the fields of ``generation_config.json``."""
BYTES = frozenset(f"<0x{byte:02X}>" for byte in range(256))


def missing_byte(words: Collection[str]) -> str:
    """Returns a token that a SentencePiece vocabulary needs to encode every text, or ''."""
    characters = {f"<0x{ord(word):02X}>" for word in words if len(word) == 1 and word.isascii()}
    return min(BYTES.difference(words, characters), default="")


def end_names(words: Collection[str]) -> frozenset[str]:
    """Returns the names at which llama.cpp stops in this vocabulary. In Gemma 4's, ``</s>`` is an HTML tag."""
    return END_NAMES - {"</s>"} if "<|tool_response>" in words else END_NAMES
