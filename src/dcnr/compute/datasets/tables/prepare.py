"""Turns columns into the shards and the manifest of a dataset."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import ArrayLike, NDArray

from dcnr.compute.datasets.preparation import PreparedDataset, check_split, held_out, shard_of, shared_rows
from dcnr.compute.datasets.tables.combined import FEWER_DIGITS
from dcnr.compute.datasets.tables.files import Table, complete, joined, read_tables
from dcnr.compute.datasets.tables.series import (
    Contents,
    Series,
    TableOptions,
    composed,
    index_notes,
    labelled,
    shown_labels,
)
from dcnr.errors import InvalidData
from dcnr.model.recipe.conversion import ROUNDING_REMEDY, exactly, standard
from dcnr.model.recipe.dataset import (
    IGNORED_TARGET,
    Classes,
    Column,
    Ignored,
    Manifest,
    Shard,
    Split,
    kept_name,
    listed,
)

SHARD_COLUMN_BYTES = 8 << 20

SHOWN_CLASSES = 10
"""Number of columns whose classes are listed when a dataset is added."""

SHOWN_VALUES = 8
"""Maximum values per column in the preview of a table's first row, which is shown when a dataset is added."""

Side = tuple[Mapping[str, NDArray[np.generic]], NDArray[np.intp]]
"""One split of a table: the columns, and the indexes of the split's rows in order."""

MUCH_HELD_OUT = 3
"""The user is warned if the validation split has this many times more rows than requested."""


def prepare_columns(
    arrays: Mapping[str, ArrayLike],
    *,
    name: str,
    validation: Mapping[str, ArrayLike] | None = None,
    split: float = 0.0,
    labels: Mapping[str, Sequence[str]] | None = None,
    notes: Mapping[str, str] | None = None,
    from_files: bool = False,
) -> PreparedDataset:
    """Make a dataset of named arrays, whose first axis is the row. Integers and booleans become int64, and float16 becomes float32.

    ``split``: share of held-out rows without ``validation``, chosen by hash so that equal rows are in the same split. ``labels``: the label
    list of each class column. ``notes``: for the user. ``from_files``: dtypes were inferred from files, so later conversions must not round
    integers. Raises :class:`InvalidData` if the numbers of rows differ or an array has another type.
    """
    check_split(split)
    train = {key: column_array(key, value) for key, value in arrays.items()}
    held = {key: column_array(key, value) for key, value in (validation or {}).items()}
    if not train:
        raise InvalidData(f"dataset {name!r}: no columns")
    columns = tuple(Column(name=key, dtype=str(value.dtype), shape=value.shape[1:]) for key, value in train.items())
    if validation is not None:
        actual = tuple(Column(name=key, dtype=str(held[key].dtype), shape=held[key].shape[1:]) for key in held)
        if sorted(actual, key=lambda c: c.name) != sorted(columns, key=lambda c: c.name):
            raise InvalidData(
                f"dataset {name!r}: validation has other columns than train: {_shown_columns(actual, columns)}; expected "
                f"{_shown_columns(columns, actual)}: if these rows are not for validation, add the other files alone"
            )
    count = _common_rows(name, "train", train)
    if count == 0:
        raise InvalidData(f"dataset {name!r}: no rows")
    chosen = None
    sides: list[Side] = [(train, np.arange(count)), (train, np.arange(0))]
    if validation is not None:
        sides[1] = (held, np.arange(_common_rows(name, "validation", held)))
    elif split:
        chosen = held_out(_row_bytes(tuple(train.values())), split, count)
        sides = [(train, np.flatnonzero(~chosen)), (train, np.flatnonzero(chosen))]
    objects: dict[str, bytes] = {}
    splits = [
        Split(count=len(rows), shards=tuple(_shards(values[c.name], rows, c, objects) for c in columns))
        for values, rows in sides
    ]
    # A manifest lists these columns sorted by name.
    ignored = [_ignored(key, sides, objects) for key in sorted(train) if train[key].dtype == np.int64]
    manifest = Manifest(
        name=name,
        kind="columns",
        stored=columns,
        train=splits[0],
        validation=splits[1],
        ignored=tuple(entry for entry in ignored if entry is not None),
        classes=tuple(Classes(column=key, labels=tuple(actual)) for key, actual in sorted((labels or {}).items())),
    )
    more_classes = len(manifest.classes) - SHOWN_CLASSES
    understood = {
        "kind": "table",
        **(notes or {}),
        "columns": _shown_columns(columns),
        **{f"classes of {entry.column}": shown_labels(entry.labels) for entry in manifest.classes[:SHOWN_CLASSES]},
        **({"more classes": f"in {more_classes:,} other columns"} if more_classes > 0 else {}),
        "split": f"{splits[0].count:,} rows for training, {splits[1].count:,} for validation",
        "first row": listed(f"{key} = {_shown_value(value[0])}" for key, value in train.items()),
    }
    if splits[1].count and validation is not None:
        train_hashes, held_hashes = (map(hash, _row_bytes([side[key] for key in train])) for side in (train, held))
        understood |= shared_rows(train_hashes, held_hashes, "row")
    if chosen is not None and splits[1].count > MUCH_HELD_OUT * split * count:
        understood["held out"] = (
            f"{splits[1].count:,} of {count:,} rows, because the table has few different rows and equal ones stay together; "
            "`dcnr data add --split 0` holds none out"
        )

    def with_columns(needed: Mapping[str, Column]) -> PreparedDataset:
        remedy = FEWER_DIGITS if from_files else ROUNDING_REMEDY

        def as_needed(key: str, values: NDArray[np.generic]) -> NDArray[np.generic]:
            if key not in needed:
                return values
            dtype = np.dtype(needed[key].dtype)
            made = exactly(f"column {key!r}", values, dtype, remedy, rounds=not from_files)
            return made.reshape(len(made), *needed[key].shape)

        # Class indexes keep their labels only in an integer column.
        kept = {
            key: kept_name(key, key)
            for key in labels or {}
            if key in needed and np.dtype(needed[key].dtype).kind == "f"
        }
        made, made_held = (
            {key: as_needed(key, values) for key, values in side.items()}
            | {copy: side[key] for key, copy in kept.items() if key in side}
            for side in (train, held)
        )
        return prepare_columns(
            made,
            name=name,
            validation=None if validation is None else made_held,
            split=split,
            labels={kept.get(key, key): actual for key, actual in (labels or {}).items()},
            notes=notes,
            from_files=from_files,
        )

    return PreparedDataset(
        id=manifest.id,
        manifest=manifest.to_bytes(),
        objects=objects,
        understood=understood,
        held_out=chosen,
        with_columns=with_columns,
    )


