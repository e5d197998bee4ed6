"""The object store in a bucket of an S3-compatible server, through obstore (docs/design/adr/0011-s3-store.md).

The log needs an atomic, exclusive and durable create: a PUT with ``If-None-Match: *``. After a lost response, a retry may find its own
object. So creates are retried here, where that can be recognized, and never by obstore. Everything else is idempotent, and
obstore retries it with jittered backoff until ``store_give_up_s`` is over.

A stream larger than one part is a multipart upload, which obstore cannot complete conditionally. The key of such an object contains the
hash of its bytes, and the upload is only completed if the hash is right. So a second writer can only write the same bytes again.

A request fails if it makes no progress, however long it takes. obstore notices that of a download (``read_timeout``). It cannot of an upload,
but the operating system does: on Linux, obstore's sockets have a ``TCP_USER_TIMEOUT`` of 30 s. So an upload's own deadline, which grows with
its size, is only for a server that takes the bytes and never answers.

obstore reads the keys and other ``AWS_`` variables from the environment. Only its blocking calls are used, in our own threads: a Rust
thread completes its asynchronous calls, which aborts the process if the interpreter is exiting (seen once in 50 failed starts).
"""

from __future__ import annotations

import asyncio
import hashlib
import math
import random
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from functools import cache

import obstore
from obstore import store as obstores
from obstore.exceptions import AlreadyExistsError, BaseError

from dcnr.base.limits import Limits
from dcnr.errors import AlreadyExists, CorruptObject, NotFound, StoreError, StoreUnavailable
from dcnr.ids import Sha256, sha256_of
from dcnr.runtime.store.names import checked, full, without_conditional_writes
from dcnr.runtime.store.replication import objects
from dcnr.runtime.store.s3_errors import S3Failure

PART_BYTES = 5 << 20
"""The smallest part that S3 accepts. An upload holds three parts: one being filled and ``_PARTS_AT_ONCE`` being sent."""
_PARTS_AT_ONCE = 2
_UPLOADS = 4
"""Most concurrent streamed uploads to S3, each with three parts in memory. Others wait, which limits an orchestrator's memory."""
_CALLS = 16
"""Most concurrent S3 requests, apart from streamed uploads."""
_PAUSE_S = 0.1
_PAUSE_MOST_S = 3.0
_UNLIMITED_RETRIES = 1000
_SMALL_BYTES = 64 << 10
"""Largest upload that gets no more time than a request without a body."""
_KEY_INTERVAL_S = 1.0
"""Time between two writes of one key that every known server allows. Cloudflare R2 answers faster ones with 429."""


