"""Moves a PNode's examples, states and tensors between its memory, its home, the orchestrator and other PNodes."""

from __future__ import annotations

import asyncio
import concurrent.futures
import hashlib
import logging
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial

from dcnr.base.limits import Limits
from dcnr.base.platform.durable import Content, pieces
from dcnr.errors import CorruptObject, DCNRError, NotFound, Refused, Unreachable
from dcnr.ids import PeerId, SessionId, Sha256
from dcnr.protocol.machine import (
    Delete,
    Discard,
    Download,
    Downloaded,
    Event,
    Fetch,
    Fetched,
    FetchRetained,
    GetPiece,
    InstallWeights,
    Keep,
    Kept,
    Obtain,
    ReserveWeights,
    TensorRef,
    TransferFailed,
    Upload,
    Uploaded,
    WeightsReserved,
)
from dcnr.protocol.messages import InlineTensor, RowsRef
from dcnr.protocol.session.pieces import Piece
from dcnr.runtime.driver.ports import Home, ObjectTransfer, PieceReader
from dcnr.runtime.driver.prefetch import RowPrefetcher
from dcnr.runtime.driver.retaining import Retainer
from dcnr.runtime.driver.tensors import CountedTable, trimmed_to

logger = logging.getLogger(__name__)
_WEIGHT_DOWNLOADS_MOST = 4
"""Objects for the weight cache that are downloaded from one peer at a time. Each is in memory until it is written."""

TransferEffect = Download | Obtain | Keep | Upload | Fetch | FetchRetained | ReserveWeights | GetPiece | InstallWeights


