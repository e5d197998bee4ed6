"""Validates inference requests before anything is computed for them."""

from __future__ import annotations

from collections.abc import Sequence

from dcnr.base.limits import Limits
from dcnr.errors import UsageError
from dcnr.model.requests import LOGIT_BIAS_MOST, RANGES, Ask, Constraint

TOO_LONG = "This model's maximum context length is"
"""Start of the message by which programs recognize that the context length is exceeded."""
OUTGROWN = "the replica's KV cache has shrunk, and has no room for this sequence"
"""Why a request ends that was made for a longer context than its replica has now. Its client continues it like one of a lost replica."""


def fitting_tokens(prompt: Sequence[int], max_tokens: int, context: int, argument: str = "prompt") -> int:
    """Returns ``max_tokens``, reduced to what the prompt leaves of the context. Raises :class:`UsageError` for an empty prompt, and for
    one that leaves nothing. ``argument``: the name under which the prompt was given."""
    if not prompt:
        raise UsageError("the prompt has no tokens", argument=argument)
    if len(prompt) + min(max_tokens, 1) > context:
        raise too_long(len(prompt), context, argument)
    return min(max_tokens, context - len(prompt))


def only_scores(max_tokens: int, prompt_logprobs: bool) -> bool:
    """Whether a request only scores its prompt. The last token is then a target as in training, and needs no position in the context."""
    return prompt_logprobs and not max_tokens


def too_long(prompt_tokens: int, context: int, argument: str = "prompt") -> UsageError:
    """The error for a prompt that leaves no room for a completion."""
    return UsageError(
        f"{TOO_LONG} {context} tokens. However, you requested {prompt_tokens} tokens in the prompt, which leaves none for the "
        "completion. Shorten the prompt",
        argument=argument,
        reason_code="message_too_long",
    )


def embeddable(tokens: Sequence[int], vocabulary: int) -> tuple[int, ...]:
    """An audited response's tokens, with 0 for those outside the ``vocabulary``. So the audit contradicts them, instead of failing."""
    return tuple(token if 0 <= token < vocabulary else 0 for token in tokens)


def check(ask: Ask, context: int, vocabulary: int, limits: Limits) -> None:
    """Raises :class:`UsageError` for an invalid request. ``context``: maximum sequence length. ``vocabulary``: number of valid token ids."""
    length = len(ask.prompt) - ask.given + ask.max_tokens - only_scores(ask.max_tokens, ask.prompt_logprobs)
    values = ((name, getattr(ask.sampling, name), possible) for name, possible in RANGES.items())
    constraint = ask.constraint or Constraint()
    biased = {
        token for token, bias in constraint.logit_bias if 0 <= token < vocabulary and abs(bias) <= LOGIT_BIAS_MOST
    }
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
        (len(constraint.logit_bias) > min(len(biased), limits.max_logit_bias), f"logit_bias must have at most {limits.max_logit_bias} different tokens below {vocabulary}, with values from -100 to 100"),
        (constraint.grammar and not ask.stop, "a completion with a grammar needs a stop token with which it can end"),
        (constraint.grammar and ask.min_tokens, "min_tokens cannot be combined with a grammar, which decides where a completion may end"),
    )  # fmt: skip
    for violated, reason in obstacles:
        if violated:
            raise UsageError(reason)
