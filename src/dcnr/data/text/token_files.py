"""Writes tokens to temporary files, and reads the shards of a dataset from them when they are uploaded."""

from __future__ import annotations

import hashlib
import tempfile
import threading
import weakref
from collections.abc import Iterator, Mapping
from typing import IO

import numpy as np

from dcnr.data.text.tokenizer import Tokens
from dcnr.errors import InvalidData
from dcnr.ids import Sha256
from dcnr.session.dataset import Column, Shard, shard_key

SHARD_TOKENS = 4_000_000


class TokenFile:
    """Tokens in an anonymous temporary file, which the system deletes however the process ends."""

    def __init__(self, column: Column) -> None:
        self.count = 0
        self.column = column
        self._dtype = np.dtype(column.dtype).newbyteorder("<")
        self._lock = threading.Lock()
        self._file: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115 (it is closed with this object)
        weakref.finalize(self, self._file.close)

    def write(self, tokens: Tokens) -> None:
        """Append tokens. Raises :class:`InvalidData` if the folder for temporary files is full."""
        try:
            self._file.write(tokens.astype(self._dtype, copy=False).data)
        except OSError as error:
            raise InvalidData(
                f"tokens cannot be written to {tempfile.gettempdir()}: {error.strerror}: make space there, or name another "
                "folder with the environment variable TMPDIR"
            ) from error
        self.count += len(tokens)

    def read(self, start: int, count: int) -> bytes:
        with self._lock:
            self._file.seek(start * self._dtype.itemsize)
            return self._file.read(count * self._dtype.itemsize)


class StoredObjects(Mapping[str, bytes]):
    """Store objects of a text dataset by key. Shards are read lazily from their token files."""

    def __init__(self) -> None:
        self._known: dict[str, bytes | tuple[TokenFile, int, int]] = {}

    def add(self, key: str, data: bytes) -> None:
        self._known[key] = data

    def add_shards(self, file: TokenFile, first: int, last: int) -> tuple[Shard, ...]:
        """Split the tokens ``[first, last)`` of a file into shards, and register these."""
        shards: list[Shard] = []
        for start in range(first, last, SHARD_TOKENS):
            count = min(SHARD_TOKENS, last - start)
            sha256 = Sha256(hashlib.sha256(file.read(start, count)).hexdigest())
            self._known[shard_key(sha256)] = (file, start, count)
            shards.append(Shard(sha256=sha256, count=count))
        return tuple(shards)

    def __getitem__(self, key: str) -> bytes:
        entry = self._known[key]
        if isinstance(entry, bytes):
            return entry
        file, start, count = entry
        return file.read(start, count)

    def __iter__(self) -> Iterator[str]:
        return iter(self._known)

    def __len__(self) -> int:
        return len(self._known)
