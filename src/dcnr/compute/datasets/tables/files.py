"""Reads tables from npz, npy, csv, tsv and parquet files as named arrays, with the row as first axis."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np
import psutil
from numpy.typing import NDArray

from dcnr.base.name_lists import fewer
from dcnr.base.platform.shell import quote
from dcnr.compute.datasets.tables import csv_file, numpy_files, parquet
from dcnr.compute.datasets.tables.advice import alike, left_out
from dcnr.compute.datasets.tables.cells import UnclearNumber
from dcnr.compute.datasets.tables.combined import combined, sources
from dcnr.compute.datasets.tables.csv_file import read_csv
from dcnr.compute.datasets.tables.dialect import dialect_of
from dcnr.compute.datasets.tables.numpy_files import UNREADABLE, read_numpy, unreadable
from dcnr.compute.datasets.tables.parquet import read_parquet, uncompressed_bytes
from dcnr.compute.datasets.tables.series import (
    MISSING_REMEDY,
    Arrays,
    Contents,
    Series,
    TableOptions,
    composed,
    numbered,
)
from dcnr.errors import InvalidData
from dcnr.model.io.file_kinds import NUMPY, PARQUET, SEPARATED
from dcnr.model.recipe.conversion import converted, exactly
from dcnr.model.recipe.dataset import kept_name, listed

MEMORY_FACTOR = 4
"""Memory that a table needs at its peak, relative to the size of its files (measured: 2 to 5)."""
SHOWN_LABELS = 8
"""Maximum number of class labels that are listed in the note on labels that earlier data did not have."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Table:
    """Columns of one or more files. ``labels``: the label list of each class column, whose values are indexes into it."""

    arrays: Arrays
    labels: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    notes: Mapping[str, str] = field(default_factory=dict)
    """Notes for the user on how the files were interpreted, by heading."""
    left_out: tuple[str, ...] = ()
    """Names of the columns that were left out because they contain text."""


def read_table(files: Sequence[Path], options: TableOptions | None = None) -> Table:
    """Read one table from the concatenated rows of ``files``, as :func:`read_tables` does."""
    return read_tables([files], options)[0]


def read_tables(parts: Sequence[Sequence[Path]], options: TableOptions | None = None) -> list[Table]:
    """Read the splits of a dataset, each from its own files, with shared class labels.

    The files of a split are concatenated, so they must have the same columns; only an npy file is one column, named after the file. Raises
    :class:`InvalidData` for an unreadable or mismatched file, :class:`UsageError` for a missing library or unknown column.
    """
    paths = [path for files in parts for path in files]
    options = options or TableOptions()
    if options != TableOptions():
        options = options.spelled_as(dict.fromkeys(name for path in paths for name in _nameable(path)))
    _check_memory(paths, options)
    contents = _all_contents(paths, options)
    labelled = {name for path, content in contents.items() for name in _with_labels(path, content, options)}
    if known := tuple(name for name in options.labels if name in labelled.difference(options.classes)):
        return read_tables(parts, replace(options, classes=(*options.classes, *known)))
    return joined(parts, [[contents[path] for path in files] for files in parts], options)


def column_names(path: Path, labelled: Collection[str] = ()) -> tuple[str, ...]:
    """Returns a file's column names. The class columns ``labelled`` are never grouped as ``x.0``, ``x.1``. Raises :class:`InvalidData`."""
    kind = path.suffix.lower()
    try:
        if kind in SEPARATED:
            return csv_file.names_in(path, labelled)
        if kind in PARQUET:
            return parquet.names_in(path)
        return (path.stem,) if kind == ".npy" else numpy_files.names_in(path)
    except (MemoryError, *UNREADABLE) as error:
        raise unreadable(path, error) from error


def _nameable(path: Path) -> Iterator[str]:
    """Yields the column names of a table file that a user's options may refer to, in a csv also single elements such as ``x.0``."""
    with suppress(InvalidData, *UNREADABLE):  # Reading the file reports it.
        yield from map(composed, column_names(path))
        if path.suffix.lower() in SEPARATED:
            yield from dialect_of(path).header


