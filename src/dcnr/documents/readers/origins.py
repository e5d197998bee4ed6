"""Remembers from which file this machine has added each document, and names files. The paths are private, and never leave the machine."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from dcnr.base.platform import files
from dcnr.base.platform.durable import read_file, replace_whole
from dcnr.documents.readers.passages import clean
from dcnr.errors import InvalidData


class Origin(NamedTuple):
    """What this machine has last added from a file."""

    name: str
    lineage: str
    source_sha256: str
    """Hash of the file at that time; '' = it has been pruned since."""
    version: str
    """Id of the version that the file became."""


class Origins:
    """The origins of a network's documents by their paths, as the local file ``record`` has them.

    ``lineages`` are those of the documents that are in use or in the history. Version 0.6.0 has recorded only names, for which
    ``by_name`` has the documents.
    """

    def __init__(self, record: Path, lineages: Collection[str], by_name: Mapping[str, Origin]) -> None:
        self._record = record
        self.by_path: dict[Path, Origin] = {}
        self.gone: dict[Path, Origin] = {}
        """The origins of the documents that the store no longer has, unless this machine has pruned or removed them."""
        with suppress(OSError, ValueError, TypeError):
            rows = json.loads(read_file(record))
            if isinstance(rows, dict):
                rows = [(path, *by_name[name]) for name, path in rows.items() if name in by_name]
            for path, *fields in rows:
                origin = Origin(*fields)
                if origin.lineage in lineages:
                    self.by_path[Path(path)] = origin
                elif origin.source_sha256:
                    self.gone[Path(path)] = origin
        self._paths = {origin.lineage: path for path, origin in self.by_path.items()}
        self._taken = {origin.name for path, origin in self.by_path.items() if path.exists()}

    def name(self, path: Path, given: Path) -> str:
        """Returns the name of a file that is ``given``, or in that folder. A new name begins there, or further up if another file has it."""
        if path in self.by_path:
            return self.by_path[path].name
        longer = (_name(path, folder) for folder in given.parents or [given])
        name = next((name for name in longer if name not in self._taken), "")
        if not name:
            raise InvalidData(f"{path}: another file has its name: rename it")
        self._taken.add(name)
        return name

    def remember(self, path: Path, origin: Origin) -> None:
        """Records the origin of a document, in place of the path from which its file has been moved."""
        former = self._paths.get(origin.lineage)
        if former in self.by_path and self.by_path[former].lineage == origin.lineage:
            del self.by_path[former]
        self.by_path[path], self._paths[origin.lineage] = origin, path
        self.gone.pop(path, None)

    def forget(self, lineages: Collection[str]) -> None:
        """Deletes from the record those of these documents that are gone, so that their files count as new."""
        left = {path: origin for path, origin in self.gone.items() if origin.lineage not in lineages}
        if left != self.gone:
            self.gone = left
            self.save()

    def save(self) -> None:
        files.make_private_folder(self._record.parent)
        rows = [(str(path), *origin) for path, origin in (self.gone | self.by_path).items()]
        replace_whole(self._record, json.dumps(rows).encode())


def _name(path: Path, folder: Path) -> str:
    return clean(path.relative_to(folder).as_posix().encode(errors="replace").decode()).replace("\n", " ")
