"""The result of evaluating a checkpoint on the validation split, and its formatting."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import SessionId
from dcnr.protocol.session.events import Evaluated


@dataclass(frozen=True, slots=True, kw_only=True)
class Validation:
    """Loss and accuracy of a checkpoint on ``rows`` of the ``held_out`` validation examples. ``rows`` is less only if an orchestrator of an
    older version left out an incomplete microbatch. ``perplexity`` = exp(loss), ``None`` unless the loss is one mean cross entropy in nats.

    ``accuracy`` is the share of the valid targets that have the highest score, ``top_k_accuracy`` of those among the ``top_k`` highest.
    They are ``None`` if the model does not have them, or if an older version computed the result.
    """

    session: SessionId
    step: int
    loss: float
    rows: int
    perplexity: float | None
    accuracy: float | None = None
    top_k: int | None = None
    top_k_accuracy: float | None = None
    held_out: int | None = None


def scores(result: Evaluated | Validation) -> dict[str, str]:
    """Formats the metrics of an evaluation besides its loss, by name."""
    formatted = {}
    if result.perplexity is not None:
        formatted["perplexity"] = f"{result.perplexity:,.2f}"
    if result.accuracy is not None:
        formatted["accuracy"] = f"{result.accuracy:.2%}"
    if result.top_k_accuracy is not None:
        formatted[f"top-{result.top_k} accuracy"] = f"{result.top_k_accuracy:.2%}"
    return formatted


def evaluated_rows(result: Evaluated | Validation) -> str:
    """Formats how many of the validation examples an evaluation used."""
    return f"{result.rows} rows" if result.held_out is None else f"{result.rows} of {result.held_out} rows"
