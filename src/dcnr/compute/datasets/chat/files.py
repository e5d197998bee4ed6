"""Streams the records of JSON, csv, tsv, XLSX and parquet files with chat examples, each as its fields by name."""

from __future__ import annotations

import datetime
import re
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any

from dcnr.base.decoding import UTF8, encoding_note, encoding_of, is_unicode
from dcnr.compute.datasets.chat.fields import NoExample, fields_of, has_example, is_message_list, plain
from dcnr.compute.datasets.chat.forms import UNTRAINABLE
from dcnr.compute.datasets.chat.json_values import DECODER, as_json, excerpt
from dcnr.compute.datasets.chat.marks import RECORD_MARKS
from dcnr.compute.datasets.chat.tool_calls import CALL_FIELDS, TOOL_FIELDS
from dcnr.compute.datasets.compressed import DAMAGED, decompressed
from dcnr.compute.datasets.tables import dialect as dialects
from dcnr.compute.datasets.tables.dialect import SEPARATORS, UNQUOTED, CsvError, Dialect
from dcnr.compute.datasets.tables.series import composed
from dcnr.compute.datasets.text import json_records, parquet_records
from dcnr.compute.datasets.text_files import encoding_of_file, open_text
from dcnr.errors import InvalidData
from dcnr.model.io.file_kinds import COMPRESSED, NUMPY, common_kind, kind_of, other_kind

RECORD_BYTES_MOST = 16 << 20
"""Memory limit for the text of one record of a JSON or csv file. A character takes 1 to 4 bytes."""
READ_CHARACTERS = 1 << 18
WORKBOOKS = (".xlsx", ".xlsm")
_JSON = re.compile(r'\s*(\[\s*[\[{\]]|\{\s*")')

Record = tuple[str, Mapping[str, object]]
"""The place of a record in its file, such as ``line 12``, and its fields."""


def extension(path: Path) -> str:
    """Returns a file's extension in lower case, without that of its compression."""
    return (path.with_suffix("") if path.suffix.lower() in COMPRESSED else path).suffix.lower()


