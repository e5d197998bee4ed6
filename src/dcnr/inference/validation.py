"""Validates inference requests before anything is computed for them."""

from __future__ import annotations

from dcnr.config import Limits
from dcnr.errors import UsageError
from dcnr.protocol.inference import RANGES, Ask


def check(ask: Ask, context: int, vocabulary: int, limits: Limits) -> None:
    """Raises :class:`UsageError` for an invalid request. ``context``: maximum sequence length. ``vocabulary``: number of valid token ids."""
    length = len(ask.prompt) - ask.given + ask.max_tokens
    values = ((name, getattr(ask.sampling, name), possible) for name, possible in RANGES.items())
    obstacles = (
        (not ask.prompt, "the prompt is empty: it needs at least one token"),
        (not 0 <= ask.given < max(len(ask.prompt), 1), "the given tokens must be the end of the prompt, after at least one other"),
        (ask.max_tokens < ask.given, f"max_tokens is {ask.max_tokens}, expected at least the {ask.given} tokens that are given"),
        (not 0 <= ask.min_tokens <= ask.max_tokens, f"min_tokens is {ask.min_tokens}, expected 0 to max_tokens"),
        (length > context, f"prompt and completion may have {context} tokens together, found {length}"),
        (ask.prompt and not 0 <= min(ask.prompt) <= max(ask.prompt) < vocabulary, f"the prompt has tokens outside the model's vocabulary of {vocabulary}"),
        # NaN is in no range.
        *((not least <= value <= most, f"{name} is {value}, expected {least:.10g} to {most:.10g}") for name, value, (least, most) in values),
        (len(ask.stop) > limits.max_stop_tokens, f"{len(ask.stop)} stop tokens were given, expected at most {limits.max_stop_tokens}"),
        (ask.logprobs > limits.max_logprobs, f"logprobs is {ask.logprobs}, expected at most {limits.max_logprobs}"),
    )  # fmt: skip
    for violated, reason in obstacles:
        if violated:
            raise UsageError(reason)
