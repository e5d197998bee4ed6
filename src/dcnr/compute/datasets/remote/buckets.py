"""Reads objects from S3 buckets through obstore, with the endpoint and credentials in this process's environment.

Without credentials, requests are unsigned, which suffices for public buckets: obstore would otherwise ask a cloud's metadata service.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from datetime import timedelta
from urllib.parse import quote, unquote

import obstore
from obstore import store as obstores
from obstore.exceptions import BaseError, PermissionDeniedError, PreconditionError, UnauthenticatedError

from dcnr.base.limits import Limits
from dcnr.compute.datasets.remote.remote_file import CHUNK_BYTES, RemoteFile
from dcnr.errors import CorruptObject, DCNRError, Refused, Unavailable, UsageError

_ENDPOINTS = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_BUCKET = re.compile(r"s3://([a-z0-9][a-z0-9.-]{1,61}[a-z0-9])(?:/(.*))?")
_WRONG_REGION = re.compile("redirect|AuthorizationHeaderMalformed|IllegalLocationConstraint|InvalidRegion")
_STATUS = re.compile(r"status code: (\d{3})")
_PART_BYTES = 8 << 20


def _parts(uri: str) -> tuple[str, str]:
    """Split an S3 URI into bucket and object name. Raises :class:`UsageError`."""
    match = _BUCKET.fullmatch(uri)
    if match is None:
        raise UsageError(f"{uri}: expected s3://BUCKET/NAME, with a bucket of 3 to 63 small letters and digits")
    return match[1], unquote(match[2] or "").strip("/")


class Buckets:
    """Blocking, thread-safe reader of ``s3://BUCKET/NAME`` URIs."""

    def __init__(self, environment: Mapping[str, str], limits: Limits) -> None:
        """``environment`` has the ``AWS_`` variables. obstore reads the credentials from the process's environment itself."""
        self._environment = environment
        self._limits = limits
        self._stores: dict[str, obstores.S3Store] = {}
        """Cached S3 clients by bucket."""

    def open(self, uri: str) -> list[RemoteFile]:
        """Returns the named object, or else all below that prefix, sorted. Raises :class:`UsageError`, and as :class:`RemoteFile`."""
        bucket, name = _parts(uri)
        store = self._connected(uri, bucket)
        if name and not uri.endswith("/"):
            try:
                return [self._source(store, bucket, obstore.head(store, name), name.rpartition("/")[2])]
            except FileNotFoundError:
                pass  # It may be a folder.
            except (BaseError, OSError, ValueError) as error:
                if "status code: 400" not in str(error):  # The answer to HEAD has no body. The listing shows the cause.
                    raise self._error(uri, error) from error
        sources: list[RemoteFile] = []
        try:
            for several in obstore.list(store, name or None):
                for entry in several:
                    below = entry["path"][len(name) :].lstrip("/")
                    hidden = any(part.startswith(".") for part in below.split("/"))
                    if entry["size"] and not hidden:
                        sources.append(self._source(store, bucket, entry, below))
        except (BaseError, OSError, ValueError) as error:
            raise self._error(uri, error) from error
        if not sources:
            raise Refused(f"{uri}: the bucket has no object of this name, and none below it")
        return sorted(sources, key=lambda source: source.name)

    def read(self, uri: str, start: int, length: int) -> bytes:
        """Read a byte range of an object. Raises the errors of :class:`RemoteFile`."""
        bucket, path = _parts(uri)
        return self._read(self._connected(uri, bucket), uri, path, {"range": (start, start + length)}, length)

    def _read(self, store: obstores.S3Store, uri: str, path: str, options: obstore.GetOptions, length: int) -> bytes:
        try:
            data = bytes(obstore.get(store, path, options=options).bytes())
        except (BaseError, OSError, ValueError) as error:
            raise self._error(uri, error) from error
        if len(data) != length:
            raise CorruptObject(f"{uri}: the object has changed: it is shorter than before")
        return data

    def _connected(self, uri: str, bucket: str) -> obstores.S3Store:
        if bucket not in self._stores:
            self._stores[bucket] = self._connect(uri, bucket)
        return self._stores[bucket]

    def _connect(self, uri: str, bucket: str) -> obstores.S3Store:
        endpoint = next((self._environment[name] for name in _ENDPOINTS if self._environment.get(name)), None)
        config: obstores.S3Config = {"skip_signature": not self._environment.get("AWS_ACCESS_KEY_ID")}
        if endpoint is not None:
            config["endpoint"] = endpoint
        try:
            return obstores.S3Store(
                bucket,
                config=config,
                client_options={
                    "allow_http": endpoint is not None and endpoint.startswith("http://"),
                    "read_timeout": timedelta(seconds=self._limits.store_request_timeout_s),
                    "timeout": timedelta(seconds=self._limits.store_request_most_s),
                },
                retry_config={"max_retries": 3, "retry_timeout": timedelta(seconds=self._limits.store_give_up_s)},
            )
        except BaseError as error:
            raise self._error(uri, error) from error

    def _source(self, store: obstores.S3Store, bucket: str, metadata: obstore.ObjectMeta, name: str) -> RemoteFile:
        path, size = metadata["path"], metadata["size"]
        uri = f"s3://{bucket}/{quote(path)}"

        def read(start: int, length: int) -> bytes:
            # All parts must be of the object that was found at first.
            return self._read(
                store, uri, path, {"range": (start, start + length), "if_match": metadata["e_tag"]}, length
            )

        def chunks() -> Iterator[bytes]:
            # In parts, so that each has its own retries.
            for start in range(0, size, _PART_BYTES):
                part = read(start, min(_PART_BYTES, size - start))
                yield from (part[at : at + CHUNK_BYTES] for at in range(0, len(part), CHUNK_BYTES))

        return RemoteFile(uri=uri, name=name, size=size, ranges=True, chunks=chunks, read=read)

    def _error(self, uri: str, error: Exception) -> DCNRError:
        text = str(error).partition("\n\nDebug source:")[0]
        status = _STATUS.search(text)
        match error:
            case _ if isinstance(error, FileNotFoundError) or (status and status[1] == "404"):
                return Refused(f"{uri}: the bucket or the object does not exist (404)")
            case PermissionDeniedError() | UnauthenticatedError():
                cause = ": set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                if self._environment.get("AWS_ACCESS_KEY_ID"):
                    cause = ": the key in AWS_ACCESS_KEY_ID has no permission"
                return Refused(f"{uri}: the server does not allow it (403){cause}")
            case PreconditionError():
                return CorruptObject(f"{uri}: the object has changed while it was being read")
            case _ if _WRONG_REGION.search(text):
                return Refused(f"{uri}: the bucket is in another region: set AWS_REGION")
            case _ if status:
                return Unavailable(f"{uri}: the server answers {status[1]}")
            case _:
                return Unavailable(f"{uri}: {text.splitlines()[0] if text else type(error).__name__}")
