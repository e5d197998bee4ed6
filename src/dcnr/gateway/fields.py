"""Typed access to the JSON fields of a request. ``null`` is the same as a missing field, and unknown fields are ignored."""

from __future__ import annotations

import json
import re
from typing import Any

from dcnr.config import LIMITS
from dcnr.errors import UsageError


class Fields:
    """The fields of a JSON object. Methods raise :class:`UsageError` for an invalid value, with the field's name as ``argument``."""

    def __init__(self, value: Any, where: str = "") -> None:
        """``where`` comes before the names of fields in errors, as in ``messages[0].``"""
        if not isinstance(value, dict):
            raise UsageError(f"{where.rstrip('.') or 'the body'}: expected an object, found {_shown(value)}")
        self._where = where
        self._values = {name: inner for name, inner in value.items() if inner is not None}

    @staticmethod
    def of(body: bytes) -> Fields:
        """Parses the JSON body of a request."""
        too_deep = UsageError(f"the body is nested more than {LIMITS.http_json_depth} levels deep")
        try:
            value = json.loads(body)
        except ValueError as error:
            raise UsageError(f"the body is not JSON: {error}") from error
        except RecursionError as error:
            raise too_deep from error
        if _deeper(value, LIMITS.http_json_depth):
            raise too_deep
        return Fields(value)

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
        return Fields(self._values.get(name, {}), f"{self._where}{name}.")

    def wrong(self, name: str, expected: str) -> UsageError:
        found = _shown(self._values[name]) if name in self._values else "nothing"
        return self.refused(name, f"expected {expected}, found {found}")

    def refused(self, name: str, why: str) -> UsageError:
        field = f"{self._where}{name}"
        return UsageError(f"{field}: {why}", argument=field)


_LONE_SURROGATE = re.compile("[\ud800-\udfff]")
"""Matches half of a UTF-16 surrogate pair, which JSON allows and no tokenizer reads."""
_SHOWN_CHARACTERS = 60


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
