"""Performs the effects of an orchestrator on its store. An event tells the result of each."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from itertools import batched

from dcnr.base.limits import Limits
from dcnr.errors import AlreadyExists, CorruptObject, DCNRError, NotFound, Refused, StoreError, StoreFull
from dcnr.ids import Sha256
from dcnr.model.state_format import HEADER_BYTES_MOST, weights_only
from dcnr.protocol.machine import (
    Event,
    HintWritten,
    PiecesHashed,
    StoreCheck,
    StoreChecked,
    StoreCopy,
    StoreCreate,
    StoreCreated,
    StoreDeleteDataset,
    StoredWeights,
    StoreFailed,
    StoreGet,
    StoreGot,
    StoreHashPieces,
    StoreList,
    StoreListed,
    StoreMeasure,
    StoreMeasured,
    StoreRequest,
    StoreTaken,
    StoreWeights,
)
from dcnr.protocol.session.pieces import cut
from dcnr.protocol.session.release import weights_key
from dcnr.runtime.driver.ports import Store

logger = logging.getLogger(__name__)


class StoreEffects:
    def __init__(self, store: Store, limits: Limits, post: Callable[[Event], None]) -> None:
        self._store = store
        self._limits = limits
        self._post = post
        self._hints: dict[str, bytes] = {}
        """The newest value to write for each lease or log head pointer whose write to the store is in progress, by key."""

    async def ask(self, effect: StoreRequest) -> None:
        try:
            event = await self._outcome(effect)
        except StoreError as error:
            event = StoreFailed(id=effect.id, reason=str(error), is_full=isinstance(error, StoreFull))
        self._post(event)

    async def _outcome(self, effect: StoreRequest) -> Event:
        id = effect.id
        match effect:
            case StoreCreate(key=key, data=data):
                try:
                    await self._store.create(key, data)
                except AlreadyExists:
                    return await self._taken(id, key)
                return StoreCreated(id=id)
            case StoreGet(key=key):
                try:
                    return StoreGot(id=id, data=await self._store.get(key))
                except NotFound:
                    return StoreGot(id=id, data=None)
            case StoreList(prefix=prefix):
                return StoreListed(id=id, keys=tuple(await self._store.list(prefix)))
            case StoreMeasure(keys=keys):
                return StoreMeasured(id=id, size_bytes=await self._measure(keys))
            case StoreCheck(keys=keys):
                return StoreChecked(id=id, damaged=await _damaged(self._check, ((key,) for key in keys)))
            case StoreCopy(pairs=pairs):
                return StoreChecked(id=id, damaged=await _damaged(self._copy, pairs))
            case StoreHashPieces():
                try:
                    return PiecesHashed(id=id, digests=await self._hash_pieces(effect))
                except (NotFound, CorruptObject):
                    return PiecesHashed(id=id, digests=())
            case StoreWeights(source=source):
                try:
                    sha256, size = await self._copy_weights(source)
                except (NotFound, CorruptObject) as error:
                    return StoredWeights(id=id, sha256=Sha256(""), size_bytes=0, damaged=str(error))
                return StoredWeights(id=id, sha256=sha256, size_bytes=size)

    async def _taken(self, id: int, key: str) -> Event:
        try:
            return StoreTaken(id=id, data=await self._store.get(key))
        except StoreError as error:
            return StoreFailed(id=id, reason=f"{key} exists and cannot be read: {error}")

    async def _measure(self, keys: Sequence[str]) -> int:
        async def size_of(key: str) -> int:
            try:
                return await self._store.size(key)
            except NotFound:
                return 0

        size_bytes = 0
        for batch in batched(keys, self._limits.log_reads, strict=False):
            size_bytes += sum(await asyncio.gather(*map(size_of, batch)))
        return size_bytes

    async def _check(self, key: str) -> None:
        actual = await self._store.sha256(key)
        if actual != _hash_in(key):
            raise CorruptObject(f"the hash of its bytes is {actual}")

    async def _copy(self, source: str, target: str) -> None:
        with contextlib.suppress(AlreadyExists):  # It has the same bytes, because its name is the hash.
            await self._store.create_from(target, self._pieces(source), _hash_in(target))

    async def _copy_weights(self, source: str) -> tuple[Sha256, int]:
        """Copy the weights out of a state object, and return hash and size of the copy. It reads twice, because the hash names the copy."""
        try:
            opening, start = weights_only(await self._store.get(source, 0, HEADER_BYTES_MOST))
        except ValueError as error:
            raise CorruptObject(f"{source} is not a state object: {error}") from error
        whole, weights, size = hashlib.sha256(), hashlib.sha256(opening), 0

        def hashed(piece: bytes) -> None:
            whole.update(piece)
            weights.update(memoryview(piece)[max(start - size, 0) :])

        async for piece in self._pieces(source):
            await asyncio.to_thread(hashed, piece)
            size += len(piece)
        if whole.hexdigest() != _hash_in(source):
            raise CorruptObject(f"{source} is damaged: the hash of its bytes is {whole.hexdigest()}")

        async def copy() -> AsyncGenerator[bytes]:
            yield opening
            async for piece in self._pieces(source, start):
                yield piece

        sha256 = Sha256(weights.hexdigest())
        with contextlib.suppress(AlreadyExists):
            await self._store.create_from(weights_key(sha256), copy(), sha256)
        return sha256, len(opening) + size - start

    async def _hash_pieces(self, effect: StoreHashPieces) -> tuple[Sha256, ...]:
        key, whole, digests = weights_key(effect.sha256), hashlib.sha256(), []
        for piece in cut(effect.sha256, effect.size_bytes, effect.piece_bytes):
            data = await self._store.get(key, piece.offset, piece.size_bytes)
            own, _ = await asyncio.gather(
                asyncio.to_thread(hashlib.sha256, data), asyncio.to_thread(whole.update, data)
            )
            digests.append(Sha256(own.hexdigest()))
        if whole.hexdigest() != effect.sha256:
            raise CorruptObject(f"{key} is damaged")
        return tuple(digests)

    async def _pieces(self, key: str, start: int = 0) -> AsyncGenerator[bytes]:
        while piece := await self._store.get(key, start, self._limits.chunk_bytes):
            yield piece
            start += len(piece)

    async def delete(self, keys: Iterable[str]) -> None:
        for key in keys:
            try:
                await self._store.delete(key)
            except StoreError as error:
                logger.warning("%s could not be deleted: %s", key, error)

    async def delete_dataset(self, effect: StoreDeleteDataset, delete: Callable[[str], Awaitable[object]]) -> None:
        event: Event = StoreChecked(id=effect.id, damaged={})
        try:
            with contextlib.suppress(NotFound):
                await delete(effect.dataset)
        except Refused as error:
            event = StoreChecked(id=effect.id, damaged={effect.dataset: str(error)})
        except DCNRError as error:
            event = StoreFailed(id=effect.id, reason=str(error))
        self._post(event)

    async def hint(self, key: str, data: bytes, *, reported: bool = False) -> None:
        """Overwrite a lease or other advisory object. Writes are coalesced: one per key at a time, and only the newest waiting value."""
        under_way = key in self._hints
        self._hints[key] = data
        if under_way:
            return
        written: bytes | None = None
        while (data := self._hints[key]) is not written:
            written, reason = data, ""
            try:
                await self._store.put_hint(key, data)
            except StoreError as error:
                logger.info("hint %s could not be written: %s", key, error)
                reason = str(error)
            if reported:
                self._post(HintWritten(reason=reason))
        del self._hints[key]


async def _damaged(act: Callable[..., Awaitable[None]], objects: Iterable[tuple[str, ...]]) -> dict[str, str]:
    """Call ``act`` for each object. Returns what is wrong with those that are missing or corrupt."""
    damaged: dict[str, str] = {}
    for names in objects:
        try:
            await act(*names)
        except NotFound:
            damaged[names[0]] = "missing"
        except CorruptObject as error:
            damaged[names[0]] = str(error)
    return damaged


def _hash_in(key: str) -> Sha256:
    """The hash that an object's name contains."""
    return Sha256(key.rsplit("/", 1)[-1].split(".", 1)[0])
