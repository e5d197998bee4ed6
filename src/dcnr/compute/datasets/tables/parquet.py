"""Reads tables from parquet files."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dcnr.base.installation import extra_command
from dcnr.base.platform.shell import quote
from dcnr.compute.datasets.chat.fields import refuse_as_numbers
from dcnr.compute.datasets.tables.advice import change, numbering
from dcnr.compute.datasets.tables.cells import Labels
from dcnr.compute.datasets.tables.series import MISSING_REMEDY, Contents, Series, TableOptions, composed
from dcnr.errors import InvalidData, UsageError
from dcnr.model.recipe.dataset import listed


def read_parquet(path: Path, options: TableOptions) -> Contents:
    """Read a parquet table. Raises :class:`UsageError` without pyarrow, :class:`ValueError` for a damaged file, :class:`InvalidData`."""
    try:
        import pyarrow.compute
        from pyarrow import parquet
    except ImportError as error:
        raise _lacks_pyarrow(path) from error
    try:
        file = parquet.ParquetFile(path)
        names = [composed(name) for name in file.schema_arrow.names]
        if len(set(names)) < len(names):
            repeated = [name for name, count in Counter(names).items() if count > 1]
            raise ValueError(f"columns named more than once: {listed(repeated)}")
        # pandas writes the index of a table as a column, and says so.
        stored = (file.schema_arrow.pandas_metadata or {}).get("index_columns", ())
        index = {composed(name) for name in stored if isinstance(name, str)} & {*names}
        index |= {name for name in names if options.is_index(name)}
        asked = {*options.only, *options.classes, *options.dtypes, *options.named}
        chosen = {
            composed(name): name
            for name in file.schema_arrow.names
            if options.reads(composed(name)) and (composed(name) not in index or composed(name) in asked)
        }
        table: Any = file.read(columns=list(chosen.values()))
        table = table.rename_columns([composed(name) for name in table.column_names])
    except pyarrow.ArrowException as error:
        raise ValueError(str(error)) from error
    series: dict[str, Series] = {}
    text: dict[str, str] = {}
    for name in chosen:
        column = table.column(name).combine_chunks()
        if name in options.classes:
            if pyarrow.types.is_nested(column.type):
                raise InvalidData(f"{path}: column {name!r}: found {column.type}, expected one label per row")
            labels = Labels(path, name)
            labels.add(["" if value is None else str(value) for value in column.to_pylist()], None)
            series[name] = labels.series(options.missing)
        elif not _is_numeric(column.type, pyarrow):
            text[name] = next((str(value) for value in column.drop_null()[:1].to_pylist()), "")
        else:
            if pyarrow.types.is_decimal(column.type):
                column = _from_decimal(path, name, column, name in options.dtypes, pyarrow)
            series[name] = _series(path, name, column, options.missing != "refuse", pyarrow)
    if text and not series:
        refuse_as_numbers(path, text)
        name = next(iter(text))
        remedy = change(text[name]) or numbering(name)
        raise InvalidData(
            f"{path}: column {name!r} has type {table.schema.field(name).type}, expected numbers; {remedy}"
        )
    unread = [name for name in names if name in index and name not in chosen and name not in options.without]
    notes = (f"the index {listed(unread)} is left out",) if unread else ()
    return Contents(series=series, names=tuple(names), text=text, notes=notes)


def names_in(path: Path) -> tuple[str, ...]:
    """Returns a parquet file's column names. Raises :class:`UsageError` without pyarrow, and :class:`ValueError` for a damaged file."""
    try:
        from pyarrow import ArrowException, parquet
    except ImportError as error:
        raise _lacks_pyarrow(path) from error
    try:
        return tuple(map(composed, parquet.read_schema(path).names))
    except ArrowException as error:
        raise ValueError(str(error)) from error


def _lacks_pyarrow(path: Path) -> UsageError:
    return UsageError(f"{path}: parquet needs pyarrow: {extra_command('parquet')}")


