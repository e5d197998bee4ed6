"""The SQLite files of search. They are caches, and each operation has its own connection, so threads and processes can share them."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from dcnr.base.platform import files
from dcnr.errors import CorruptObject, Unavailable

_THREADS = 4
_NOT_DAMAGE = "SQLITE_FULL", "SQLITE_IOERR", "SQLITE_CANTOPEN", "SQLITE_READONLY", "SQLITE_BUSY"
"""Prefixes of the SQLite errors after which the file is still intact."""


class Threads:
    """Runs blocking operations in a thread pool of its own. They must not occupy that of asyncio, which every chat request needs."""

    def __init__(self) -> None:
        self._pool = ThreadPoolExecutor(_THREADS)

    async def run[Result](self, function: Callable[..., Result], *arguments: object) -> Result:
        return await asyncio.get_running_loop().run_in_executor(self._pool, function, *arguments)


@contextmanager
def transaction(file: Path) -> Iterator[sqlite3.Connection]:
    """Opens a file for one transaction. Raises :class:`Unavailable` if the disk fails or is full, and else :class:`CorruptObject`."""
    try:
        files.make_private_folder(file.parent)
        with closing(_connect(file)) as db, db:
            yield db
    except (OSError, sqlite3.Error) as error:
        # Members see this text, so it has no path.
        message = f"the server's search index cannot be used: {getattr(error, 'strerror', None) or error}"
        if isinstance(error, OSError) or getattr(error, "sqlite_errorname", "").startswith(_NOT_DAMAGE):
            raise Unavailable(message, reason_code="no_search") from error
        raise CorruptObject(message) from error


def _connect(file: Path) -> sqlite3.Connection:
    """Opens a file; read-only if its disk is full, because even a reader of a write-ahead log has to create an index of that log."""
    db = sqlite3.connect(file, timeout=60)
    files.make_private(file)  # SQLite gives this file's mode to its write-ahead log.
    try:
        db.executescript("PRAGMA synchronous = NORMAL; PRAGMA secure_delete = OFF; PRAGMA cache_size = -32000")
    except sqlite3.Error as error:
        db.close()
        log = Path(f"{file}-wal")  # An immutable connection would ignore its removals.
        if not error.sqlite_errorname.startswith("SQLITE_IOERR_SHM") or (log.exists() and log.stat().st_size):
            raise
        return sqlite3.connect(f"{file.absolute().as_uri()}?immutable=1", uri=True)
    return db


def delete_database(file: Path) -> None:
    """Deletes a file with its write-ahead log."""
    for part in file.parent.glob(f"{file.name}*"):
        with suppress(OSError):  # Windows keeps an open file, which the next attempt deletes.
            part.unlink()
