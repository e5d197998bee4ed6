"""What a URI names: files with a name and a size, which are read as a stream or in ranges."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

UNKNOWN = -1
"""The size of a file whose server does not tell it."""
CHUNK_BYTES = 1 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteFile:
    """A file elsewhere. Both ways of reading block. Their errors name the URI and the cause:
    :class:`~dcnr.errors.Refused` by the server (403, 404), :class:`~dcnr.errors.CorruptObject` if the file has changed since
    it was opened, and :class:`~dcnr.errors.Unavailable` for everything that may pass, such as an answer that ends early."""

    uri: str
    """Without the query, which may contain a key."""
    name: str
    """Name, or path below the folder that was named. Its extension says what the file contains."""
    size: int
    """In bytes, or ``UNKNOWN``."""
    ranges: bool
    """Whether :attr:`read` works."""
    chunks: Callable[[], Iterator[bytes]]
    """The complete content."""
    read: Callable[[int, int], bytes]
    """The range from a start with a length, which must lie within the file."""
