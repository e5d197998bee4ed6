"""Columns as they are read from a file, before the files of a dataset are joined, and the options for reading them."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dcnr.base.name_lists import nearest
from dcnr.errors import InvalidData, UsageError
from dcnr.model.recipe.columns import RANGE, spelled
from dcnr.model.recipe.dataset import listed

Arrays = dict[str, NDArray[np.generic]]

DTYPES = ("float32", "float64", "int64")
"""Dtypes of a dataset, which a caller may request for a column."""
MISSING = ("refuse", "drop", "zero")
"""Policies for missing values: refuse the file, drop the row, or put 0 in their place."""
MISSING_TEXTS = frozenset(
    (
        *("", "nan", "-nan", "na", "n/a", "<na>", "null", "none", "?", "\\n"),
        # Errors of formulas in spreadsheets, in English and German.
        *("#n/a", "#na", "#nv", "#div/0!", "#value!", "#wert!", "#ref!", "#bezug!"),
        *("#num!", "#zahl!", "#name?", "#null!"),
    )
)
"""Lower-case spellings of a missing value."""
INDEX = re.compile(r"Unnamed: 0(?:\.[0-9]+)*|__index_level_[0-9]+__")
"""Names that pandas gives to the index of a table."""
_WHOLE = re.compile(r"-?[0-9]{1,18}")
_WHOLE_AS_REAL = re.compile(r"(-?[0-9]{1,18})(?:\.0)?")
SHOWN_LABELS = 8
"""Maximum number of a column's class labels that are shown to the user when a dataset is added."""
DROP_REMEDY = "`dcnr data add --missing drop` leaves out rows with missing values"
MISSING_REMEDY = f"{DROP_REMEDY}, `--missing zero` puts 0 in their place, `--without` leaves out a column"


def composed(text: str) -> str:
    """Normalizes a column name or class label to Unicode NFC, because programs encode accented letters in two ways."""
    return text if text.isascii() else unicodedata.normalize("NFC", text)


def spelled_part(part: str, names: Collection[str]) -> str:
    """Returns a user's column name, or range ``a..d``, as the file's ``names`` spell it, for example in another letter case."""
    whole = spelled(part, names)
    return whole if whole in names else RANGE.join(spelled(end, names) for end in part.split(RANGE))


def spelled_keys[Value](by_column: Mapping[str, Value], names: Collection[str]) -> dict[str, Value]:
    """Respells the column names that key ``by_column`` as the file's ``names`` do. Of two keys for one column, the exact one wins."""
    exact = {name: value for name, value in by_column.items() if name in names}
    return {spelled(name, names): value for name, value in by_column.items()} | exact


