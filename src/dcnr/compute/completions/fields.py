"""Typed access to the JSON fields of a request. ``null`` is the same as a missing field, and unknown fields are ignored."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.errors import UsageError

_MAX_JSON_DEPTH = 64
"""Deepest nesting of a request body. JSON schemas need about 20 levels, and Python's recursion ends near 1,000."""


class Fields:
    """The fields of a JSON object. Methods raise :class:`UsageError` for an invalid value, with the field's name as ``argument``."""

    def __init__(self, value: Any, where: str = "") -> None:
        """``where`` comes before the names of fields in errors, as in ``messages[0].``"""
        if not isinstance(value, dict):
            name = where.rstrip(".")
            raise UsageError(f"{name or 'the body'}: expected an object, found {_shown(value)}", argument=name)
        self._where = where
        self._values = {name: inner for name, inner in value.items() if inner is not None}

    @staticmethod
    def of(body: bytes) -> Fields:
        """Parses the JSON body of a request."""
        try:
            return Fields(parsed_json(body))
        except ValueError as error:
            raise UsageError(f"the body is {error}") from error

    def with_defaults(self, **defaults: Any) -> Fields:
        return Fields(defaults | self._values, self._where)

    def get(self, name: str) -> Any:
        """Returns a field's unchecked value; ``None`` if it is missing."""
        return self._values.get(name)

    def text(self, name: str, default: str = "") -> str:
        value = self._values.get(name, default)
        if not isinstance(value, str):
            raise self.wrong(name, "a text")
        return self._encodable(name, value)

    def mapping(self, name: str, expected: str) -> dict[str, Any]:
        """Returns a field that is a JSON object with any content; empty if it is missing."""
        value = self._values.get(name) or {}
        if not isinstance(value, dict):
            raise self.wrong(name, expected)
        self._encodable(name, json.dumps(value, ensure_ascii=False))
        return value

    def _encodable(self, name: str, text: str) -> str:
        if _LONE_SURROGATE.search(text):
            raise self.wrong(name, "text without lone surrogates (halves of characters)")
        return text

    def choice(self, name: str, choices: Sequence[str]) -> str:
        """Returns a field that is one of ``choices``; the first if it is missing."""
        if (value := self._values.get(name, choices[0])) not in choices:
            raise self.wrong(name, f"one of {', '.join(choices)}")
        return str(value)

    def flag(self, name: str, default: bool = False) -> bool:
        value = self._values.get(name, default)
        if not isinstance(value, bool):
            raise self.wrong(name, "true or false")
        return value

    def number(self, name: str, default: float, least: float, most: float) -> float:
        value = self._values.get(name, default)
        if isinstance(value, bool) or not isinstance(value, int | float) or not least <= value <= most:
            raise self.wrong(name, f"a number from {least:g} to {most:g}")
        return float(value)

    def integer(self, name: str, default: int, least: int, most: int) -> int:
        value = self._values.get(name, default)
        if isinstance(value, float) and value.is_integer():  # JavaScript has no integer type.
            value = int(value)
        if isinstance(value, bool) or not isinstance(value, int) or not least <= value <= most:
            raise self.wrong(name, f"an integer from {least} to {most}")
        return value

    def fields(self, name: str) -> Fields:
        """Returns the fields of a nested object; none if it is missing."""
        return Fields(self._values.get(name) or {}, f"{self.path(name)}.")

    def objects(self, name: str, most: int = LIMITS.integer_most) -> list[Fields]:
        """Returns the fields of each object in a list of at most ``most``; none if it is missing."""
        values = self._values.get(name) or []
        if not isinstance(values, list):
            raise self.wrong(name, "a list")
        if len(values) > most:
            raise self.refused(name, f"at most {most} entries are possible, found {len(values)}")
        return [Fields(value, f"{self.path(name)}[{number}].") for number, value in enumerate(values)]

    def path(self, name: str) -> str:
        """The name of a field in messages."""
        return f"{self._where}{name}"

    def wrong(self, name: str, expected: str) -> UsageError:
        found = _shown(self._values[name]) if name in self._values else "nothing"
        return self.refused(name, f"expected {expected}, found {found}")

    def refused(self, name: str, why: str) -> UsageError:
        return UsageError(f"{self.path(name)}: {why}", argument=self.path(name))


_LONE_SURROGATE = re.compile("[\ud800-\udfff]")
"""Matches half of a UTF-16 surrogate pair, which JSON allows and no tokenizer reads."""
_SHOWN_CHARACTERS = 60


def parsed_json(text: str | bytes) -> Any:
    """Parses JSON of limited depth. Raises ``ValueError`` with a message that follows the word "is"."""
    too_deep = f"nested more than {_MAX_JSON_DEPTH} levels deep"
    try:
        value = json.loads(text)
    except ValueError as error:
        raise ValueError(f"not JSON: {error}") from error
    except RecursionError as error:
        raise ValueError(too_deep) from error
    if _deeper(value, _MAX_JSON_DEPTH):
        raise ValueError(f"{too_deep}, in {_deepest(value).lstrip('.')}...")
    return value


def _deepest(value: Any, shown: int = 5) -> str:
    """The first ``shown`` keys on the way to a place that is nested too deeply."""
    left = _MAX_JSON_DEPTH - 6 + shown
    members = value.items() if isinstance(value, dict) else enumerate(value)
    key, inner = next((key, inner) for key, inner in members if type(inner) in (dict, list) and _deeper(inner, left))
    step = f"[{key}]" if isinstance(key, int) else f".{ascii(key[:40])[1:-1]}"
    return step + (_deepest(inner, shown - 1) if shown > 1 else "")


def _deeper(value: Any, most: int) -> bool:
    """Whether parsed JSON has more than ``most`` levels of arrays and objects."""
    level = [[value]]
    for _ in range(most + 1):
        members = (member for one in level for member in (one.values() if isinstance(one, dict) else one))
        level = [member for member in members if type(member) in (dict, list)]
    return bool(level)


def _shown(value: Any) -> str:
    text = json.dumps(value)
    return text if len(text) <= _SHOWN_CHARACTERS else f"{text[:_SHOWN_CHARACTERS]}..."
