"""Finds the files in folders, and tells a deleted file from one that cannot be seen."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Iterator
from functools import cache
from pathlib import Path

from dcnr.model.io.file_kinds import is_of_program

_SYSTEM_FOLDERS = re.compile(
    r"[#@](?:recycle|snapshots?)|@(?:eadir|tmp|sharebin|sharesnap|recently-snapshot|__thumb|gmt-.*)|~snapshot|\$recycle\.bin|recycler"
    r"|system volume information|lost\+found|found\.\d{3}|network trash folder|temporary items",
    re.IGNORECASE,
)
"""Matches the recycle bins, snapshots and previews of file servers and operating systems."""

LeftOut = Callable[[Path, OSError | None], None]
"""Gets a path that cannot be read with its error, or a link to a folder with ``None``."""


def files_in(folder: Path, left_out: LeftOut = lambda path, error: None) -> Iterator[Path]:
    """Yields the files below a folder. Ignored folders are not entered, because snapshots can be vast. Nor are linked ones, which may
    lead to private files."""
    for parent, folders, names in folder.walk(on_error=lambda error: left_out(Path(error.filename), error)):
        folders[:] = [name for name in folders if not _is_ignored_folder(name)]
        for path in (parent / name for name in names if not is_of_program(Path(name))):
            try:
                path.stat()
            except OSError as error:
                left_out(path, error)
            if path.is_file():
                yield path
            elif path.is_dir() and not _is_ignored_folder(path.name):
                left_out(path, None)


def missing(folder: Path, paths: Collection[Path], suffixes: Collection[str]) -> dict[Path, Path | None]:
    """Returns those of the files that were once below a folder and are not found. Each has ``None`` if it is deleted or in a recycle bin,
    and otherwise the folder that hides it: one that cannot be read, or that has no files, like the mount point of an absent disk.
    The folder itself must have a file with one of the ``suffixes``, because a mount point may have a marker."""
    has_documents = any(path.suffix.lower() in suffixes for path in files_in(folder))
    has_files = cache(lambda parent: any(files_in(parent)))
    found: dict[Path, Path | None] = {}
    for path in paths:
        if not has_documents:
            found[path] = folder
        elif any(map(_SYSTEM_FOLDERS.fullmatch, path.relative_to(folder).parts)):
            found[path] = None
        elif not os.path.lexists(path):
            parent = next(filter(os.path.lexists, path.parents))
            found[path] = None if _is_absent(path) and has_files(parent) else parent
    return found


def _is_absent(path: Path) -> bool:
    """Whether the system says that there is no such file, as opposed to failing."""
    try:
        path.lstat()
    except OSError as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return False


def _is_ignored_folder(name: str) -> bool:
    return is_of_program(Path(name)) or bool(_SYSTEM_FOLDERS.fullmatch(name))
