"""Reads csv and tsv files as people, spreadsheets and other programs write them."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dcnr.base.decoding import undecodable
from dcnr.base.name_lists import fewer
from dcnr.base.platform.shell import quote
from dcnr.compute.datasets.chat.fields import refuse_as_numbers
from dcnr.compute.datasets.tables.advice import numbering
from dcnr.compute.datasets.tables.cells import Cells, Labels
from dcnr.compute.datasets.tables.combined import sources
from dcnr.compute.datasets.tables.dialect import (
    SEPARATORS,
    AnotherDialect,
    CsvError,
    Dialect,
    dialect_of,
    is_number,
    lines_of,
    quotes_are_text,
    rows_of,
)
from dcnr.compute.datasets.tables.series import Contents, Series, TableOptions, index_notes
from dcnr.compute.datasets.text_files import INVALID_BYTE, encoding_of_file, open_text
from dcnr.errors import InvalidData
from dcnr.model.recipe.dataset import listed

ROWS_AT_ONCE = 4096
ELEMENT = re.compile(r"(.+)\.([0-9]+)")

Column = Cells | Labels


def read_csv(path: Path, options: TableOptions) -> Contents:
    """Read a csv file. Integer columns become int64, others float32, or float64 where float32 would round an integer.

    Raises :class:`InvalidData` with the line and the column of a cell that is not a number.
    """
    try:
        dialect = dialect_of(path)
        if options.decimal:
            dialect = replace(dialect, decimal=options.decimal, certain=True)
        while True:
            try:
                groups = _grouped(path, dialect, options.classes)
                columns = _columns(path, dialect, groups, options)
                remark = _read_lines(path, dialect, columns)
                return _contents(path, dialect, groups, columns, options, remark)
            except AnotherDialect as correction:
                dialect = replace(dialect, **correction.changes)
    except UnicodeDecodeError as error:
        raise InvalidData(f"{path}: {_invalid_line(path)}{undecodable(error.object[error.start])}") from error


def _invalid_line(path: Path) -> str:
    """Names the first line with an invalid byte, for a message; '' for UTF-16, which cannot be read on to find it."""
    with suppress(UnicodeDecodeError), closing(lines_of(path, encoding_of_file(path))) as lines:
        for number, line in enumerate(lines, 1):
            if INVALID_BYTE.search(line):
                return f"line {number}: "
    return ""


def names_in(path: Path, classes: Collection[str]) -> tuple[str, ...]:
    """Returns the column names of a csv file. Raises :class:`InvalidData` if it has no header, and :class:`UnicodeDecodeError`."""
    return tuple(filter(None, _grouped(path, dialect_of(path), classes)))


def _grouped(path: Path, dialect: Dialect, classes: Collection[str]) -> dict[str, list[int]]:
    """Maps each dataset column to the indexes of the csv columns that form it, in order, and '' to those of columns without a name.

    ``x.0``, ``x.1``, ... are the elements of one column ``x`` if they are numbered from 0 without gaps. They are columns of their own if
    there is a column ``x``, too, or if one of them has ``classes``, which belong to one column each.
    """
    header = dialect.header
    names = list(filter(None, header))
    if not names or len(set(names)) < len(names) or all(map(is_number, names)):
        raise _unnamed(path, dialect)
    place_of = {name: place for place, name in enumerate(header)}
    numbered = Counter(element[1] for name in names if (element := ELEMENT.fullmatch(name)))
    elements: dict[str, list[str]] = {}
    for column, count in numbered.items():
        members = [f"{column}.{number}" for number in range(count)]
        if column not in place_of and all(name in place_of and name not in classes for name in members):
            elements[column] = members
    groups: dict[str, list[int]] = {}
    for place, name in enumerate(header):
        element = ELEMENT.fullmatch(name)
        if element is None or element[1] not in elements:
            if element is not None and is_number(name):
                raise _unnamed(path, dialect)  # A value such as 5.1.
            groups.setdefault(name, []).append(place)
        elif element[1] not in groups:
            groups[element[1]] = [place_of[member] for member in elements[element[1]]]
    return groups


def _are_values(header: Sequence[str]) -> bool:
    """Whether a header looks like a row of numeric data. Consecutive numbers and years count as names."""
    numbers = [name for name in header if name and is_number(name)]
    counted = [str(number) for number in range(len(header) + 1)]
    years = all(len(number) == 4 and number.isdigit() for number in numbers)
    return bool(numbers) and not years and numbers not in (counted[: len(numbers)], counted[1 : len(numbers) + 1])


def _example(columns: int) -> list[str]:
    """Returns example column names for an error message; the last one is the target."""
    count = columns - 1
    features = ["x"] * count if count < 2 else [f"x.{number}" for number in range(min(count, 3))]
    return [*features, *(["..."] if count > 3 else []), "y"]


def _unnamed(path: Path, dialect: Dialect) -> InvalidData:
    header, separator = dialect.header, dialect.separator
    expected = f"{path}: line {dialect.lines}: found {separator.join(fewer([*header]))!r}, expected the columns' names, each once"
    if any(map(is_number, header)):
        # An index keeps its empty name.
        index = header[:1] if header[0] == "" else []
        if list(header[len(index) :]) == [str(number) for number in range(len(header) - len(index))]:
            # A line above the numbers of the columns would make a row of them.
            names = separator.join([*index, *_example(len(header) - len(index))])
            return InvalidData(
                f"{expected}: if these are the numbers of the columns, as pandas writes them, replace them by names, such as "
                f"{names!r}; if they are values, write a line with names above it"
            )
        names = separator.join(_example(len(header)))
        return InvalidData(f"{expected}: write a line with names above it, such as {names!r}")
    if repeated := [name for name, count in Counter(filter(None, header)).items() if count > 1]:
        return InvalidData(f"{expected}: {repeated[0]!r} is there more than once")
    return InvalidData(f"{expected}: column {header.index('', 1) + 1 if '' in header[1:] else 1} has no name")


def _columns(
    path: Path, dialect: Dialect, groups: Mapping[str, Sequence[int]], options: TableOptions
) -> dict[int, Column]:
    """Creates the accumulator for each csv column that is read, by position."""
    for name in options.classes:
        members = [dialect.header[place] for place in groups.get(name, ())]
        if members and members != [name]:
            raise InvalidData(
                f"{path}: column {name!r}: found {listed(members)}, expected one label per row; {numbering(members[0])}"
            )
    return {
        place: Labels(path, name)
        if name in options.classes
        else Cells(path, dialect.header[place], name, dialect.separator, dialect.decimal, dialect.certain)
        for name, places in groups.items()
        if not name or options.reads(name)
        for place in places
        if name or place
    }


def _read_lines(path: Path, dialect: Dialect, columns: Mapping[int, Column]) -> str:
    """Parse a csv file's rows into the accumulators ``columns``. Returns a note about multi-line cells, or ''.

    Raises :class:`AnotherDialect` if such cells, or errors, only show that the file does not use quoting.
    """
    width = len(dialect.header)
    with open_text(path, dialect.encoding, errors="strict", newline="") as file:
        for _ in islice(file, dialect.lines):
            pass
        reader = rows_of(file, dialect.separator, strict=True, quoted=dialect.quoted)
        rows: list[list[str]] = []
        lines: list[int] = []
        added = False
        last, spans, first = dialect.lines, 0, ""
        try:
            for row in reader:
                before, last = last, dialect.lines + reader.line_num
                # Spreadsheets write separators in empty rows, too.
                if not "".join(row).strip():
                    continue
                joined = last > before + 1
                if (len(row) != width or (joined and not spans)) and quotes_are_text(path, dialect):
                    raise AnotherDialect(quoted=False)
                if joined:
                    spans += 1
                    first = first or f"{before + 1} to {last}"
                if len(row) != width:
                    # Programs may write no name for a column of row names, and people a title in place of names.
                    hint = ""
                    if not lines and not added and len(row) > width:
                        hint = ", which needs a name for every column"
                    elif len(row) == 1:
                        hint = ": remove the line if it is a note"
                    raise InvalidData(
                        f"{path}: line {last}: found {len(row)} fields, expected {width} as in line {dialect.lines}{hint}"
                    )
                rows.append(row)
                lines.append(last)
                if len(rows) == ROWS_AT_ONCE:
                    _add(columns, rows, lines)
                    rows, lines, added = [], [], True
        except CsvError as error:
            if quotes_are_text(path, dialect):
                raise AnotherDialect(quoted=False) from error
            separators = SEPARATORS.get(dialect.separator, repr(dialect.separator))
            raise InvalidData(
                f"{path}: line {dialect.lines + reader.line_num}: {error} (the columns are separated by {separators})"
            ) from error
        if rows:
            _add(columns, rows, lines)
    count = f" ({spans:,} such cells)" if spans > 1 else ""
    return f"a cell in quotation marks spans lines {first}{count}" if spans else ""


def _add(columns: Mapping[int, Column], rows: Sequence[Sequence[str]], lines: Sequence[int]) -> None:
    cells = list(zip(*rows, strict=True))
    for place, column in columns.items():
        column.add(cells[place], lines)


def _contents(
    path: Path,
    dialect: Dialect,
    groups: Mapping[str, Sequence[int]],
    columns: Mapping[int, Column],
    options: TableOptions,
    remark: str,
) -> Contents:
    """Checks the accumulated columns and converts them to the file's contents. ``remark``: a note about the rows, for the user."""
    series: dict[str, Series] = {}
    numbers: dict[str, list[Cells]] = {}
    text: dict[str, str] = {}
    notes = [*dialect.notes(), *([remark] if remark else []), *index_notes(groups, options)]
    numeric = [column for column in columns.values() if isinstance(column, Cells)]
    shows_decimal = dialect.certain or any(column.shows_decimal for column in numeric)
    unclear = has_labels = repeats_name = False
    _check_first_row(path, dialect, numeric)
    for name, places in groups.items():
        members = [columns[place] for place in places if place in columns]
        if not name:
            # The first column may be an index, as pandas writes it. Others must be empty, as at the end of a spreadsheet's rows.
            if any(isinstance(column, Cells) and column.text != "" for column in members):
                raise _unnamed(path, dialect)
            if places[0] == 0:
                notes.append("the first column has no name and is left out")
        elif labels := [column for column in members if isinstance(column, Labels)]:
            labels[0].check_name()
            has_labels = True
            series[name] = labels[0].series(options.missing)
        elif cells := [column for column in members if isinstance(column, Cells)]:
            values = [column.text for column in cells]
            if None not in values:
                text |= {dialect.header[place]: value or "" for place, value in zip(places, values, strict=True)}
                repeats_name |= any(column.repeats_name for column in cells)
                continue
            if options.dtypes.get(name, "int64") == "int64" and not shows_decimal:
                unclear |= any(column.may_have_thousands for column in cells)
                # Between commas, a point is a decimal mark unless another file has decimal commas.
                if dialect.separator != "," or dialect.decimal == ",":
                    for column in cells:
                        column.check_marks()
            numbers[name] = cells
    names = tuple(filter(None, groups))
    # Text with known labels is read again, as classes.
    unknown = {name: value for name, value in text.items() if name not in options.labels}
    dtypes, wide = _dtypes(numbers, sources(options.columns, names, unknown, options.alone), options.dtypes)
    for name, cells in numbers.items():
        grouped = [dialect.header[place] for place in groups[name]] != [name]
        series[name] = _joined(cells, grouped, *dtypes[name], options.missing != "refuse")
    if ((text or has_labels) and _are_values(dialect.header)) or (repeats_name and any(map(is_number, dialect.header))):
        # The first row has become the names, and text would be left out without a reason.
        raise _unnamed(path, dialect)
    if not series:
        refuse_as_numbers(path, text)
        for column in numeric:
            column.check(missing_allowed=False)
    return Contents(
        series={name: series[name] for name in names if name in series},
        names=names,
        text=text,
        notes=(*notes, *wide),
        decimal=dialect.decimal if shows_decimal else "",
        unclear_mark=dialect.decimal if unclear else "",
    )


