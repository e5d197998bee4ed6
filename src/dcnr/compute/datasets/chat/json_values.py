"""Parses the JSON of chat examples so that a number in place of a text stays as it was typed."""

from __future__ import annotations

import datetime
import json
from typing import Any


class _Number(str):
    """The text of a JSON number."""


DECODER = json.JSONDecoder(
    parse_int=_Number, parse_float=_Number, parse_constant=lambda name: None if name == "NaN" else name
)
"""Parses JSON with numbers as the text that was typed. NaN is how pandas marks an empty cell."""


def with_numbers(value: Any) -> Any:
    """Returns a value of :data:`DECODER` with its numbers as numbers. Raises ``ValueError`` and ``RecursionError``."""
    if isinstance(value, dict):
        return {key: with_numbers(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return list(map(with_numbers, value))
    return json.loads(value) if isinstance(value, _Number) else value


def as_json(value: Any) -> Any:
    """Converts what ``datasets`` and pandas make of JSON values: arrays of lists, and times of texts such as ``2026-03-01``.
    Raises ``TypeError`` for other objects, as the ``default`` of ``json.dumps`` must."""
    if isinstance(value, datetime.date):
        return value.isoformat().removesuffix("T00:00:00")
    if hasattr(value, "tolist"):
        return value.tolist()
    raise TypeError(f"found a value of the type {type(value).__name__}")


def excerpt(value: object) -> str:
    """Returns the beginning of a value for a message, with control characters escaped."""
    text = repr(value[:80] if isinstance(value, str) else value)
    return text if len(text) <= 60 else f"{text[:60]}..."
