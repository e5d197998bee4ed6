"""Parses a request's sampling, length and stop fields into the parameters of its completions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from dcnr.base.limits import Limits
from dcnr.compute.completions.fields import Fields
from dcnr.compute.completions.ports import LanguageModel, Prompt
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.completions.sandboxes.grammars import GrammarSandbox
from dcnr.compute.completions.structured import Structure, compiled, read_logit_bias
from dcnr.compute.inference.detokenizer import begins_text
from dcnr.compute.inference.sampling_defaults import own_sampling
from dcnr.compute.inference.validation import fitting_tokens
from dcnr.errors import UsageError
from dcnr.model.requests import RANGES, Constraint, Sampling

TEXT_MAX_TOKENS = 16
"""OpenAI's default for ``max_tokens`` if the prompt is no conversation."""


_SEED_MOST = 2**63 - 1
_ENDING_FIELDS = (
    "stop",
    "stop_token_ids",
    "ignore_eos",
    "min_tokens",
    "include_stop_str_in_output",
    "continue_final_message",
)
"""The fields that change where a message begins or ends. A constrained one is only valid as a whole."""
_MAX_STOP_CHARACTERS = 500
"""Length of the longest of a request's ``http_stop_texts`` stop strings. They are searched for after each token."""


async def read_completions(
    fields: Fields,
    model: LanguageModel,
    prompts: Sequence[tuple[int, ...]],
    structure: Structure,
    grammars: GrammarSandbox,
    limits: Limits,
    *,
    name: str,
    max_tokens: int | None,
    chat: Prompt | None = None,
    logprobs: int = -1,
    prompt_logprobs: bool = False,
) -> list[CompletionParams]:
    """Parses the fields that chat and completion requests share into ``n`` completions for each prompt. Raises :class:`UsageError`.

    ``name``: the field with the prompts. ``max_tokens``: the default; ``None`` = that of chats. ``chat``: the only prompt, if the request
    is a conversation.
    """
    count = fields.integer("n", 1, 1, limits.http_answers)
    if fields.integer("best_of", count, 1, limits.http_answers) != count:
        raise fields.refused("best_of", "this gateway returns all completions. Use n")
    if count * len(prompts) > limits.http_answers:
        raise UsageError(
            f"{len(prompts)} prompts with {count} completions each: one request has at most {limits.http_answers} completions"
        )
    sampling, seed = read_sampling(fields, model.generation)
    stops = (*_read_stop(fields, limits), *(chat.stop if chat and not structure.grammar else ()))
    stop_tokens = _read_stop_tokens(fields, limits, model)
    length = read_length(fields, limits.default_max_tokens if max_tokens is None else max_tokens, limits)
    min_tokens = fields.integer("min_tokens", 0, 0, length)
    constraint = await _read_constraint(fields, model, structure, grammars, limits)
    return [
        CompletionParams(
            prompt=prompt,
            max_tokens=(fitting := fitting_tokens(prompt, length, model.context, name)),
            sampling=sampling,
            # The completions of a prompt differ, but the first does not depend on ``n``.
            seed=None if seed is None else (seed + number) & _SEED_MOST,
            stop=stops,
            logprobs=logprobs,
            prompt_logprobs=prompt_logprobs,
            begins=not chat.continued if chat else begins_text(model.tokenizer, prompt),
            min_tokens=min(min_tokens, fitting),
            include_stop=fields.flag("include_stop_str_in_output"),
            skip_special=fields.flag("skip_special_tokens", True),
            ignore_eos=fields.flag("ignore_eos"),
            stop_tokens=stop_tokens,
            constraint=constraint,
            output=structure.output,
            include_reasoning=fields.flag("include_reasoning", True),
        )
        for prompt in prompts
        for number in range(count)
    ]


async def _read_constraint(
    fields: Fields, model: LanguageModel, structure: Structure, grammars: GrammarSandbox, limits: Limits
) -> Constraint | None:
    logit_bias, grammar = read_logit_bias(fields, model, limits), structure.grammar
    if grammar:
        culprit = "tools" if structure.output.calls else next(iter(structure.schemas))
        if name := next(filter(fields.get, _ENDING_FIELDS), None):
            raise fields.refused(
                name, "it cannot be combined with a response format, or with forced, strict or restricted tools"
            )
        if not model.ends:
            raise fields.refused(culprit, "this model has no end token, with which a constrained completion ends")
        grammar = (await compiled(structure, culprit, model, grammars, limits)).grammar
    return Constraint(grammar=grammar, logit_bias=logit_bias) if grammar or logit_bias else None


def read_length(fields: Fields, default: int, limits: Limits) -> int:
    names = ("max_output_tokens", "max_completion_tokens")
    name = next((name for name in names if fields.get(name) is not None), "max_tokens")
    return fields.integer(name, default, 0, limits.integer_most)


def read_sampling(fields: Fields, generation: Mapping[str, Any]) -> tuple[Sampling, int | None]:
    own = own_sampling(generation)
    sampling = Sampling(
        temperature=fields.number("temperature", own.temperature, *RANGES["temperature"]),
        top_p=fields.number("top_p", own.top_p, *RANGES["top_p"]),
        min_p=fields.number("min_p", own.min_p, *RANGES["min_p"]),
        # Some clients write -1 for all tokens.
        top_k=max(0, fields.integer("top_k", own.top_k, -1, int(RANGES["top_k"].most))),
        repetition_penalty=fields.number("repetition_penalty", own.repetition_penalty, *RANGES["repetition_penalty"]),
        # OpenAI's API has this range.
        presence_penalty=fields.number("presence_penalty", 0.0, -2.0, 2.0),
        frequency_penalty=fields.number("frequency_penalty", 0.0, -2.0, 2.0),
    )
    seed = None if fields.get("seed") is None else fields.integer("seed", 0, -_SEED_MOST - 1, _SEED_MOST) & _SEED_MOST
    return sampling, seed


def _read_stop(fields: Fields, limits: Limits) -> tuple[str, ...]:
    """Parses ``stop``, a string or a list. Empty strings, which some clients send, are dropped: they would end a completion at once."""
    given = fields.get("stop")
    texts = [given] if isinstance(given, str) else given or []
    if not isinstance(texts, list) or not all(isinstance(text, str) for text in texts):
        raise fields.wrong("stop", "a text or a list of texts")
    if len(texts) > limits.http_stop_texts or any(len(text) > _MAX_STOP_CHARACTERS for text in texts):
        raise fields.refused(
            "stop", f"at most {limits.http_stop_texts} texts of {_MAX_STOP_CHARACTERS} characters are possible"
        )
    return tuple(text for text in texts if text)


def _read_stop_tokens(fields: Fields, limits: Limits, model: LanguageModel) -> tuple[int, ...]:
    given, vocab = fields.get("stop_token_ids") or [], model.tokenizer.vocab
    most = limits.max_stop_tokens - len(model.ends)
    if (
        not isinstance(given, list)
        or len(given) > most
        or not all(type(token) is int and 0 <= token < vocab for token in given)
    ):
        raise fields.wrong("stop_token_ids", f"a list of up to {most} token ids below {vocab}")
    return tuple(given)
