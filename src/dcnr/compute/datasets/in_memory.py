"""Reads tables in memory: those of pandas, polars, pyarrow and ``datasets``, and dicts of columns. It imports none of these libraries.

Iterating over most of them gives their columns or the names of those, which must not be taken for rows.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from dcnr.errors import UsageError

SPLITS = frozenset(("train", "validation", "test"))


def is_column(value: object) -> bool:
    """Whether a value is a list, an array or a series."""
    return hasattr(value, "__len__") and not isinstance(value, str | bytes | Mapping)


def has_splits(value: object) -> bool:
    """Whether a value is a dict of tables or of lists of records, such as a ``DatasetDict``."""
    if not isinstance(value, Mapping) or "messages" in value or not all(map(is_table, value.values())):
        return False
    # Under other names, data frames are the matrices of a dict of arrays.
    return any(name in SPLITS or not hasattr(table, "__array__") for name, table in value.items())


def is_table(value: object) -> bool:
    """Whether a value is a data frame, a ``Dataset`` or a list of records."""
    if isinstance(value, list):
        return bool(value) and isinstance(value[0], Mapping)
    return hasattr(type(value), "columns") or hasattr(type(value), "column_names")


def columns_of(value: Any, argument: str) -> Mapping[str, Any] | None:
    """Returns the columns of a data frame or a dict by name; ``None`` for all else, also for a ``Dataset``, which iterates over its rows.
    Raises :class:`UsageError` about ``argument``."""
    if isinstance(value, Mapping):
        return None if has_splits(value) else value
    if not hasattr(type(value), "columns"):
        return None
    if hasattr(type(value), "collect"):
        raise UsageError(f"{argument}: found a lazy table, expected the result of its collect()", argument=argument)
    names = list(value.column_names if hasattr(type(value), "column_names") else value.columns)
    if len(set(names)) < len(names):
        raise UsageError(f"{argument}: found the columns {names}, expected different names", argument=argument)
    return {str(name): value[name] for name in names}


def is_text(column: Any) -> bool:
    """Whether a column begins with a text or a list of messages."""
    if not is_column(column) or getattr(column, "ndim", 1) != 1:
        return False
    first: Any = next(iter(column), None)
    if hasattr(first, "as_py"):  # pyarrow
        first = first.as_py()
    return isinstance(first, str | Mapping) or is_text(first)


def rows_of(value: Any, argument: str) -> list[Any]:
    """Returns the rows of a table as dicts, or the items of any other iterable. Raises :class:`UsageError` about ``argument``."""
    if has_splits(value):
        raise split_needed(value, argument)
    columns = columns_of(value, argument)
    if columns is None:
        return _cells(value)
    cells = {name: _cells(column) for name, column in columns.items() if is_column(column)}
    if len(cells) < len(columns) or len(set(map(len, cells.values()))) > 1:
        raise UsageError(
            f"{argument}: found a dict with the keys {list(columns)}, expected columns of equal length, or a list of dicts",
            argument=argument,
        )
    return [dict(zip(cells, row, strict=True)) for row in zip(*cells.values(), strict=True)]


def split_needed(splits: Collection[str], argument: str) -> UsageError:
    """The error for a dict of tables where a single table is needed."""
    example = f"{argument}[{next(iter(splits))!r}]"
    return UsageError(f"{argument}: found the splits {list(splits)}: choose one, as in {example}", argument=argument)


def _cells(column: Any) -> list[Any]:
    """Returns a column's values as Python objects, with ``None`` for missing ones."""
    if hasattr(column, "notna"):  # pandas
        return list(column.astype(object).where(column.notna(), None))
    if hasattr(column, "to_pylist"):  # pyarrow
        return list(column.to_pylist())
    if hasattr(column, "null_count"):  # polars
        return list(column.to_list())
    return list(column)
