"""Quantizes weight matrices into the layout of the kernels, and caches them in a file that processes map.

A weight is stored as ``value * group scale * column scale + column offset``. For ``int8``, the columns' offsets and scales give small steps
to the nearly constant columns that meet a model's outlier activations. For ``fp16`` the group scales are powers of two, so that no weight
overflows or loses bits as a subnormal number. Only elementwise operations and sums in a fixed order are used: all CPUs get the same bytes.
"""

from __future__ import annotations

import errno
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
from typing import Any, Final, NamedTuple, Protocol, TypeVar

import numpy as np

from dcnr.config import LIMITS
from dcnr.errors import ComputeError
from dcnr.kernels.arithmetic import LEAST_SCALE
from dcnr.kernels.binding import NDArray, aligned, blocks
from dcnr.kernels.dots import PANEL
from dcnr.kernels.linear import BLOCK, GROUP, PLANES
from dcnr.runtime.durable import replacing

logger = logging.getLogger(__name__)

Key = TypeVar("Key", bound=Hashable)
DTYPES: Final[Mapping[str, tuple[Any, Any]]] = {
    "int8": (np.int8, np.int16),
    "fp16": (np.float16, np.float32),
    "float32": (np.float32, np.float32),
}
"""By precision, the dtype of the weights, and that of the activations that multiply them and of the KV cache."""
LAYOUT: Final = (1, PLANES, PANEL, GROUP)
"""Identifies the order of the bytes in a cache file. Raise its first number with any other change of that order."""
_BLOCK_ELEMENTS: Final = 1 << 17
"""Elements that are quantized at a time, so that they stay in the CPU's cache. It does not influence the result."""
_SAMPLED_PANELS: Final = 16
"""Number of evenly spaced panels of rows from which the columns' statistics are estimated."""
_COLUMN_RANGE: Final = 32.0
"""Largest ratio of two columns' scales. The activations, which are multiplied by them, have 8 bits more than the weights."""
_CHECKSUM_BYTES: Final = 4


class Parameter(Protocol):
    """A tensor of a model, whose rows can be read without the others. A NumPy array is one."""

    @property
    def shape(self) -> tuple[int, ...]: ...

    def __getitem__(self, rows: slice, /) -> NDArray: ...


def read_rows(parts: Sequence[Parameter], name: str, first: int = 0, end: int | None = None) -> NDArray:
    """Returns rows of the concatenated ``parts`` as float32. Raises :class:`ComputeError`, with ``name``, unless they are finite."""
    found, start = [], 0
    for part in parts:
        low, high = max(first - start, 0), part.shape[0] if end is None else min(end - start, part.shape[0])
        found += [part[low:high]] if low < high else []
        start += part.shape[0]
    with np.errstate(over="ignore"):
        rows = np.concatenate(found, dtype=np.float32)
    if not np.isfinite(rows).all():
        raise ComputeError(f"the weights of {name} are not finite: the model cannot be used")
    return rows


@dataclass(frozen=True, slots=True)
class Matrix:
    """A packed matrix [outputs, width], with the arrays that :mod:`dcnr.kernels.linear` reads."""

    outputs: int
    weights: NDArray
    scales: NDArray
    columns: NDArray

    @property
    def width(self) -> int:
        return int(self.columns.shape[1])

    def rows(self, indexes: NDArray) -> NDArray:
        """Dequantizes rows to float32 [len(indexes), width]. Raises :class:`ComputeError` for an index that is out of range."""
        if not 0 <= indexes.min() <= indexes.max() < self.outputs:
            raise ComputeError(
                f"expected token ids from 0 to {self.outputs - 1}, found {indexes.min()} to {indexes.max()}"
            )
        panels, lanes = np.divmod(indexes, PANEL)
        steps = _steps(self.weights)[:, panels, :, lanes].swapaxes(1, 2)
        groups = np.ascontiguousarray(steps).view(self.weights.dtype).reshape(len(indexes), -1, GROUP)
        scaled = (groups * self.scales[panels, :, lanes, None]).reshape(len(indexes), -1)
        rows: NDArray = scaled[:, : self.width] * self.columns[0] + self.columns[1]
        return rows


def _steps(weights: NDArray) -> NDArray:
    """Views packed weights as [planes, panels, steps, PANEL]. A pair of int8 weights, which stay together, is one int16."""
    return (weights.view(np.int16) if weights.dtype == np.int8 else weights).reshape(
        PLANES, weights.shape[1], -1, PANEL
    )


def _allocate(
    parts: Sequence[Parameter], precision: str, allocate: Callable[[tuple[int, ...], Any], NDArray]
) -> Matrix:
    outputs, width = sum(part.shape[0] for part in parts), parts[0].shape[1]
    panels, groups = blocks(outputs, PANEL), blocks(width, GROUP)
    weights = allocate((PLANES, panels, groups, BLOCK), DTYPES[precision][0])
    return Matrix(outputs, weights, allocate((panels, groups, PANEL), np.float32), allocate((2, width), np.float32))


