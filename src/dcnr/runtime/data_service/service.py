"""The data service of an orchestrator: serves datasets, examples ("rows") and state objects from a store, independent of the transport.

PNodes need no store access, only a token for one session's objects or one dataset's rows (:mod:`dcnr.protocol.session.tokens`). In a community,
the server also has each call authorized by its caller's standing (:meth:`DataService.authorize`). The hash of every
content-addressed object is verified. A shard is read and hashed whole at first use, and then in pages through a small cache. State objects,
which may be larger than an orchestrator's memory, are streamed in chunks.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
import sys
from collections import OrderedDict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass

import numpy as np

from dcnr.base.limits import LIMITS, Limits
from dcnr.community.membership.callers import Caller
from dcnr.community.trust.evidence import PREFIX, description_key
from dcnr.community.trust.read_requests import rows_key
from dcnr.errors import AlreadyExists, CorruptObject, InvalidData, NotFound, Refused, StoreUnavailable, WireError
from dcnr.ids import SessionId, Sha256, is_sha256, sha256_of
from dcnr.model.recipe.dataset import (
    DELETED,
    ITEM_BYTES,
    TEXT_DTYPES,
    Manifest,
    manifest_key,
    public_key,
    shard_key,
    tokenizer_key,
)
from dcnr.protocol.machine import Event, ObjectRefused
from dcnr.protocol.messages import RowsRef
from dcnr.protocol.session import tokens
from dcnr.protocol.session.pieces import piece_in
from dcnr.protocol.session.release import UPLOAD, weights_key
from dcnr.runtime.data_service.access import AskMachine, check_read
from dcnr.runtime.data_service.rows import RowReader, check, damaged
from dcnr.runtime.driver.ports import ColumnData, Store, Tables

_MANIFEST_S = 60.0
"""Time after which a manifest is read again, because another orchestrator may have deleted its dataset, whose rows are cached here."""
MANIFESTS_KEPT = 64
SHARDS_SEEN = 50_000
"""Capacity of the cache of verified shards: more than a manifest can name."""
SHARDS_AT_ONCE = 32
"""Shards that are checked concurrently, because a bucket takes some 10 ms for each."""
_TOKEN_DTYPES = (*TEXT_DTYPES, "int64")
_TOKEN_BYTES_MOST = max(ITEM_BYTES[dtype] for dtype in _TOKEN_DTYPES)
_ADDED = "datasets/added/"
_SESSION_OBJECT = re.compile(r"sessions/([A-Za-z0-9_-]+)/objects/([0-9a-f]{64})\.safetensors")
_SESSION_MANIFEST = re.compile(r"sessions/([A-Za-z0-9_-]+)/manifests/([0-9a-f]{64})\.json")
_EVIDENCE = re.compile(r"community/evidence/[0-9a-f]{64}/([0-9a-f]{64})\.(bin|json)")
_WEIGHTS = re.compile(r"releases/weights/([0-9a-f]{64})\.safetensors")
_DATASET_OBJECT = re.compile(r"datasets/shards/([0-9a-f]{64})\.(bin|json)")


@dataclass(eq=False, repr=False)
class DataService:
    """Serves datasets and state objects from a store, against tokens. Implements :class:`dcnr.runtime.driver.ports.DataService`.

    The objects ``datasets/added/<n>`` contain dataset ids in the order of their addition, so that a name resolves to the newest one.
    """

    store: Store
    secret: bytes
    clock: Callable[[], float]
    """Monotonic seconds. It and ``secret`` must be those with which tokens are created."""
    limits: Limits = LIMITS
    unfinished: Callable[[str], Awaitable[Sequence[str]]] | None = None
    """Returns the unfinished sessions that read a dataset; ``None`` = there are none."""
    tables: Tables | None = None
    """Reads remote tables; ``None`` = datasets with such tables are refused."""
    refused: Callable[[Event], None] = lambda event: None
    """Gets :class:`~dcnr.protocol.machine.ObjectRefused` for each bad upload."""
    ask: AskMachine | None = None
    """Passes a request to the orchestrator's state machine, which a community needs."""

    def __post_init__(self) -> None:
        self._reading = asyncio.Semaphore(2)
        """Bounds the number of shards that are read concurrently for verification."""
        self._repairing = asyncio.Lock()
        """Lock under which an upload rechecks and deletes a damaged store object, so that it never deletes another upload's repair."""
        self._changing = asyncio.Lock()
        """Serializes adding and deleting datasets, so that no shard is deleted while a manifest that names it is checked."""
        self._manifests: OrderedDict[str, tuple[Manifest, float]] = OrderedDict()
        """The recently used manifests, each with the time at which it was read."""
        self._rows = RowReader(self.store.get, self.tables, self.limits)
        self._verified: OrderedDict[Sha256, _TokenMaxima] = OrderedDict()
        """Dataset shards whose hash was verified, with their highest token ids, so that registering a dataset need not read them again."""

    # --- who may read --------------------------------------------------------------------------------------

    async def authorize(self, caller: Caller | None, key: str) -> bool:
        """Raises :class:`Refused` unless a caller may have an object now. Returns whether it is public."""
        if caller is None:
            return True
        assert self.ask is not None, "the data service of a community needs its state machine"
        if (piece := piece_in(key)) is not None:
            key = weights_key(piece.sha256)
        if not (match := _DATASET_OBJECT.fullmatch(key)):
            return await check_read(self.ask, caller, key)
        # A caller has mostly just read the manifest, which saves listing all datasets for each shard.
        if recent := _naming(match[1], {id: manifest for id, (manifest, _) in self._manifests.items()}):
            with suppress(Refused):
                return await check_read(self.ask, caller, key, recent)
        manifests = {id: Manifest.from_bytes(data) for id, data in await self.list_datasets()}
        return await check_read(self.ask, caller, key, _naming(match[1], manifests))

    # --- rows ----------------------------------------------------------------------------------------------

    async def rows(self, ref: RowsRef) -> list[ColumnData]:
        """Returns the examples that ``ref`` names: one column of shape [rows, ...] per name in ``ref.columns``, in that order.

        A name that the dataset lacks means its first column (:func:`~dcnr.model.recipe.dataset.input_column`); the session's creation checked
        that this is allowed. Raises :class:`Refused` for a wrong token, :class:`InvalidData` for rows that do not exist,
        :class:`CorruptObject` with the name of a damaged shard, :class:`NotFound` and :class:`StoreUnavailable`.
        """
        if not ref.token:
            raise Refused("this machine only gets the examples of the sessions in which it takes part")
        tokens.check(self.secret, ref.token, rows_key(ref.dataset), self.clock())
        return await self._rows.rows(await self._manifest(ref.dataset), ref)

    # --- objects -------------------------------------------------------------------------------------------

    async def get_object(self, key: str, token: str, start: int = 0) -> tuple[int, AsyncGenerator[bytes]]:
        """Returns size and chunks of a state object (with its session's token), or of a shard, tokenizer or release weights (no token).

        Raises :class:`CorruptObject` after the last chunk if the hash is wrong. With a ``start``, and for a piece of a release's weights
        (:mod:`dcnr.protocol.session.pieces`), only the reader can check it.
        """
        if (piece := piece_in(key)) is not None:
            return piece.size_bytes, self._rest(weights_key(piece.sha256), piece.offset + start, piece.end)
        sha256 = self._allowed(key, token, "read")
        return await self.store.size(key), self._rest(key, start) if start else self._chunks(key, sha256)

    async def signed_object(self, key: str, token: str) -> tuple[int, str] | None:
        """Returns the size and a presigned URL of an object, with the same token as :meth:`get_object`. The reader must check the hash.

        Uploads are never presigned, because bytes with a wrong hash must be refused before anyone can read them (ADR 0011). For a piece,
        the URL is that of its whole object.
        """
        if (piece := piece_in(key)) is not None:
            url = await self.store.signed_get(weights_key(piece.sha256), self.limits.signed_ttl_s)
            return None if url is None else (piece.size_bytes, url)
        self._allowed(key, token, "read")
        url = await self.store.signed_get(key, self.limits.signed_ttl_s)
        return None if url is None else (await self.store.size(key), url)

    async def put_object(self, key: str, token: str, chunks: AsyncIterator[bytes]) -> None:
        """Store an object, idempotently. An existing damaged object is replaced.

        Raises :class:`CorruptObject` if the hash is not the one in ``key``, :class:`InvalidData` or :class:`WireError` for a wrong size.
        """
        sha256 = self._allowed(key, token, "write")
        most = self.limits.shard_bytes if key.startswith("datasets/") else self.limits.object_bytes
        try:
            async with aclosing(_at_most(most, key, chunks)) as taken:
                await self._create_or_repair(key, sha256, taken)
        except (CorruptObject, InvalidData, WireError) as error:
            if match := _SESSION_OBJECT.fullmatch(key):
                session, peer = SessionId(match[1]), tokens.writer(token)
                self.refused(ObjectRefused(session=session, peer=peer, reason=str(error)))
            raise

    async def _create_or_repair(self, key: str, sha256: Sha256, chunks: AsyncIterator[bytes]) -> None:
        try:
            await self._verify(key, sha256)
        except NotFound:
            pass
        except CorruptObject:
            # The stored object is damaged, so nothing can be using it. Check it again inside the lock, because another
            # upload may have repaired it meanwhile, and that one must not be deleted.
            async with self._repairing:
                try:
                    async for _ in self._chunks(key, sha256):
                        pass
                except NotFound:
                    pass
                except CorruptObject:
                    await self.store.delete(key)
                else:
                    return
        else:
            return
        content = _TokenMaxima()
        if key == shard_key(sha256):
            chunks = content.passing(chunks)
        try:
            await self.store.create_from(key, chunks, sha256)
        except AlreadyExists:
            return  # Another upload has stored the same bytes, whose hash was checked too.
        self._remember(key, sha256, content)

    async def _verify(self, key: str, sha256: Sha256) -> _TokenMaxima:
        """Read an object and check its hash. Raises :class:`NotFound` and :class:`CorruptObject`."""
        content = _TokenMaxima()
        async with aclosing(content.passing(self._chunks(key, sha256))) as chunks:
            async for _ in chunks:
                pass
        self._remember(key, sha256, content)
        return content

    def _remember(self, key: str, sha256: Sha256, content: _TokenMaxima) -> None:
        if key == shard_key(sha256):
            self._verified[sha256] = content
            if len(self._verified) > SHARDS_SEEN:
                self._verified.popitem(last=False)

    async def _chunks(self, key: str, sha256: Sha256) -> AsyncGenerator[bytes]:
        digest = hashlib.sha256()
        size = 0
        async with aclosing(self._rest(key, 0)) as chunks:
            async for chunk in chunks:
                await asyncio.to_thread(digest.update, chunk)
                yield chunk
                size += len(chunk)
        if digest.hexdigest() != sha256:
            raise damaged(key, size)

    async def _rest(self, key: str, start: int, end: int = sys.maxsize) -> AsyncGenerator[bytes]:
        """Yields a store object's bytes from offset ``start`` to ``end`` in chunks, without verifying its hash."""
        step = self.limits.object_chunk_bytes
        while start < end and (chunk := await self.store.get(key, start, min(step, end - start))):
            yield chunk
            start += len(chunk)

    def _allowed(self, key: str, token: str, right: str) -> Sha256:
        """Authorize access to an object, and return the sha256 in ``key``. Raises :class:`Refused` for an unknown key or a wrong token."""
        if match := _SESSION_OBJECT.fullmatch(key):
            tokens.check(self.secret, token, f"objects/{match[1]}/{right}", self.clock())
            return Sha256(match[2])
        # Clients may read manifests. Only the owner of the session writes them, not through this service.
        if right == "read" and (match := _SESSION_MANIFEST.fullmatch(key)):
            tokens.check(self.secret, token, f"objects/{match[1]}/read", self.clock())
            return Sha256(match[2])
        if match := _WEIGHTS.fullmatch(key):
            if right == "write":
                tokens.check(self.secret, token, UPLOAD, self.clock())
            return Sha256(match[1])
        if match := _DATASET_OBJECT.fullmatch(key):
            return Sha256(match[1])
        if right == "read" and (match := _EVIDENCE.fullmatch(key)):
            return Sha256(match[1])
        raise Refused(f"{key!r} is not an object of the data service")

    # --- datasets ------------------------------------------------------------------------------------------

    async def create_dataset(self, manifest: bytes) -> str:
        """Register a dataset whose shards have been uploaded, and return its id. Idempotent.

        Every shard is read and checked: sha256, size, tokens within the vocabulary. Of remote tables, some rows of each column are read.
        Raises :class:`InvalidData`, and the errors of :class:`~dcnr.runtime.driver.ports.Tables`.
        """
        if len(manifest) > self.limits.control_bytes:
            raise InvalidData(
                f"the manifest has {len(manifest)} bytes, at most {self.limits.control_bytes} are allowed"
            )
        parsed = Manifest.from_bytes(manifest)
        if parsed.origin is not None and parsed.train.count:
            # Read a part, so that whoever adds the dataset learns at once if that is not possible from here.
            await self._rows.probe(parsed)
        async with self._changing:
            await self._create_dataset(parsed, manifest)
        return parsed.id

    async def _create_dataset(self, parsed: Manifest, manifest: bytes) -> None:
        if parsed.tokenizer is not None:
            key = tokenizer_key(parsed.tokenizer.sha256)
            try:
                await self._verify(key, parsed.tokenizer.sha256)
            except NotFound as error:
                raise _missing(key) from error
        end = self.clock() + self.limits.request_timeout_s
        shards = list(parsed.shard_sizes().items())
        for start in range(0, len(shards), SHARDS_AT_ONCE):
            part = shards[start : start + SHARDS_AT_ONCE]
            if any(sha256 not in self._verified for sha256, _ in part) and self.clock() > end:
                # What was read is remembered, so the next request continues here.
                raise StoreUnavailable(
                    f"dataset {parsed.name!r}: {start} of {len(shards)} shards are checked: repeat the request for the rest"
                )
            await asyncio.gather(*(self._check_shard(parsed, sha256, size) for sha256, size in part))
        # Write the ``datasets/added/`` entry first, so that every dataset with a manifest can be found by its name.
        same_name = [d for d, m in await self.list_datasets() if Manifest.from_bytes(m).name == parsed.name]
        if same_name[-1:] != [parsed.id]:
            await self._append_added(parsed.id)
        await self.store.delete(f"{DELETED}{parsed.id}")
        await self._create_or_repair(manifest_key(parsed.id), Sha256(parsed.id), _in_one(manifest))

    async def get_dataset(self, name: str) -> tuple[str, bytes]:
        """Find a dataset by id, name (the newest) or id prefix. Raises :class:`NotFound`, or :class:`InvalidData` if ambiguous."""
        if is_sha256(name):
            return name, (await self._manifest(name)).to_bytes()
        datasets = await self.list_datasets()
        for dataset, manifest in reversed(datasets):
            if Manifest.from_bytes(manifest).name == name:
                return dataset, manifest
        matches = [(dataset, manifest) for dataset, manifest in datasets if name and dataset.startswith(name)]
        if len(matches) > 1:
            raise InvalidData(
                f"{name!r} is ambiguous, several datasets' ids begin with it: {', '.join(d[:16] for d, _ in matches)}"
            )
        if not matches:
            raise NotFound(f"unknown dataset {name!r}: see `dcnr data list`")
        return matches[0]

    async def list_datasets(self) -> list[tuple[str, bytes]]:
        """Id and manifest of every dataset, newest last."""
        datasets: list[tuple[str, bytes]] = []
        for dataset in await self._added():
            try:
                datasets.append((dataset, (await self._manifest(dataset)).to_bytes()))
            except (NotFound, CorruptObject):
                continue  # It was deleted or is damaged. A request for its id gives the reason.
        return datasets

    async def delete_dataset(self, name: str) -> str:
        """Delete the shards that no other dataset uses, then the manifest, by which a repetition finds them. Returns the id.

        The tokenizer is kept, because models that were trained on the text need it. Raises :class:`Refused` with the
        session's id while an unfinished session reads the dataset. If the same files are added again, the dataset gets the
        same id, and sessions that refer to it can read it again.
        """
        async with self._changing:
            # A damaged manifest can be deleted too, but its shards cannot be known.
            dataset = name if is_sha256(name) else (await self.get_dataset(name))[0]
            data = await self._read_manifest(dataset)
            if self.unfinished is not None and (sessions := await self.unfinished(dataset)):
                raise Refused(
                    f"dataset {dataset[:12]} is in use by unfinished sessions ({', '.join(sessions)}): let them "
                    f"finish, or stop them, as with `dcnr session stop {sessions[0]}`"
                )
            await self.store.delete(public_key(dataset))
            await self._note_deletion(dataset)
            if sha256_of(data) == dataset:
                others = (other for id, other in await self.list_datasets() if id != dataset)
                kept = {sha256 for other in others for sha256 in Manifest.from_bytes(other).shard_sizes()}
                for sha256 in Manifest.from_bytes(data).shard_sizes():
                    if sha256 not in kept:
                        await self.store.delete(shard_key(sha256))
                        self._rows.evict(sha256)
            await self.store.delete(manifest_key(dataset))
            self._manifests.pop(dataset, None)
            await self._note_deletion(dataset)  # A full store may only have room for it now.
            return dataset

    async def _note_deletion(self, dataset: str) -> None:
        with suppress(StoreUnavailable):
            await self.store.put_hint(f"{DELETED}{dataset}", b"")

    async def get_evidence(self, name: str) -> bytes:
        """Returns the signed evidence of a wrong result, by id or prefix. Raises ``NotFound``, or ``InvalidData`` if ambiguous."""
        keys = await self.store.list(PREFIX)
        known = {id for key in keys if key == description_key(id := key.removeprefix(PREFIX).partition("/")[0])}
        matches = sorted(id for id in known if name and id.startswith(name))
        if len(matches) > 1:
            raise InvalidData(
                f"{name!r} is ambiguous, the evidence {', '.join(id[:16] for id in matches)} begins with it"
            )
        if not matches:
            raise NotFound(
                f"no evidence {name!r} is stored: `dcnr nodes` shows its id with the reason of each quarantine. Old evidence is deleted"
            )
        return await self.store.get(description_key(matches[0]))

    async def _check_shard(self, manifest: Manifest, sha256: Sha256, size: int) -> None:
        """Check that a shard exists and has the size and the tokens that its manifest promises."""
        key = shard_key(sha256)
        try:
            content = self._verified.get(sha256)
            if content is None:
                async with self._reading:
                    content = await self._verify(key, sha256)
            stored_size = await self.store.size(key)
        except NotFound as error:
            raise _missing(key) from error
        if stored_size != size:
            raise InvalidData(f"{key} has {stored_size} bytes, expected {size} as in the manifest")
        # The counts of a chat dataset's ignored targets are no tokens.
        counts = (shard.sha256 for entry in manifest.ignored for shard in (*entry.train, *entry.validation))
        if manifest.tokenizer is not None and sha256 not in counts:
            highest = content.highest[manifest.stored[0].dtype]
            if highest >= manifest.tokenizer.vocab:
                raise InvalidData(
                    f"shard {sha256} has token {highest}, outside the vocabulary of {manifest.tokenizer.vocab}"
                )

    async def _manifest(self, dataset: str) -> Manifest:
        if dataset in self._manifests and self.clock() - self._manifests[dataset][1] < _MANIFEST_S:
            self._manifests.move_to_end(dataset)
            return self._manifests[dataset][0]
        data = await self._read_manifest(dataset)
        await check(manifest_key(dataset), Sha256(dataset), data)
        manifest = Manifest.from_bytes(data)
        self._manifests[dataset] = manifest, self.clock()
        if len(self._manifests) > MANIFESTS_KEPT:
            self._manifests.popitem(last=False)
        return manifest

    async def _read_manifest(self, dataset: str) -> bytes:
        if not is_sha256(dataset):
            raise InvalidData(f"{dataset!r} is not a valid dataset id")
        try:
            return await self.store.get(manifest_key(dataset))
        except NotFound as error:
            raise NotFound(f"unknown dataset {dataset}: see `dcnr data list`") from error

    async def _added(self) -> list[str]:
        """Returns the ids of all datasets in the order in which they were last added, deleted ones included."""
        order: dict[str, None] = {}
        for key in await self.store.list(_ADDED):
            dataset = (await self.store.get(key)).decode("ascii", "replace")
            order.pop(dataset, None)
            order[dataset] = None
        return list(order)

    async def _append_added(self, dataset: str) -> None:
        names = await self.store.list(_ADDED)
        number = int(names[-1].removeprefix(_ADDED)) + 1 if names else 1
        while True:
            try:
                await self.store.create(f"{_ADDED}{number:020}", dataset.encode())
                return
            except AlreadyExists:
                number += 1