@dataclass(slots=True)
class RecordFile:
    """One file of examples. ``chosen``: the user's column names. ``only_unicode``: no older encoding is guessed.

    ``glance``: read all columns whatever their names, and skip the checks that read the whole file.
    """

    path: Path
    chosen: Mapping[str, str]
    only_unicode: bool = False
    glance: bool = False
    names: Sequence[str] = ()
    """The columns of a table, once reading has begun; none for JSON."""
    beginning: str = ""
    """The first characters of a JSON file, once reading has begun."""
    remarks: list[str] = field(default_factory=list)
    """How the file differs from a plain one, for the user."""

    def records(self) -> Generator[Record]:
        """Yields the file's records. Raises :class:`InvalidData`, and :class:`~dcnr.errors.UsageError` for unsupported kinds of files."""
        path, kind = self.path, kind_of(self.path)
        if extension(path) in NUMPY:
            raise InvalidData(f"{path}: found arrays of numbers, expected examples for a chat model")
        if path.suffix.lower() in WORKBOOKS:
            yield from self._workbook()
            return
        if kind in ("spreadsheet", "arrow", "parquet"):
            common_kind([path])  # It refuses all but uncompressed parquet files, with advice.
            yield from self._parquet()
            return
        try:
            with decompressed(path.open("rb")) as file:
                start = file.read(READ_CHARACTERS)
            encoding = encoding_of([start]) if self.glance or self.only_unicode else encoding_of_file(path)
            if self.only_unicode and not is_unicode(encoding):
                encoding = UTF8
            is_json = kind == "JSON Lines" or extension(path) == ".json"
            if is_json or _JSON.match(start.decode(encoding, "replace").removeprefix("\ufeff")):
                if description := other_kind(start):
                    raise InvalidData(f"{path}: not JSON but {description}")
                yield from self._json(encoding)
            else:
                dialects.refuse_other_kinds(path, start)
                yield from self._table(encoding)
        except DAMAGED as error:
            raise InvalidData(f"{path}: cannot be read, it may be damaged or incomplete: {error}") from error

    def _fields(self, place: str, hint: str = "") -> dict[str, str]:
        """Returns the column with each part of an example. ``place`` and ``hint`` surround the message if one is missing."""
        try:
            return {} if self.glance else fields_of(self.names, self.chosen)
        except NoExample as error:
            raise InvalidData(f"{self.path}{place}: {error}{hint}") from error

    # --- JSON ----------------------------------------------------------------------------------------------

    def _json(self, encoding: str) -> Iterator[Record]:
        if not is_unicode(encoding):
            self.remarks.append(encoding_note(encoding))
        with open_text(self.path, encoding) as file:
            self.beginning = file.read(READ_CHARACTERS)
            texts = chain([self.beginning], iter(partial(file.read, READ_CHARACTERS), ""))
            item = previous = 0
            for line, value in json_records.records(self.path, texts, RECORD_BYTES_MOST, DECODER):
                for record in self._unwrapped(value) if not item else [value]:
                    item += 1
                    place = f"line {line}, item {item}" if line == previous else f"line {line}"
                    previous = line
                    if is_message_list(record):
                        record = {self.chosen.get("messages", "messages"): record}
                    if not isinstance(record, dict):
                        raise InvalidData(
                            f"{self.path}, {place}: found {excerpt(record)}, expected a JSON object with messages, or with a "
                            "prompt and a completion"
                        )
                    yield place, record

    def _unwrapped(self, value: object) -> list[Any]:
        """Returns the records inside an object such as ``{"version": 1, "data": [...]}``, or else the value as the only one."""
        if isinstance(value, dict) and not has_example(list(value), self.chosen):
            lists = [one for one in value.values() if isinstance(one, list) and one and isinstance(one[0], dict)]
            if len(lists) == 1 and not is_message_list(lists[0]) and not any(plain(name) == "text" for name in value):
                return lists[0]
        return [value]

    # --- csv and tsv ---------------------------------------------------------------------------------------

    def _is_header(self, cells: Sequence[str]) -> bool:
        # Q and A may be data below a header with other names.
        return has_example([cell for cell in cells if len(cell) > 1 or cell in self.chosen.values()], self.chosen)

    def _table(self, encoding: str) -> Iterator[Record]:
        dialect = dialects.dialect_in(self.path, encoding, self._is_header)
        self.names = header = dialect.header
        fields = self._fields(f", line {dialect.lines}", ". A table begins with a line that names its columns")
        if not self.glance and self._has_stray_quotes(dialect) and dialects.quotes_are_text(self.path, dialect):
            dialect = replace(dialect, quoted=False)
        self.remarks += dialect.notes()
        named = [place for place, name in enumerate(header) if name]
        needed = [
            header.index(fields[part]) for part in ("messages", "prompt", "completion", "chosen") if part in fields
        ]
        width = 0
        for line, _, row in self._rows(dialect):
            # Files that were concatenated repeat their header.
            if tuple(cell.strip().removeprefix("\ufeff") for cell in row) == header:
                continue
            width = width or len(row)
            unnamed = any(cell.strip() for place, cell in enumerate(row) if place > named[0] and place not in named)
            # If the last column may be empty, a surplus empty cell shows that a text has been divided.
            shifted = len(row) > len(header) and len(row) != width and named[-1] not in needed
            if needed and (unnamed or shifted or len(row) <= max(needed)):
                separator = SEPARATORS.get(dialect.separator, repr(dialect.separator))
                other = "give every column a name" if unnamed or shifted else "remove the line if it is a note"
                raise InvalidData(
                    f"{self.path}, line {line}: found {len(row)} {'field' if len(row) == 1 else 'fields'} in "
                    f"{excerpt(dialect.separator.join(row))}, expected the {len(named)} named in line {dialect.lines}: put quotation "
                    f"marks around a text with {separator} or line breaks, or {other}"
                )
            yield f"line {line}", {name: cell for name, cell in zip(header, row, strict=False) if name}

    def _rows(self, dialect: Dialect) -> Generator[tuple[int, int, list[str]]]:
        """Yields the first line, the last line and the cells of each row below the header that is not empty."""
        last, size = dialect.lines, 0

        def limited(lines: Iterator[str]) -> Iterator[str]:
            nonlocal size
            for line in lines:
                if (size := size + len(line)) > RECORD_BYTES_MOST:
                    raise CsvError(f"more than {RECORD_BYTES_MOST:,} characters")
                yield line

        with closing(dialects.lines_of(self.path, dialect.encoding)) as lines:
            below = limited(islice(lines, dialect.lines, None))
            reader = dialects.rows_of(below, dialect.separator, strict=not self.glance, quoted=dialect.quoted)
            try:
                for row in reader:
                    first, last, size = last + 1, dialect.lines + reader.line_num, 0
                    # Spreadsheets write separators in empty rows, too, and DOS ends a file with Ctrl-Z.
                    if "".join(row).strip() not in ("", "\x1a"):
                        yield first, last, row
            except CsvError as error:
                raise InvalidData(
                    f"{self.path}, line {last + 1}: the row cannot be read ({error}): a text that begins with a quotation mark must "
                    'end with one, and those inside it are written twice ("")'
                ) from error

    def _has_stray_quotes(self, dialect: Dialect) -> bool:
        """Whether quotation marks in a file that may be written without quoting cause errors, or join its cells or lines."""
        if dialect.separator not in UNQUOTED:
            return False
        try:
            with closing(self._rows(dialect)) as rows:
                return any(last > first or len(row) != len(dialect.header) for first, last, row in rows)
        except InvalidData:
            return True

    # --- XLSX ----------------------------------------------------------------------------------------------

    def _workbook(self) -> Iterator[Record]:
        """Yields the rows of all sheets that have the columns of examples. The other sheets are remarked on."""
        from dcnr.compute.datasets.chat.workbooks import sheets_of  # openpyxl takes long to import.

        first_names: Sequence[str] = ()
        with closing(sheets_of(self.path)) as sheets:
            for sheet, rows in sheets:
                top = list(islice(rows, dialects.TITLES_MOST))
                headers = [[composed(cell.strip()) for cell in cells] for _, cells in top]
                titles = next((count for count, names in enumerate(headers) if self._is_header(names)), None)
                if titles is not None:
                    self.names = headers[titles]
                    yield from self._sheet(sheet, chain(top[titles + 1 :], rows))
                elif top:
                    first_names = first_names or max(headers, key=len)
                    self.remarks.append(f"without the sheet {sheet!r}, which has no examples")
        if not self.names:
            self.names = first_names
            self._fields("", ". A table begins with a row that names its columns")

    def _sheet(self, sheet: str, rows: Iterator[tuple[int, list[str]]]) -> Iterator[Record]:
        self._fields(f", sheet {sheet!r}")
        for number, cells in rows:
            if [composed(cell.strip()) for cell in cells] != self.names:  # A long sheet may repeat its header.
                record = {name: cell for name, cell in zip(self.names, cells, strict=False) if name}
                yield f"sheet {sheet!r}, row {number}", record

    # --- parquet -------------------------------------------------------------------------------------------

    def _parquet(self) -> Iterator[Record]:
        with parquet_records.opened(self.path) as table:
            self.names = table.schema_arrow.names
            used = self._fields("").values()
            known = (*UNTRAINABLE, *TOOL_FIELDS, *CALL_FIELDS, *RECORD_MARKS)
            names = [name for name in self.names if self.glance or name in used or plain(name) in known]
            row = 0
            for batch in parquet_records.batches(table, names):
                for values in zip(*map(_cells, batch.columns), strict=True):
                    row += 1
                    yield f"row {row}", dict(zip(batch.schema.names, values, strict=True))


