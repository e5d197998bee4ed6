"""Parses the cells of one csv column into numbers or class labels."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dcnr.base.limits import LIMITS
from dcnr.base.platform.shell import quote
from dcnr.compute.datasets.tables.advice import change, numbering
from dcnr.compute.datasets.tables.dialect import AnotherDialect
from dcnr.compute.datasets.tables.series import MISSING_REMEDY, MISSING_TEXTS, Series, composed, missing_label, numbered
from dcnr.errors import InvalidData
from dcnr.model.recipe.conversion import changed

WHOLE = re.compile(r"[+-]?[0-9]+")
DIGITS = re.compile(r"([+-]?[0-9]+)(?:\.0*)?")
"""Matches an integer, also as programs write it into a column of real numbers: ``17.0``."""
DECIMAL_COMMA = re.compile(r"[+-]?[0-9]*,[0-9]+([eE][+-]?[0-9]+)?")
GROUPED = re.compile(r"[+-]?[1-9][0-9]{0,2}([.,'\u2019\u00a0\u202f ])[0-9]{3}(\1[0-9]{3})*([.,][0-9]+)?")
"""Matches a number with thousands separators."""
THOUSANDS = re.compile(r"[+\-\u2212]?[1-9][0-9]{0,2}[.,][0-9]{3}")
"""Matches a number whose point or comma may be a thousands separator, such as ``1.234``."""
THOUSANDS_EXAMINED = 1000
"""Number of ambiguous values such as ``1.234`` after which a column is no longer examined for its decimal mark."""
BOOLEANS = {"true": 1, "false": 0, "wahr": 1, "falsch": 0}
"""Values of boolean cells by lower-case spelling, also as German spreadsheets write them."""
_WHOLE_CHARACTERS = frozenset("0123456789+- ")
_REAL_CHARACTERS = _WHOLE_CHARACTERS | frozenset(".eE")
_FLOAT32_MOST = float(np.finfo(np.float32).max)

Cell = tuple[int, str]
"""Line number (0 = unknown) and text of a csv cell."""


class UnclearNumber(InvalidData):
    """A number's point or comma may be a decimal mark or a thousands separator. Other files of the dataset may decide."""


class _Column:
    """The column ``name`` of a file, which messages name with the line of a cell."""

    def __init__(self, path: Path, name: str) -> None:
        self._path = path
        self._name = name

    def _place(self, cell: Cell) -> str:
        line = f"line {cell[0]}, " if cell[0] else ""
        return f"{self._path}: {line}column {self._name!r}"


