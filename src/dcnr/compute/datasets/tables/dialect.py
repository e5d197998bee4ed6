"""Detects the dialect of a csv or tsv file: its encoding, separator and header line."""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from importlib.util import find_spec, module_from_spec
from itertools import islice
from pathlib import Path
from typing import Any

from dcnr.base.decoding import UTF8, encoding_note
from dcnr.compute.datasets.tables.series import composed
from dcnr.compute.datasets.text_files import encoding_of_file, open_text
from dcnr.errors import InvalidData
from dcnr.model.io.file_kinds import other_kind

SEPARATORS = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "vertical bars"}
"""The column separators that are detected in csv files, with their names for messages."""
LINES = 100
"""Number of leading lines of a csv file from which its separator and header are detected."""
LINE_CHARACTERS_MOST = 16 << 20
"""Maximum line length: longer lines do not belong to a table, and would take unbounded memory."""
TITLES_MOST = 20
"""Number of leading rows in which the header is searched for."""
UNQUOTED = ("\t", "|")
"""Separators that text rarely contains, so that programs write it without quotation marks around it."""
_SEPARATOR_LINE = re.compile(r'"?sep=(.)"?[,;\t]*\s*', re.IGNORECASE)
"""Matches the first line ``sep=;`` that tells spreadsheets the separator."""
_STRAY_SEPARATOR = re.compile(r"[;\t|]|,(?![ 0-9])")
"""Matches a separator within a cell, except a comma of a sentence or of a number."""


def _own_parser() -> Any:
    """Loads a private instance of the parser behind :mod:`csv`, whose limit on cells is not the user's program's.

    The default of 131,072 characters is too low, and raising it only for a while would race with other threads.
    """
    spec = find_spec("_csv")
    assert spec is not None
    assert spec.loader is not None
    parser = module_from_spec(spec)
    spec.loader.exec_module(parser)
    parser.field_size_limit(LINE_CHARACTERS_MOST)
    return parser


_PARSER = _own_parser()
CsvError: type[Exception] = _PARSER.Error
"""What the readers of :func:`rows_of` raise in place of :class:`csv.Error`."""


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
        notes = [] if self.encoding == UTF8 else [encoding_note(self.encoding)]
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
        start = file.read(512)
    refuse_other_kinds(path, start)
    return dialect_in(path, encoding_of_file(path))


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
    separators, skipped = ranked_separators(lines, "\t,;|" if path.suffix.lower() == ".tsv" else ",;\t|")
    tried = {separator: _rows(lines[skipped:], separator) for separator in separators}
    separator = separators[0]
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


def ranked_separators(lines: Sequence[str], candidates: str = ",;\t|") -> tuple[list[str], int]:
    """Ranks the separators that a file's first lines may have, the likeliest first. The earlier candidate wins a tie.

    Also returns the number of lines to skip: 1 if the first one declares the separator, which is then the only one.
    """
    if lines and (declared := _SEPARATOR_LINE.fullmatch(lines[0])):
        return [declared[1]], 1
    return sorted(candidates, key=lambda separator: _fit(_rows(lines, separator)), reverse=True), 0


def refuse_other_kinds(path: Path, start: bytes) -> None:
    """Raises :class:`InvalidData` if a file that begins with ``start`` has a known format other than csv."""
    if start.lstrip().lower().startswith((b"<!doctype html", b"<html")):
        raise InvalidData(f"{path}: not a csv but a web page: download the file itself")
    if description := other_kind(start):
        raise InvalidData(f"{path}: not a csv but {description}")


Row = tuple[int, list[str]]
"""A csv row: the number of its last line, and its fields without surrounding spaces."""


def rows_of(lines: Iterable[str], separator: str, *, strict: bool = False, quoted: bool = True) -> Any:
    """Creates a :mod:`csv` reader for cells of up to 16 MiB, which raises :data:`CsvError`."""
    return _PARSER.reader(
        lines,
        delimiter=separator,
        skipinitialspace=True,
        strict=strict,
        quoting=csv.QUOTE_MINIMAL if quoted else csv.QUOTE_NONE,
    )


def quotes_are_text(path: Path, dialect: Dialect) -> bool:
    """Whether quotation marks in a tab- or bar-separated file are plain text: read that way, every line is a complete row."""
    with closing(lines_of(path, dialect.encoding)) as lines:
        return dialect.quoted and are_unquoted_rows(islice(lines, dialect.lines - 1, None), dialect.separator)


def are_unquoted_rows(lines: Iterator[str], separator: str) -> bool:
    """Whether all lines have as many tabs or bars as the first one, which is a header without quotation marks."""
    header = next(lines, "")
    if separator not in UNQUOTED or separator not in header or '"' in header:
        return False
    return all(line.count(separator) == header.count(separator) for line in lines if line.strip())


def _rows(lines: Sequence[str], separator: str) -> list[Row]:
    reader = rows_of(lines, separator)
    rows: list[Row] = []
    with suppress(CsvError):  # The reader of the complete file reports it with its line.
        for row in reader:
            cells = [cell.strip() for cell in row]
            if any(cells):
                rows.append((reader.line_num, cells))
    return rows


def _fit(rows: Sequence[Row]) -> tuple[float, int, int]:
    """Scores a separator by the rows that it gives. Each number decides a tie of those before it.

    They are the share of rows with the most frequent width, or 0 if that is a single field; the most rows of one width
    among titles and notes; and how few separators remain within cells.
    """
    widths = Counter(len(cells) for _, cells in rows)
    most_rows = max((count for width, count in widths.items() if width > 1), default=0)
    if not most_rows:
        return 0.0, 0, 0
    share = most_rows / len(rows) if widths.most_common(1)[0][0] > 1 else 0.0
    return share, most_rows, -sum(bool(_STRAY_SEPARATOR.search(cell)) for _, cells in rows for cell in cells)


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
