"""The snapshot store of a PNode: holds replicas of other PNodes' peer snapshots, so that losing one PNode loses no state. It also serves
pieces of the PNode's weight cache."""

from __future__ import annotations

import asyncio
import hashlib
import re
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import ExitStack, suppress
from typing import Any
from weakref import WeakValueDictionary

from dcnr.base.limits import Limits
from dcnr.errors import CorruptObject, InvalidData, NotFound, Refused, Unavailable
from dcnr.ids import SessionId, Sha256
from dcnr.protocol.session.grants import AccessControl, Grant
from dcnr.protocol.session.pieces import Piece, check_piece_token, piece_in
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.driver.ports import Home, Writable

_OBJECT = re.compile(r"sessions/([A-Za-z0-9_-]+)/objects/([0-9a-f]{64})\.safetensors")

_UPLOADS_PER_SENDER = 16
"""Most concurrent uploads of one sender for one step. They wait only for each other, so a sender that stalls delays nobody else."""
_PIECE_BYTES_MOST = 32 << 20
"""Largest piece that is served, because each request holds its piece in memory."""


class SnapshotStore:
    """Serves and accepts peer snapshots in a PNode's home, for admitted sessions. Implements :class:`dcnr.runtime.driver.ports.ObjectService`."""

    def __init__(self, home: Home, limits: Limits, pacer: Pacer | None = None, down: Pacer | None = None) -> None:
        """``pacer`` limits the rate at which peers read from this PNode, ``down`` the rate at which they write to it."""
        self._home = home
        self.secret = secrets.token_bytes(32)
        """Key of upload grants and of the tokens for pieces of the weight cache, which the PNode tells its orchestrators."""
        self._pacer = pacer or Pacer()
        self._down = down or Pacer()
        self._limits = limits
        self._access = AccessControl(self.secret)
        self._slots: WeakValueDictionary[tuple[SessionId, str, int], asyncio.Semaphore] = WeakValueDictionary()
        """Bounds on concurrent uploads, by session, sender and step."""
        self._running: dict[tuple[Grant, Sha256], asyncio.Timeout] = {}
        """The uploads that are running or waiting, each with the timeout by which it can be aborted."""

    def admit(self, session: SessionId, token: str) -> None:
        """Performs :class:`~dcnr.protocol.machine.Admit`."""
        self._access.admit(session, token)
        self._abort_obsolete()

    def _abort_obsolete(self, replaced: tuple[Grant, Sha256] | None = None) -> None:
        """Ends the uploads whose grants have expired, and one that is ``replaced`` by a new attempt, which frees their disk space."""
        for upload in [each for each in self._running if each == replaced or not self._access.is_valid(each[0])]:
            self._running.pop(upload).reschedule(0)

    async def get_object(self, key: str, token: str, start: int = 0) -> tuple[int, AsyncGenerator[bytes]]:
        """Size of a state or piece, and its chunks from ``start``. Raises :class:`Refused`, or :class:`NotFound` if it is missing or damaged."""
        if (piece := piece_in(key)) is None:
            session, sha256 = _object_in(key)
            if not self._access.may_read(session, token):
                raise Refused(f"the token is not valid for states of session {session} here")
            data = await asyncio.to_thread(self._find, session, sha256)
        else:
            check_piece_token(self.secret, token, piece.sha256)
            if piece.size_bytes > _PIECE_BYTES_MOST:
                raise Refused(f"{key}: expected a piece of at most {_PIECE_BYTES_MOST} bytes")
            data = await asyncio.to_thread(self._find_piece, piece)
        if data is None:
            raise NotFound(f"{key} is not stored here")
        return len(data), self._chunks(data, start)

    def _find(self, session: SessionId, sha256: Sha256) -> bytes | None:
        """Read a replica held for a peer, one of this PNode's own snapshots (its VNodes may have moved), or a retained input tensor."""
        for read in (self._home.peer_snapshot, self._home.snapshot, self._home.retained):
            if (data := read(session, sha256)) is not None:
                return data
        return None

    def _find_piece(self, piece: Piece) -> bytes | None:
        with suppress(OSError):
            return self._home.weights.read(piece)
        return None

    async def _chunks(self, data: bytes, begin: int) -> AsyncGenerator[bytes]:
        step = min(self._limits.object_chunk_bytes, self._pacer.piece_bytes)
        for start in range(begin, len(data), step):
            chunk = data[start : start + step]
            await self._pacer.take(len(chunk))
            yield chunk

    async def signed_object(self, key: str, token: str) -> tuple[int, str] | None:
        return None

    async def put_object(self, key: str, token: str, chunks: AsyncIterator[bytes]) -> None:
        """Store a gradient shard or a replica of another PNode's state. Raises :class:`Refused` for what the session's owner has not
        granted, :class:`CorruptObject` if the hash is not the sha256 in ``key``, and :class:`Unavailable` if the home has no room."""
        session, sha256 = _object_in(key)
        grant = self._access.begin(session, sha256, token)
        if expired := self._access.take_expired(session):
            with suppress(OSError):  # They are deleted with the session's other files.
                await asyncio.to_thread(self._home.delete_peer_snapshots, session, expired)
        slots = self._slots.setdefault((session, grant.sender, grant.step), asyncio.Semaphore(_UPLOADS_PER_SENDER))
        try:
            async with asyncio.timeout(None) as abort:
                self._abort_obsolete((grant, sha256))
                self._running[grant, sha256] = abort
                try:
                    async with slots:
                        await self._receive(key, grant, chunks)
                finally:
                    if self._running.get((grant, sha256)) is abort:
                        del self._running[grant, sha256]
        except TimeoutError:
            raise Refused(f"{key}: its grant has expired, or a newer upload has replaced this one") from None

    async def _receive(self, key: str, grant: Grant, chunks: AsyncIterator[bytes]) -> None:
        """Write an upload to this PNode's disk chunk by chunk, so that only one is in memory, and verify its hash. Each chunk is checked
        against the grant and the disk limit before it is written, whatever size the sender has announced."""
        session, sha256 = _object_in(key)
        digest, size = hashlib.sha256(), 0

        async def on_disk[T](work: Callable[..., T], *arguments: Any) -> T:
            running = asyncio.ensure_future(asyncio.to_thread(work, *arguments))
            try:
                return await asyncio.shield(running)
            except OSError as error:
                raise Unavailable(f"{key} cannot be stored here: {error}") from error
            except asyncio.CancelledError:  # The file can only be deleted when the thread has finished with it.
                await asyncio.gather(running, return_exceptions=True)
                raise

        def append(file: Writable, chunk: bytes) -> None:
            digest.update(chunk)
            file.write(chunk)

        writing = ExitStack()
        try:
            file = await on_disk(lambda: writing.enter_context(self._home.write_peer_snapshot(session, sha256)))
            async for chunk in chunks:
                size += len(chunk)
                if size > self._limits.object_bytes:
                    raise InvalidData(f"{key} has more than {self._limits.object_bytes} bytes, which is the limit")
                self._access.count(grant, sha256, size)
                await self._down.take(len(chunk))
                await on_disk(append, file, chunk)
            if digest.hexdigest() != sha256:
                raise CorruptObject(f"{key}: the hash of its {size} bytes is wrong")
        except BaseException as error:
            with suppress(OSError):  # A full disk fails again when the file is closed.
                await asyncio.to_thread(writing.__exit__, type(error), error, error.__traceback__)
            raise
        await on_disk(writing.close)


def _object_in(key: str) -> tuple[SessionId, Sha256]:
    """Returns the session and the hash that a key names. Raises :class:`Refused` for any other key."""
    match = _OBJECT.fullmatch(key)
    if match is None:
        raise Refused(f"{key!r} is not the state of a session, and a PNode stores nothing else")
    return SessionId(match[1]), Sha256(match[2])


class WithholdingSnapshotStore(SnapshotStore):
    """Snapshot store of a PNode that misbehaves on purpose: it accepts snapshots, but never returns any."""

    def _find(self, session: SessionId, sha256: Sha256) -> None:
        return None

    def _find_piece(self, piece: Piece) -> None:
        return None