def _with_labels(path: Path, contents: Contents, options: TableOptions) -> Iterator[str]:
    """Yields the columns that may hold class labels: text columns, and integer columns whose known labels are numbers."""
    yield from contents.text
    for name in filter(options.has_numbers_as_labels, contents.series):
        values: Any = contents.series[name].values
        # Spreadsheets and pandas write the label 1 as 1.0, too.
        whole = values.dtype.kind == "i" or (path.suffix.lower() not in NUMPY and not (values % 1).any())
        if values.ndim == 1 and whole:
            yield name


def _all_contents(files: Sequence[Path], options: TableOptions) -> dict[Path, Contents]:
    """Reads all table files of a dataset. Where a csv file's decimal mark is ambiguous, the other files decide."""
    by_path: dict[Path, Contents] = {}
    unclear: dict[Path, UnclearNumber] = {}
    for path in files:
        try:
            by_path[path] = _contents(path, options)
        except UnclearNumber as error:
            unclear[path] = error
    marks = {content.decimal for content in by_path.values() if content.decimal}
    mark = marks.pop() if len(marks) == 1 else ""
    for path, problem in unclear.items():
        if not mark:
            raise problem
        by_path[path] = _contents(path, replace(options, decimal=mark))
    for path, content in by_path.items():
        if mark and content.unclear_mark not in ("", mark):
            by_path[path] = _contents(path, replace(options, decimal=mark))
    return by_path


def _check_memory(files: Sequence[Path], options: TableOptions) -> None:
    """Raises :class:`InvalidData` if a table is certainly too large for this machine."""
    size = sum(
        uncompressed_bytes(path, options) if path.suffix.lower() == ".parquet" else path.stat().st_size
        for path in files
    )
    available = psutil.virtual_memory().available
    if size * MEMORY_FACTOR > available:
        raise InvalidData(
            f"{files[0]}{' and other files' if len(files) > 1 else ''}: reading {size / 1e9:,.1f} GB of tables needs about "
            f"{size * MEMORY_FACTOR / 1e9:,.1f} GB of memory, and {available / 1e9:,.1f} GB are free: add the data in parts, or "
            "select columns of parquet files with `dcnr data add --only`"
        )


def joined(
    parts: Sequence[Sequence[Path]], contents: Sequence[Sequence[Contents]], options: TableOptions
) -> list[Table]:
    """Concatenates the contents of each split's files into one table, with shared class labels."""
    every = [content for part in contents for content in part]
    options.check_names(dict.fromkeys(name for content in every for name in content.names))
    labels: dict[str, tuple[str, ...]] = {}
    for name in options.classes:
        per_file = [content.series[name].labels or () for content in every if name in content.series]
        new = numbered(np.zeros(0, dtype=np.int64), tuple({label for one in per_file for label in one})).labels or ()
        labels[name] = tuple(dict.fromkeys((*options.labels.get(name, ()), *new)))
    dtypes = _common_dtypes(every)
    tables = [_joined(files, part, labels, dtypes, options) for files, part in zip(parts, contents, strict=True)]
    return _combined(tables, every, options) if options.columns else tables


def _combined(tables: Sequence[Table], contents: Sequence[Contents], options: TableOptions) -> list[Table]:
    """Merges table columns into the model inputs that ``options.columns`` defines. A merged class column is also kept, with its labels."""
    text = {name: value for content in contents for name, value in content.text.items()}
    read = {*tables[0].arrays, *text}
    names = [name for name in dict.fromkeys(name for content in contents for name in content.names) if name in read]
    made = sources(options.columns, names, text, options.alone)
    arrays = combined([table.arrays for table in tables], made, options.dtypes)
    used = {source for each in made.values() for source in each}
    remarks = [f"{name} of the files is left out" for name in made if name in read and name not in used]
    given = tables[0].labels
    labels = {name: each for name, each in given.items() if name not in used and name not in made}
    kept: dict[str, str] = {}
    for name, source in ((name, source) for name, each in made.items() for source in each if source in given):
        if len(made[name]) > 1:
            kept[kept_name(source, name)] = source
        elif arrays[0][name].dtype == np.int64:
            labels[name] = given[source]
        else:
            kept[kept_name(name, name)] = source
    labels |= {name: given[source] for name, source in kept.items()}
    notes = {"read as": "", **tables[0].notes}
    notes["read as"] = ", ".join(filter(None, (notes["read as"], listed(remarks))))
    notes = {name: remark for name, remark in notes.items() if remark}
    return [
        Table(
            arrays=each | {name: table.arrays[source] for name, source in kept.items()},
            labels=labels,
            notes=notes,
            left_out=tuple(text),
        )
        for table, each in zip(tables, arrays, strict=True)
    ]


