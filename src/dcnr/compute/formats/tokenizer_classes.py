"""The tokenizer classes of ``transformers`` for the supported families.

``AutoTokenizer`` takes only vocabulary, merges and post-processor from ``tokenizer.json`` if the folder names such a class. The class
brings its own normalizer, pre-tokenizer, decoder and default special tokens.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dcnr.compute.inference.special_tokens import steps

GPT2, QWEN2, LLAMA, GEMMA = "GPT2Tokenizer", "Qwen2Tokenizer", "LlamaTokenizer", "GemmaTokenizer"
QWEN3_5 = "Qwen3_5Tokenizer"
DEFAULT_TOKENS: Mapping[str, Mapping[str, str]] = {
    GPT2: dict.fromkeys(("bos_token", "eos_token", "unk_token"), "<|endoftext|>"),
    **{name: dict.fromkeys(("eos_token", "unk_token", "pad_token"), "<|endoftext|>") for name in (QWEN2, QWEN3_5)},
    LLAMA: {"bos_token": "<s>", "eos_token": "</s>", "unk_token": "<unk>"},
    GEMMA: {f"{name}_token": f"<{name}>" for name in ("bos", "eos", "unk", "pad", "mask")},
}
FORCED: Mapping[str, str] = {
    "qwen2": QWEN2,
    **dict.fromkeys(("qwen3_5", "qwen3_5_moe", "qwen3_5_moe_text"), QWEN3_5),
    **dict.fromkeys(("mistral", "ministral", "mistral3", "ministral3", "granite", "granitemoehybrid"), ""),
}
"""Tokenizer class that ``AutoTokenizer`` uses for these model types whatever ``tokenizer_class`` says; '' = plain ``tokenizer.json``."""
_USUAL = {
    **dict.fromkeys(("gpt2", "starcoder2"), GPT2),
    **dict.fromkeys(("qwen3", "qwen3_moe"), QWEN2),
    **dict.fromkeys(("gemma", "gemma3", "gemma3_text"), GEMMA),
    "qwen3_5_text": QWEN3_5,
}
"""Default tokenizer class by model type, for folders without ``tokenizer_class``."""
QWEN2_WORDS = (
    r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|\p{N}| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+"
)
QWEN3_5_WORDS = QWEN2_WORDS.replace(r"\p{L}+", r"[\p{L}\p{M}]+").replace(r"[^\s\p{L}", r"[^\s\p{L}\p{M}")
"""Qwen 2's pattern with combining marks as parts of words, which matters in scripts such as Devanagari and Thai."""
_WORDS = {QWEN2: QWEN2_WORDS, QWEN3_5: QWEN3_5_WORDS}
SPACE = "\u2581"
SENTENCEPIECE_DECODER: tuple[Mapping[str, Any], ...] = (
    {"type": "Replace", "pattern": {"String": SPACE}, "content": " "},
    {"type": "ByteFallback"},
    {"type": "Fuse"},
)
STRIP_SPACE: Mapping[str, Any] = {"type": "Strip", "content": " ", "start": 1, "stop": 0}


def class_of(config: Mapping[str, Any], settings: Mapping[str, Any]) -> str:
    """Returns the tokenizer class that ``AutoTokenizer`` chooses from a model's config files; '' = none that DCNR emulates."""
    model_type = str(config.get("model_type")).strip().lower()
    named = str(settings.get("tokenizer_class") or config.get("tokenizer_class") or _USUAL.get(model_type))
    name = FORCED.get(model_type, named.removesuffix("Fast"))
    return name if name in DEFAULT_TOKENS else ""


def suits(name: str, document: Mapping[str, Any]) -> bool:
    """Whether a ``tokenizer.json`` has the kind of vocabulary that the class expects: byte-level BPE, or that of SentencePiece."""
    byte_level = any(
        step["type"] == "ByteLevel" for key in ("pre_tokenizer", "decoder") for step in steps(document.get(key))
    )
    return "merges" in document["model"] and byte_level == (name in (GPT2, *_WORDS))


def rebuilt(name: str, document: Mapping[str, Any], settings: Mapping[str, Any]) -> dict[str, Any]:
    """Returns a ``tokenizer.json`` that behaves like the class ``name``. Equivalent steps stay as they are, to keep the file's hash."""
    result = dict(document)
    for key, class_steps in zip(("normalizer", "pre_tokenizer", "decoder"), _pipeline(name, settings), strict=True):
        if [_effect(key, step) for step in steps(result.get(key))] != [_effect(key, step) for step in class_steps]:
            sequence = {"type": "Sequence", f"{key.replace('_', '')}s": class_steps}
            result[key] = sequence if len(class_steps) > 1 else next(iter(class_steps), None)
    options = {"byte_fallback": name in (LLAMA, GEMMA), "ignore_merges": False}
    model = result["model"]
    result["model"] = model | {key: value for key, value in options.items() if model.get(key, False) != value}
    return result


def _effect(key: str, step: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns a pipeline step without the options that change neither tokens nor text, for comparison."""
    if step["type"] != "ByteLevel":
        return step
    return {} if key == "decoder" else {"use_regex": True, **step, "trim_offsets": True}


def _pipeline(name: str, settings: Mapping[str, Any]) -> tuple[list[Any], list[Any], list[Any]]:
    """Returns the normalizer, pre-tokenizer and decoder steps of the tokenizer class ``name``."""
    given = settings.get("add_prefix_space")
    prefixed = name == LLAMA if given is None else bool(given)
    byte_level = {"type": "ByteLevel", "add_prefix_space": prefixed, "trim_offsets": True, "use_regex": name == GPT2}
    if name == GPT2:
        return [], [byte_level], [byte_level]
    if name in _WORDS:
        words = {"type": "Split", "pattern": {"Regex": _WORDS[name]}, "behavior": "Isolated", "invert": False}
        return [{"type": "NFC"}], [words, byte_level], [byte_level]
    decoder = [*SENTENCEPIECE_DECODER]
    if name == GEMMA:
        words = {"type": "Split", "pattern": {"String": " "}, "behavior": "MergedWithPrevious", "invert": False}
        return [{"type": "Replace", "pattern": {"String": " "}, "content": SPACE}], [words], decoder
    scheme = "never" if not prefixed else "always" if settings.get("legacy") else "first"
    metaspace = {"type": "Metaspace", "replacement": SPACE, "prepend_scheme": scheme, "split": False}
    return [], [metaspace], [*decoder, STRIP_SPACE] if prefixed else decoder
