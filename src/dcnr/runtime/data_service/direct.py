"""Reads a PNode's microbatches directly from the server of a remote table, if the PNode's volunteer allows that server.

Everything else comes through the data service: text, tables in the store, buckets, and rows that cannot be read from here. Rows are
prefetched when a microbatch is opened. A slow read continues in the background, and the data service is used until it has ended.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Protocol

from dcnr.base.limits import Limits
from dcnr.compute.datasets.remote.addresses import Permission
from dcnr.compute.datasets.remote.blocks import Read
from dcnr.compute.datasets.remote.shard_cache import Claim
from dcnr.compute.datasets.remote.tables import RemoteTables
from dcnr.errors import CorruptObject, DCNRError
from dcnr.ids import PeerId, Sha256, sha256_of
from dcnr.model.recipe.dataset import Manifest, shard_key
from dcnr.protocol.machine import TensorRef
from dcnr.protocol.messages import RowsRef
from dcnr.runtime.data_service.rows import RowReader
from dcnr.runtime.driver.ports import ColumnData, ObjectTransfer, TensorTable

logger = logging.getLogger(__name__)
_MANIFESTS_KEPT = 16
_FAILURES = (DCNRError, MemoryError, RuntimeError, ValueError)
"""Errors of a direct read, tensor allocation included, after which the data service is used."""


class Service(ObjectTransfer, Protocol):
    """A client of the data services of several orchestrators."""

    async def get_dataset(self, name: str, peer: PeerId | None = None) -> tuple[str, bytes]: ...


class DirectTransfer:
    """An :class:`~dcnr.runtime.driver.ports.ObjectTransfer` that reads remote tables directly, with the data service as fallback."""

    def __init__(
        self,
        service: Service,
        read: Read,
        table: TensorTable,
        permission: Permission,
        folder: Path,
        limits: Limits,
        claim: Claim = nullcontext,
    ) -> None:
        """``read`` reads from the hosts that ``permission`` allows. ``folder`` caches shards, also across restarts."""
        self._service = service
        self.get_object, self.put_object = service.get_object, service.put_object
        self.get_dataset_object = service.get_dataset_object
        self._table = table
        self._permission = permission
        self._limits = limits
        self._reader = RowReader(self._object, RemoteTables(read, self._held_out, folder, limits, claim), limits)
        self._manifests: OrderedDict[str, Manifest] = OrderedDict()
        self._peer: PeerId | None = None
        """The orchestrator named in the latest request for rows, from which dataset manifests are fetched. Any one can serve them."""
        self._avoided: dict[str, float] = {}
        """Per dataset whose direct read failed, the event loop time until which only the data service is used."""
        self._late: dict[str, asyncio.Task[list[ColumnData] | None]] = {}
        """Per dataset, the direct download that timed out and continues in the background. The data service is used until it ends."""

    async def rows(self, peer: PeerId, ref: RowsRef) -> tuple[TensorRef, ...]:
        self._peer = peer
        now = asyncio.get_running_loop().time()
        if self._avoided.get(ref.dataset, 0.0) <= now and ref.dataset not in self._late:
            try:
                columns = await self._in_time(ref)
                if columns is not None:
                    return await asyncio.to_thread(self._stored, columns)
            except _FAILURES as error:
                self._avoid(ref.dataset, error)
        return await self._service.rows(peer, ref)

    def _avoid(self, dataset: str, error: BaseException) -> None:
        logger.warning("rows of dataset %s are read through the data service: %s", dataset[:12], error)
        self._avoided[dataset] = asyncio.get_running_loop().time() + self._limits.replica_holder_distrust_s

    async def _in_time(self, ref: RowsRef) -> list[ColumnData] | None:
        """Read a microbatch's rows straight from the table's web server; ``None`` = that server is not allowed or too slow."""
        reading = asyncio.create_task(self._read(ref))
        try:
            await asyncio.wait({reading}, timeout=self._limits.direct_timeout_s)
            if reading.done():
                return reading.result()
            if ref.dataset not in self._late:
                logger.info("rows of dataset %s take long, so the data service is asked", ref.dataset[:12])
                self._late[ref.dataset] = reading
                reading.add_done_callback(partial(self._caught_up, ref.dataset))
            return None
        finally:
            if self._late.get(ref.dataset) is not reading:
                reading.cancel()

    def _caught_up(self, dataset: str, reading: asyncio.Task[list[ColumnData] | None]) -> None:
        del self._late[dataset]
        if not reading.cancelled() and (error := reading.exception()) is not None:
            self._avoid(dataset, error)

    async def _read(self, ref: RowsRef) -> list[ColumnData] | None:
        manifest = await self._manifest(ref.dataset)
        return await self._reader.rows(manifest, ref) if self._is_allowed(manifest) else None

    def _is_allowed(self, manifest: Manifest) -> bool:
        origin = manifest.origin
        return origin is not None and all(self._permission.allows(f.uri) for f in (*origin.train, *origin.validation))

    async def _manifest(self, dataset: str) -> Manifest:
        if dataset not in self._manifests:
            manifest = Manifest.from_bytes((await self._service.get_dataset(dataset, self._peer))[1])
            if manifest.id != dataset:
                raise CorruptObject(f"the manifest of dataset {dataset} has another hash")
            self._manifests[dataset] = manifest
            if len(self._manifests) > _MANIFESTS_KEPT:
                self._manifests.popitem(last=False)
        return self._manifests[dataset]

    async def _object(self, key: str, start: int, length: int | None) -> bytes:
        data = await self._service.get_dataset_object(key, "", self._peer)
        return data[start:] if length is None else data[start : start + length]

    async def _held_out(self, sha256: str) -> bytes:
        return await self._object(shard_key(Sha256(sha256)), 0, None)

    def _stored(self, columns: Sequence[ColumnData]) -> tuple[TensorRef, ...]:
        """Copy columns into the tensor table, all or none. Raises the backend's error if it is out of memory."""
        tensors = []
        for column in columns:
            tensors.append(self._table.backend.empty(column.shape, column.dtype))
            self._table.backend.view(tensors[-1])[:] = column.data
        digests = [sha256_of(column.data) for column in columns]
        return tuple(
            TensorRef(handle=self._table.put(tensor), shape=column.shape, dtype=column.dtype, digest=digest)
            for tensor, column, digest in zip(tensors, columns, digests, strict=True)
        )
