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
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

import numpy as np

from dcnr.base.limits import LIMITS
from dcnr.base.platform import memory
from dcnr.base.platform.durable import remove, replacing
from dcnr.compute.kernels.binding import NDArray, aligned
from dcnr.compute.kernels.matrix import Matrix, Parameter, tensor_type
from dcnr.model.weight_formats import WEIGHT_FORMATS

logger = logging.getLogger(__name__)

_CHECKSUM_BYTES: Final = 4


def matrix_class(precision: str) -> type[Matrix]:
    """Returns the class that packs matrices in a weight format."""
    found: type[Matrix] = importlib.import_module(
        f"dcnr.compute.kernels.formats.{WEIGHT_FORMATS[precision].packing}"
    ).MATRIX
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


def load_matrices[Key: Hashable](
    sources: Mapping[Key, Sequence[Parameter]],
    precision: str,
    cache: CacheFile | None = None,
    on_progress: Callable[[float], None] = lambda share: None,
) -> dict[Key, Matrix]:
    """Returns the packed matrices. They are mapped from ``cache``, which is written first if it is missing or damaged; without one, or if it
    cannot be written, they are in this process's memory."""
    if cache is not None and sources:
        try:
            return _from_file(_mapped, cache, sources, precision, on_progress)
        except OSError as error:
            logger.warning(
                "the packed weights stay in memory, because %s cannot be written: %s", cache.path, error.strerror
            )
    return dict(zip(sources, _packed(sources, precision, on_progress), strict=True))


def _packed[Key: Hashable](
    sources: Mapping[Key, Sequence[Parameter]], precision: str, on_progress: Callable[[float], None]
) -> Iterator[Matrix]:
    for done, (key, parts) in enumerate(sources.items(), 1):
        yield pack(parts, precision, str(key))
        on_progress(done / len(sources))


def _from_file[Key: Hashable, Result](
    read: Callable[[CacheFile, Mapping[Key, Sequence[Parameter]], str], Result],
    cache: CacheFile,
    sources: Mapping[Key, Sequence[Parameter]],
    precision: str,
    on_progress: Callable[[float], None],
) -> Result:
    """Reads a cache file, after writing it if it is missing or damaged. Raises ``OSError``, also if there is no room for it."""
    existed = cache.path.exists()
    with suppress(OSError, ValueError):
        return read(cache, sources, precision)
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
    with suppress(FileExistsError, FileNotFoundError):  # Once another process has written it, the sources may go.
        _write(cache, _packed(sources, precision, on_progress))
    return read(cache, sources, precision)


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
            del matrix  # An auditor has no memory for it beside the next one.
            if cache.path.exists():
                raise FileExistsError(cache.path)
        file.write(checksum.to_bytes(_CHECKSUM_BYTES, "little"))


class _Reader:
    """Maps a file of packed matrices, and reads it from the byte ``at`` on, before which its CRC-32 is ``checksum``. Only what is read takes
    memory, for as long as its matrices live. Raises ``OSError``, and ``ValueError`` if the file is damaged."""

    def __init__(self, cache: CacheFile, at: int = 0, checksum: int = 0) -> None:
        with cache.path.open("rb") as file:
            mapping = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        memory.prefer_huge_pages(mapping)
        self._content, self._path = np.frombuffer(mapping, np.uint8), cache.path
        self.at, self.checksum = at, checksum
        if not at:
            self._array((len(cache.header),), np.uint8)
        with suppress(OSError):
            os.utime(cache.path)  # The weight cache evicts the files that were used longest ago.

    def _array(self, shape: tuple[int, ...], dtype: Any) -> NDArray:
        size_bytes = math.prod(shape) * np.dtype(dtype).itemsize
        padded = self._content[self.at : self.at + size_bytes + -size_bytes % 64].data
        self.at, self.checksum = self.at + len(padded), zlib.crc32(padded, self.checksum)
        return np.frombuffer(padded[:size_bytes], dtype).reshape(shape)

    def matrix(self, parts: Sequence[Parameter], precision: str) -> Matrix:
        return matrix_class(precision).for_parts(WEIGHT_FORMATS[precision], parts, self._array)

    def check_end(self) -> None:
        if self._content[self.at :].data != self.checksum.to_bytes(_CHECKSUM_BYTES, "little"):
            raise ValueError(f"{self._path} is damaged")


def _mapped[Key: Hashable](
    cache: CacheFile, sources: Mapping[Key, Sequence[Parameter]], precision: str
) -> dict[Key, Matrix]:
    """Maps a file of packed matrices. Raises as :class:`_Reader`."""
    reader = _Reader(cache)
    matrices = {key: reader.matrix(parts, precision) for key, parts in sources.items()}
    reader.check_end()
    return matrices


@dataclass(frozen=True, slots=True)
class Section:
    """The bytes from ``first`` to ``end`` of a cache file, which hold one matrix, with the file's CRC-32 before and after them."""

    cache: CacheFile
    first: int
    end: int
    checksums: tuple[int, int]

    def mapped(self, parts: Sequence[Parameter], precision: str) -> Matrix:
        """Maps the matrix. Raises ``OSError``, and ``ValueError`` if it is damaged."""
        reader = _Reader(self.cache, self.first, self.checksums[0])
        matrix = reader.matrix(parts, precision)
        if reader.checksum != self.checksums[1]:
            raise ValueError(f"{self.cache.path} is damaged")
        return matrix


def load_sections[Key: Hashable](
    sources: Mapping[Key, Sequence[Parameter]],
    precision: str,
    cache: CacheFile,
    on_progress: Callable[[float], None] = lambda share: None,
) -> dict[Key, Section]:
    """Like :func:`load_matrices`, but only locates the matrices, with one in memory at a time. Raises ``OSError`` if ``cache`` cannot
    be written."""
    return _from_file(_sections, cache, sources, precision, on_progress)


def _sections[Key: Hashable](
    cache: CacheFile, sources: Mapping[Key, Sequence[Parameter]], precision: str
) -> dict[Key, Section]:
    sections, reader = {}, _Reader(cache)
    for key, parts in sources.items():
        first, before = reader.at, reader.checksum
        reader = _Reader(cache, first, before)  # This unmaps the last matrix.
        reader.matrix(parts, precision)
        sections[key] = Section(cache, first, reader.at, (before, reader.checksum))
    reader.check_end()
    return sections