def uncompressed_bytes(path: Path, options: TableOptions) -> int:
    """Returns the uncompressed bytes of a parquet file's columns that ``options`` select, to estimate memory; 0 if it is unreadable."""
    try:
        from pyarrow import ArrowException, parquet
    except ImportError:
        return 0
    try:
        metadata = parquet.read_metadata(path)
    except (OSError, ArrowException):
        return 0  # Reading the file reports it.
    groups = (metadata.row_group(number) for number in range(metadata.num_row_groups))
    columns = (group.column(number) for group in groups for number in range(group.num_columns))
    return sum(
        column.total_uncompressed_size for column in columns if options.reads(column.path_in_schema.partition(".")[0])
    )


def _is_numeric(kind: Any, pyarrow: Any) -> bool:
    """Whether a column has numbers or booleans, or lists of them."""
    types = pyarrow.types
    if types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind) or types.is_dictionary(kind):
        return _is_numeric(kind.value_type, pyarrow)
    return bool(types.is_integer(kind) or types.is_floating(kind) or types.is_boolean(kind) or types.is_decimal(kind))


def _from_decimal(path: Path, name: str, column: Any, rounds: bool, pyarrow: Any) -> Any:
    """Cast a decimal column to int64 if it has no fraction, else to float64. ``rounds``: digits beyond float64 may be lost."""
    if column.type.scale <= 0:
        try:
            return column.cast(pyarrow.int64())
        except pyarrow.ArrowInvalid as error:
            raise InvalidData(f"{path}: column {name!r} has numbers beyond int64: {error}") from error
    made = column.cast(pyarrow.float64())
    largest = pyarrow.compute.max(pyarrow.compute.abs(made)).as_py()
    if not rounds and largest is not None and largest >= 2**53:
        raise InvalidData(
            f"{path}: column {name!r} has numbers of up to {largest:.0f}, more digits than float64 represents; "
            f"`dcnr data add --dtype {quote(f'{name}=float64')}` rounds the column"
        )
    return made


def _series(path: Path, name: str, column: Any, missing_allowed: bool, pyarrow: Any) -> Series:
    if pyarrow.types.is_dictionary(column.type):
        column = column.dictionary_decode()
    if not column.null_count:
        return Series(values=_values(path, name, column, pyarrow))
    missing = column.is_null().to_numpy(zero_copy_only=False)
    if not missing_allowed:
        raise InvalidData(
            f"{path}: column {name!r} has {column.null_count} missing values, the first in row {missing.argmax() + 1}: "
            f"{MISSING_REMEDY}"
        )
    if not (pyarrow.types.is_primitive(column.type) or pyarrow.types.is_boolean(column.type)):
        raise InvalidData(f"{path}: column {name!r} has {column.null_count} missing lists, which have no shape")
    zero = pyarrow.scalar(False) if pyarrow.types.is_boolean(column.type) else pyarrow.scalar(0).cast(column.type)
    return Series(values=_values(path, name, column.fill_null(zero), pyarrow), missing=missing)


def _values(path: Path, name: str, column: Any, pyarrow: Any) -> NDArray[np.generic]:
    """Convert a column of numbers or booleans, or of nested lists of them with equal lengths."""
    if column.null_count:
        raise InvalidData(f"{path}: column {name!r} has {column.null_count} missing values in lists")
    kind = column.type
    if pyarrow.types.is_list(kind) or pyarrow.types.is_large_list(kind) or pyarrow.types.is_fixed_size_list(kind):
        inner = _values(path, name, column.flatten(), pyarrow)
        rows = len(column)
        lengths = set(pyarrow.compute.unique(pyarrow.compute.list_value_length(column)).to_pylist())
        if len(lengths) > 1:
            raise InvalidData(f"{path}: column {name!r} has lists of {min(lengths)} to {max(lengths)} elements")
        return inner.reshape(rows, *lengths, *inner.shape[1:])
    values: NDArray[np.generic] = column.to_numpy(zero_copy_only=False)
    return values
