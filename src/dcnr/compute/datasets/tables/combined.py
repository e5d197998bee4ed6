"""Combines several table columns into one, so that a model reads them as one input.

Users name the columns one by one, or by ranges: ``a..d`` means ``a``, ``d`` and all columns between them that nothing else reads.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dcnr.compute.datasets.tables.advice import left_out
from dcnr.compute.datasets.tables.series import Arrays
from dcnr.errors import InvalidData
from dcnr.model.recipe.columns import RANGE
from dcnr.model.recipe.conversion import changed, converted, exactly, standard
from dcnr.model.recipe.dataset import listed

FEWER_DIGITS = "write the column with fewer digits, such as in thousands"


def sources(
    columns: Mapping[str, Sequence[str]],
    names: Sequence[str],
    text: Mapping[str, str] | None = None,
    alone: Collection[str] = (),
) -> dict[str, list[str]]:
    """Resolves each entry of ``columns``, a model input made of several table columns, to these columns among ``names``, in order.

    Ranges skip ``text`` (text columns, each with a sample value), ``alone`` (columns that something else reads) and columns that another
    entry names explicitly, which are probably the target. Raises :class:`InvalidData` if a column is missing or contains text.
    """
    text = text or {}
    resolved: dict[str, list[str]] = {name: [] for name in columns}
    for name, part in ((name, part) for name, parts in columns.items() for part in parts):
        matched = _expand(part, names)
        where = f"column {name}={part}"
        if not matched:
            ends = (end.rpartition(".") for end in part.split(RANGE))
            whole = next((name for name, _, number in ends if name in names and number.isdecimal()), "")
            hint = f". {whole}.0, {whole}.1 and so on are one column, {whole!r}" if whole else ""
            raise InvalidData(f"{where}: there is no column {part!r}, found {listed(names)}{hint}")
        outer = {matched[0], matched[-1]}
        if part not in names:
            others = {*alone, *(one for other, parts in columns.items() if other != name for one in parts)}
            matched = [column for column in matched if column not in others]
        if words := [column for column in matched if column in outer and column in text]:
            raise InvalidData(f"{where}: expected numbers, found {left_out(words[0], text[words[0]])}")
        matched = [column for column in matched if column not in text]
        if not matched:
            raise InvalidData(f"{where}: other inputs and targets read all of these columns")
        resolved[name] += matched
    return resolved


def _expand(part: str, names: Sequence[str]) -> Sequence[str]:
    """Expands a column name or a range into column names; empty if nothing matches."""
    if part in names:
        return [part]
    # Column names may themselves contain the range separator.
    for place in range(1, len(part) - len(RANGE)):
        first, last = part[:place], part[place + len(RANGE) :]
        if part.startswith(RANGE, place) and first in names and last in names:
            return names[names.index(first) : names.index(last) + 1]
    return []


def combined(
    tables: Sequence[Arrays], columns: Mapping[str, Sequence[str]], dtypes: Mapping[str, str] | None = None
) -> list[Arrays]:
    """Returns the tables with the combined ``columns`` (from :func:`sources`) replacing their sources and columns of the same names.

    A combined column concatenates its sources row by row; with one source it keeps that shape. Unless ``dtypes`` says otherwise, it is
    int64 for integers, else float32, or float64 where float32 would round an integer. Raises :class:`InvalidData` for a missing source.
    """
    replaced = {*columns, *(source for inputs in columns.values() for source in inputs)}
    for name, inputs in columns.items():
        if missing := [source for source in inputs if any(source not in table for table in tables)]:
            raise InvalidData(f"column {name!r}: {missing[0]!r} is not in all files")
    additions: list[Arrays] = [{} for _ in tables]
    for name, inputs in columns.items():
        parts = [[standard(f"column {source!r}", table[source]) for source in inputs] for table in tables]
        asked = (dtypes or {}).get(name)
        dtype = np.dtype(asked or _dtype([part for side in parts for part in side]))
        for new, side in zip(additions, parts, strict=True):
            new[name] = _joined(name, side, dtype, rounds=asked is not None)
    results: list[Arrays] = []
    for table, new in zip(tables, additions, strict=True):
        result: Arrays = {}
        for column, values in table.items():
            result |= {name: new[name] for name, inputs in columns.items() if inputs[0] == column}
            if column not in replaced:
                result[column] = values
        results.append(result)
    return results


def _dtype(parts: Sequence[NDArray[Any]]) -> str:
    if all(part.dtype == np.int64 for part in parts):
        return "int64"
    wide = any(
        part.dtype == np.float64 or (part.dtype == np.int64 and changed(part, "float32").any()) for part in parts
    )
    return "float64" if wide else "float32"


def _joined(name: str, parts: Sequence[NDArray[Any]], dtype: np.dtype[Any], *, rounds: bool) -> NDArray[Any]:
    where = f"column {name!r}"
    if len({len(part) for part in parts}) > 1:
        raise InvalidData(
            f"{where}: its columns have {min(map(len, parts))} to {max(map(len, parts))} rows, expected as many"
        )

    def fitted(part: NDArray[Any]) -> NDArray[Any]:
        return converted(where, part, dtype) if rounds else exactly(where, part, dtype, FEWER_DIGITS)

    if len(parts) == 1:
        return fitted(parts[0])
    widths = [math.prod(part.shape[1:]) for part in parts]
    made: NDArray[Any] = np.empty((len(parts[0]), sum(widths)), dtype=dtype)
    place = 0
    for part, width in zip(parts, widths, strict=True):
        made[:, place : place + width] = fitted(part).reshape(len(part), width)
        place += width
    return made
