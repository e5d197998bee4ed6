"""Detects the dialect of a csv or tsv file: its encoding, separator and header line."""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

from dcnr.data.tables.encoding import UTF8, WINDOWS, encoding_of, open_text
from dcnr.data.tables.series import composed
from dcnr.errors import InvalidData
from dcnr.model.io.file_kinds import POINTED, POINTER

SEPARATORS = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "vertical bars"}
"""The column separators that are detected in csv files, with their names for messages."""
LINES = 100
"""Number of leading lines of a csv file from which its separator and header are detected."""
LINE_CHARACTERS_MOST = 16 << 20
"""Maximum line length: longer lines do not belong to a table, and would take unbounded memory."""
TITLES_MOST = 20
"""Number of leading rows in which the header is searched for."""
_OTHER_KINDS = {
    b"PK\x03\x04": "an Excel workbook (xlsx) or another zip archive: open it in a spreadsheet and save it as 'CSV UTF-8'",
    b"\xd0\xcf\x11\xe0": "an old Excel workbook (xls): open it in a spreadsheet and save it as 'CSV UTF-8'",
    b"PAR1": "a parquet file: give it the extension .parquet",
    b"\x1f\x8b": "compressed by gzip: unpack it",
    b"%PDF-": "a PDF: export its table as csv",
    b"<!doctype html": "a web page: download the file itself",
    b"<html": "a web page: download the file itself",
    POINTER: POINTED,
}
"""Magic numbers of non-csv files (textual ones in lower case), each with a description and advice."""
UNQUOTED = ("\t", "|")
"""Separators that text rarely contains, so that programs write it without quotation marks around it."""
SEPARATOR_LINE = re.compile(r'"?sep=(.)"?[,;\t]*\s*', re.IGNORECASE)
"""Matches the first line ``sep=;`` that tells spreadsheets the separator."""


class AnotherDialect(Exception):
    """The dialect guessed from the first lines turned out to be wrong. The file must be read again with ``changes`` to it."""

    def __init__(self, **changes: Any) -> None:
        super().__init__(changes)
        self.changes = changes


@dataclass(frozen=True, slots=True, kw_only=True)
class Dialect:
    """Format of a csv or tsv file. ``lines``: number of lines up to and including the header."""

    encoding: str
    separator: str
    header: tuple[str, ...]
    lines: int
    titles: int = 0
    """Number of title rows above a csv file's header, which are skipped."""
    decimal: str = "."
    certain: bool = False
    """Whether a csv file's decimal mark is known from other files of the dataset, not guessed."""
    quoted: bool = True
    """Whether quotation marks can enclose a cell. Otherwise they are text like all other characters."""

    def notes(self) -> tuple[str, ...]:
        """Returns notes for the user on how the file differs from a plain csv."""
        notes = []
        if self.encoding == WINDOWS:
            notes.append(
                "Windows-1252 (assumed, because it is not UTF-8; if letters are wrong, save the file as UTF-8)"
            )
        elif self.encoding != UTF8:
            notes.append(self.encoding.upper())
        if self.separator != ",":
            notes.append(f"separated by {SEPARATORS.get(self.separator, repr(self.separator))}")
        if self.decimal == ",":
            notes.append("decimal commas")
        if self.titles:
            notes.append(f"the names of the columns are in line {self.lines}")
        if not self.quoted:
            notes.append("quotation marks are part of the text")
        return tuple(notes)


def dialect_of(path: Path) -> Dialect:
    """Detect the dialect of a file. Raises :class:`InvalidData` if it is empty or no csv, and :class:`UnicodeDecodeError`."""
    with path.open("rb") as file:
        start = file.read(256)
    refuse_other_kinds(path, start)
    return dialect_in(path, encoding_of(path, start))


def lines_of(path: Path, encoding: str) -> Generator[str]:
    """Yields the lines of a file, compressed or not, as :func:`open_text` reads them. Raises :class:`InvalidData` for a very long one."""
    with open_text(path, encoding) as file:
        for number, line in enumerate(iter(partial(file.readline, LINE_CHARACTERS_MOST), ""), 1):
            if len(line) == LINE_CHARACTERS_MOST:
                raise InvalidData(
                    f"{path}: found a line of {LINE_CHARACTERS_MOST:,} characters or more, expected rows of a table (line {number})"
                )
            yield line


