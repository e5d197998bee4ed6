"""Finds the documents in files and folders, and gives each a name that no other file has."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from dcnr.data.documents.passages import clean
from dcnr.errors import InvalidData
from dcnr.model.io.file_kinds import is_of_program
from dcnr.platform import files
from dcnr.platform.durable import read_file, replace_whole

_SYSTEM_FOLDERS = re.compile(
    r"[#@](?:recycle|snapshots?)|@(?:eadir|tmp|sharebin|sharesnap|recently-snapshot|__thumb|gmt-.*)|~snapshot|\$recycle\.bin|recycler"
    r"|system volume information|lost\+found|found\.\d{3}|network trash folder|temporary items",
    re.IGNORECASE,
)
"""Matches the recycle bins, snapshots and previews of file servers and operating systems."""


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
        for path in sorted(_files_in(given)) if given.is_dir() else [given]:
            longer = (_name(path, folder) for folder in given.parents or [given])
            name = self._known.get(str(path)) or next((one for one in longer if one not in self._taken), "")
            if not name:
                raise InvalidData(f"{path}: another file has its name: rename it")
            self._paths[name], self._known[str(path)] = str(path), name
            self._taken.add(name)
            yield name, path

    def vanished(self, folder: Path) -> list[str]:
        """Returns the documents that this machine has added from files in this folder, and whose files are gone or in a recycle bin.
        Call :meth:`named` first."""
        paths = {name: Path(self._paths[name]) for name in self._names if name in self._paths}
        inside = {name: path.relative_to(folder) for name, path in paths.items() if folder in path.parents}
        return [name for name, path in inside.items() if name not in self._taken or _is_of_system(path)]

    def save(self) -> None:
        files.make_private_folder(self._record.parent)
        replace_whole(self._record, json.dumps(self._paths).encode())


def _is_of_system(path: Path) -> bool:
    return any(map(_SYSTEM_FOLDERS.fullmatch, path.parts))


def _files_in(folder: Path) -> Iterator[Path]:
    """Yields the files below a folder. Ignored folders are not entered, because snapshots can be vast."""
    for parent, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if not is_of_program(Path(name)) and not _is_of_system(Path(name))]
        yield from filter(Path.is_file, (Path(parent, name) for name in names if not is_of_program(Path(name))))


def _name(path: Path, folder: Path) -> str:
    return clean(path.relative_to(folder).as_posix().encode(errors="replace").decode()).replace("\n", " ")
