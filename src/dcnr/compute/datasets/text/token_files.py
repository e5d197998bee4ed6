"""Writes tokens to temporary files, and reads the shards of a dataset from them when they are uploaded."""

from __future__ import annotations

import tempfile
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import IO

import numpy as np

from dcnr.compute.datasets.text.tokenizer import Tokens
from dcnr.errors import InvalidData
from dcnr.ids import sha256_of
from dcnr.model.recipe.dataset import Column, Shard, shard_key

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
    """Store objects of a tokenized dataset by key. Shards are made from their token files whenever they are read."""

    def __init__(self) -> None:
        self._known: dict[str, Callable[[], bytes]] = {}

    def add(self, key: str, data: bytes) -> None:
        self._known[key] = lambda: data

    def add_shard(self, content: Callable[[], bytes], count: int) -> Shard:
        """Register a shard of ``count`` rows, whose bytes ``content`` makes."""
        sha256 = sha256_of(content())
        self._known[shard_key(sha256)] = content
        return Shard(sha256=sha256, count=count)

    def add_shards(self, file: TokenFile, first: int, last: int) -> tuple[Shard, ...]:
        """Split the tokens ``[first, last)`` of a file into shards, and register these."""
        parts = ((start, min(SHARD_TOKENS, last - start)) for start in range(first, last, SHARD_TOKENS))
        return tuple(self.add_shard(partial(file.read, start, count), count) for start, count in parts)

    def __getitem__(self, key: str) -> bytes:
        return self._known[key]()

    def __iter__(self) -> Iterator[str]:
        return iter(self._known)

    def __len__(self) -> int:
        return len(self._known)
