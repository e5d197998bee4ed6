"""Recognizes the marks with which chat data exclude an answer from the loss, as OpenAI, TRL, Axolotl, LLaMA-Factory and others write them."""

from __future__ import annotations

from collections.abc import Mapping

from dcnr.data.chat.fields import plain
from dcnr.data.tables.cells import BOOLEANS

MASKED = "masked"
"""Key that is true in an answer that gets no loss, because it is bad or only context. Chat templates never see it."""
_SWITCHES = ("weight", "lossweight", "train", "training", "label", "loss", "lossmask", "lossscale")
"""Keys of a message or of a part of it whose value false or 0 masks it, as :func:`plain` spells them."""
_PARTS = ("content", "traindetail", "trainingdetail")


def mark(value: object) -> float | None:
    """The number that a boolean or a number stands for, also as the text of a cell; ``None`` = it is neither."""
    text = str(value).strip().lower()
    try:
        return BOOLEANS[text] if text in BOOLEANS else float(text.replace(",", "."))
    except ValueError:
        return None


def is_off(value: object) -> bool:
    """Whether a mark excludes its answer: it is false, 0 or negative."""
    return (number := mark(value)) is not None and number <= 0


def is_masked(message: Mapping[str, object]) -> bool:
    """Whether a message in a file is marked as not to be trained. A mark on one of its parts applies to all of it."""
    entries = {plain(key): value for key, value in message.items()}
    lists = (parts for key in _PARTS if isinstance(parts := entries.get(key), list))
    return (
        any(is_off(entries[key]) for key in _SWITCHES if key in entries)
        or (MASKED in entries and mark(entries[MASKED]) == 1)
        or any(is_masked(part) for parts in lists for part in parts if isinstance(part, dict))
    )
