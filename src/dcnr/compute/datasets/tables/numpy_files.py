"""Reads npz and npy files."""

from __future__ import annotations

import tokenize
import zipfile
import zlib
from collections.abc import Collection
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np

from dcnr.compute.datasets.tables.series import Arrays, Contents, Series, TableOptions, composed, index_notes, labelled
from dcnr.errors import InvalidData
from dcnr.model.io.file_kinds import POINTED, POINTER

UNREADABLE = (
    *(OSError, ValueError, EOFError, RuntimeError, zipfile.BadZipFile, zlib.error),
    # numpy parses the header of an array as Python code.
    *(SyntaxError, tokenize.TokenError, TypeError, OverflowError),
)
"""Exceptions that numpy and the other readers of table files raise for a damaged file."""


def read_numpy(path: Path, options: TableOptions) -> Contents:
    """The columns of an npz or npy file. Raises :class:`InvalidData`, and :data:`UNREADABLE` for a damaged file."""
    arrays = _npz(path) if path.suffix.lower() == ".npz" else _npy(path)
    columns = {composed(name): values for name, values in arrays.items()}
    series: dict[str, Series] = {}
    text: dict[str, str] = {}
    for name, values in columns.items():
        if not options.reads(name):
            continue
        if name in options.classes:
            series[name] = labelled(f"{path}: column {name!r}", values, options.missing)
        elif values.dtype.kind == "U" and len(columns) > 1:
            text[name] = str(values.flat[0]) if values.size else ""
        else:
            _check(path, name, values)
            series[name] = Series(values=values)
    return Contents(series=series, names=tuple(columns), text=text, notes=tuple(index_notes(columns, options)))


def names_in(path: Path) -> tuple[str, ...]:
    """The names of the arrays in an npz file. Raises :data:`UNREADABLE` for a damaged one."""
    with path.open("rb") as file:
        return tuple(_archive(file).files)


def read_arrays(path: Path, names: Collection[str]) -> Arrays:
    """Read the named arrays of an npz file. Raises :class:`InvalidData` if they cannot be read or contain no numbers."""
    try:
        arrays = _npz(path, names)
    except (MemoryError, *UNREADABLE) as error:
        raise unreadable(path, error) from error
    for name, values in arrays.items():
        _check(path, name, values)
    return arrays


def unreadable(path: Path, error: BaseException) -> InvalidData:
    """Builds the user's error for a table file that a reader failed on."""
    with path.open("rb") as file:
        if file.read(len(POINTER)) == POINTER:
            return InvalidData(f"{path}: {POINTED}")
    if isinstance(error, MemoryError):
        return InvalidData(f"{path}: cannot be read: its arrays do not fit into memory")
    # Do not repeat numpy's advice to allow pickled data, because the file may come from anybody.
    reason = str(error).partition("\n")[0]
    if "pickle" in reason:
        reason = "found no numeric arrays (it is another kind of file, or has Python objects, which are never loaded)"
    return InvalidData(f"{path}: cannot be read: {reason}")


def _check(path: Path, name: str, values: np.ndarray) -> None:
    if values.ndim == 0:
        raise InvalidData(f"{path}: column {name!r} has no rows: it is a single number")
    if values.dtype.kind not in "iubf":
        raise InvalidData(f"{path}: column {name!r}: found dtype {values.dtype}, expected numbers")


def _archive(file: BinaryIO) -> Any:
    archive = np.load(file, allow_pickle=False)
    if not isinstance(archive, np.lib.npyio.NpzFile):
        raise ValueError("it is one array, not an archive of arrays: rename it to .npy")
    return archive


def _npz(path: Path, names: Collection[str] | None = None) -> Arrays:
    """Read the arrays ``names`` of an npz file; ``None`` = all."""
    with path.open("rb") as file:
        archive = _archive(file)
        arrays: Arrays = {}
        for name in archive.files if names is None else names:
            # numpy returns members that are not arrays as bytes.
            if not isinstance(member := archive[name], np.ndarray):
                raise ValueError(f"{name!r} in it is not an array")
            arrays[name] = member
        return arrays


def _npy(path: Path) -> Arrays:
    with path.open("rb") as file:
        values = np.load(file, allow_pickle=False)
        if isinstance(values, np.lib.npyio.NpzFile):
            raise ValueError("it is an archive of arrays, not one array: rename it to .npz")
        return {path.stem: values}