@dataclass(frozen=True, slots=True, kw_only=True)
class TableOptions:
    """Options for reading tables. Names are those of the dataset's columns: ``x``, not ``x.0``."""

    dtypes: Mapping[str, str] = field(default_factory=dict)
    """Requested dtype by column name."""
    classes: tuple[str, ...] = ()
    """Columns whose values are labels, which are numbered in sorted order."""
    missing: str = "refuse"
    only: tuple[str, ...] = ()
    """The columns to read; empty = all."""
    without: tuple[str, ...] = ()
    """Names of the table columns that the user asked to leave out of the dataset."""
    columns: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """For each dataset column that is merged from several of the file's, their names or ranges (:mod:`dcnr.compute.datasets.tables.combined`)."""
    named: tuple[str, ...] = ()
    """Table columns that the model reads under their own names. They never count as a pandas index, and ranges (``a..d``) skip them."""
    labels: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """Per column, class labels with indexes fixed by earlier data. Text there is read as classes, and so are numbers that are labels."""
    decimal: str = ""
    """The decimal mark of csv files, if other files of the dataset show it."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "dtypes", {composed(name): dtype for name, dtype in self.dtypes.items()})
        made = {composed(name): tuple(map(composed, parts)) for name, parts in self.columns.items()}
        object.__setattr__(self, "columns", made)
        if empty := [name for name, parts in made.items() if not all(parts) or not parts]:
            raise UsageError(f"column {empty[0]!r}: expected the names of the columns of which it is made")
        for key in ("classes", "only", "without", "named"):
            object.__setattr__(self, key, tuple(map(composed, getattr(self, key))))
        for name, dtype in self.dtypes.items():
            if dtype not in DTYPES:
                raise UsageError(f"dtype of column {name!r}: found {dtype!r}, expected {nearest(dtype, DTYPES)}")
            if name in self.classes:
                raise UsageError(f"column {name!r}: classes are int64: remove its dtype")
        if self.missing not in MISSING:
            raise UsageError(f"missing values: found {self.missing!r}, expected {', '.join(MISSING)}")
        if both := [name for name in self.only if name in self.without]:
            raise UsageError(f"column {both[0]!r} is both selected and left out")
        if unread := [n for n in (*self.dtypes, *self.classes) if n not in self.columns and not self.reads(n)]:
            raise UsageError(f"column {unread[0]!r} has a dtype or classes, but is left out")

    def spelled_as(self, names: Collection[str]) -> TableOptions:
        """The same options with the names of columns as a file spells them, so that ``species`` finds ``SPECIES``."""
        with_made = dict.fromkeys((*names, *self.columns))
        return replace(
            self,
            dtypes=spelled_keys(self.dtypes, with_made),
            classes=tuple(spelled(name, names) for name in self.classes),
            only=tuple(spelled(name, names) for name in self.only),
            without=tuple(spelled(name, names) for name in self.without),
            columns={name: tuple(spelled_part(part, names) for part in parts) for name, parts in self.columns.items()},
            named=tuple(spelled(name, with_made) for name in self.named),
            labels=spelled_keys(self.labels, names),
        )

    @property
    def alone(self) -> tuple[str, ...]:
        """Table columns that the model reads by name straight from the file, not merged from others. Ranges (``a..d``) skip them."""
        return tuple(name for name in self.named if name not in self.columns)

    def has_numbers_as_labels(self, name: str) -> bool:
        """Whether a column's numbers must be mapped to class indexes: its known labels include integers, and are not simply 0, 1, 2, ..."""
        labels = self.labels.get(name, ())
        return any(map(_WHOLE.fullmatch, labels)) and tuple(labels) != tuple(map(str, range(len(labels))))

    def reads(self, name: str) -> bool:
        return name not in self.without and (not self.only or name in self.only) and not self.is_index(name)

    def is_index(self, name: str) -> bool:
        """Whether a column is left out because it is an index of pandas that nobody asks for."""
        return bool(INDEX.fullmatch(name)) and name not in (*self.only, *self.classes, *self.dtypes, *self.named)

    def check_names(self, existing: Iterable[str]) -> None:
        """Raises :class:`UsageError` for an option about a column that does not exist."""
        names = tuple(existing)
        for what, given in (
            ("dtype of", [name for name in self.dtypes if name not in self.columns]),
            ("classes of", self.classes),
            ("--only:", self.only),
            ("--without:", self.without),
        ):
            if unknown := [name for name in given if name not in names]:
                expected = nearest(unknown[0], names, f"one of {listed(names)}")
                raise UsageError(f"{what} column {unknown[0]!r}: unknown column, expected {expected}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Series:
    """One column of one file. ``missing``: mask of missing rows, which are 0 in ``values``. ``labels``: what class indexes stand for."""

    values: NDArray[Any]
    missing: NDArray[np.bool_] | None = None
    labels: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Contents:
    """The parsed columns of one table file."""

    series: dict[str, Series]
    names: tuple[str, ...]
    """Names of all columns of the file, also of those that are not read."""
    text: dict[str, str] = field(default_factory=dict)
    """A sample value of each column that is left out because it contains text."""
    notes: tuple[str, ...] = ()
    """Notes for the user on how the file was interpreted."""
    decimal: str = ""
    """The decimal mark of a csv, if its numbers show it."""
    unclear_mark: str = ""
    """The point or comma in a csv file's numbers, if it could be a thousands separator in all of them; otherwise ''."""


def index_notes(names: Iterable[str], options: TableOptions) -> list[str]:
    """Returns a note on the columns that are left out because they are a pandas index."""
    indexes = [name for name in names if options.is_index(name) and name not in options.without]
    return [f"the index {listed(indexes)} is left out"] if indexes else []


def missing_label(cell: str, place: str = "") -> str:
    """Returns the message for a missing label, without the column's name. ``place``: text that names the row."""
    other = f", and if {cell!r} is a label, write it in another way" if cell else ""
    return f"found {cell!r}{place}, expected a label: {DROP_REMEDY}{other}"


def labelled(where: str, values: NDArray[Any], missing: str) -> Series:
    """Encodes text, integers or booleans as a class column. Raises :class:`InvalidData` for others, and for undropped missing labels."""
    if values.ndim != 1 or values.dtype.kind not in "iubU":
        raise InvalidData(f"{where}: found {values.dtype} {list(values.shape[1:])}, expected one label per row")
    if values.dtype.kind == "U":
        values = np.char.strip(values)
    labels, codes = np.unique(values, return_inverse=True)
    series = numbered(codes, tuple(map(str, labels)))
    if series.missing is not None and missing != "drop":
        row = int(series.missing.argmax())
        raise InvalidData(f"{where}: {missing_label(str(values[row]), f' in row {row + 1}')}")
    return series


def numbered(codes: NDArray[np.int64], labels: Sequence[str]) -> Series:
    """Builds a class column from ``codes``, indexes into ``labels``, with the labels sorted: numerically if all are integers.

    Spellings of missing values are no labels. 1.0 equals 1, because pandas writes integer labels that way if one was missing.
    """
    written = [whole[1] if (whole := _WHOLE_AS_REAL.fullmatch(label)) else label for label in map(composed, labels)]
    order = sorted({label for label in written if label.lower() not in MISSING_TEXTS})
    if all(map(_WHOLE.fullmatch, order)):
        order.sort(key=int)
    number = {label: position for position, label in enumerate(order)}
    values = np.array([number.get(label, -1) for label in written], dtype=np.int64)[codes]
    missing = values < 0
    return Series(values=np.where(missing, 0, values), missing=missing if missing.any() else None, labels=tuple(order))


def shown_labels(labels: Sequence[str]) -> str:
    """Lists the first class indexes with their labels, for the user."""
    shown = ", ".join(f"{number} {label}" for number, label in enumerate(labels[:SHOWN_LABELS]))
    return f"{shown}, ... ({len(labels):,} in all)" if len(labels) > SHOWN_LABELS else shown
