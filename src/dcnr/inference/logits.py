"""What is asked of logits: the next tokens, and how probable tokens were."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, fields

from torch import Tensor

from dcnr.inference.sampler import Sampler, draw, logprobs
from dcnr.protocol.inference import Sampling, TokenLogprobs

_SETTINGS = tuple(field.name for field in fields(Sampling))


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """About the token at ``position``, which follows the row of some logits."""

    position: int
    known: int
    """The token, if the text has it already; -1 = it is to be drawn."""
    logprobs: int
    """As in :class:`~dcnr.protocol.messages.Ask`."""
    sampling: Sampling
    prompt: Sequence[int] = ()
    """The text before it, as far as penalties need it."""
    answer: Sequence[int] = ()
    suppressed: Sequence[int] = ()
    """Tokens that must not be drawn."""


Chosen = tuple[int, TokenLogprobs | None]
"""The token, with what was asked about it."""


def choose(logits: Tensor, questions: Sequence[Question], vocabulary: int) -> list[Chosen]:
    """One for each row of ``logits``. Raises :class:`~dcnr.errors.ComputeError` if they are no numbers."""
    tokens = [one.known for one in questions]
    places = [place for place, token in enumerate(tokens) if token < 0]
    if places:
        samplers = [_sampler(questions[place]) for place in places]
        rows = logits if len(places) == len(questions) else logits[places]
        drawn = draw(rows, samplers, [questions[place].position for place in places], vocabulary)
        for place, token in zip(places, drawn, strict=True):
            tokens[place] = token
    scores: list[TokenLogprobs | None] = [None] * len(tokens)
    for top in {one.logprobs for one in questions if one.logprobs >= 0}:
        places = [place for place, one in enumerate(questions) if one.logprobs == top]
        found = logprobs(logits[places], [tokens[place] for place in places], top, vocabulary)
        for place, (logprob, best) in zip(places, found, strict=True):
            scores[place] = TokenLogprobs(
                token=tokens[place],
                logprob=logprob,
                top_tokens=tuple(token for token, _ in best),
                top_logprobs=tuple(value for _, value in best),
            )
    return list(zip(tokens, scores, strict=True))


def _sampler(question: Question) -> Sampler:
    settings = {name: getattr(question.sampling, name) for name in _SETTINGS}
    return Sampler(**settings, prompt=question.prompt, answer=question.answer, suppressed=question.suppressed)