def _shown_columns(columns: Sequence[Column], known: Sequence[Column] = ()) -> str:
    """Lists name, dtype and shape of the columns that are not among ``known``, for a message."""
    shown = (f"{c.name} {c.dtype} {list(c.shape) if c.shape else ''}".rstrip() for c in columns if c not in known)
    return listed(shown) or "no others"


def _shown_value(value: Any) -> str:
    array = np.asarray(value)
    # As many digits as the dtype has, which are those of the file.
    form = "d" if array.dtype.kind in "iu" else f".{7 if array.dtype == np.float32 else 15}g"
    shown = [f"{number:{form}}" for number in array.flat[:SHOWN_VALUES].tolist()]
    more = [f"... ({array.size:,} in all)"] if array.size > SHOWN_VALUES else []
    return f"[{', '.join(shown + more)}]" if array.ndim else shown[0]


def prepare_tables(
    parts: Sequence[Sequence[Path]], options: TableOptions, *, name: str, split: float
) -> PreparedDataset:
    """Make a dataset of table files. ``parts``: the training files, then the validation files if they are separate."""
    table, *held = read_tables(parts, options)
    validation = held[0].arrays if held else None
    prepared = prepare_columns(
        table.arrays,
        name=name,
        validation=validation,
        split=split,
        labels=table.labels,
        notes=table.notes,
        from_files=True,
    )
    return replace(prepared, left_out=table.left_out)


