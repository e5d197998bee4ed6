"""The result of evaluating a checkpoint on the validation split, and its formatting."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import SessionId
from dcnr.session.events import Evaluated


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


def scores(found: Evaluated | Validation) -> dict[str, str]:
    """Formats the metrics of an evaluation besides its loss, by name."""
    told = {}
    if found.perplexity is not None:
        told["perplexity"] = f"{found.perplexity:,.2f}"
    if found.accuracy is not None:
        told["accuracy"] = f"{found.accuracy:.2%}"
    if found.top_k_accuracy is not None:
        told[f"top-{found.top_k} accuracy"] = f"{found.top_k_accuracy:.2%}"
    return told


def evaluated_rows(found: Evaluated | Validation) -> str:
    """Formats how many of the validation examples an evaluation used."""
    return f"{found.rows} rows" if found.held_out is None else f"{found.rows} of {found.held_out} rows"