class _TokenMaxima:
    """The highest token id in a shard, computed while its bytes stream past, to check it against the vocabulary."""

    def __init__(self) -> None:
        self.highest = dict.fromkeys(_TOKEN_DTYPES, 0)
        """Highest value in the shard, for each token dtype as which its bytes may be read."""

    async def passing(self, chunks: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
        rest = b""
        async for chunk in chunks:
            data = rest + chunk if rest else chunk
            whole = len(data) - len(data) % _TOKEN_BYTES_MOST
            self._scan(data[:whole])
            rest = data[whole:]
            yield chunk
        self._scan(rest)

    def _scan(self, data: bytes) -> None:
        for dtype, highest in self.highest.items():
            numbers = np.frombuffer(data, np.dtype(dtype).newbyteorder("<"), len(data) // ITEM_BYTES[dtype])
            self.highest[dtype] = max(highest, int(numbers.max(initial=0)))


def _naming(sha256: str, manifests: Mapping[str, Manifest]) -> tuple[str, ...]:
    """Returns the ids of the datasets that have the shard or the tokenizer with this hash."""
    return tuple(
        id
        for id, manifest in manifests.items()
        if sha256 in manifest.shard_sizes() or (manifest.tokenizer and manifest.tokenizer.sha256 == sha256)
    )


def _missing(key: str) -> InvalidData:
    return InvalidData(f"{key} must be uploaded before the manifest")


async def _in_one(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def _at_most(most: int, key: str, chunks: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
    size = 0
    async for chunk in chunks:
        size += len(chunk)
        if size > most:
            raise InvalidData(f"{key} has more than {most} bytes, which is the limit")
        yield chunk
