"""Parses prompts that are plain text or token ids, and refuses those that cannot fit into the context."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from dcnr.compute.completions.fields import Fields
from dcnr.compute.completions.ports import LanguageModel
from dcnr.compute.inference.validation import TOO_LONG
from dcnr.errors import UsageError

_TOKEN_CHARACTERS_LEAST = 32
"""Least length that is assumed for a vocabulary's longest token, because normalizers and chat templates can shorten a text."""


def fewest_tokens(model: LanguageModel, characters: int) -> int:
    """A lower bound for the tokens of a text, with which hopeless prompts are refused before they are tokenized."""
    return characters // max(model.tokenizer.longest, _TOKEN_CHARACTERS_LEAST)


def check_length(field: str, fewest: int, context: int) -> None:
    """Raises :class:`UsageError` if a prompt of at least ``fewest`` tokens does not fit into the context."""
    if fewest > context:
        raise UsageError(
            f"{TOO_LONG} {context} tokens. However, you requested at least {fewest} tokens in the prompt. Shorten it",
            argument=field,
            reason_code="message_too_long",
        )


def read_tokens(fields: Fields, name: str, given: Sequence[Any], model: LanguageModel) -> tuple[int, ...]:
    """Validates a list of token ids. Raises :class:`~dcnr.errors.UsageError`, and :class:`~dcnr.errors.InvalidData` for an unknown id."""
    if not all(type(token) is int for token in given):
        raise fields.wrong(name, "tokens as integers")
    model.tokenizer.raw(given)
    return tuple(given)


async def read_prompts(fields: Fields, model: LanguageModel, most: int) -> list[tuple[int, ...]]:
    """Parses and tokenizes ``prompt``: a string, a list of token ids, or a list of up to ``most`` of either."""
    given = fields.get("prompt")
    several = given if isinstance(given, list) and given and not isinstance(given[0], int) else [given]
    if len(several) > most:  # Before they are encoded, which takes minutes for a million.
        raise fields.refused("prompt", f"one request has at most {most} prompts, found {len(several)}")
    prompts = []
    for item in several:
        match item:
            case str() | None:
                text = Fields({"prompt": item}).text("prompt")
                check_length("prompt", fewest_tokens(model, len(text)), model.context)
                tokens = await model.tokenizer.tokenize(text, begins=fields.flag("add_special_tokens", True))
            case list():
                check_length("prompt", len(item), model.context)
                tokens = read_tokens(fields, "prompt", item, model)
            case _:
                raise fields.wrong("prompt", "a text, its tokens, or a list of either")
        if not tokens:
            if model.begin is None:
                raise fields.refused("prompt", "this model needs at least one token to begin with")
            tokens = (model.begin,)
        check_length("prompt", len(tokens), model.context)  # Before the next one is tokenized.
        prompts.append(tokens)
    return prompts