def pack(parts: Sequence[Parameter], precision: str, name: str = "a matrix") -> Matrix:
    """Packs the concatenated rows of ``parts``, a few at a time. Raises :class:`ComputeError`, with ``name``, unless they are finite."""
    matrix = _allocate(parts, precision, aligned)
    panels, groups, _ = matrix.scales.shape
    matrix.columns[:] = _column_statistics(parts, panels, name) if precision == "int8" else [[1.0], [0.0]]
    factors, step = 1 / matrix.columns[0], max(1, _BLOCK_ELEMENTS // (PANEL * groups * GROUP))
    for first in range(0, panels, step):
        rows = read_rows(parts, name, first * PANEL, (first + step) * PANEL)
        count = blocks(len(rows), PANEL)
        block = np.zeros((count, PANEL, groups, GROUP), np.float32)
        np.multiply(
            rows - matrix.columns[1], factors, out=block.reshape(count * PANEL, -1)[: len(rows), : matrix.width]
        )
        values, scales = _quantize(block, precision)
        matrix.scales[first : first + count] = scales.swapaxes(1, 2)
        units = values.view(np.int16) if precision == "int8" else values
        _steps(matrix.weights)[:, first : first + count] = units.reshape(count, PANEL, -1, PLANES).transpose(3, 0, 2, 1)
    return matrix


def _column_statistics(parts: Sequence[Parameter], panels: int, name: str) -> NDArray:
    """Returns each column's scale and offset: the square root of its standard deviation, as in SmoothQuant with equal activations, and its
    mean."""
    firsts = range(0, panels * PANEL, blocks(panels, _SAMPLED_PANELS) * PANEL)
    sample = np.concatenate([read_rows(parts, name, first, first + PANEL) for first in firsts])
    # Row by row, because the order of NumPy's own sums is not specified.
    mean = sum(row.astype(np.float64) for row in sample) / len(sample)
    scale = np.sqrt(np.sqrt(sum(np.square(row - mean) for row in sample)))
    return np.stack([np.maximum(scale / (scale.max() or 1.0), 1 / _COLUMN_RANGE), mean])


def _quantize(groups: NDArray, precision: str) -> tuple[NDArray, NDArray]:
    """Returns the values of ``groups`` [.., GROUP] in the given precision, and their scales [..]."""
    if precision == "float32":
        return groups, np.ones(groups.shape[:-1], np.float32)
    largest = np.abs(groups).view(np.int32).max(-1).view(np.float32)  # Integers are compared faster.
    if precision == "fp16":
        scales = np.ldexp(np.float32(1), np.frexp(np.maximum(largest, np.float32(LEAST_SCALE)))[1] - 15)
        return (groups / scales[..., None]).astype(np.float16), scales
    scales = np.maximum(largest / np.float32(127), np.float32(LEAST_SCALE))
    return np.rint(groups / scales[..., None]).astype(np.int8), scales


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
        with suppress(OSError, ValueError):
            return _mapped(cache, sources, precision)
        try:
            weights = sum(math.prod(part.shape) for parts in sources.values() for part in parts)
            size_bytes = weights * (np.dtype(DTYPES[precision][0]).itemsize + 4 / GROUP)
            if shutil.disk_usage(cache.path.parent).free < size_bytes + LIMITS.cache_spare_bytes:
                raise OSError(errno.ENOSPC, "the disk is too full")
            if size_bytes > cache.most_bytes:
                raise OSError(errno.EDQUOT, "the disk limit has no room for it")
            _write(cache, (matrix for _, matrix in packed()))
            return _mapped(cache, sources, precision)
        except OSError as error:
            logger.warning(
                "the packed weights stay in memory, because %s cannot be written: %s", cache.path, error.strerror
            )
    return dict(packed())


def _write(cache: CacheFile, matrices: Iterator[Matrix]) -> None:
    """Writes the header, the arrays of each matrix, aligned to cache lines, and a CRC-32 of it all."""
    checksum = zlib.crc32(cache.header)
    with replacing(cache.path) as file:
        file.write(cache.header)
        for matrix in matrices:
            for array in (matrix.weights, matrix.scales, matrix.columns):
                for data in (array.data, bytes(-array.nbytes % 64)):
                    file.write(data)
                    checksum = zlib.crc32(data, checksum)
        file.write(checksum.to_bytes(_CHECKSUM_BYTES, "little"))


def _mapped(cache: CacheFile, sources: Mapping[Key, Sequence[Parameter]], precision: str) -> dict[Key, Matrix]:
    """Maps a file of packed matrices. Raises ``OSError``, and ``ValueError`` if it is damaged."""
    with cache.path.open("rb") as file:
        memory = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    prefer_huge_pages(memory)
    content, end = np.frombuffer(memory, np.uint8)[:-_CHECKSUM_BYTES], len(cache.header)

    def next_array(shape: tuple[int, ...], dtype: Any) -> NDArray:
        nonlocal end
        first, size_bytes = end, math.prod(shape) * np.dtype(dtype).itemsize
        end += size_bytes + -size_bytes % 64
        return np.frombuffer(content[first : first + size_bytes].data, dtype).reshape(shape)

    matrices = {key: _allocate(parts, precision, next_array) for key, parts in sources.items()}
    if end != len(content) or zlib.crc32(content.data) != int.from_bytes(memory[end:], "little"):
        raise ValueError(f"{cache.path} is damaged")
    with suppress(OSError):
        os.utime(cache.path)  # The weight cache evicts the files that were used longest ago.
    return matrices


def prefer_huge_pages(memory: mmap.mmap) -> None:
    """Asks for huge pages where the system has them: a step reads all this memory, and small pages would miss the TLB."""
    with suppress(OSError, AttributeError):
        memory.madvise(mmap.MADV_HUGEPAGE)