@dataclass(eq=False, repr=False)
class Transfers:
    """Performs a PNode's transfer effects, and posts an event with the outcome of each one that has an id. Call it on the loop's thread."""

    home: Home
    service: ObjectTransfer | None
    """The client of the data service; ``None`` for a role with inline tensors only."""
    return_memory: Callable[[], None] | None
    """Runs when a session ends, and after downloads of weights."""
    table: CountedTable
    limits: Limits
    post: Callable[[Event], None]
    get_piece: PieceReader | None = None

    def __post_init__(self) -> None:
        # One thread keeps writes in order.
        self._thread = concurrent.futures.ThreadPoolExecutor(1, "snapshots")
        self._weight_downloads = defaultdict[PeerId, asyncio.Semaphore](
            lambda: asyncio.Semaphore(_WEIGHT_DOWNLOADS_MOST)
        )
        self._prefetcher = RowPrefetcher(self.table, self.limits)
        self.retainer = Retainer(self.home, self.table)
        self.stoppable: dict[int, asyncio.Task[None]] = {}
        """Running ``Upload``, ``Obtain`` and ``GetPiece`` tasks, which can be canceled, by the id of their effect."""

    def stop(self) -> None:
        """Stop the writer threads. Call it when no tensor is used any more."""
        self._thread.shutdown(wait=True, cancel_futures=True)
        self.retainer.stop()

    def _in_order[T](self, work: Callable[..., T], *arguments: object) -> asyncio.Future[T]:
        return asyncio.get_running_loop().run_in_executor(self._thread, work, *arguments)

    async def _delete(self, what: str, work: Callable[..., None], *arguments: object) -> None:
        """Runs a deletion in the home folder. A failure is only logged, because nothing waits for it."""
        try:
            await self._in_order(work, *arguments)
        except OSError as error:
            logger.warning("%s could not be deleted: %s", what, error)

    async def perform(self, effect: TransferEffect) -> None:
        try:
            event = await self._outcome(effect)
        except (DCNRError, OSError) as error:
            # A refusal may come from a relay or a rate limit, and so proves no more than a closed port.
            unreachable = isinstance(error, Unreachable | Refused)
            reason_code = error.reason_code if isinstance(error, DCNRError) else ""
            event = TransferFailed(id=effect.id, reason=str(error), reason_code=reason_code, unreachable=unreachable)
        self.stoppable.pop(effect.id, None)
        self.post(event)

    async def _outcome(self, effect: TransferEffect) -> Event:
        match effect:
            case Download():
                return await self._download(effect)
            case Obtain():
                async with self._weight_downloads[effect.peer] if effect.cached else nullcontext():
                    return await self._obtain(effect)
            case ReserveWeights(id=id, wanted=wanted, keep=keep, packed=packed):
                objects, problem, code = await self._in_order(self.home.weights.reserve, wanted, keep, packed)
                replaced = await self._in_order(self.home.weights.replaced)
                return WeightsReserved(id=id, objects=objects, replaced=replaced, problem=problem, reason_code=code)
            case GetPiece():
                return await self._piece(effect)
            case InstallWeights(id=id, sha256=sha256):
                await self._in_order(self.home.weights.install, sha256)
                return Kept(id=id, sha256=sha256, size_bytes=0)
            case Keep():
                sha256, size_bytes = await self._in_order(self._keep, effect)
                return Kept(id=effect.id, sha256=sha256, size_bytes=size_bytes)
            case Upload():
                await self._upload(effect)
                return Uploaded(id=effect.id)
            case Fetch(id=id, peer=peer, ref=RowsRef() as rows, order=order):
                return Fetched(id=id, tensors=await self._prefetcher.rows(self._remote, peer, rows, order))
            case FetchRetained():
                return Fetched(id=effect.id, tensors=await self._retained(effect))
        raise AssertionError(f"unknown effect {effect!r:.500}")

    @property
    def _remote(self) -> ObjectTransfer:
        assert self.service is not None
        return self.service

    # --- states --------------------------------------------------------------------------------------------

    async def _download(self, effect: Download) -> Event:
        data = await asyncio.to_thread(self._read_local, effect.session, effect.sha256)
        local = data is not None
        if data is None:
            data = await self._get(effect)
            if effect.cached:
                with suppress(OSError):  # The caller only needs the bytes, and the next scan reports a full disk.
                    await self._in_order(self.home.weights.keep, effect.sha256, data)
        return Downloaded(id=effect.id, handle=self.table.put(data), local=local)

    async def _obtain(self, effect: Obtain) -> Event:
        home, session = self.home, effect.session
        find = home.weights.verified if effect.cached else partial(self._read_local, session)
        keep = home.weights.keep if effect.cached else partial(home.keep_snapshot, session)
        # In the thread that also deletes objects, so that one that is found here stays.
        if (kept := await self._in_order(find, effect.sha256)) is None:
            data = await self._get(effect)
            if not effect.cached and 0 < effect.size_bytes < len(data):  # An audited contributor has named the size.
                raise CorruptObject(f"object {effect.sha256[:12]} has {len(data)} bytes, expected {effect.size_bytes}")
            kept = await self._in_order(keep, effect.sha256, data)
            del data
            if effect.cached and self.return_memory is not None:
                await self._in_order(self.return_memory)
        path = kept if isinstance(kept, str) else ""
        return Kept(id=effect.id, sha256=effect.sha256, size_bytes=effect.size_bytes, path=path)

    async def _piece(self, effect: GetPiece) -> Event:
        assert self.get_piece is not None
        piece = Piece(sha256=effect.sha256, offset=effect.offset, size_bytes=effect.size_bytes)
        data = await self.get_piece(effect.peer, piece, effect.digest, effect.token, effect.address)
        await self._in_order(self.home.weights.write, piece, data)
        return Kept(id=effect.id, sha256=effect.sha256, size_bytes=effect.size_bytes)

    async def _get(self, effect: Download | Obtain) -> bytes:
        return await self._remote.get_object(effect.peer, effect.session, effect.sha256, effect.token, effect.address)

    def _read_local(self, session: SessionId, sha256: Sha256) -> bytes | None:
        data = self.home.snapshot(session, sha256) or self.home.cached(sha256)
        return self.home.peer_snapshot(session, sha256) if data is None else data

    def _keep(self, effect: Keep) -> tuple[Sha256, int]:
        try:
            data: Content = self.table.get(effect.handle)
        finally:
            self.table.release(effect.handle)
        digest = hashlib.sha256()
        for piece in pieces(data):
            digest.update(piece)
        sha256 = Sha256(digest.hexdigest())
        self.home.keep_snapshot(effect.session, sha256, data)
        return sha256, len(data)

    async def _upload(self, effect: Upload) -> None:
        file = None
        try:
            file = await asyncio.to_thread(self.home.open_snapshot, effect.session, effect.sha256)
            data: Content | None = file
            if data is None:  # It may be a tensor.
                data = await self.retainer.read(effect.session, effect.sha256)
            if data is None:  # An auditor may have received the audited shard as its reducer.
                data = await asyncio.to_thread(self.home.peer_snapshot, effect.session, effect.sha256)
            if data is None:
                raise CorruptObject(f"the object {effect.sha256} is missing")
            await self._remote.put_object(
                effect.peer, effect.session, effect.sha256, effect.token, data, effect.address
            )
        finally:
            if file is not None:
                file.close()

    def stop_transfer(self, id: int) -> None:
        transfer = self.stoppable.pop(id, None)
        if transfer is not None:
            transfer.cancel()
            self.post(TransferFailed(id=id, reason="the upload is not needed any more"))

    async def discard(self, effect: Discard) -> None:
        discard = self.home.discard_peer_snapshots if effect.guarded else self.home.discard_snapshots
        await self._delete(f"snapshots of session {effect.session}", discard, effect.session, frozenset(effect.keep))
        if not effect.keep and not effect.guarded and self.return_memory is not None:
            await self._in_order(self.return_memory)

    async def delete(self, effect: Delete) -> None:
        what = f"objects of session {effect.session}"
        await self._delete(what, self.home.delete, effect.session, effect.objects, effect.own)

    async def scan(self) -> None:
        """Scan the home and post the result. It uses another thread, so that it does not wait behind writes of large states."""
        self.post(await asyncio.to_thread(self.home.scan))

    async def evict(self, objects: Sequence[Sha256]) -> None:
        await self._delete("cached objects", self.home.evict, objects)

    # --- tensors -------------------------------------------------------------------------------------------

    def _tensor(self, ref: InlineTensor | TensorRef, data: bytes) -> TensorRef:
        """Copy bytes into a new tensor in the table. Raises ``ValueError`` if they do not have the size of the tensor."""
        backend = self.table.backend
        tensor = backend.empty(ref.shape, ref.dtype)
        backend.view(tensor)[:] = data
        return TensorRef(handle=self.table.put(tensor), shape=ref.shape, dtype=ref.dtype)

    def fetch_inline(self, id: int, values: tuple[InlineTensor, ...]) -> None:
        try:
            tensors = tuple(self._tensor(value, value.data) for value in values)
        except (ValueError, TypeError, KeyError, RuntimeError) as error:
            self.post(TransferFailed(id=id, reason=f"malformed inline tensor: {error}"))
        else:
            self.post(Fetched(id=id, tensors=tensors))

    async def _retained(self, effect: FetchRetained) -> tuple[TensorRef, ...]:
        retained: list[TensorRef] = []
        try:
            for ref in effect.tensors:
                data = await self._read_retained(effect, Sha256(ref.digest or ""))
                sized = trimmed_to(ref, len(data)) if effect.trimmed else ref
                retained.append(replace(self._tensor(sized, data), digest=ref.digest))
        except (DCNRError, OSError, ValueError) as error:
            for tensor in retained:
                self.table.release(tensor.handle)
            if isinstance(error, DCNRError):
                raise
            raise NotFound(str(error)) from error
        return tuple(retained)

    async def _read_retained(self, effect: FetchRetained, sha256: Sha256) -> bytes:
        if effect.peer:
            return await self._remote.get_object(effect.peer, effect.session, sha256, effect.token, effect.address)
        data = await self.retainer.read(effect.session, sha256)
        if data is None:
            raise NotFound(f"tensor {sha256} is not stored here: the disk is full or too slow")
        return data