def _cells(column: Any) -> list[object]:
    """Returns the values of a parquet column, with numbers and dates as text."""
    from pyarrow import compute, timestamp, types

    if types.is_floating(column.type):
        column = compute.if_else(compute.is_nan(column), None, column)
    if types.is_timestamp(column.type) and column.type.tz is None:
        column = column.cast(timestamp("us"), safe=False)
    elif types.is_primitive(column.type) or types.is_decimal(column.type):
        column = column.cast("string")
    return [_restored(value, column.type) for value in column.to_pylist()]


def _restored(value: Any, kind: Any, in_call: bool = False) -> object:
    """Returns the JSON value that was stored with the Arrow type ``kind``. ``datasets`` stores values of mixed types as JSON text, and a
    struct gives each tool and each call the keys of all others, with nulls."""
    if isinstance(value, str) and getattr(kind, "extension_name", "") == "arrow.json":
        with suppress(ValueError, RecursionError):
            return DECODER.decode(value)
    if isinstance(value, list):
        return [_restored(inner, getattr(kind, "value_type", None), in_call) for inner in value]
    if isinstance(value, dict):
        return {
            key: _restored(inner, kind[key].type, in_call or key in ("parameters", "arguments"))
            for key, inner in value.items()
            if inner is not None or not in_call
        }
    if isinstance(value, bytes):
        return value.decode(errors="surrogateescape")
    return as_json(value) if isinstance(value, datetime.date) else value
