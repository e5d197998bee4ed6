"""A model's tokenizer, chat template, end tokens and sampling defaults as GGUF metadata, with which llama.cpp makes DCNR's prompts.

llama.cpp does not run a ``tokenizer.json``. It has a fixed list of tokenizers, and a file names the one whose steps are the same.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

import tokenizers
from gguf import TokenType

from dcnr.compute.formats.gguf.hyperparameters import Metadata, refusal
from dcnr.compute.formats.gguf.modelfile import modelfile, render_probes
from dcnr.compute.formats.gguf.tokenizer_table import (
    BYTES,
    END_KEYS,
    GEMMA4,
    GEMMA4_MARKUP,
    PRE_TOKENIZERS,
    SAMPLING_KEYS,
    end_names,
    missing_byte,
)
from dcnr.compute.formats.tokenizer_classes import SPACE
from dcnr.compute.formats.tokenizer_files import exported, token_ids
from dcnr.compute.inference.chat.templates import PLAIN, PLAIN_STOPS
from dcnr.compute.inference.sampling_defaults import own_sampling
from dcnr.compute.inference.special_tokens import END_OF_TURN, steps
from dcnr.errors import UsageError
from dcnr.model.recipe.release_metadata import ReleaseMetadata

_SENTENCEPIECE: Mapping[tuple[str, ...], str] = {
    (f"Replace   {SPACE}", "byte_fallback"): "never",
    (f"Replace   {SPACE}", "Split   MergedWithPrevious", "byte_fallback"): "never",
    (f"Prepend {SPACE}", f"Replace   {SPACE}", "byte_fallback"): "prepend",
    **{(f"Metaspace {SPACE} {scheme}", "byte_fallback"): scheme for scheme in ("never", "first", "always")},
}
"""Where a SentencePiece BPE inserts a space, by its steps. ``prepend``: at the beginning and after added tokens, as llama.cpp does;
``always``: the same, unless there is one; ``first``: only at the beginning."""
_OPTIONS = (
    *("pattern", "behavior", "invert", "content", "prepend", "replacement", "prepend_scheme", "split"),
    *("individual_digits", "add_prefix_space", "use_regex"),
)
_MODEL_OPTIONS = ("ignore_merges", "byte_fallback", "dropout", "continuing_subword_prefix", "end_of_word_suffix")
_OLLAMA_PARAMETERS = {"temp": "temperature", "penalty_repeat": "repeat_penalty", "penalty_last_n": "repeat_last_n"}
"""The sampling parameters that have another name in a Modelfile."""
_UNKNOWN_STATEMENT = re.compile(r"\{%[-+]?\s*(raw|with|block|autoescape|print)\b")


class GgufText:
    """How a model reads and writes text. Raises :class:`~dcnr.errors.InvalidNetwork` if llama.cpp would make other prompts.

    ``vocab`` and ``positions``: the model's vocabulary size and context length.
    """

    def __init__(
        self, tokenizer: bytes, template: str, generation: Mapping[str, Any], vocab: int, positions: int
    ) -> None:
        if not tokenizer:
            raise refusal("no tokenizer", "a model that reads text")
        self.remarks: list[str] = []
        """Differences from DCNR that the user should know."""
        inner = tokenizers.Tokenizer.from_buffer(tokenizer)
        prefix = _prefix(inner)
        generation = {**generation, **({"bos_token_id": prefix[0]} if prefix else {})}
        tokenizer, settings, ends = exported(inner.to_str().encode(), template, generation)
        named = {key: value for key, value in settings.items() if key.endswith("_token") and isinstance(value, str)}
        document, ids = json.loads(tokenizer), token_ids(tokenizer)
        values, scheme = self._vocabulary(document, ids, vocab)
        words = values["tokens"]
        # llama.cpp knows the usual end tokens by name, so they need no key. Those that end a turn are the first to go without.
        for names in (END_OF_TURN, end_names(ids)):
            by_name = [ids.get(name) for name in names]
            ends.sort(key=lambda end: (end != ids.get(named.get("eos_token", "")), end in by_name))
            if set(ends[len(END_KEYS) :]) <= set(by_name):
                break
        if not ends or not all(0 <= end < vocab for end in ends) or set(ends[len(END_KEYS) :]) - set(by_name):
            raise refusal(f"the end tokens {ends}", f"1 to {len(END_KEYS)} tokens of the vocabulary")
        self._stops = [words[end] for end in ends if values["token_type"][end] == TokenType.CONTROL]
        self._stops += [] if template else PLAIN_STOPS

        if statement := _UNKNOWN_STATEMENT.search(template):
            raise refusal(f"the statement {statement[1]} in the chat template", "only those that its Jinja has")
        probes = render_probes(template, named)
        if isinstance(sample := probes[0], UsageError):
            raise refusal(f"a chat template that refuses a question ({sample})", "one that renders it")
        begin = prefix[0] if prefix else ids.get(named.get("bos_token", ""), ends[0])
        # llama.cpp has one switch for chats and plain prompts, and drops the template's BOS if it is on. Chats decide.
        add_bos = bool(prefix) and (not template or sample.startswith(words[begin]))
        if values["model"] == GEMMA4 and not add_bos:
            if not (add_bos := sample.startswith(words[begin])):
                raise refusal(f"chats that do not begin with {words[begin]}", "it with Gemma 4's tokenizer")
            self.remarks.append(f"llama.cpp also begins prompts outside of chats with {words[begin]}")
        if prefix and not add_bos:
            self.remarks.append(f"begin prompts outside of chats with {words[begin]}: the chat template has none")
        space = self._space(scheme, template, probes, [token["content"] for token in document["added_tokens"]])
        bos = words[begin] if add_bos else ""
        self._probes = [probe if isinstance(probe, UsageError) else space + probe.removeprefix(bos) for probe in probes]
        values |= {
            "add_bos_token": add_bos,
            "add_eos_token": False,
            "add_space_prefix": scheme in ("prepend", "always") or (scheme == "first" and not template),
            "bos_token_id": begin,
            **{f"{key}_token_id": ends[min(place, len(ends) - 1)] for place, key in enumerate(END_KEYS)},
            "eos_token_ids": ends,  # For Ollama.
        }
        given = {"bos_token": words[begin], "eos_token": words[ends[0]]}
        sampling = own_sampling(generation)
        # All of them, because the defaults of llama.cpp and Ollama are not neutral.
        self._sampling = {key: getattr(sampling, name) for name, key in SAMPLING_KEYS.items()}
        self._sampling |= {} if sampling.repetition_penalty == 1 else {"penalty_last_n": positions}
        self.metadata: Metadata = {
            **{f"tokenizer.ggml.{key}": value for key, value in values.items()},
            "tokenizer.chat_template": _with_variables(template or PLAIN, named, given, space),
            **{f"general.sampling.{key}": value for key, value in self._sampling.items()},
        }

    def modelfile(self, file_name: str, base: ReleaseMetadata | None = None) -> str | None:
        """Returns the Modelfile for the GGUF file of this name, or ``None`` if Ollama cannot represent the chat template. With a ``base``,
        the file is an adapter for it."""
        parameters = {_OLLAMA_PARAMETERS.get(key, key): value for key, value in self._sampling.items()}
        return modelfile(file_name, self._probes, self._stops, parameters, base)

    def _vocabulary(self, document: Mapping[str, Any], ids: Mapping[str, int], vocab: int) -> tuple[Metadata, str]:
        """Returns the metadata of the tokens, and where the tokenizer inserts a space (:data:`_SENTENCEPIECE`)."""
        model, found = document["model"], _steps(document)
        if model["type"] != "BPE":
            raise refusal(f"a {model['type']} tokenizer", "BPE")
        if found[:1] == ("NFC",):
            found = found[1:]
            self.remarks.append(
                "llama.cpp does not normalize text to NFC: separate combining accents give other tokens"
            )
        if found not in _BYTE_LEVEL and found not in _SENTENCEPIECE:
            raise refusal(
                f"a tokenizer with the steps [{', '.join(found)}]",
                "those of GPT-2, StarCoder, Qwen 2, Qwen3.5, Llama 2, Llama 3, Tekken, DeepSeek Coder or Gemma",
            )
        if (size := max(ids.values()) + 1) > vocab:
            raise refusal(f"a tokenizer with {size:,} tokens", f"at most the model's {vocab:,}")
        words, types = [f"[PAD{number}]" for number in range(vocab)], [TokenType.UNUSED] * vocab
        for word, number in ids.items():
            words[number] = word
            types[number] = TokenType.BYTE if found in _SENTENCEPIECE and word in BYTES else TokenType.NORMAL
        scheme = _SENTENCEPIECE.get(found, "never")
        unsupported = ["lstrip", "rstrip", "single_word"]
        if scheme == "prepend":
            unsupported.append("normalized")
        for token in document["added_tokens"]:
            for flag in unsupported:
                if token[flag]:
                    raise refusal(f"the added token {token['content']!r} with {flag}", "one without")
            if token["special"] and token["content"] not in GEMMA4_MARKUP:
                types[token["id"]] = TokenType.CONTROL
            elif found in _BYTE_LEVEL or SPACE not in token["content"]:  # Text has spaces instead, which merges join.
                types[token["id"]] = TokenType.USER_DEFINED
        values: Metadata = {"tokens": words, "token_type": list(map(int, types))}
        # llama.cpp needs a merge. This one never applies to bytes.
        merges = [" ".join(pair) for pair in model["merges"] or [(SPACE, SPACE)]]
        if found in _BYTE_LEVEL:
            return values | {"model": "gpt2", "pre": _BYTE_LEVEL[found], "merges": merges}, scheme
        if missing := missing_byte(ids):
            raise refusal(f"no token {missing}", "one for each byte")
        if scheme == "never" and "<turn|>" in ids:
            return values | {"model": GEMMA4, "merges": merges}, scheme
        # llama.cpp has no merges for other SentencePiece models: it joins the neighbors that give the token with the highest score.
        ranks = {left + right: rank for rank, (left, right) in reversed(list(enumerate(model["merges"])))}
        for word, kind in zip(words, types, strict=True):
            splits = ((word[:cut], word[cut:]) for cut in range(1, len(word)))
            if kind == TokenType.NORMAL and word not in ranks and any(a in ids and b in ids for a, b in splits):
                raise refusal(f"the token {word!r} without a merge", "one for each token that joins two others")
        return values | {"model": "llama", "scores": [-float(ranks.get(word, 0)) for word in words]}, scheme

    def _space(self, scheme: str, template: str, probes: list[str | UsageError], added: list[str]) -> str:
        """Returns the space with which the chat template has to begin in place of the tokenizer's, or ''."""
        if scheme == "first" and template:
            self.remarks.append(
                "begin prompts outside of chats with a space: llama.cpp would add it after each special token"
            )
            return "" if str(probes[0]).startswith((" ", *added)) else " "
        if scheme in ("first", "always"):
            if name := next((name for name in added for probe in probes if f"{name} " in str(probe)), ""):
                raise refusal(f"a space after {name} in the chat template", "none with this tokenizer (legacy: true)")
            self.remarks.append(
                "llama.cpp inserts a space before a text and after special tokens, even if there is one"
            )
        return ""