class S3Store:
    """The object store in an S3 bucket. ``prefix`` comes before the key of every object; ``None`` = the complete bucket."""

    def __init__(self, bucket: str, prefix: str | None, endpoint: str | None, limits: Limits) -> None:
        """Configure the clients. ``endpoint``: the server, ``None`` for Amazon's. Raises :class:`StoreUnavailable` for invalid variables."""
        self.url = f"s3://{bucket}/{prefix}" if prefix else f"s3://{bucket}"
        self._where = f"{self.url} at {endpoint}" if endpoint else self.url
        self._bucket, self._prefix, self._endpoint = bucket, prefix, endpoint
        self._limits = limits
        self._client = cache(self._new_client)
        self._retrying = self._sender(0, retries=True)
        self._hint_due: dict[str, float] = {}
        """For each key that was overwritten a moment ago, the monotonic time from which it may be again."""
        self._calls = ThreadPoolExecutor(_CALLS, "s3-call")
        # Uploads have their own threads, because an upload waits for its stream, which may be read from this store.
        self._uploads = ThreadPoolExecutor(_UPLOADS, "s3-upload")
        self._streams = asyncio.Semaphore(_UPLOADS)

    def _sender(self, size_bytes: int, *, retries: bool) -> obstores.S3Store:
        """Returns a client for a request with a body of this size. Timeouts belong to a client, so there is one for each power of two."""
        rounded_bytes = 1 << (size_bytes - 1).bit_length() if size_bytes > _SMALL_BYTES else 0
        return self._client(rounded_bytes / self._limits.upload_least_bytes_per_s, retries)

    def _new_client(self, upload_s: float, retries: bool) -> obstores.S3Store:
        """``upload_s``: the time that the body of a request may take."""
        limits, endpoint = self._limits, self._endpoint
        # Not every server can delete several objects in one request.
        config: obstores.S3Config = {"disable_bulk_delete": True}
        if endpoint is not None:
            config["endpoint"] = endpoint
        # A slow upload is retried however late it fails, so a number takes the place of the time: pauses average half of the longest.
        most_retries = math.ceil(2 * limits.store_give_up_s / _PAUSE_MOST_S) if upload_s else _UNLIMITED_RETRIES
        try:
            return obstores.S3Store(
                self._bucket,
                prefix=self._prefix,
                config=config,
                client_options={
                    "allow_http": endpoint is not None and endpoint.startswith("http://"),
                    # Until the response begins, this runs from the start of the request.
                    "read_timeout": timedelta(seconds=limits.store_request_timeout_s + upload_s),
                    "timeout": timedelta(seconds=limits.store_request_most_s),
                },
                retry_config={
                    "max_retries": most_retries if retries else 0,
                    "retry_timeout": timedelta(seconds=limits.store_give_up_s + upload_s),
                    "backoff": {
                        "init_backoff": timedelta(seconds=_PAUSE_S),
                        "max_backoff": timedelta(seconds=_PAUSE_MOST_S),
                    },
                },
            )
        except BaseError as error:
            raise self._error(S3Failure(error), "") from error

    # --- the port ------------------------------------------------------------------------------------------

    async def create(self, key: str, data: bytes) -> None:
        """Create an object exclusively. It is retried until the outcome is known or the deadline passes; then the outcome is unknown."""
        checked(key)
        loop = asyncio.get_running_loop()
        started_at, pause_s = loop.time(), _PAUSE_S
        unknown = False
        """Whether an earlier PUT got no response but may have succeeded, so that an existing object with equal bytes is our own."""

        def put() -> None:
            obstore.put(self._sender(len(data), retries=False), key, data, mode="create", use_multipart=False)

        while True:
            waited_s = loop.time() - started_at
            try:
                await self._thread(put)
                return
            except (BaseError, OSError) as error:
                failure = S3Failure(error)
                # With a conflict, another write of this name is in progress, and its outcome decides about this one.
                exists = isinstance(error, AlreadyExistsError) and not failure.conflict
                if failure.throttled and waited_s >= _KEY_INTERVAL_S:
                    # Otherwise racing writers would be refused one per second.
                    exists = await objects.exists(self, key)
                if exists:
                    if unknown and await objects.read(self, key) == data:
                        return
                    raise AlreadyExists(f"{key} exists in {self.url}") from error
                if failure.unsupported:
                    raise without_conditional_writes(self._where, "refuses If-None-Match: *") from error
                if not failure.transient or loop.time() + pause_s > started_at + self._limits.store_give_up_s:
                    raise self._error(failure, key) from error
                unknown = unknown or not (failure.unsent or failure.conflict)
            await asyncio.sleep(random.uniform(0.0, pause_s))
            pause_s = min(2 * pause_s, _PAUSE_MOST_S)

    async def create_from(self, key: str, chunks: AsyncIterator[bytes], sha256: Sha256) -> None:
        """Create an object from a stream, with at most three parts in memory. A multipart upload needs a key that contains the hash."""
        checked(key)
        async with self._streams:
            first = bytearray()
            async for chunk in chunks:
                first += chunk
                if len(first) > PART_BYTES:
                    await self._in_parts(key, _MultipartUpload(key, bytes(first), chunks, sha256))
                    return
            if sha256_of(first) != sha256:
                raise _refused(key, len(first))
            await self.create(key, bytes(first))

    async def _in_parts(self, key: str, upload: _MultipartUpload) -> None:
        if upload.sha256 not in key:
            raise StoreError(f"{key} must have its hash in its name: it is too large for one exclusive write")
        if await objects.exists(self, key):
            raise AlreadyExists(f"{key} exists in {self.url}")

        def send() -> None:
            obstore.put(
                self._sender(PART_BYTES, retries=True),
                key,
                upload,
                use_multipart=True,
                chunk_size=PART_BYTES,
                max_concurrency=_PARTS_AT_ONCE,
            )

        sending = asyncio.get_running_loop().run_in_executor(self._uploads, send)
        try:
            await asyncio.shield(sending)
        except asyncio.CancelledError:
            # The thread aborts the upload at the server, which may take long, so do not wait for it. But the stream must
            # not be read any more when its owner continues.
            sending.add_done_callback(lambda ended: None if ended.cancelled() else ended.exception())
            await upload.stop()
            raise
        except (BaseError, OSError) as error:
            if upload.failure is not None:
                raise upload.failure from None
            raise self._error(S3Failure(error), key) from error

    async def size(self, key: str) -> int:
        checked(key)
        try:
            return await self._call(key, lambda: obstore.head(self._retrying, key)["size"])
        except NotFound:
            # The answer to HEAD has no body. GET shows whether the object or the bucket is missing.
            return len(await self.get(key))

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        checked(key)
        if length == 0:
            await self.size(key)
            return b""

        def read() -> bytes:
            if length is not None:
                return bytes(obstore.get_range(self._retrying, key, start=start, length=length))
            return bytes(
                obstore.get(self._retrying, key, options={"range": {"offset": start}} if start else None).bytes()
            )

        try:
            return await self._thread(read)
        except (BaseError, OSError) as error:
            failure = S3Failure(error)
            if failure.beyond_the_end:
                return b""
            raise self._error(failure, key) from error

    async def sha256(self, key: str) -> Sha256:
        digest = hashlib.sha256()
        start = 0
        while True:
            piece = await self.get(key, start, PART_BYTES)
            await asyncio.to_thread(digest.update, piece)
            start += len(piece)
            if len(piece) < PART_BYTES:
                return Sha256(digest.hexdigest())

    async def signed_get(self, key: str, valid_s: float) -> str:
        checked(key)
        return await self._call(key, lambda: obstore.sign(self._retrying, "GET", key, timedelta(seconds=valid_s)))

    async def put_hint(self, key: str, data: bytes) -> None:
        """Overwrite an object, at most once a second. Leases and the heads of logs would otherwise spend their time in backoff."""
        checked(key)
        await asyncio.sleep(self._hint_due.get(key, 0.0) - time.monotonic())
        await self._call(
            key, lambda: obstore.put(self._sender(len(data), retries=True), key, data, use_multipart=False)
        )
        now = time.monotonic()
        self._hint_due = {other: due for other, due in self._hint_due.items() if due > now}
        self._hint_due[key] = now + _KEY_INTERVAL_S

    async def delete(self, key: str) -> None:
        checked(key)
        with suppress(NotFound):
            await self._call(key, lambda: obstore.delete(self._retrying, key))

    async def list(self, prefix: str) -> list[str]:
        folder = prefix.rpartition("/")[0]
        if folder:
            checked(folder)

        def names() -> Iterator[str]:
            for several in obstore.list(self._retrying, folder or None):
                yield from (one["path"] for one in several)

        return await self._call(prefix, lambda: sorted(name for name in names() if name.startswith(prefix)))

    # --- inside --------------------------------------------------------------------------------------------

    async def _thread[T](self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._calls, work)

    async def _call[T](self, key: str, work: Callable[[], T]) -> T:
        try:
            return await self._thread(work)
        except (BaseError, OSError) as error:
            raise self._error(S3Failure(error), key) from error

    def _error(self, failure: S3Failure, key: str) -> StoreError:
        if failure.no_such_object:
            return NotFound(f"{key} is not in {self.url}")
        if failure.full:
            return full(self._where, failure.reason(self._bucket))
        return StoreUnavailable(f"store {self._where} cannot be used: {failure.reason(self._bucket)}")