def table_of(arrays: Mapping[str, ArrayLike], options: TableOptions) -> Table:
    """Makes a table of in-memory arrays, with column selection, dtypes, classes and missing values handled as for a file."""
    named = {composed(name): values for name, values in arrays.items()}
    options = options.spelled_as(named)
    options.check_names(named)
    series: dict[str, Series] = {}
    for name, given in named.items():
        if name in options.classes:
            labels = np.asarray(given)
            # Text of pandas consists of Python objects.
            labels = labels.astype(np.str_) if labels.dtype == object else labels
            series[name] = labelled(f"column {name!r}", labels, options.missing)
        elif options.reads(name):
            series[name] = complete(Path("arrays"), name, Series(values=column_array(name, given)), options)
    contents = Contents(series=series, names=tuple(named), notes=tuple(index_notes(named, options)))
    return joined([[Path("arrays")]], [[contents]], options)[0]


def _ignored(column: str, sides: Sequence[Side], objects: dict[str, bytes]) -> Ignored | None:
    """Adds shards with each row's count of targets that the loss ignores (``IGNORED_TARGET``) to ``objects``; ``None`` = it has none."""
    counts = []
    for values, rows in sides:
        mask = values[column] == IGNORED_TARGET
        counts.append(mask.sum(axis=tuple(range(1, mask.ndim)), dtype=np.uint32)[rows])
    if not any(count.any() for count in counts):
        return None
    stored = Column(name="ignored", dtype="uint32", shape=())
    train, validation = (_shards(count, np.arange(len(count)), stored, objects) for count in counts)
    return Ignored(column=column, train=train, validation=validation)


def _row_bytes(columns: Sequence[NDArray[np.generic]]) -> Iterator[memoryview]:
    """Yields the bytes of each table row, whose hash decides its split. Rows are copied in batches, which is much faster."""
    width = sum(column[:1].nbytes for column in columns)
    at_once = max(1, SHARD_COLUMN_BYTES // width)
    for start in range(0, len(columns[0]), at_once):
        parts = [np.ascontiguousarray(column[start : start + at_once]) for column in columns]
        rows = np.concatenate([part.view(np.uint8).reshape(len(part), -1) for part in parts], axis=1)
        data = memoryview(rows.tobytes())
        yield from (data[place : place + width] for place in range(0, len(data), width))


def _common_rows(name: str, side: str, values: Mapping[str, NDArray[np.generic]]) -> int:
    counts: dict[int, str] = {}
    for key, value in values.items():
        counts.setdefault(len(value), key)
    if len(counts) > 1:
        lengths = {key: count for count, key in counts.items()}
        raise InvalidData(
            f"dataset {name!r}, {side}: the columns have different numbers of rows: {lengths}; keep rows for training and "
            "rows for testing in two files, or select the columns of one of them with `dcnr data add --only`"
        )
    return next(iter(counts))


def _shards(
    values: NDArray[np.generic], rows: NDArray[np.intp], column: Column, objects: dict[str, bytes]
) -> tuple[Shard, ...]:
    """Split the chosen rows into shards and add their bytes (little endian, row-major) to ``objects``."""
    dtype = np.dtype(column.dtype).newbyteorder("<")
    count = max(1, SHARD_COLUMN_BYTES // column.row_bytes)
    parts = (values[rows[start : start + count]] for start in range(0, len(rows), count))
    return tuple(shard_of(part.astype(dtype, copy=False).tobytes(), column, objects) for part in parts)


def column_array(name: str, given: ArrayLike) -> NDArray[np.generic]:
    """Convert a column to a dtype of datasets: integers and booleans to int64, float16 to float32.

    Raises :class:`InvalidData` with the column's name if it does not consist of rows of numbers.
    """
    try:
        value = np.asarray(given)
    except ValueError as error:
        raise InvalidData(f"column {name!r}: found rows of different shapes, expected equal ones") from error
    if value.size and isinstance(first := value.flat[0], str):
        raise InvalidData(
            f"column {name!r}: found text such as {str(first)!r}, expected numbers: classes={name!r} numbers its values"
        )
    if value.ndim < 1:
        raise InvalidData(f"column {name!r} has no rows: it is a single number")
    if 0 in value.shape[1:]:
        raise InvalidData(f"column {name!r} has rows of shape {list(value.shape[1:])}, expected sizes of at least 1")
    return standard(f"column {name!r}", value)
