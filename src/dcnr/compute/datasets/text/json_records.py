"""Reads the records of JSON Lines and of JSON arrays as a stream, so that memory does not depend on the size of the file."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from itertools import chain
from pathlib import Path

from dcnr.errors import InvalidData

_BEGINNING = re.compile(r'[ \t\r\n]*(\[|\{[ \t\r]*\n|\{[ \t]*"[^"\n]*"[ \t]*:[ \t]*\[[ \t\r]*\n)')
"""Matches the beginning of JSON that is not JSON Lines: of an array, or of an object that is spread over several lines."""
_SPACE = re.compile(r"[ \t\r\n]*")
_TOKEN_CHARACTERS_MOST = 16
"""A syntax error this close to the end of the buffer may be a cut-off token, such as an escaped surrogate pair."""
_DECODER = json.JSONDecoder()


def records(
    path: Path, texts: Iterator[str], bytes_most: int, decoder: json.JSONDecoder = _DECODER
) -> Iterator[tuple[int, object]]:
    """Yields the first line number and the value of each record in a file's ``texts``: of its lines, of the elements of one or more
    concatenated arrays, or of concatenated pretty-printed objects. Raises :class:`InvalidData`, also for a record above ``bytes_most``."""
    first = next(texts, "").removeprefix("\ufeff")
    texts = chain((first,), texts)
    if not (beginning := _BEGINNING.match(first)):
        yield from _json_lines(path, _lines(path, texts, bytes_most), decoder)
        return
    stream = _Scanner(path, texts, bytes_most, decoder)
    while stream.peek():
        if beginning[1] != "[":
            yield stream.line, stream.value("a complete JSON object")
            continue
        stream.take("[", "the end of the file after the JSON array")
        while stream.peek() != "]":
            yield stream.line, stream.value("a complete record of the JSON array")
            if stream.peek() != "]":
                stream.take(",", "',' or ']' after a record of the JSON array")
        stream.take("]", "']'")


def _json_lines(path: Path, lines: Iterator[str], decoder: json.JSONDecoder) -> Iterator[tuple[int, object]]:
    """Yields the line number and the parsed JSON value of each non-empty line."""
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        try:
            # Files that were concatenated keep their byte order marks.
            record = decoder.decode(line := line.removeprefix("\ufeff"))
        except (ValueError, RecursionError) as error:
            reason = str(error)
            if line.strip() == "{":
                reason = "`jq -c . FILE` writes each record on one line"
            elif isinstance(error, json.JSONDecodeError):
                reason = f"{error.msg.removesuffix(' at')} at column {error.colno}"
            raise InvalidData(
                f"{path}: line {number}: found {line[:40]!r}, expected one JSON object a line: {reason}"
            ) from error
        yield number, record


def _lines(path: Path, texts: Iterator[str], bytes_most: int) -> Iterator[str]:
    line, number = "", 1
    for text in texts:
        first, *others = text.split("\n")
        line += first  # Python extends it in place.
        if sys.getsizeof(line) > bytes_most:
            raise InvalidData(f"{path}: line {number}: found a line of {len(line):,} characters or more: divide it")
        if others:
            yield line
            yield from others[:-1]
            line, number = others[-1], number + len(others)
    yield line


class _Scanner:
    """Cursor over streamed JSON text, of which only a window is in memory."""

    def __init__(self, path: Path, texts: Iterator[str], bytes_most: int, decoder: json.JSONDecoder) -> None:
        self._decoder = decoder
        self._values = 0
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
            shown = repr(actual) if actual else "the end of the file"
            raise InvalidData(f"{self._path}: line {self.line}: found {shown}, expected {expected}")
        self._advance(self._position + 1)

    def value(self, expected: str) -> object:
        """Consume and return the JSON value at the cursor, or raise :class:`InvalidData` with the description ``expected``."""
        self._values += 1
        while True:
            try:
                parsed, end = self._decoder.raw_decode(self._text, self._position)
            except json.JSONDecodeError as error:
                cut = error.msg.startswith("Unterminated") or len(self._text) - error.pos < _TOKEN_CHARACTERS_MOST
                if cut and self._read_more():
                    continue
                first = self.line
                self._advance(error.pos)
                shown = f"invalid JSON ({error.msg.removesuffix(' at')})"
                raise InvalidData(
                    f"{self._path}: line {self.line}: found {shown}, expected {expected} (item {self._values}, from line {first})"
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