def _common_dtypes(contents: Sequence[Contents]) -> dict[str, np.dtype[Any]]:
    """The dtype of each column in which all files can be joined: real if one file has real numbers."""
    by_column: dict[str, set[np.dtype[Any]]] = {}
    for content in contents:
        for name, series in content.series.items():
            by_column.setdefault(name, set()).add(series.values.dtype.newbyteorder("="))
    common: dict[str, np.dtype[Any]] = {}
    for name, dtypes in by_column.items():
        real = {np.dtype(np.float32) if dtype == np.float16 else dtype for dtype in dtypes if dtype.kind == "f"}
        # Files with different real dtypes are refused, and numbers beyond int64 later.
        if len(dtypes) > 1 and len(real) < 2 and np.uint64 not in dtypes:
            common[name] = real.pop() if real else np.dtype(np.int64)
    return common


def _contents(path: Path, options: TableOptions) -> Contents:
    """Reads one table file with the reader for its extension, and applies the dtypes and the policy for missing values of ``options``."""
    try:
        contents = READERS[path.suffix.lower()](path, options)
    except (MemoryError, *UNREADABLE) as error:
        raise unreadable(path, error) from error
    if not contents.names:
        raise InvalidData(f"{path}: no columns")
    series = {name: complete(path, name, values, options) for name, values in contents.series.items()}
    return replace(contents, series=series)


def complete(path: Path, name: str, series: Series, options: TableOptions) -> Series:
    """Convert a column to its requested dtype. NaN and infinity count as missing: they are refused, or zeroed with their row marked."""
    values, missing = series.values, series.missing
    if values.dtype.kind == "f" and not np.isfinite(values).all():
        nan = ~np.isfinite(values)
        rows = nan.any(axis=tuple(range(1, nan.ndim)))
        if options.missing != "refuse":
            values = np.where(nan, values.dtype.type(0), values)
            missing = rows if missing is None else rows | missing
        elif options.dtypes.get(name) != "int64":
            first = "NaN" if np.isnan(values[nan][0]) else values[nan][0]
            raise InvalidData(f"{path}: column {name!r}: found {first} in row {rows.argmax() + 1}: {MISSING_REMEDY}")
    if name in options.dtypes:
        values = converted(f"{path}: column {name!r}", values, np.dtype(options.dtypes[name]))
    return replace(series, values=values, missing=missing)


