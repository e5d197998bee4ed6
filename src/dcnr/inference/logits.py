"""Turns the logits of a batch into sampled tokens and logprobs."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, fields

from torch import Tensor

from dcnr.inference.sampler import Sampler, draw, logprobs
from dcnr.protocol.inference import Sampling, TokenLogprobs

_SETTINGS = tuple(field.name for field in fields(Sampling))


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenQuery:
    """The work for one row of logits: sample the token at ``position``, or score a known one. The field names are JSON keys."""

    position: int
    known: int
    """Id of the prompt's token at this position, of which only the logprob is needed; -1 = a token is to be sampled."""
    logprobs: int
    """Number of top logprobs to return beside the token's own; -1 = no logprobs."""
    sampling: Sampling
    prompt: Sequence[int] = ()
    """The prompt, and in ``answer`` the completion so far. Both are empty unless there are penalties."""
    answer: Sequence[int] = ()
    suppressed: Sequence[int] = ()
    """Tokens that must not be sampled (``min_tokens``)."""


Sampled = tuple[int, TokenLogprobs | None]
"""A sampled or known token, with its logprobs if they were requested."""


def process_logits(logits: Tensor, queries: Sequence[TokenQuery], vocabulary: int) -> list[Sampled]:
    """Answers one query per row of ``logits``. Raises :class:`~dcnr.errors.ComputeError` if they are not finite."""
    tokens = [query.known for query in queries]
    indexes = [index for index, token in enumerate(tokens) if token < 0]
    if indexes:
        samplers = [_sampler(queries[index]) for index in indexes]
        rows = logits if len(indexes) == len(queries) else logits[indexes]
        drawn = draw(rows, samplers, [queries[index].position for index in indexes], vocabulary)
        for index, token in zip(indexes, drawn, strict=True):
            tokens[index] = token
    scores: list[TokenLogprobs | None] = [None] * len(tokens)
    for top in {query.logprobs for query in queries if query.logprobs >= 0}:
        indexes = [index for index, query in enumerate(queries) if query.logprobs == top]
        scored = logprobs(logits[indexes], [tokens[index] for index in indexes], top, vocabulary)
        for index, score in zip(indexes, scored, strict=True):
            scores[index] = score
    return list(zip(tokens, scores, strict=True))


def _sampler(query: TokenQuery) -> Sampler:
    settings = {
        name: getattr(query.sampling, name) for name in _SETTINGS
    }  # Much faster than asdict, and this runs per token.
    return Sampler(**settings, prompt=query.prompt, answer=query.answer, suppressed=query.suppressed)