def _prefix(tokenizer: tokenizers.Tokenizer) -> list[int]:
    """Returns the token that a tokenizer puts before a text, if any."""
    tokenizer.no_padding()
    sample = tokenizer.encode("a")
    inserted = [token for token, sequence in zip(sample.ids, sample.sequence_ids, strict=True) if sequence is None]
    if inserted not in ([], sample.ids[:1]):
        raise refusal(f"a tokenizer that adds the tokens {inserted} to a text", "at most one, before it")
    return inserted


def _steps(document: Mapping[str, Any]) -> tuple[str, ...]:
    """Describes what a ``tokenizer.json`` does to a text: each step with the options that are set, then those of the BPE."""

    def described(step: Mapping[str, Any]) -> str:
        values = (key if step[key] is True else step[key] for key in _OPTIONS if step.get(key))
        return " ".join(
            [step["type"], *("".join(one.values()) if isinstance(one, dict) else str(one) for one in values)]
        )

    pipeline = (*steps(document["normalizer"]), *steps(document["pre_tokenizer"]))
    return *map(described, pipeline), *(key for key in _MODEL_OPTIONS if document["model"].get(key))


_BYTE_LEVEL: Mapping[tuple[str, ...], str] = {
    _steps(
        {
            "normalizer": None,
            "pre_tokenizer": {"pretokenizers": row.steps},
            "model": {"ignore_merges": row.ignore_merges},
        }
    ): row.names.split()[0]
    for row in PRE_TOKENIZERS
}
"""``tokenizer.ggml.pre`` by the steps of a byte-level BPE."""


def _with_variables(template: str, named: Mapping[str, str], given: Mapping[str, str], space: str) -> str:
    """Returns a chat template that first sets the variables which it reads, and which llama.cpp lacks or sets (``given``) otherwise."""
    used = set(re.findall(r"\w+", template))
    lines = [
        f"{{% set {key} = {json.dumps(value, ensure_ascii=False)} %}}\n"
        for key, value in {**dict.fromkeys(given, ""), **named}.items()
        if key in used and value != given.get(key)
    ]
    for key in sorted(used & {"tools", "documents"}):
        lines.append(f"{{% if not {key} %}}{{% set {key} = none %}}{{% endif %}}\n")
    # llama.cpp sets these to the current date, which would replace the template's own default.
    lines += [f"{{% set {key} = not_defined %}}\n" for key in sorted(used & {"date_string", "datetime"})]
    if space:
        lines.append("{% if true %}{{ ' ' }}{% endif %}\n")
    return "".join(lines) + template
