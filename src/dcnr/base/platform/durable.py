"""Durable file writes and file locks, for home folders and the folder store. Where a file system lacks one of them, everything works as far
as it allows, and the log says once what is missing."""

from __future__ import annotations

import contextlib
import logging
import os
import re
import secrets
import sys
from collections.abc import Iterator
from functools import partial
from io import BufferedRandom
from pathlib import Path
from typing import BinaryIO, Protocol, cast

from dcnr.base.platform import files

PIECE_BYTES = 1 << 20
"""Block size for reading and hashing: large enough for the speed of disks and hashes, and small for any memory."""
TEMPORARY = ".{}." + "[0-9a-f]" * 8
"""A glob pattern for the temporary files of :func:`replacing`, to be formatted with a pattern for the name."""
_warned: set[tuple[int, str]] = set()
"""The (device, missing feature) pairs, such as a file system without locks, for which a warning has been logged, to log each once."""

logger = logging.getLogger(__name__)


def pieces(data: Content) -> Iterator[bytes]:
    """Iterate over ``data`` in blocks, so that only one is in memory at a time."""
    for start in range(0, len(data), PIECE_BYTES):
        yield data[start : start + PIECE_BYTES]


def open_file(path: Path, mode: str = "rb", *, private: bool = True) -> BufferedRandom:
    """Open a binary file that may be renamed or deleted while it is open. If it is new and ``private``, only its owner has access."""
    return cast("BufferedRandom", open(path, mode, opener=partial(files.open_descriptor, private=private)))


def read_file(path: Path) -> bytes:
    """Read a file that another process may be replacing. Raises ``OSError``."""
    with open_file(path) as file:
        return file.read()


def remove(path: Path) -> None:
    """Delete a file if it exists, also if a virus scanner holds it for a moment. Raises ``OSError``."""
    with contextlib.suppress(FileNotFoundError):
        files.retrying(os.unlink, path)


def portable_name(text: str) -> str:
    """Turn a text into a file name that every system takes as it is, by replacing what Windows reserves with underscores."""
    return re.sub(r'(?i)[\x00-\x1f<>:"/\\|?*]|[. ]$|^(?=(con|prn|aux|nul|com\d|lpt\d) *(\.|$))', "_", text)


def sync_folder(folder: Path) -> None:
    """fsync a folder, which makes its entries durable. Raises ``OSError``."""
    if not files.sync_folder(folder):
        warn_unsupported(folder, "does not promise that new files survive a power failure")


def sync_tree(folder: Path) -> None:
    """Make all files below a folder durable. Raises ``OSError``."""
    if sys.platform == "linux":
        os.sync()  # Only on Linux it waits for the disk. It takes a fraction of the time of an fsync per file.
    else:
        for parent, _, names in os.walk(folder):
            for name in names:
                with open_file(Path(parent, name), "r+b") as file:
                    files.sync_file(file.fileno())
            sync_folder(Path(parent))


def lock(descriptor: int, path: Path, *, wait: bool = False) -> bool:
    """Take an exclusive lock until the file is closed or this process ends. Returns False if the file system has no locks.

    The file must be open for writing: NFS refuses other files (flock(2)), and so every folder. Raises ``BlockingIOError`` if another
    process holds the lock and ``wait`` is false, and ``OSError``.
    """
    if not (locked := files.lock(descriptor, wait=wait)):
        warn_unsupported(path, "has no locks, so DCNR cannot notice that two processes use the same files", descriptor)
    return locked


def warn_unsupported(path: Path, what: str, descriptor: int | None = None) -> None:
    """Log once for each file system what it lacks. ``descriptor``: the open file, whose ``path`` may have been deleted."""
    key = os.stat(path if descriptor is None else descriptor).st_dev, what
    if key not in _warned:
        _warned.add(key)
        logger.warning("the file system of %s %s", path, what)


def replace_durably(path: Path, data: bytes) -> None:
    """Replace a file atomically and durably: write, fsync, rename, fsync the folder. Raises ``OSError``; then the old file is unchanged."""
    replace_whole(path, data, durable=True)


def replace_whole(path: Path, data: bytes | memoryview, *, durable: bool = False, private: bool = True) -> None:
    """Replace a file atomically for other processes. Without ``durable`` a power failure may undo it. Raises ``OSError``."""
    with replacing(path, durable=durable, private=private) as file:
        file.write(data)


@contextlib.contextmanager
def replacing(path: Path, *, durable: bool = False, private: bool = True, same: bool = False) -> Iterator[BinaryIO]:
    """Yield a temporary file that atomically replaces ``path`` if the block succeeds. ``same``: by :func:`replace_same`.
    Only its owner has access, unless ``private`` is false, as for an output that a user has asked for."""
    temporary = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        with open_file(temporary, "x+b", private=private) as file:
            yield file
            file.flush()
            if durable:
                files.sync_file(file.fileno())
        files.retrying(replace_same if same else os.replace, temporary, path)
    finally:
        with contextlib.suppress(PermissionError):  # The next start removes it.
            remove(temporary)
    if durable:
        sync_folder(path.parent)


def replace_same(source: str, target: str) -> None:
    """Replace a file whose name determines its content. If Windows refuses because it is open or mapped, both files stay."""
    with contextlib.suppress(PermissionError) if os.path.isfile(target) else contextlib.nullcontext():
        os.replace(source, target)


class Content(Protocol):
    """The bytes of an object, in memory or in a file."""

    def __len__(self) -> int: ...

    def __getitem__(self, part: slice, /) -> bytes: ...
