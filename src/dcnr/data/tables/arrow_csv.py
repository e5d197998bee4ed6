"""Reads large csv files with pyarrow, several times faster than Python alone."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray
from pyarrow import csv

from dcnr.data.tables.cells import Cells, Labels
from dcnr.data.tables.dialect import Dialect

BLOCK_BYTES = 4 << 20
EXAMINED_CHARACTERS = 4 << 20
"""Characters of a csv file that are read at a time to check its quoting, before pyarrow may parse it."""
_WHOLE, _REAL, _SPACE, _OTHER = range(4)


def _kinds(decimal: str) -> NDArray[np.uint8]:
    """Returns a lookup table from byte to character class: integer, real number, space or other."""
    kinds = np.full(256, _OTHER, dtype=np.uint8)
    for characters, kind in ((b"0123456789-", _WHOLE), (b"eE" + decimal.encode(), _REAL), (b" ", _SPACE)):
        kinds[list(characters)] = kind
    return kinds


def read(path: Path, dialect: Dialect, columns: Mapping[int, Cells | Labels]) -> bool:
    """Parse a csv file with pyarrow into the accumulators ``columns``. False = errors or unusual quoting: use Python's reader instead."""
    if dialect.quoted and not _quotes_are_usual(path, dialect):
        return False
    names = [str(place) for place in range(len(dialect.header))]
    kinds = _kinds(dialect.decimal)
    try:
        with csv.open_csv(
            path,
            csv.ReadOptions(
                column_names=names,
                skip_rows=dialect.lines,
                block_size=BLOCK_BYTES,
                encoding="utf8" if dialect.encoding == "utf-8-sig" else dialect.encoding,
            ),
            csv.ParseOptions(delimiter=dialect.separator, quote_char='"' if dialect.quoted else False),
            csv.ConvertOptions(column_types=dict.fromkeys(names, pa.string()), strings_can_be_null=False),
        ) as batches:
            for batch in batches:
                _add(batch, columns, dialect, kinds)
    except pa.ArrowInvalid:
        return False
    return True


def _quotes_are_usual(path: Path, dialect: Dialect) -> bool:
    """Whether quotes only enclose complete single-line cells and are doubled within them. Parsers disagree on all other quoting."""
    borders = np.zeros(256, dtype=np.bool_)
    borders[list(f'{dialect.separator}\r\n"'.encode())] = True
    inside = False
    # The last two bytes of a block are carried over, so that each quote's neighbors on both sides can be examined.
    rest = b"\n"
    with path.open(newline="", encoding=dialect.encoding) as file:
        for text in chain(iter(partial(file.read, EXAMINED_CHARACTERS), ""), "\n"):
            data = np.frombuffer(rest + text.encode(), dtype=np.uint8)
            rest = data[-2:].tobytes()
            quotes = np.flatnonzero(data[1:-1] == ord('"')) + 1
            if not inside and not len(quotes):
                continue
            opening, closing = quotes[int(inside) :: 2], quotes[int(not inside) :: 2]
            ends = np.flatnonzero((data[1:-1] == ord("\n")) | (data[1:-1] == ord("\r"))) + 1
            if (
                not borders[data[opening - 1]].all()
                or not borders[data[closing + 1]].all()
                or ((np.searchsorted(quotes, ends) + inside) % 2).any()
            ):
                return False
            inside ^= len(quotes) % 2 == 1
    return not inside


def _add(batch: Any, columns: Mapping[int, Cells | Labels], dialect: Dialect, kinds: NDArray[np.uint8]) -> None:
    cells = [_trimmed(column, kinds) for column in batch.columns]
    empty = np.logical_and.reduce([_lengths(values) == 0 for values, _ in cells])
    if empty.any():
        kept = pa.array(~empty)
        cells = [(values.filter(kept), kind) for values, kind in cells]
    for place, column in columns.items():
        values, kind = cells[place]
        if isinstance(column, Cells) and kind <= _REAL and (_lengths(values) > 0).all():
            pointed = pc.replace_substring(values, dialect.decimal, ".") if dialect.decimal != "." else values
            try:
                numbers = pc.cast(pointed, pa.int64() if kind == _WHOLE else pa.float64())
            except pa.ArrowInvalid:
                pass
            else:
                column.add_numbers(numbers.to_numpy(), partial(_text, values))
                continue
        column.add(cells[place][0].to_pylist(), None)


def _text(values: Any, position: int) -> str:
    return str(values[position])


def _trimmed(values: Any, kinds: NDArray[np.uint8]) -> tuple[Any, int]:
    """Strips the spaces around a column's cells. Returns them, and the widest class of their characters: integer, real, space or other."""
    kind = _kind(values, kinds)
    if kind < _SPACE:
        return values, kind
    trimmed = pc.utf8_trim_whitespace(values)
    return trimmed, _kind(trimmed, kinds)


def _lengths(values: Any) -> NDArray[np.int32]:
    return np.diff(_offsets(values))


def _offsets(values: Any) -> NDArray[np.int32]:
    offsets = np.frombuffer(values.buffers()[1], dtype=np.int32)
    return offsets[values.offset : values.offset + len(values) + 1]


def _kind(values: Any, kinds: NDArray[np.uint8]) -> int:
    offsets = _offsets(values)
    if not len(values) or offsets[0] == offsets[-1]:
        return _WHOLE
    data = np.frombuffer(values.buffers()[2], dtype=np.uint8)[offsets[0] : offsets[-1]]
    return int(kinds[data].max())
