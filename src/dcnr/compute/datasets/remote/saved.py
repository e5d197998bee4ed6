"""Finds the files of a dataset that the ``datasets`` library has saved with ``save_to_disk``.

The folder may have other arrow files too: caches of ``map``, and shards of an earlier dataset. So only the metadata counts:
``dataset_dict.json`` names the splits, each a folder, and ``state.json`` names the files of one.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from dcnr.errors import InvalidData, UsageError

STATE, SPLITS = "state.json", "dataset_dict.json"

Read = Callable[[str], bytes | None]
"""Reads a small file by its name below a folder; returns ``None`` if there is no such file."""


def saved_files(folder: str, read: Read, place: str = "") -> dict[str, str]:
    """Lists the arrow files that ``save_to_disk`` wrote to ``folder`` (subfolder ``place``), keyed by names that sort in row order.

    Empty if no dataset was saved there. Raises :class:`InvalidData` if a split is missing, or the rows are a selection only the library
    reads.
    """
    if alone := _shards(folder, read, place):
        return alone
    files: dict[str, str] = {}
    for split in _listed(read(place + SPLITS), "splits"):
        shards = _shards(folder, read, f"{place}{split}/")
        if not shards:
            raise InvalidData(
                f"{folder}: {place}{SPLITS} names the split {split!r}, but {place}{split}/{STATE} is missing or names no files: "
                "copy or save the dataset again"
            )
        files |= shards
    return files


def belonging(folder: str, names: Iterable[str], read: Read) -> dict[str, str]:
    """Filters a folder's file ``names``: of a dataset saved by ``save_to_disk``, only the files that its metadata lists remain.

    They are keyed as by :func:`saved_files`, other files by their own names. Raises :class:`InvalidData` if a listed file is missing.
    """
    files = {name: name for name in names}
    if not any(name.endswith(".arrow") for name in files):
        return files
    existing = frozenset(files)
    for name in sorted(existing, key=lambda name: (name.count("/"), name)):
        place = name[: name.rfind("/") + 1]
        # A metadata file inside a saved dataset has been dropped from ``files`` already.
        if name not in files or name[len(place) :] not in (STATE, SPLITS):
            continue
        saved = saved_files(folder, read, place)
        if missing := [file for file in saved.values() if file not in existing]:
            raise InvalidData(f"{folder}: found {name}, but not {missing[0]}: a part of the dataset is missing")
        if saved:
            others = {other: file for other, file in files.items() if not other.startswith(place)}
            files = {**others, name: name, **saved}
        elif any(other.endswith(".arrow") and other[: other.rfind("/") + 1] == place for other in files):
            raise InvalidData(f"{folder}: {name} does not name the files of the dataset: save it again")
    return files


def check_selected(paths: Iterable[str]) -> None:
    """Raises :class:`UsageError` if ``paths`` mix the files of a saved dataset with stray arrow files from its folder."""
    folders: dict[str, list[str]] = {}
    for path in paths:
        if path.endswith(".arrow"):
            folders.setdefault(os.path.dirname(path), []).append(os.path.basename(path))
    for folder, names in folders.items():
        shards = _shards(folder, below(folder), "").values()
        others = [name for name in names if name not in shards]
        if 0 < len(others) < len(names):
            raise UsageError(
                f"{os.path.join(folder, others[0])}: beside a dataset that was saved in this folder, but not a part of it: name the "
                "folder, and only the dataset is read"
            )


def below(folder: str | Path) -> Read:
    """Returns a function that reads files below a local folder."""

    def read(name: str) -> bytes | None:
        path = Path(folder, name)
        return path.read_bytes() if path.is_file() else None

    return read


def _shards(folder: str, read: Read, place: str) -> dict[str, str]:
    """Returns the arrow files of a saved Hugging Face dataset that its ``state.json`` lists, keyed by names that sort in row order."""
    state = read(place + STATE)
    if _listed(state, "_indices_data_files"):
        raise InvalidData(
            f"{folder}: an old version of the library datasets has saved a selection of rows: open it with the library, and save "
            "the result of flatten_indices()"
        )
    files = [file.get("filename", "") for file in _listed(state, "_data_files") if isinstance(file, dict)]
    return {f"{place}data-{n:05}-of-{len(files):05}.arrow": f"{place}{file}" for n, file in enumerate(files)}


def _listed(data: bytes | None, key: str) -> list[Any]:
    """Returns the list under ``key`` of a JSON object; empty if there is none."""
    try:
        document = json.loads(data or b"{}")
    except (ValueError, RecursionError):
        return []
    values = document.get(key) if isinstance(document, dict) else None
    return values if isinstance(values, list) else []
