"""Lets a list of records or a table in memory stand where files are expected."""

from __future__ import annotations

import glob
import json
import os
import re
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from dcnr.compute.datasets.chat.json_values import as_json
from dcnr.compute.datasets.in_memory import SPLITS, has_splits, rows_of, split_needed
from dcnr.errors import InvalidData, UsageError

_FOLDER_PREFIX = "dcnr-records-"


@contextmanager
def as_paths(source: Any) -> Iterator[list[str | Path]]:
    """Yields the user's paths. A list of records, a table, or each split of a ``DatasetDict`` is written to a temporary JSON Lines file,
    so that it is read like one. Raises :class:`UsageError` and :class:`InvalidData`."""
    if has_splits(source):
        if len(source) > 1 and not ("train" in source and set(source).issubset(SPLITS)):
            raise split_needed(source, "data")
        splits = {name: rows_of(table, "data") for name, table in source.items()}
    else:
        given = [source] if isinstance(source, str | Path) else rows_of(source, "data")
        if not given:
            raise UsageError("data: found an empty list or table, expected files or records")
        if all(isinstance(item, str | os.PathLike) for item in given):
            if _is_column_of_texts(source, given[0]):
                raise UsageError(f"data: found one column, whose {given[0]!r:.60} is no file, expected a table")
            yield given
            return
        splits = {"train": given}
    with tempfile.TemporaryDirectory(prefix=_FOLDER_PREFIX, ignore_cleanup_errors=True) as folder:
        paths: list[str | Path] = []
        for (name, records), label in zip(splits.items(), _labels(source), strict=True):
            # The readers recognize splits by the names of their files.
            path = Path(folder, f"{name}.jsonl" if len(splits) > 1 else "records.jsonl")
            _write_records(path, records, label)
            paths.append(path)
        try:
            yield paths
        except InvalidData as error:
            error.args = (with_row_indices(str(error), source, paths),)
            raise


def with_row_indices(message: str, source: Any, paths: Sequence[str | Path]) -> str:
    """Replaces the temporary ``paths`` of :func:`as_paths` and their line numbers in a message by rows of ``source``, as in ``data[0]``."""
    for label, path in zip(_labels(source), map(Path, paths), strict=False):
        if path.parent.name.startswith(_FOLDER_PREFIX):
            file = rf"{re.escape(str(path))}|\b{re.escape(path.name)}"
            message = re.sub(rf"({file})([,:] line (?P<line>\d+))?", partial(_row_label, label), message)
    return message


def _labels(source: Any) -> list[str]:
    """Returns the Python expression for each table of the argument ``data``."""
    return [f"data[{str(name)!r}]" for name in source] if has_splits(source) else ["data"]


def _row_label(table: str, place: re.Match[str]) -> str:
    return f"{table}[{int(place['line']) - 1}]" if place["line"] else table


def _is_column_of_texts(source: object, first: str | Path) -> bool:
    """Whether a series or an array begins with a text that names no file."""
    if isinstance(source, str | Path | list | tuple):
        return False
    path = os.path.expanduser(first)
    return "://" not in path and not (os.path.exists(path) or glob.glob(path, recursive=True))


def _write_records(path: Path, records: Sequence[Any], label: str) -> None:
    with path.open("w", encoding="utf-8", newline="\n") as file:
        for number, record in enumerate(records):
            try:
                file.write(f"{json.dumps(record, default=as_json)}\n")
            except (TypeError, ValueError) as error:
                raise InvalidData(f"{label}[{number}]: {error}; expected a dict of texts and lists") from error