def dialect_in(path: Path, encoding: str, is_header: Callable[[Sequence[str]], bool] | None = None) -> Dialect:
    """Detect the dialect of a file in a known encoding. Raises as :func:`dialect_of`.

    ``is_header`` recognizes expected column names. The first row that has them decides the separator, and the rows above it are titles.
    """
    with closing(lines_of(path, encoding)) as file:
        lines: list[str] = []
        size = 0
        while size < LINE_CHARACTERS_MOST and len(lines) < LINES and (line := next(file, "")):
            lines.append(line)
            size += len(line)
    declared = SEPARATOR_LINE.fullmatch(lines[0]) if lines else None
    separators = declared[1] if declared else "\t,;|" if path.suffix.lower() == ".tsv" else ",;\t|"
    skipped = 1 if declared else 0
    tried = {separator: _rows(lines[skipped:], separator) for separator in separators}
    separator = max(tried, key=lambda one: _consistency(tried[one]))
    rows = tried[separator]
    if not rows:
        raise InvalidData(f"{path}: line 1: found '', expected the columns' names, each once")
    headers = [
        (row[0], -len(row[1]), one != separator, one, number)
        for one in separators
        for number, row in enumerate(tried[one][:TITLES_MOST])
        if is_header and is_header(row[1])
    ]
    if headers:
        *_, separator, titles = min(headers)
    else:
        _refuse_quoted_lines(path, rows)
        titles = _titles(rows)
    last, header = tried[separator][titles]
    return Dialect(
        encoding=encoding, separator=separator, header=tuple(map(composed, header)), lines=last + skipped, titles=titles
    )


def refuse_other_kinds(path: Path, start: bytes) -> None:
    """Raises :class:`InvalidData` if a file that begins with ``start`` has a known format other than csv."""
    for begin, advice in _OTHER_KINDS.items():
        if start.startswith(begin) or start.lstrip().lower().startswith(begin):
            raise InvalidData(f"{path}: not a csv but {advice}")


Row = tuple[int, list[str]]
"""A csv row: the number of its last line, and its fields without surrounding spaces."""


def rows_of(lines: Iterable[str], separator: str, *, strict: bool = False, quoted: bool = True) -> Any:
    """Creates a :mod:`csv` reader with a raised cell limit: the default of 131,072 characters also applies to unused columns."""
    csv.field_size_limit(LINE_CHARACTERS_MOST)
    return csv.reader(
        lines,
        delimiter=separator,
        skipinitialspace=True,
        strict=strict,
        quoting=csv.QUOTE_MINIMAL if quoted else csv.QUOTE_NONE,
    )


def quotes_are_text(path: Path, dialect: Dialect) -> bool:
    """Whether quotation marks in a tab- or bar-separated file are plain text: read that way, every line is a complete row."""
    if not dialect.quoted or dialect.separator not in UNQUOTED or len(dialect.header) == 1:
        return False
    with closing(lines_of(path, dialect.encoding)) as file:
        *_, header = islice(file, dialect.lines)
        separators = len(dialect.header) - 1
        return '"' not in header and all(line.count(dialect.separator) == separators for line in file if line.strip())


def _rows(lines: Sequence[str], separator: str) -> list[Row]:
    reader = rows_of(lines, separator)
    rows: list[Row] = []
    try:
        for row in reader:
            cells = [cell.strip() for cell in row]
            if any(cells):
                rows.append((reader.line_num, cells))
    except csv.Error:
        pass  # The reader of the complete file reports it with its line.
    return rows


def likely_separator(lines: Sequence[str], separators: str) -> str:
    """Returns the first of the ``separators`` that give the most rows of one width. Titles and notes do not count."""
    widths = {one: Counter(len(cells) for _, cells in _rows(lines, one) if len(cells) > 1) for one in separators}
    return max(separators, key=lambda one: max(widths[one].values(), default=0))


def _consistency(rows: Sequence[Row]) -> float:
    """Scores a candidate csv separator: the share of rows with the most frequent number of fields; 0 if that is a single field."""
    if not rows:
        return 0.0
    fields, count = Counter(len(cells) for _, cells in rows).most_common(1)[0]
    return count / len(rows) if fields > 1 else 0.0


def _refuse_quoted_lines(path: Path, rows: Sequence[Row]) -> None:
    """Raises :class:`InvalidData` if each line is quoted as a whole, as some programs do: the table would have a single column."""
    if len(rows) < 2 or any(len(cells) > 1 for _, cells in rows):
        return
    for separator in SEPARATORS:
        if len(counts := {cells[0].count(separator) for _, cells in rows}) == 1 and counts != {0}:
            line, cells = rows[0]
            raise InvalidData(
                f"{path}: line {line}: found {cells[0]!r} in quotes, like every line: remove the quotes around the lines"
            )


def _titles(rows: Sequence[Row]) -> int:
    """Returns the number of title rows above the header. They have fewer non-empty fields than the header, which has no numbers."""
    width = Counter(len(cells) for _, cells in rows).most_common(1)[0][0]
    most = 0
    for number, (_, cells) in enumerate(rows[:TITLES_MOST]):
        names = list(filter(None, cells))
        if (
            len(cells) == width
            and len(names) > max(1, most)
            and len(set(names)) == len(names)
            and not any(map(is_number, names))
        ):
            return number
        most = max(most, len(names))
        if number == 0 and len(names) == width:
            return 0
    return 0


def is_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True
