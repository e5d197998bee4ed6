"""The object store in a local folder, which is the default. An object is a file below the root, named by its key.

The log needs an atomic, exclusive and durable create. Here a temporary file is written and fsynced, then hard-linked to its final name
(POSIX lets exactly one link succeed), and the folder is fsynced. A killed writer leaves a complete object or none, and at worst a temporary
file, which the next start removes. A running writer holds a lock on its temporary file; if the file is removed between its creation and its
lock, the writer creates another one. Without hard links, the file is renamed under a lock, which does not reach other machines that share
the folder. obstore's ``LocalStore`` is not used, because it never calls fsync: after a power failure an acknowledged log entry could be
empty.

A root that is unmounted or deleted while it is in use must not look like an empty store. So the folder of temporary files is only created
at the start, and if it is missing later, the error is :class:`~dcnr.errors.StoreUnavailable`.
"""

from __future__ import annotations

import asyncio
import errno
import hashlib
import os
import re
import secrets
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Executor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO, NoReturn

from dcnr.base.platform import files
from dcnr.base.platform.durable import lock, open_file, remove, sync_folder, warn_unsupported
from dcnr.errors import AlreadyExists, CorruptObject, NotFound, StoreError, StoreUnavailable
from dcnr.ids import AUDIT, Sha256
from dcnr.protocol.session.lineage import IDENTITY_KEY
from dcnr.runtime.store.names import checked, full

_TEMPORARY = ".tmp"
_NAMES_LOCK = ".names.lock"
FULL_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT})
_NO_LINKS = frozenset({errno.EPERM, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL})
_WRITE_BYTES = 512 << 10
"""Size of the write buffer in which the chunks of a new object are collected."""
_HASH_BYTES = 64 << 20
"""Bytes of a stored object that are hashed per call in a worker thread, so that none delays the process's exit: 0.2 s at 300 MB/s."""
_ATTEMPTS = 10
"""Attempts to create a temporary file. One only fails if another process starts in the microseconds between its creation and its lock."""
_SINGLE_USE = re.compile(rf"(sessions/{AUDIT}|community/(intervals|evidence)/)[^/]+/")
"""Matches the keys whose folders belong to one audit, and are removed with their last object. Other folders stay, because they may be
filled again, and a process of an older version never creates a folder twice."""
_TOP_LEVEL = (
    *("people", "datasets", "sessions", "releases", "networks", "charter", "community", "snapshots"),
    *("standby", "lineage", "orchestrators", "handover", IDENTITY_KEY, _TEMPORARY),
)
"""The entries of a store's root that earlier versions may have left open to other accounts."""
_FOLDERS_KEPT = 1000
"""Most folders that a process remembers as durable. A forgotten one costs an fsync."""


