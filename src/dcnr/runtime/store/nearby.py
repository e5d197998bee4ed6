"""Lets a PNode use the folder of its network's store directly, because both are on one machine.

States then do not pass through an orchestrator, which would receive, hash and write each of them. The orchestrator still reads a
checkpoint back before it counts. If the folder does not take or have an object, the data service is asked, which tells users
what is wrong with the store and replaces damaged objects.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from pathlib import Path

from dcnr.base.limits import Limits
from dcnr.base.platform import files
from dcnr.base.platform.durable import Content, open_file
from dcnr.errors import AlreadyExists, DCNRError, UsageError
from dcnr.ids import PeerId, SessionId, Sha256, sha256_of
from dcnr.protocol.machine import TensorRef
from dcnr.protocol.messages import RowsRef
from dcnr.protocol.session.lineage import IDENTITY_KEY
from dcnr.protocol.session.log import object_key, record_key
from dcnr.protocol.session.pieces import Piece
from dcnr.protocol.session.release import weights_key
from dcnr.runtime.driver.ports import ObjectTransfer, PieceReader
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.store.opening import folder_of

logger = logging.getLogger(__name__)
_WRITES = 4
"""Most VNode states that a PNode writes concurrently into the folder of a store on its own machine."""


def open_nearby(url: str) -> FolderStore:
    """Open the folder store of an orchestrator on this machine. Raises :class:`UsageError`, and the errors of :class:`FolderStore`."""
    if "://" in url and not url.startswith("file://"):
        raise UsageError(
            f"--store {url}: a PNode can only use a folder on its machine; leave --store out, and states pass through the orchestrator"
        )
    folder = folder_of(url)
    if not (folder / IDENTITY_KEY).is_file():
        raise UsageError(f"--store {url}: there is no store in this folder; give the one that the orchestrator uses")
    return FolderStore(folder)


def with_copied_pieces(download: PieceReader, standby_home: Path) -> PieceReader:
    """Returns a reader of pieces of weights that does not ``download`` what the standby with this home has, also in unfinished files."""

    def read(piece: Piece, digest: Sha256) -> bytes | None:
        whole = standby_home / "store" / weights_key(piece.sha256)
        for path in (*standby_home.glob(f"downloads/*/{whole.name}"), whole):
            with suppress(OSError), open_file(path) as file:
                file.seek(piece.offset)
                if sha256_of(data := file.read(piece.size_bytes)) == digest:
                    return data
        return None

    async def get_piece(peer: PeerId, piece: Piece, digest: Sha256, token: str, address: str) -> bytes:
        return await asyncio.to_thread(read, piece, digest) or await download(peer, piece, digest, token, address)

    return get_piece


class NearbyTransfer:
    """An :class:`~dcnr.runtime.driver.ports.ObjectTransfer` that uses the store's folder directly, and falls back to the data service."""

    def __init__(self, service: ObjectTransfer, store: FolderStore, limits: Limits) -> None:
        self._service = service
        self._store = store
        self._limits = limits
        self._writing = asyncio.Semaphore(_WRITES)
        self._warned: set[str] = set()
        """Reasons for a fallback to the data service that were logged already."""

    async def rows(self, peer: PeerId, ref: RowsRef) -> tuple[TensorRef, ...]:
        return await self._service.rows(peer, ref)

    async def get_object(
        self, peer: PeerId, session: SessionId, sha256: Sha256, token: str, address: str = ""
    ) -> bytes:
        if not address:
            for key in (object_key(session, sha256), weights_key(sha256)):
                with suppress(DCNRError):
                    data = await self._store.get(key)
                    if (await asyncio.to_thread(hashlib.sha256, data)).hexdigest() == sha256:
                        return data
        return await self._service.get_object(peer, session, sha256, token, address)

    async def get_dataset_object(self, key: str, token: str = "", peer: PeerId | None = None) -> bytes:
        return await self._service.get_dataset_object(key, token, peer)

    async def put_object(
        self, peer: PeerId, session: SessionId, sha256: Sha256, token: str, data: Content, address: str = ""
    ) -> None:
        if address or not await self._put(session, sha256, data):
            await self._service.put_object(peer, session, sha256, token, data, address)

    async def _put(self, session: SessionId, sha256: Sha256, data: Content) -> bool:
        """Write an object into the folder. Returns whether the store has it afterwards, with the right bytes."""
        key = object_key(session, sha256)
        async with self._writing:
            if obstacle := await asyncio.to_thread(self._obstacle, session):
                if obstacle not in self._warned:
                    self._warned.add(obstacle)
                    logger.warning("states pass through the orchestrator instead of %s, %s", self._store.root, obstacle)
                return False
            try:
                async with aclosing(self._pieces(data)) as pieces:
                    await self._store.create_from(key, pieces, sha256)
            except AlreadyExists:
                return await self._has(key, sha256)
            except DCNRError:
                return False
        return True

    def _obstacle(self, session: SessionId) -> str:
        """Returns why the session's states must not be written here, or ''. A user other than the orchestrator's could create folders into
        which the orchestrator cannot write."""
        try:
            own = files.is_own(self._store.root / record_key(session))
        except OSError:
            return "which is not the store of their session"
        return "" if own else "because the orchestrator belongs to another user"

    async def _has(self, key: str, sha256: Sha256) -> bool:
        try:
            return await self._store.sha256(key) == sha256
        except DCNRError:
            return False

    async def _pieces(self, data: Content) -> AsyncGenerator[bytes]:
        size = self._limits.chunk_bytes
        for start in range(0, len(data), size):
            yield await asyncio.to_thread(data.__getitem__, slice(start, start + size))
