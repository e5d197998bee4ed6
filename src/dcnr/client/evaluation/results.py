"""The results of :meth:`dcnr.client.connect.AsyncClient.evaluate`."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class EvalSample:
    """A model's greedy answer to the first question of a chat example."""

    question: str
    expected: str
    answer: str
    complete: bool
    """Whether the answer ended by itself, and not at the length limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EvalResult:
    """The scores of one model. An example is a conversation, or a row of a plain text."""

    name: str
    """The model's name as it was given."""
    release: str
    """Id of the release; '' for a session."""
    session: str
    step: int
    """The step of the session's checkpoint; 0 for a release."""
    loss: float
    """Mean cross entropy in nats over ``tokens``, as in training."""
    perplexity: float
    exact_match: float | None
    """Share of the examples of which greedy decoding gives every answer token for token, with its end token; ``None`` for plain text."""
    examples: int
    """Number of examples that were scored."""
    tokens: int
    """Number of tokens that count in the loss: those of the answers, or all of a plain text."""
    too_long: int
    """Number of examples that were left out because they exceed the model's context length."""
    unanswered: int
    """Number of conversations that were left out because they have no answer."""
    pnodes: dict[str, int]
    """Number of examples that each PNode has scored, by its id. A model that is split counts for the PNode of its first stage."""
    untrusted: int
    """Number of examples that untrusted PNodes have scored. Their results are not audited."""
    samples: tuple[EvalSample, ...] = ()
