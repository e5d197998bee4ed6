"""Reads the elements of a JSON array as a stream, so that memory does not depend on the size of its file."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path

from dcnr.errors import InvalidData
from dcnr.model.invisible import name_at

BEGINNING = re.compile(r"[ \t\r\n]*\[")
"""Matches the beginning of a JSON array."""
_SPACE = re.compile(r"[ \t\r\n]*")
_TOKEN_CHARACTERS_MOST = 16
"""A syntax error this close to the end of the buffer may be a cut-off token, such as an escaped surrogate pair."""
_DECODER = json.JSONDecoder()


def elements(path: Path, texts: Iterator[str], element_bytes_most: int) -> Iterator[tuple[int, object]]:
    """Yields the first line number and the value of each element of one or more concatenated JSON arrays. Raises :class:`InvalidData`."""
    stream = _ArrayScanner(path, texts, element_bytes_most)
    while stream.peek():
        stream.take("[", "the end of the file after the JSON array")
        while stream.peek() != "]":
            yield stream.line, stream.value()
            if stream.peek() != "]":
                stream.take(",", "',' or ']' after a record of the JSON array")
        stream.take("]", "']'")


class _ArrayScanner:
    """Cursor over streamed JSON text, of which only a window is in memory."""

    def __init__(self, path: Path, texts: Iterator[str], bytes_most: int) -> None:
        self._path = path
        self._texts = texts
        self._bytes_most = bytes_most
        self._text = ""
        self._position = 0
        self.line = 1

    def peek(self) -> str:
        """Skip whitespace, and return the next character; '' = the file has ended."""
        while True:
            space = _SPACE.match(self._text, self._position)
            assert space is not None
            self._advance(space.end())
            if self._position < len(self._text) or not self._read_more():
                return self._text[self._position : self._position + 1]

    def take(self, character: str, expected: str) -> None:
        """Consume ``character``, or raise :class:`InvalidData` with the description ``expected``."""
        if (actual := self.peek()) != character:
            shown = name_at(actual, 0) or (repr(actual) if actual else "the end of the file")
            raise InvalidData(f"{self._path}: line {self.line}: found {shown}, expected {expected}")
        self._advance(self._position + 1)

    def value(self) -> object:
        """Consume and return the JSON value at the cursor."""
        while True:
            try:
                parsed, end = _DECODER.raw_decode(self._text, self._position)
            except json.JSONDecodeError as error:
                cut = error.msg.startswith("Unterminated") or len(self._text) - error.pos < _TOKEN_CHARACTERS_MOST
                if cut and self._read_more():
                    continue
                self._advance(error.pos)
                shown = name_at(self._text, error.pos) or f"invalid JSON ({error.msg.removesuffix(' at')})"
                raise InvalidData(
                    f"{self._path}: line {self.line}: found {shown}, expected a complete record of the JSON array"
                ) from error
            except (ValueError, RecursionError) as error:
                raise InvalidData(f"{self._path}: line {self.line}: the record cannot be read: {error}") from error
            self._advance(end)
            return parsed

    def _advance(self, position: int) -> None:
        self.line += self._text.count("\n", self._position, position)
        self._position = position

    def _read_more(self) -> bool:
        """Read more JSON, at least doubling the unparsed buffer so that a long value is parsed few times; ``False`` = end of file."""
        text = self._text[self._position :]
        before = len(text)
        for more in self._texts:
            if sys.getsizeof(text) > self._bytes_most:
                raise InvalidData(
                    f"{self._path}: line {self.line}: found a record of {len(text):,} characters or more: divide it"
                )
            text += more
            if len(text) > 2 * before:
                break
        if len(text) == before:
            return False
        self._text, self._position = text, 0
        return True