class _MultipartUpload:
    """The chunk iterator of a multipart upload, which obstore reads in its thread. It only ends normally if the hash is right. ``rest`` is
    read on the running loop."""

    def __init__(self, key: str, first: bytes, rest: AsyncIterator[bytes], sha256: Sha256) -> None:
        self.sha256 = sha256
        self.failure: BaseException | None = None
        """The error that aborted this S3 upload from our side (source stream, wrong hash, cancellation), which the caller raises."""
        self._key = key
        self._first = first
        self._rest = rest
        self._digest = hashlib.sha256()
        self._size = 0
        self._loop = asyncio.get_running_loop()
        self._reading: asyncio.Task[object] | None = None

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        chunk, self._first = self._first, b""
        if not chunk:
            following = asyncio.run_coroutine_threadsafe(self._following(), self._loop).result()
            if following is None:
                if self._digest.hexdigest() == self.sha256:
                    raise StopIteration
                self.failure = _refused(self._key, self._size)
                raise _given_up()
            chunk = following
        self._digest.update(chunk)
        self._size += len(chunk)
        return chunk

    async def _following(self) -> bytes | None:
        if self.failure is not None:
            raise _given_up()
        self._reading = asyncio.current_task()
        try:
            return await anext(self._rest, None)
        except BaseException as error:
            self.failure = error
            raise _given_up() from error
        finally:
            self._reading = None

    async def stop(self) -> None:
        """Stop reading the source stream, and wait until a current read has ended."""
        self.failure = asyncio.CancelledError()
        if self._reading is not None:
            self._reading.cancel()
            await asyncio.wait({self._reading})


def _given_up() -> OSError:
    """Returns the exception that makes obstore abort an upload, whatever the reason."""
    return OSError("the upload is cancelled")


def _refused(key: str, size: int) -> CorruptObject:
    return CorruptObject(f"{key} is refused: the hash of the {size} received bytes is wrong")
