"""Finds the documents in files and folders, and gives each a name that no other file has."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from dcnr.data.documents.passages import clean
from dcnr.errors import InvalidData
from dcnr.model.io.file_kinds import is_of_program
from dcnr.platform.durable import read_file, replace_whole


class Origins:
    """Remembers the files from which this machine has added documents to a network.

    ``names`` are those of the network's documents. The paths are kept in the local file ``record``, because they are private.
    """

    def __init__(self, record: Path, names: Collection[str]) -> None:
        self._record, self._names = record, names
        self._paths: dict[str, str] = {}
        with suppress(OSError, ValueError):
            self._paths = dict(json.loads(read_file(record)))
        self._taken = {name for name, path in self._paths.items() if name in names and Path(path).exists()}
        self._known = {self._paths[name]: name for name in self._taken}

    def named(self, given: Path) -> Iterator[tuple[str, Path]]:
        """Yields the names and paths of a file, or of a folder's files. A name begins with that folder, or further up if it is taken."""
        inside = sorted(one for one in given.rglob("*") if not is_of_program(one.relative_to(given)) and one.is_file())
        for path in inside if given.is_dir() else [given]:
            longer = (_name(path, folder) for folder in given.parents or [given])
            name = self._known.get(str(path)) or next((one for one in longer if one not in self._taken), "")
            if not name:
                raise InvalidData(f"{path}: another file has its name: rename it")
            self._paths[name], self._known[str(path)] = str(path), name
            self._taken.add(name)
            yield name, path

    def vanished(self, folder: Path) -> list[str]:
        """Returns the documents that this machine has added from files in this folder, and that have no file now. Call :meth:`named` first."""
        lost = (name for name in self._names if name in self._paths and name not in self._taken)
        return [name for name in lost if folder in Path(self._paths[name]).parents]

    def save(self) -> None:
        self._record.parent.mkdir(parents=True, exist_ok=True)
        replace_whole(self._record, json.dumps(self._paths).encode())


def _name(path: Path, folder: Path) -> str:
    return clean(path.relative_to(folder).as_posix().encode(errors="replace").decode()).replace("\n", " ")