def _check_first_row(path: Path, dialect: Dialect, columns: Sequence[Cells]) -> None:
    """Raises :class:`InvalidData` if the first row has words where all others have numbers, as below a title."""
    line = dialect.lines + 1
    words = [column.word_in(line) for column in columns if column.text is None]
    if words and all(words):
        raise InvalidData(
            f"{path}: line {line}: found {dialect.separator.join(fewer(words))!r}, expected numbers as in other rows: if these "
            "are the columns' names, remove the line above; if they are units, remove this line"
        )


def _dtypes(
    numbers: Mapping[str, Sequence[Cells]], made: Mapping[str, Sequence[str]], asked: Mapping[str, str]
) -> tuple[dict[str, tuple[str, bool]], list[str]]:
    """Returns per column its dtype and whether integers must be exact in it, and notes on columns that were widened to float64.

    The sources of a combined column (``made``) share a dtype. ``asked``: the dtypes that the user requested.
    """
    used = {member for members in made.values() for member in members}
    dtypes: dict[str, tuple[str, bool]] = {}
    remarks: list[str] = []
    for name, members in [*((name, [name]) for name in numbers if name not in used), *made.items()]:
        cells = [column for member in members for column in numbers.get(member, ())]
        requested = next((asked[one] for one in (name, *members) if one in asked), "")
        dtype = "int64"
        if any(column.real for column in cells):
            # An int64 column that was asked for is made of real numbers, if they are whole.
            dtype = {"": "float32", "int64": "float64"}.get(requested, requested)
            if not requested and (cell := next(filter(None, (column.rounded(dtype) for column in cells)), None)):
                dtype = "float64"
                remarks.append(
                    f"{name} is float64, because float32 would change {cell[1]} (`dcnr data add --dtype {quote(f'{name}=float32')}` rounds it)"
                )
        dtypes |= dict.fromkeys(members, (dtype, requested not in ("float32", "float64")))
    return dtypes, remarks


def _joined(cells: Sequence[Cells], grouped: bool, dtype: str, exact: bool, missing_allowed: bool) -> Series:
    """Builds one numeric dataset column from the csv columns of its elements (``x.0``, ``x.1``, ...)."""
    for column in cells:
        column.check(missing_allowed)
    if grouped:
        # One element after the other, because wide tables take much memory.
        values: NDArray[Any] = np.empty((cells[0].rows, len(cells)), dtype=dtype)
        for place, column in enumerate(cells):
            values[:, place] = column.take(dtype, exact)
    else:
        values = cells[0].take(dtype, exact)
    missing = [column.missing for column in cells if column.missing is not None]
    return Series(values=values, missing=np.logical_or.reduce(missing) if missing else None)
