"""Recognizes the marks with which chat data exclude an answer from the loss, as OpenAI, TRL, Axolotl, LLaMA-Factory and others write them."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from dcnr.compute.datasets.chat.fields import plain
from dcnr.compute.datasets.tables.cells import BOOLEANS

MASKED = "masked"
"""Key that is true in an answer that gets no loss, because it is bad or only context. Chat templates never see it."""
RECORD_MARKS = ("weight", "lossweight", "train", "training", "lossmask", "lossscale", MASKED)
"""Keys of a record, a message or a part of one whose value false or 0 masks it, as :func:`plain` spells them. ``masked`` is the reverse."""
_MESSAGE_MARKS = (*RECORD_MARKS, "label", "loss")
"""Keys that mask a message. In a record, ``label`` may be a category, and ``loss`` a measurement."""
_WORDS = BOOLEANS | dict.fromkeys(("yes", "y", "ja", "good"), 1) | dict.fromkeys(("no", "n", "nein", "bad"), 0)
_PARTS = ("content", "traindetail", "trainingdetail")


def mark(value: object) -> float | None:
    """The number that a boolean, a number or a word such as "no" stands for; ``None`` = it is none of these."""
    text = str(value).strip().lower()
    try:
        return _WORDS[text] if text in _WORDS else float(text.replace(",", "."))
    except ValueError:
        return None


def is_boolean(value: object) -> bool:
    """Whether a value is true or false, also as the text of a cell."""
    return isinstance(value, bool | str) and str(value).strip().lower() in BOOLEANS


def is_off(value: object) -> bool:
    """Whether a mark excludes its answer: it is false, 0 or negative."""
    number = mark(value)
    return number is not None and number <= 0


def has_mark(entries: Mapping[str, object], names: Collection[str] = RECORD_MARKS) -> bool:
    """Whether one of the marks with these names masks the record or message with these ``entries``."""
    marks = ((name, value) for key, value in entries.items() if (name := plain(key)) in names)
    return any(mark(value) == 1 if name == MASKED else is_off(value) for name, value in marks)


def is_masked(message: Mapping[str, object]) -> bool:
    """Whether a message in a file is marked as not to be trained. A mark on one of its parts applies to all of it."""
    lists = (parts for key, parts in message.items() if plain(key) in _PARTS and isinstance(parts, list))
    return any(has_mark(one, _MESSAGE_MARKS) for parts in ([message], *lists) for one in parts if isinstance(one, dict))
