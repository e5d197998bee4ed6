"""Streams the rows of an XLSX workbook, with the text that a spreadsheet program shows in each cell."""

from __future__ import annotations

import datetime
import zlib
from collections.abc import Generator, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from zipfile import BadZipFile

from openpyxl import load_workbook
from openpyxl.styles.numbers import FORMAT_DATE_XLSX14
from openpyxl.utils.datetime import WINDOWS_EPOCH, to_excel
from openpyxl.utils.escape import unescape

from dcnr.compute.datasets.tables.number_formats import shown
from dcnr.errors import InvalidData

_DAMAGED = (BadZipFile, zlib.error, OSError, SyntaxError, LookupError, TypeError, ValueError)

Rows = Iterator[tuple[int, list[str]]]
"""The rows of a sheet that are not empty, each with its number."""


def sheets_of(path: Path) -> Generator[tuple[str, Rows]]:
    """Yields the name and the rows of each visible sheet. Both raise :class:`InvalidData` for a damaged file."""
    try:
        with path.open("rb") as file, closing(load_workbook(file, read_only=True, data_only=True)) as workbook:
            for sheet in workbook.worksheets:
                if sheet.sheet_state == "visible":
                    yield sheet.title, _rows(path, sheet)
    except _DAMAGED as error:
        raise _unreadable(path, error) from error


def _rows(path: Path, sheet: Any) -> Rows:
    sheet.reset_dimensions()  # Some programs state a wrong size, which would cut the sheet off.
    try:
        for number, row in enumerate(sheet.iter_rows(), 1):
            cells = list(map(_text, row))
            if "".join(cells).strip():
                yield number, cells
    except _DAMAGED as error:
        raise _unreadable(path, error) from error


def _text(cell: Any) -> str:
    value = cell.value
    if value is None or isinstance(value, str):
        return str(unescape(value or ""))
    if isinstance(value, bool):
        return str(value).upper()
    number = to_excel(value) if isinstance(value, datetime.date | datetime.time | datetime.timedelta) else value
    # The default format of dates follows the reader's country, which the file does not have.
    code = "yyyy-mm-dd" if cell.number_format == FORMAT_DATE_XLSX14 else cell.number_format
    with suppress(ValueError, ArithmeticError):
        return shown(float(number), code, WINDOWS_EPOCH)
    return str(value)


def _unreadable(path: Path, error: Exception) -> InvalidData:
    return InvalidData(
        f"{path}: cannot be read ({error}), it may be damaged or encrypted: save it again as XLSX, or as 'CSV UTF-8'"
    )
