"""Packs weight matrices in their weight format, and caches them in a file that processes map."""

from __future__ import annotations

import errno
import importlib
import logging
import math
import mmap
import os
import shutil
import zlib
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

import numpy as np

from dcnr.config import LIMITS
from dcnr.kernels.binding import NDArray, aligned
from dcnr.kernels.matrix import Matrix, Parameter, tensor_type
from dcnr.model.weight_formats import WEIGHT_FORMATS
from dcnr.platform import memory
from dcnr.platform.durable import remove, replacing

logger = logging.getLogger(__name__)

Key = TypeVar("Key", bound=Hashable)
_CHECKSUM_BYTES: Final = 4


def matrix_class(precision: str) -> type[Matrix]:
    """Returns the class that packs matrices in a weight format."""
    found: type[Matrix] = importlib.import_module(f"dcnr.kernels.formats.{WEIGHT_FORMATS[precision].packing}").MATRIX
    return found


def pack(parts: Sequence[Parameter], precision: str, name: str = "a matrix") -> Matrix:
    """Packs the concatenated rows of ``parts``. Raises :class:`ComputeError`, with ``name``, unless they are finite."""
    matrix = matrix_class(precision).for_parts(WEIGHT_FORMATS[precision], parts, aligned)
    matrix.fill(parts, name)
    return matrix


# --- the cache file ----------------------------------------------------------------------------------------


class CacheFile(NamedTuple):
    """Where packed matrices are cached. The name of ``path`` must identify the weights and the precision."""

    path: Path
    made_from: Sequence[str] = ()
    """Names of the weight files beside it. They are its first line, so that it can be deleted with any of them."""
    most_bytes: float = math.inf
    """Largest file that may be written within the disk limit of the home."""

    @property
    def header(self) -> bytes:
        line = f"{' '.join(self.made_from)}\n".encode()
        return line + bytes(-len(line) % 64)


def load_matrices(
    sources: Mapping[Key, Sequence[Parameter]],
    precision: str,
    cache: CacheFile | None = None,
    on_progress: Callable[[float], None] = lambda share: None,
) -> dict[Key, Matrix]:
    """Returns the packed matrices. They are mapped from ``cache``, which is written first if it is missing or damaged; without one, or if it
    cannot be written, they are in this process's memory."""

    def packed() -> Iterator[tuple[Key, Matrix]]:
        for done, (key, parts) in enumerate(sources.items(), 1):
            yield key, pack(parts, precision, str(key))
            on_progress(done / len(sources))

    if cache is not None and sources:
        existed = cache.path.exists()
        with suppress(OSError, ValueError):
            return _mapped(cache, sources, precision)
        try:
            if existed:  # Only now that the exception is gone, whose traceback has kept the damaged file mapped.
                remove(cache.path)
            size_bytes = sum(
                WEIGHT_FORMATS[precision].matrix_bytes(
                    sum(part.shape[0] for part in parts), parts[0].shape[1], tensor_type(parts)
                )
                for parts in sources.values()
            )
            if shutil.disk_usage(cache.path.parent).free < size_bytes + LIMITS.cache_spare_bytes:
                raise OSError(errno.ENOSPC, "the disk is too full")
            if size_bytes > cache.most_bytes:
                raise OSError(errno.EDQUOT, "the disk limit has no room for it")
            with suppress(FileExistsError):
                _write(cache, (matrix for _, matrix in packed()))
            return _mapped(cache, sources, precision)
        except OSError as error:
            logger.warning(
                "the packed weights stay in memory, because %s cannot be written: %s", cache.path, error.strerror
            )
    return dict(packed())


def _write(cache: CacheFile, matrices: Iterator[Matrix]) -> None:
    """Writes the header, the arrays of each matrix, aligned to cache lines, and a CRC-32 of it all.

    Raises ``FileExistsError`` as soon as another process has written the file, because only one file lets them share its memory.
    """
    checksum = zlib.crc32(cache.header)
    with replacing(cache.path, same=True) as file:
        file.write(cache.header)
        for matrix in matrices:
            for array in (*matrix.arrays.values(), matrix.columns):
                for data in (array.data, bytes(-array.nbytes % 64)):
                    file.write(data)
                    checksum = zlib.crc32(data, checksum)
            if cache.path.exists():
                raise FileExistsError(cache.path)
        file.write(checksum.to_bytes(_CHECKSUM_BYTES, "little"))


def _mapped(cache: CacheFile, sources: Mapping[Key, Sequence[Parameter]], precision: str) -> dict[Key, Matrix]:
    """Maps a file of packed matrices. Raises ``OSError``, and ``ValueError`` if it is damaged."""
    with cache.path.open("rb") as file:
        mapping = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    memory.prefer_huge_pages(mapping)
    content, end = np.frombuffer(mapping, np.uint8)[:-_CHECKSUM_BYTES], len(cache.header)

    def next_array(shape: tuple[int, ...], dtype: Any) -> NDArray:
        nonlocal end
        first, size_bytes = end, math.prod(shape) * np.dtype(dtype).itemsize
        end += size_bytes + -size_bytes % 64
        return np.frombuffer(content[first : first + size_bytes].data, dtype).reshape(shape)

    matrices = {
        key: matrix_class(precision).for_parts(WEIGHT_FORMATS[precision], parts, next_array)
        for key, parts in sources.items()
    }
    if end != len(content) or zlib.crc32(content.data) != int.from_bytes(mapping[end:], "little"):
        raise ValueError(f"{cache.path} is damaged")
    with suppress(OSError):
        os.utime(cache.path)  # The weight cache evicts the files that were used longest ago.
    return matrices