class Cells(_Column):
    """Accumulates the numbers of the csv column ``name``, batch by batch. ``column``: the dataset column to which they belong.

    If the mark ``decimal`` is a point and not ``certain``, the first decimal comma raises :class:`~.dialect.AnotherDialect`.
    """

    def __init__(self, path: Path, name: str, column: str, separator: str, decimal: str, certain: bool = False) -> None:
        super().__init__(path, name)
        self._column = column
        self._separator = separator
        self._decimal = decimal
        self._certain = certain
        self.real = False
        self._pieces: list[NDArray[Any]] = []
        self._missing: list[NDArray[np.intp]] = []
        self.rows = 0
        self._counts = dict.fromkeys(("numbers", "booleans", "texts"), 0)
        self.shows_decimal = False
        """Whether some value in this column proves that the point or comma is a decimal mark."""
        self._thousands = 0
        """Number of this csv column's cells such as ``1.234``, whose point or comma may be a decimal mark or a thousands separator."""
        self._has_large = False
        """Whether this csv column has a number of 1000 or more without a thousands separator, a sign that ``1.234`` is a fraction."""
        self.repeats_name = False
        """Whether a cell of this csv column equals its name, a sign that the header is repeated or is really a row of data."""
        self._first: dict[str, Cell] = {}
        """This csv column's first cell with each kind of problem (missing, text, rounded, ...), to name in an error message."""

    # --- reading -------------------------------------------------------------------------------------------

    def add(self, texts: Sequence[str], lines: Sequence[int]) -> None:
        """Parse a batch of this csv column's cells into numbers, and append them. ``lines``: their line numbers for errors."""
        characters = set("".join(texts))
        try:
            # Python would accept 1_000 and digits of other scripts, which other programs do not.
            if characters <= _WHOLE_CHARACTERS:
                self._add_numbers(np.array(list(map(int, texts)), dtype=np.int64), texts.__getitem__, lines)
                return
            if characters <= _REAL_CHARACTERS and self._decimal == ".":
                self._add_numbers(np.array(list(map(float, texts))), texts.__getitem__, lines)
                return
        except (ValueError, OverflowError):
            pass
        self._add_slowly(texts, lines)

    def _add_numbers(self, values: NDArray[Any], text_of: Callable[[int], str], lines: Sequence[int]) -> None:
        """Append numbers that were parsed already (int64 or float64) to this csv column. ``text_of`` gives a cell's text by its index."""
        self._counts["numbers"] += len(values)
        self.real |= values.dtype == np.float64
        self._keep(values, text_of, lines)

    def _keep(self, values: NDArray[Any], text_of: Callable[[int], str], lines: Sequence[int]) -> None:
        self._pieces.append(values)
        self.rows += len(values)
        self._check_marks(values, text_of, lines)
        if values.dtype == np.float64:
            self._check_digits(values, text_of, lines)

    def _check_marks(self, values: NDArray[Any], text_of: Callable[[int], str], lines: Sequence[int]) -> None:
        """Look for proof that the point or comma is a decimal mark: 1.234 could also mean 1234."""
        if self.shows_decimal:
            return
        self._has_large |= bool(((values >= 1000) | (values <= -1000)).any())
        if values.dtype != np.float64:
            return
        fractions = np.flatnonzero((np.abs(values) < 1) & (values != 0))
        if any(self._decimal in text_of(position) for position in map(int, fractions)):
            self.shows_decimal = True
            return
        for position in range(len(values)):
            if self._thousands == THOUSANDS_EXAMINED:
                return
            if self._decimal in (text := text_of(position).strip()):
                if not THOUSANDS.fullmatch(text):
                    self.shows_decimal = True
                    return
                self._thousands += 1
                self._first.setdefault("thousands", (lines[position], text))

    @property
    def may_have_thousands(self) -> bool:
        """Whether every point or comma in this column may be a thousands separator. Only other columns or files can tell."""
        return self._thousands > 0 and not self.shows_decimal

    def check_marks(self) -> None:
        """Raises :class:`UnclearNumber` if the points or commas may be thousands separators, and no large number lacks one."""
        if self.may_have_thousands and not self._has_large:
            raise UnclearNumber(
                f"{self._place(cell := self._first['thousands'])}: found {cell[1]!r}, which may be an integer with a "
                f"separator of thousands: write it without one; if the {'comma' if self._decimal == ',' else 'point'} is a "
                f"decimal mark, say so by `dcnr data add --dtype {quote(f'{self._column}=float32')}`"
            )

    def _check_digits(self, values: NDArray[Any], text_of: Callable[[int], str], lines: Sequence[int]) -> None:
        """Record the first integers that float32 or float64 would round, and the first numbers beyond their ranges."""

        def cell(position: int) -> Cell:
            return lines[position], text_of(position).strip()

        for position in map(int, np.flatnonzero(np.abs(values) > _FLOAT32_MOST)):
            # The text "inf" is allowed, but 1e400 is too large.
            if any(map(str.isdigit, (entry := cell(position))[1])):
                self._first.setdefault("beyond float32", entry)
                if np.isinf(values[position]):
                    self._first.setdefault("beyond float64", entry)
        with np.errstate(over="ignore"):
            whole = (values == np.trunc(values)) & np.isfinite(values.astype(np.float32))
            inexact = {
                "float64": whole & (np.abs(values) >= 2**53),
                "float32": whole & (values.astype(np.float32) != values),
            }
        for dtype, positions in inexact.items():
            if f"rounded {dtype}" in self._first:
                continue
            for position in map(int, np.flatnonzero(positions)):
                entry = cell(position)
                digits = DIGITS.fullmatch(entry[1].replace(self._decimal, "."))
                # A number written like 1e11 is a measurement, not an exact integer, so it may be rounded.
                if digits and (dtype == "float32" or int(digits[1]) != int(values[position])):
                    self._first[f"rounded {dtype}"] = entry
                    # What float64 does not represent, float32 does not either.
                    self._first.setdefault("rounded float32", entry)
                    break

    def _add_slowly(self, texts: Sequence[str], lines: Sequence[int]) -> None:
        """Parse csv cells one by one and append them: the slow path for batches with missing values, booleans, decimal commas or text."""
        known: dict[str, tuple[str, float]] = {}
        values: list[float] = []
        missing: list[int] = []
        for position, given in enumerate(texts):
            if given not in known:
                known[given] = self._cell(given.strip())
            kind, value = known[given]
            values.append(value)
            if kind in self._counts:
                self._counts[kind] += 1
            if kind in ("missing", "infinite"):
                missing.append(position)
            if kind != "numbers" and kind not in self._first:
                self._first[kind] = (lines[position], given.strip())
        self.repeats_name |= any(composed(given.strip()) == self._name for given in known)
        if missing:
            self._missing.append(np.array(missing, dtype=np.intp) + self.rows)
        self.real |= any(type(value) is float for value in values)
        try:
            whole = all(type(value) is int for value in values)
            numbers = np.array(values, dtype=np.int64 if whole else np.float64)
        except OverflowError:
            position = next(n for n, value in enumerate(values) if not -(2**63) <= value < 2**63)
            self._first.setdefault("beyond int64", (lines[position], texts[position].strip()))
            numbers = np.array(values, dtype=np.float64)
        self._keep(numbers, lambda n: texts[n] if known[texts[n]][0] == "numbers" else "", lines)

    def _cell(self, text: str) -> tuple[str, float]:
        """Returns the kind of a cell (numbers, booleans, missing, ...) and its value, 0 if it has none."""
        lower = text.lower()
        if lower in MISSING_TEXTS:
            return "missing", 0
        if lower in BOOLEANS:
            return "booleans", BOOLEANS[lower]
        # Some spreadsheets write the minus sign of typography.
        text = text.replace("\u2212", "-")
        if WHOLE.fullmatch(text):
            return "numbers", int(text)
        grouped = GROUPED.fullmatch(text)
        if DECIMAL_COMMA.fullmatch(text):
            if self._decimal == ",":
                return "numbers", float(text.replace(",", "."))
            # 1,234 is more than a thousand in English, but semicolons are written where commas are decimal marks.
            if not self._certain and (self._separator == ";" or not grouped):
                raise AnotherDialect(decimal=",")
            return "ambiguous", 0
        try:
            # Python would accept 1_000, which other programs do not.
            number = float(text if "_" not in text else "")
        except ValueError:
            return ("ambiguous" if grouped else "texts"), 0
        if math.isinf(number) and not any(map(str.isdigit, text)):
            return "infinite", 0  # Unlike 1e400, which is too large.
        return ("ambiguous", 0) if self._decimal == "," and "." in text else ("numbers", number)

    # --- the result ----------------------------------------------------------------------------------------

    @property
    def text(self) -> str | None:
        """A cell of this csv column if most are text, to show why it is left out; '' = the column is empty, ``None`` = numeric."""
        if self._counts["texts"] > self._counts["numbers"] + self._counts["booleans"]:
            return self._first["texts"][1]
        empty = self.rows and not any(self._counts.values()) and not self._first.keys() & {"ambiguous", "infinite"}
        return "" if empty else None

    def word_in(self, line: int) -> str:
        """Returns the column's first non-numeric, non-missing cell if that is in ``line``; otherwise ''."""
        cell = self._first.get("texts", (0, ""))
        return cell[1] if cell[0] == line else ""

    @property
    def missing(self) -> NDArray[np.bool_] | None:
        """Mask of the rows whose value is missing; ``None`` = no such row."""
        if not self._missing:
            return None
        mask = np.zeros(self.rows, dtype=np.bool_)
        mask[np.concatenate(self._missing)] = True
        return mask

    def check(self, missing_allowed: bool) -> None:
        """Raises :class:`InvalidData` if a cell of this csv column is no number. ``missing_allowed``: accept missing and infinite ones."""
        hint = (
            f"(`dcnr data add --without {quote(self._column)}` leaves the column out, {numbering(self._name)}; "
            "remove a row that is no data, such as a total)"
        )
        if cell := self._first.get("ambiguous"):
            raise UnclearNumber(
                f"{self._place(cell)}: found {cell[1]!r}, expected a number without separators of thousands, and the same "
                "decimal mark everywhere"
            )
        if cell := self._first.get("texts"):
            remedy = change(cell[1])
            if composed(cell[1]) == self._name:
                remedy = "if the names of the columns are repeated here, remove this line"
            raise self._error(cell, f"expected a number{f': {remedy}' if remedy else f' {hint}'}")
        if self._counts["numbers"] and (cell := self._first.get("booleans")):
            raise self._error(cell, f"expected a number as in other rows {hint}")
        if not missing_allowed and (cell := self._first.get("infinite")):
            raise self._error(cell, f"expected a finite number: {MISSING_REMEDY}")
        if not missing_allowed and (cell := self._first.get("missing")):
            raise self._error(cell, f"expected a number, but the value is missing: {MISSING_REMEDY}")

    def rounded(self, dtype: str) -> Cell | None:
        """Returns the first cell with an integer that ``dtype`` does not represent exactly."""
        if cell := self._first.get(f"rounded {dtype}"):
            return cell
        for piece in self._pieces:
            if piece.dtype == np.int64 and (lost := changed(piece, dtype)).any():
                return 0, str(piece[lost][0])
        return None

    def take(self, dtype: str, exact: bool) -> NDArray[Any]:
        """Returns and frees a csv column's values. Raises :class:`InvalidData` if one exceeds ``dtype`` or, with ``exact``, is rounded."""
        if cell := self._first.get(f"beyond {dtype}"):
            raise InvalidData(f"{self._place(cell)}: {cell[1]} is beyond {dtype}")
        if exact and dtype != "int64" and (cell := self.rounded(dtype)):
            raise InvalidData(
                f"{self._place(cell)}: {cell[1]} has more digits than {dtype} represents; "
                f"`dcnr data add --dtype {quote(f'{self._column}={dtype}')}` rounds the column"
            )
        pieces, self._pieces = self._pieces, []
        if not pieces:
            return np.zeros(0, dtype=dtype)
        return np.concatenate([piece.astype(dtype, copy=False) for piece in pieces])

    def _error(self, cell: Cell, expected: str) -> InvalidData:
        return InvalidData(f"{self._place(cell)}: found {cell[1]!r}, {expected}")


