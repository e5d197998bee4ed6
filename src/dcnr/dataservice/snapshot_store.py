"""The snapshot store of a PNode: holds replicas of other PNodes' peer snapshots, so that losing one PNode loses no state. It also serves
pieces of the PNode's weight cache."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import re
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import AbstractContextManager, suppress
from typing import Any, BinaryIO, TypeVar

from dcnr.config import Limits
from dcnr.dataservice.pacer import Pacer
from dcnr.errors import CorruptObject, InvalidData, NotFound, Refused, Unavailable
from dcnr.ids import SessionId, Sha256
from dcnr.runtime.ports import Home
from dcnr.session.pieces import Piece, check_piece_token, piece_in

_OBJECT = re.compile(r"sessions/([A-Za-z0-9_-]+)/objects/([0-9a-f]{64})\.safetensors")

_TOKENS = 2
_PIECE_BYTES_MOST = 32 << 20
"""Largest piece that is served, because each request holds its piece in memory."""
T = TypeVar("T")


class SnapshotStore:
    """Serves and accepts peer snapshots in a PNode's home, for admitted sessions. Implements :class:`dcnr.runtime.ports.ObjectService`."""

    def __init__(self, home: Home, limits: Limits, pacer: Pacer | None = None, down: Pacer | None = None) -> None:
        """``pacer`` limits the rate at which peers read from this PNode, ``down`` the rate at which they write to it."""
        self._home = home
        self.secret = secrets.token_bytes(32)
        """Key of the tokens for pieces of the weight cache, which the PNode tells its orchestrators."""
        self._pacer = pacer or Pacer()
        self._down = down or Pacer()
        self._limits = limits
        self._tokens: dict[SessionId, tuple[str, ...]] = {}
        self._uploads = asyncio.Semaphore(limits.snapshot_store_uploads)

    def admit(self, session: SessionId, token: str) -> None:
        """Let ``token`` access a session's snapshots here; '' = revoke all. The previous token stays valid, for use after a takeover."""
        before = self._tokens.pop(session, ())
        if token:
            self._tokens[session] = (*(t for t in before if t != token), token)[-_TOKENS:]

    async def get_object(self, key: str, token: str, start: int = 0) -> tuple[int, AsyncGenerator[bytes, None]]:
        """Size of a state or piece, and its chunks from ``start``. Raises :class:`Refused`, or :class:`NotFound` if it is missing or damaged."""
        if (piece := piece_in(key)) is None:
            data = await asyncio.to_thread(self._find, *self._allowed(key, token))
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

    async def _chunks(self, data: bytes, begin: int) -> AsyncGenerator[bytes, None]:
        step = min(self._limits.object_chunk_bytes, self._pacer.piece_bytes)
        for start in range(begin, len(data), step):
            chunk = data[start : start + step]
            await self._pacer.take(len(chunk))
            yield chunk

    async def signed_object(self, key: str, token: str) -> tuple[int, str] | None:
        return None

    async def put_object(self, key: str, token: str, chunks: AsyncIterator[bytes]) -> None:
        """Store a replica of another PNode's snapshot. Raises :class:`Refused`, :class:`CorruptObject` if the hash is not the sha256 in
        ``key``, and :class:`Unavailable` if the disk cannot be written."""
        async with self._uploads:
            await self._receive(key, token, chunks)

    async def _receive(self, key: str, token: str, chunks: AsyncIterator[bytes]) -> None:
        """Write an uploaded peer snapshot to this PNode's disk chunk by chunk, so that only one is in memory, and verify its hash."""
        session, sha256 = self._allowed(key, token)
        digest, size = hashlib.sha256(), 0

        async def on_disk(work: Callable[..., T], *arguments: Any) -> T:
            try:
                return await asyncio.to_thread(work, *arguments)
            except OSError as error:
                raise Unavailable(f"{key} cannot be stored here: {error}") from error

        def append(chunk: bytes) -> None:
            digest.update(chunk)
            file.write(chunk)

        def begin() -> tuple[AbstractContextManager[BinaryIO], BinaryIO]:
            writing = self._home.write_peer_snapshot(session, sha256)
            return writing, writing.__enter__()

        writing, file = await on_disk(begin)
        try:
            async for chunk in chunks:
                size += len(chunk)
                if size > self._limits.object_bytes:
                    raise InvalidData(f"{key} has more than {self._limits.object_bytes} bytes, which is the limit")
                await self._down.take(len(chunk))
                await on_disk(append, chunk)
            if digest.hexdigest() != sha256:
                raise CorruptObject(f"{key}: the hash of its {size} bytes is wrong")
        except BaseException as error:
            with suppress(OSError):  # A full disk fails again when the file is closed.
                await asyncio.to_thread(writing.__exit__, type(error), error, error.__traceback__)
            raise
        await on_disk(writing.__exit__, None, None, None)

    def _allowed(self, key: str, token: str) -> tuple[SessionId, Sha256]:
        match = _OBJECT.fullmatch(key)
        if match is None:
            raise Refused(f"{key!r} is not the state of a session, and a PNode stores nothing else")
        session = SessionId(match[1])
        if not any(hmac.compare_digest(known.encode(), token.encode()) for known in self._tokens.get(session, ())):
            raise Refused(f"the token is not valid for states of session {session} here")
        return session, Sha256(match[2])


class WithholdingSnapshotStore(SnapshotStore):
    """Snapshot store of a PNode that misbehaves on purpose: it accepts snapshots, but never returns any."""

    def _find(self, session: SessionId, sha256: Sha256) -> None:
        return None

    def _find_piece(self, piece: Piece) -> None:
        return None