def _joined(
    files: Sequence[Path],
    contents: Sequence[Contents],
    labels: Mapping[str, tuple[str, ...]],
    dtypes: Mapping[str, np.dtype[Any]],
    options: TableOptions,
) -> Table:
    parts: dict[str, list[Series]] = {}
    for path, found in zip(files, contents, strict=True):
        if parts and path.suffix.lower() != ".npy" and found.series.keys() != parts.keys():
            differs = next(
                (f" ({name} contains text: {value!r})" for name, value in found.text.items() if name in parts), ""
            )
            lacking = [f"{name} is missing" for name in parts if name not in found.series]
            others = [f"{name} is new" for name in found.series if name not in parts]
            raise InvalidData(
                f"{path}: expected the columns of {files[0]}, but {listed([*lacking, *others])}{differs}: files of one dataset have "
                "the same columns"
            )
        for name, series in found.series.items():
            values = series.values
            if series.labels is not None:
                place = {label: number for number, label in enumerate(labels[name])}
                numbers = np.array([place[label] for label in series.labels] or [0], dtype=np.int64)
                values = numbers[np.asarray(values, dtype=np.int64)]
            elif name in dtypes:
                values = _as_common(path, name, values, dtypes[name])
            before = parts.setdefault(name, [])
            if before and (before[0].values.dtype, before[0].values.shape[1:]) != (values.dtype, values.shape[1:]):
                same_shape = before[0].values.shape[1:] == values.shape[1:]
                hint = f" (`dcnr data add --dtype {quote(f'{name}=float64')}` converts all)" if same_shape else ""
                raise InvalidData(
                    f"{path}: column {name!r}: found {values.dtype} {list(values.shape[1:])}, expected "
                    f"{before[0].values.dtype} {list(before[0].values.shape[1:])} as in the files before it{hint}"
                )
            before.append(replace(series, values=values))
    text = {name: value for found in contents for name, value in found.text.items()}
    if not parts:
        raise InvalidData(f"{files[0]}: no column with values is selected, found {listed(contents[0].names)}")
    arrays = {name: _concatenated([series.values for series in found]) for name, found in parts.items()}
    notes: dict[str, str] = {}
    if remarks := dict.fromkeys(remark for found in contents for remark in found.notes):
        notes["read as"] = listed(remarks)
    new = [f"{name}: {added}" for name, known in labels.items() if (added := _added(known, options.labels.get(name)))]
    if new:
        notes["new labels"] = "; ".join(new)
    similar = [f"{name}: {groups}" for name, known in labels.items() if (groups := alike(known))]
    if similar:
        notes["similar labels"] = f"{'; '.join(fewer(similar))} are different classes"
    if text:
        notes["left out"] = listed(left_out(name, value) for name, value in text.items())
    missing = [
        _concatenated([_mask(series) for series in found])
        for found in parts.values()
        if any(series.missing is not None for series in found)
    ]
    # Columns of different lengths are refused later, with all their lengths.
    if missing and len({len(values) for values in arrays.values()}) == 1:
        rows = np.logical_or.reduce(missing)
        if options.missing == "drop":
            if rows.all():
                raise InvalidData(
                    f"{files[0]}: every row has a missing value: leave out columns where many are missing with "
                    "`dcnr data add --without`"
                )
            arrays = {name: values[~rows] for name, values in arrays.items()}
            notes["missing"] = f"{rows.sum()} rows with missing values are left out"
        else:
            notes["missing"] = f"0 takes the place of missing values in {rows.sum()} rows"
    return Table(arrays=arrays, labels=labels, notes=notes, left_out=tuple(text))


def _added(labels: Sequence[str], known: Sequence[str] | None) -> str:
    """Lists the labels beyond those ``known`` from other data, for a note; '' = there are none, or no other data."""
    new = [] if known is None else labels[len(known) :]
    more = f" and {len(new) - SHOWN_LABELS:,} others" if len(new) > SHOWN_LABELS else ""
    return f"{', '.join(new[:SHOWN_LABELS])}{more}"


def _as_common(path: Path, name: str, values: NDArray[Any], dtype: np.dtype[Any]) -> NDArray[Any]:
    if values.dtype.kind == "f" or dtype.kind != "f":
        return values.astype(dtype, copy=False)
    remedy = f"other files have real numbers in this column; `dcnr data add --dtype {quote(f'{name}=float64')}` reads all as float64"
    return exactly(f"{path}: column {name!r}", values.astype(np.int64, copy=False), dtype, remedy)


def _mask(series: Series) -> NDArray[np.bool_]:
    return np.zeros(len(series.values), dtype=np.bool_) if series.missing is None else series.missing


def _concatenated[Scalar: np.generic](arrays: Sequence[NDArray[Scalar]]) -> NDArray[Scalar]:
    return arrays[0] if len(arrays) == 1 else np.concatenate(arrays)


READERS: Mapping[str, Callable[[Path, TableOptions], Contents]] = {
    **dict.fromkeys(NUMPY, read_numpy),
    **dict.fromkeys(SEPARATED, read_csv),
    **dict.fromkeys(PARQUET, read_parquet),
}