class Labels(_Column):
    """Accumulates a column of class labels, which may be any text."""

    def __init__(self, path: Path, name: str) -> None:
        super().__init__(path, name)
        self._numbers: dict[str, int] = {}
        self._pieces: list[NDArray[np.int64]] = []
        self._first: dict[str, Cell] = {}
        """First cells of a class column that are ``missing`` or equal the column's ``name`` (a repeated header), for error messages."""

    def add(self, texts: Sequence[str], lines: Sequence[int] | None) -> None:
        """Append a batch of a class column's cells, with line numbers if known. Raises :class:`InvalidData` for too many classes."""
        numbers = self._numbers
        known = len(numbers)
        piece = [numbers.setdefault(text.strip(), len(numbers)) for text in texts]
        if len(numbers) > LIMITS.dataset_classes:
            place = self._place((0, ""))
            raise InvalidData(f"{place}: found more than {LIMITS.dataset_classes} different values, expected labels")
        for label in list(numbers)[known:]:
            kind = "missing" if label.lower() in MISSING_TEXTS else "name" if composed(label) == self._name else ""
            if kind and kind not in self._first:
                position = piece.index(numbers[label])
                self._first[kind] = (lines[position] if lines else 0, label)
        self._pieces.append(np.array(piece, dtype=np.int64))

    def series(self, missing: str) -> Series:
        """Returns the column as class indexes. Raises :class:`InvalidData` for a missing label, unless ``missing`` is ``drop``."""
        codes = np.concatenate(self._pieces) if self._pieces else np.zeros(0, dtype=np.int64)
        if missing != "drop" and (cell := self._first.get("missing")):
            raise InvalidData(f"{self._place(cell)}: {missing_label(cell[1])}")
        return numbered(codes, tuple(self._numbers))

    def check_name(self) -> None:
        """Raises :class:`InvalidData` if the name of the column is also a label, as in a file without a header."""
        if cell := self._first.get("name"):
            raise InvalidData(
                f"{self._place(cell)}: found {cell[1]!r}, which is also the name of the column: if the first line is a row of "
                "the table, write the columns' names above it; if the names are repeated, remove that line"
            )