class FolderStore:
    """The object store in a local folder. The ``*_now`` methods block; the asynchronous ones run them in a thread."""

    def __init__(self, root: Path, threads: Executor | None = None) -> None:
        """Create the folder and remove files of killed writers. Use ``open_store``, which also tests the store. ``threads``: a thread pool
        in place of the event loop's."""
        self.root = files.long_path(root)
        self._threads = threads
        self.url = root.as_uri()
        self._temporary = self.root / _TEMPORARY
        self._durable_folders: set[Path] = set()
        try:
            made = [folder for folder in (self.root, *self.root.parents) if not folder.exists()]
            files.make_private_folder(self.root)
            self._temporary.mkdir(exist_ok=True)
            if (self.root / IDENTITY_KEY).exists():  # The root may have other files too.
                for name in _TOP_LEVEL:
                    files.make_private(self.root / name)
            self._remove_strays()
            for folder in (self.root, *(folder.parent for folder in made)):
                sync_folder(folder)
        except OSError as error:
            reason = f"{error.strerror or error} ({error.filename or root})"
            raise StoreUnavailable(f"store {self.url} cannot be opened: {reason}") from error

    # --- the port ------------------------------------------------------------------------------------------

    async def create(self, key: str, data: bytes) -> None:
        await self._in_thread(self.create_now, key, data)

    async def create_from(self, key: str, chunks: AsyncIterator[bytes], sha256: Sha256) -> None:
        """Create an object from a stream, with :data:`_WRITE_BYTES` and a chunk in memory. If ``chunks`` ends early, nothing is stored.
        Raises :class:`AlreadyExists`, where possible before a chunk is read, and :class:`CorruptObject`."""
        target = self._path(key)
        digest = hashlib.sha256()
        unwritten = ExitStack()
        # Every change of the thread costs processor time, so chunks are written together, and the last ones with the rest.
        waiting: list[bytes] = []
        waiting_bytes = 0

        def begin() -> BinaryIO:
            self._prepare(key, target)
            return unwritten.enter_context(self._temporary_file())

        def write(file: BinaryIO) -> None:
            for chunk in waiting:
                digest.update(chunk)
                file.write(chunk)
            waiting.clear()

        def end(file: BinaryIO) -> None:
            write(file)
            if digest.hexdigest() != sha256:
                raise CorruptObject(f"{key} is refused: the hash of the {file.tell()} received bytes is wrong")
            self._publish(key, file, target)
            unwritten.close()

        # Only errors of the file are errors of the store. Exceptions of ``chunks`` are passed on.
        try:
            file = await self._blocking(target, begin)
            async for chunk in chunks:
                waiting.append(chunk)
                waiting_bytes += len(chunk) or 1  # Empty chunks must not pile up.
                if waiting_bytes >= _WRITE_BYTES:
                    await self._blocking(target, write, file)
                    waiting_bytes = 0
            await self._blocking(target, end, file)
        except BaseException:
            await self._blocking(target, unwritten.close)
            raise

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        return await self._in_thread(self.get_now, key, start, length)

    async def sha256(self, key: str) -> Sha256:
        digest = hashlib.sha256()
        start = 0
        while True:  # One call for all of a large object would delay the end of the process.
            size = await self._in_thread(self._hash, key, start, digest.update)
            start += size
            if size < _HASH_BYTES:
                return Sha256(digest.hexdigest())

    async def signed_get(self, key: str, valid_s: float) -> None:
        """Returns ``None``: a folder has no presigned URLs."""

    async def put_hint(self, key: str, data: bytes) -> None:
        await self._in_thread(self.put_hint_now, key, data)

    async def delete(self, key: str) -> None:
        await self._in_thread(self.delete_now, key)

    async def size(self, key: str) -> int:
        return await self._in_thread(self.size_now, key)

    # --- the same, blocking --------------------------------------------------------------------------------

    def create_now(self, key: str, data: bytes) -> None:
        """Create an object durably. Raises :class:`AlreadyExists` if the name exists."""
        target = self._path(key)
        try:
            self._prepare(key, target)
            with self._temporary_file() as file:
                file.write(data)
                self._publish(key, file, target)
        except OSError as error:
            raise self._unavailable(error, target) from error

    def get_now(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        """Read ``length`` bytes from ``start``, or fewer if the object is shorter. Raises :class:`NotFound`."""
        target = self._path(key)
        with self._reading(key, target), open_file(target) as file:
            file.seek(start)
            return file.read(-1 if length is None else length)

    def size_now(self, key: str) -> int:
        """Returns the size of an object in bytes. Raises :class:`NotFound`."""
        target = self._path(key)
        with self._reading(key, target), open_file(target) as file:
            return os.fstat(file.fileno()).st_size

    def put_hint_now(self, key: str, data: bytes) -> None:
        """Overwrite a lease or other advisory object atomically, by renaming. Only the store's identity must survive a power failure."""
        target, is_durable = self._path(key), key == IDENTITY_KEY
        try:
            self._temporary.stat()
            self._make_folder(target.parent)
            with self._temporary_file() as file:
                file.write(data)
                file.flush()
                if is_durable:
                    files.sync_file(file.fileno())
                files.retrying(os.replace, file.name, target)
            if is_durable:
                sync_folder(target.parent)
        except OSError as error:
            raise self._unavailable(error, target) from error

    def delete_now(self, key: str) -> None:
        """Delete an object; a missing one is ignored. There is no fsync, because a deletion may be repeated."""
        target = self._path(key)
        try:
            remove(target)
        except (NotADirectoryError, IsADirectoryError):
            return
        except OSError as error:
            raise self._unavailable(error, target) from error
        if top := _SINGLE_USE.match(key):
            with suppress(OSError):  # The folder still has other objects.
                for folder in target.parents[: 1 + key.count("/", top.end())]:
                    folder.rmdir()

    def list_now(self, prefix: str) -> list[str]:
        """List the keys that begin with ``prefix`` (which need not end at a '/'), ascending."""
        folder_key, slash, _ = prefix.rpartition("/")
        top = self._path(folder_key) if folder_key else self.root
        keys: list[str] = []
        try:
            # Each folder with its key prefix. Making a Path of each name would take ten times as long as reading it.
            folders = [(str(top), folder_key + slash)] if top.is_dir() else []
            while folders:
                folder, beginning = folders.pop()
                with suppress(FileNotFoundError), os.scandir(folder) as entries:
                    for entry in entries:
                        key = beginning + entry.name
                        if entry.name.startswith(".") or not key.startswith(prefix):
                            continue
                        if entry.is_dir(follow_symlinks=False):
                            folders.append((entry.path, f"{key}/"))
                        else:
                            keys.append(key)
            self._temporary.stat()  # A missing folder is an emptied one only while the root is there.
        except OSError as error:
            raise self._unavailable(error, top) from error
        return sorted(keys)

    # --- inside --------------------------------------------------------------------------------------------

    def _path(self, key: str) -> Path:
        return self.root.joinpath(*checked(key).split("/"))

    def _hash(self, key: str, start: int, update: Callable[[bytes], None]) -> int:
        """Feed up to :data:`_HASH_BYTES` of a stored object, from ``start``, to a hash's ``update``. Returns the number of bytes fed."""
        target = self._path(key)
        size = 0
        with self._reading(key, target), open_file(target) as file:
            file.seek(start)
            while size < _HASH_BYTES and (piece := file.read(_WRITE_BYTES)):
                update(piece)
                size += len(piece)
        return size

    def _prepare(self, key: str, target: Path) -> None:
        """Check that a new object can be created, and make its folder, before its bytes are written."""
        self._temporary.stat()  # Raise an error if the root is missing, instead of creating a folder in its place.
        if target.exists():  # Save time if the object exists. Only the link decides.
            self._taken(key, target)
        self._make_folder(target.parent)

    def _publish(self, key: str, file: BinaryIO, target: Path) -> None:
        """Turn a temporary file into the object ``key``: fsync it, hard-link it to its name unless that exists, and fsync the folder."""
        file.flush()
        files.sync_file(file.fileno())
        try:
            files.retrying(os.link, file.name, target)
        except FileExistsError:
            # NFS repeats a request whose answer was lost, and then refuses the name that it has just created (open(2)).
            if not os.path.samestat(os.fstat(file.fileno()), target.stat()):
                self._taken(key, target)
        except OSError as error:
            if error.errno not in _NO_LINKS or not self._rename(key, file, target):
                raise
        sync_folder(target.parent)

    def _rename(self, key: str, file: BinaryIO, target: Path) -> bool:
        """Publish a temporary file as an object by a rename under a lock, where hard links are missing. False = locks are missing too."""
        path = self.root / _NAMES_LOCK
        with open_file(path, "ab") as guard:
            if not lock(guard.fileno(), path, wait=True):
                return False
            warn_unsupported(self.root, "has no hard links, so only one machine may use a store there")
            if target.exists():
                self._taken(key, target)
            files.retrying(os.rename, file.name, target)
        return True

    def _taken(self, key: str, target: Path) -> NoReturn:
        if target.is_dir():
            raise StoreError(f"{key!r} is the prefix of other names in {self.url}")
        # The other writer may have been killed between its link and its fsync. The caller will rely on the existing
        # name, so make it durable here too.
        self._make_folder(target.parent)
        sync_folder(target.parent)
        raise AlreadyExists(f"{key} exists in {self.url}")

    @contextmanager
    def _temporary_file(self) -> Iterator[BinaryIO]:
        """Yields a new temporary file of the store, locked against cleanup by other processes. Its temporary name is always removed."""
        for _ in range(_ATTEMPTS):
            path = self._temporary / secrets.token_hex(16)
            try:
                with open_file(path, "xb") as file:
                    lock(file.fileno(), path, wait=True)
                    # If it still exists after it is locked, no other process will remove it.
                    if os.fstat(file.fileno()).st_nlink:
                        yield file
                        return
            finally:
                with suppress(PermissionError):  # A virus scanner holds it. The next start removes it.
                    remove(path)
        raise StoreUnavailable(f"{self._temporary}: temporary files disappear immediately after they are created")

    @contextmanager
    def _reading(self, key: str, target: Path) -> Iterator[None]:
        try:
            yield
        except (FileNotFoundError, IsADirectoryError, NotADirectoryError) as error:
            if not self._temporary.is_dir():
                raise self._unavailable(error, target) from error
            raise NotFound(f"{key} is not in {self.url}") from error
        except OSError as error:
            raise self._unavailable(error, target) from error

    def _in_thread[T](self, work: Callable[..., T], *arguments: object) -> asyncio.Future[T]:
        return asyncio.get_running_loop().run_in_executor(self._threads, work, *arguments)

    async def _blocking[**P, T](self, target: Path, work: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
        """Run ``work`` in a thread and map its errors. A canceled caller waits for the thread, whose file it would otherwise remove."""
        task = self._in_thread(partial(work, *arguments, **options))
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            await asyncio.wait({task})
            if not task.cancelled():
                task.exception()
            raise
        except OSError as error:
            raise self._unavailable(error, target) from error

    def _remove_strays(self) -> None:
        for stray in self._temporary.iterdir():
            # Its writer has just finished, is running, or is another user.
            with suppress(FileNotFoundError, BlockingIOError, PermissionError), open_file(stray, "r+b") as file:
                if lock(file.fileno(), stray):  # Without locks, nobody knows whether it is in use.
                    remove(stray)

    def _make_folder(self, folder: Path) -> None:
        """Create ``folder`` with its parents, and fsync each entry in its parent, once per process: an existing folder may have been
        created by a process that was killed before its fsync."""
        if folder in self._durable_folders or folder == self.root:
            return
        self._make_folder(folder.parent)
        folder.mkdir(exist_ok=True)
        sync_folder(folder.parent)
        if len(self._durable_folders) >= _FOLDERS_KEPT:
            self._durable_folders.clear()
        if not _SINGLE_USE.match(f"{folder.relative_to(self.root).as_posix()}/"):
            self._durable_folders.add(folder)

    def _unavailable(self, error: OSError, path: Path) -> StoreError:
        if isinstance(error, NotADirectoryError | FileExistsError):
            return StoreError(f"{path}: a part of this name is an existing object")
        reason = error.strerror or str(error)
        if error.errno in FULL_ERRNOS:
            return full(self.url, f"{reason} ({path})")
        if isinstance(error, FileNotFoundError):
            return StoreUnavailable(f"store {self.url} cannot be used: its folder does not exist any more")
        if error.errno in (errno.EPERM, errno.ENOTSUP) and os.access(self._temporary, os.W_OK):
            reason += " (does this file system have hard links?)"
        return StoreUnavailable(f"store {self.url} cannot be used: {reason} ({path})")

    async def list(self, prefix: str) -> list[str]:
        # This method must be the last one, because its name hides the type ``list``.
        return await self._in_thread(self.list_now, prefix)
