"""A file behind a URI, which is read as a stream or in byte ranges."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

UNKNOWN = -1
"""Sentinel for the size of a file whose server does not report it."""
CHUNK_BYTES = 1 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteFile:
    """A file on a web server or in a bucket. Reads block. Their errors name the URI: :class:`~dcnr.errors.Refused` (403, 404),
    :class:`~dcnr.errors.CorruptObject` if the file changed since it was opened, :class:`~dcnr.errors.Unavailable` if transient."""

    uri: str
    """URI of the file without its query, which may contain a secret."""
    name: str
    """File name, or path below the folder that the user named. Its extension gives the format."""
    size: int
    """File size in bytes, or ``UNKNOWN``."""
    ranges: bool
    """Whether the server supports range requests, which :attr:`read` needs."""
    chunks: Callable[[], Iterator[bytes]]
    """Streams the complete content of the file."""
    read: Callable[[int, int], bytes]
    """Reads the byte range (start, length), which must lie within the file."""
