"""The object store in a bucket of an S3-compatible server, through obstore (docs/design/adr/0011-s3-store.md).

The log needs an atomic, exclusive and durable create: a PUT with ``If-None-Match: *``. After a lost response, a retry may find its own
object. So creates are retried here, where that can be recognized, and never by obstore (``_once``). Everything else is idempotent, and
obstore retries it (``_retrying``) with jittered backoff until ``store_give_up_s`` is over.

A stream larger than one part is a multipart upload, which obstore cannot complete conditionally. The key of such an object contains the
hash of its bytes, and the upload is only completed if the hash is right. So a second writer can only write the same bytes again.

obstore reads the keys and other ``AWS_`` variables from the environment. Only its blocking calls are used, in our own threads: a Rust
thread completes its asynchronous calls, which aborts the process if the interpreter is exiting (seen once in 50 failed starts).
"""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from typing import TypeVar

import obstore
from obstore import store as obstores
from obstore.exceptions import AlreadyExistsError, BaseError

from dcnr.config import Limits
from dcnr.errors import AlreadyExists, CorruptObject, NotFound, StoreError, StoreUnavailable
from dcnr.ids import Sha256, sha256_of
from dcnr.store.names import checked, full
from dcnr.store.s3_errors import S3Failure

_T = TypeVar("_T")
PART_BYTES = 5 << 20
"""The smallest part that S3 accepts. An upload holds three parts: one being filled and ``_PARTS_AT_ONCE`` being sent."""
_PARTS_AT_ONCE = 2
_UPLOADS = 4
"""Most concurrent streamed uploads to S3, each with three parts in memory. Others wait, which limits an orchestrator's memory."""
_CALLS = 16
"""Most concurrent S3 requests, apart from streamed uploads."""
_PAUSE_S = 0.1
_PAUSE_MOST_S = 3.0


class S3Store:
    """The object store in an S3 bucket. ``prefix`` comes before the key of every object; ``None`` = the complete bucket."""

    def __init__(self, bucket: str, prefix: str | None, endpoint: str | None, limits: Limits) -> None:
        """Configure the clients. ``endpoint``: the server, ``None`` for Amazon's. Raises :class:`StoreUnavailable` for invalid variables."""
        self.url = f"s3://{bucket}/{prefix}" if prefix else f"s3://{bucket}"
        self._where = f"{self.url} at {endpoint}" if endpoint else self.url
        self._bucket = bucket
        self._limits = limits
        self._retrying = self._connected(bucket, prefix, endpoint, limits.store_give_up_s)
        self._once = self._connected(bucket, prefix, endpoint, 0.0)
        self._calls = ThreadPoolExecutor(_CALLS, "s3-call")
        # Uploads have their own threads, because an upload waits for its stream, which may be read from this store.
        self._uploads = ThreadPoolExecutor(_UPLOADS, "s3-upload")
        self._streams = asyncio.Semaphore(_UPLOADS)

    def _connected(self, bucket: str, prefix: str | None, endpoint: str | None, give_up_s: float) -> obstores.S3Store:
        # Not every server can delete several objects in one request.
        config: obstores.S3Config = {"disable_bulk_delete": True}
        if endpoint is not None:
            config["endpoint"] = endpoint
        try:
            return obstores.S3Store(
                bucket,
                prefix=prefix,
                config=config,
                client_options={
                    "allow_http": endpoint is not None and endpoint.startswith("http://"),
                    "timeout": timedelta(seconds=self._limits.store_request_timeout_s),
                },
                retry_config={
                    # Only the time limits the number of retries.
                    "max_retries": 1000 if give_up_s else 0,
                    "retry_timeout": timedelta(seconds=give_up_s),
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
        give_up = loop.time() + self._limits.store_give_up_s
        pause_s = _PAUSE_S
        unknown = False
        """Whether an earlier PUT got no response but may have succeeded, so that an existing object with equal bytes is our own."""
        while True:
            try:
                await self._thread(lambda: obstore.put(self._once, key, data, mode="create", use_multipart=False))
                return
            except AlreadyExistsError as error:
                if not S3Failure(error).conflict:
                    if unknown and await self._has_bytes(key, data):
                        return
                    raise AlreadyExists(f"{key} exists in {self.url}") from error
                # Another write of this name is in progress, and its outcome decides about this one.
                failure = S3Failure(error)
            except (BaseError, OSError) as error:
                failure = S3Failure(error)
                if not failure.transient or loop.time() + pause_s > give_up:
                    raise self._error(failure, key) from error
                unknown = unknown or not failure.unsent
            if loop.time() + pause_s > give_up:
                raise self._error(failure, key)
            await asyncio.sleep(random.uniform(0.0, pause_s))
            pause_s = min(2 * pause_s, _PAUSE_MOST_S)

    async def _has_bytes(self, key: str, data: bytes) -> bool:
        with suppress(NotFound):
            return await self.get(key) == data
        return False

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
        with suppress(NotFound):
            await self.size(key)
            raise AlreadyExists(f"{key} exists in {self.url}")

        def send() -> None:
            obstore.put(
                self._retrying,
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
        return await self._call(key, lambda: obstore.sign(self._once, "GET", key, timedelta(seconds=valid_s)))

    async def put_hint(self, key: str, data: bytes) -> None:
        checked(key)
        await self._call(key, lambda: obstore.put(self._retrying, key, data, use_multipart=False))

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

    async def _thread(self, work: Callable[[], _T]) -> _T:
        return await asyncio.get_running_loop().run_in_executor(self._calls, work)

    async def _call(self, key: str, work: Callable[[], _T]) -> _T:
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
