"""Reads and writes a folder's safetensors files one tensor at a time. numpy has no bfloat16, so ``uint16`` arrays hold its bits."""

from __future__ import annotations

import json
import math
import mmap
import os
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np
from numpy.typing import NDArray
from safetensors import SafetensorError, safe_open

from dcnr.base.arrays import widened
from dcnr.base.platform import files
from dcnr.compute.formats.small_files import file_in, read_json, some
from dcnr.compute.formats.wrappers import is_text_tensor
from dcnr.errors import InvalidData
from dcnr.model.io.file_kinds import POINTED, POINTER
from dcnr.model.state_format import encode_header, header_end, read_header

Array = NDArray[Any]
WEIGHTS = "model.safetensors"
INDEX = "model.safetensors.index.json"
ADAPTER_WEIGHTS = "adapter_model.safetensors"
DTYPES = {"F32": "<f4", "F16": "<f2", "BF16": "<u2"}
"""The numpy dtype for each supported safetensors dtype."""
_OTHERS = (".bin", ".pt", ".pth", ".ckpt", ".h5", ".msgpack", ".gguf", ".safetensors")
"""Extensions of other files that may hold weights, for error messages."""
_CHUNK_VALUES = 1 << 20
"""Number of values that are checked or written at once, so that a large tensor is not copied."""
_MAPPED_VALUES = 1 << 24
"""Size from which a tensor is mapped. Each mapping holds a file descriptor, and one VNode may have hundreds of small tensors."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FileTensor:
    """Location, dtype and shape of a tensor in a safetensors file."""

    path: Path
    dtype: str
    shape: tuple[int, ...]
    first: int
    """Offset of the tensor's first byte in the file."""
    size_bytes: int

    def read(self, *, scattered: bool = False) -> Array:
        """Load the tensor. A large one is mapped read-only, so that the system can evict its pages. Raises :class:`InvalidData`.

        ``scattered``: only a few columns will be used, for which read-ahead would load all rows in full.
        """
        try:
            if math.prod(self.shape) >= _MAPPED_VALUES:
                mapped = np.memmap(self.path, DTYPES[self.dtype], "r", self.first, self.shape)
                if scattered and isinstance(mapped.base, mmap.mmap) and hasattr(mmap, "MADV_RANDOM"):
                    mapped.base.madvise(mmap.MADV_RANDOM)
                return np.asarray(mapped)
            values = np.fromfile(self.path, DTYPES[self.dtype], math.prod(self.shape), offset=self.first)
            return values.reshape(self.shape)
        except (OSError, ValueError) as error:
            raise InvalidData(f"{self.path}: cannot be read: {error}") from error


def row_chunks(array: Array) -> Iterator[Array]:
    """Returns an array in views of consecutive rows."""
    rows = max(1, _CHUNK_VALUES // max(1, math.prod(array.shape[1:])))
    return (array[first : first + rows] for first in range(0, len(array), rows))


def finite(array: Array, where: str) -> Array:
    """Returns the array. Raises :class:`InvalidData`, which begins with ``where``, if it has NaN or an infinity."""
    for chunk in row_chunks(array):
        if not np.isfinite(widened(chunk)).all():
            raise InvalidData(
                f"{where}: found NaN or infinity, expected finite numbers. Training has diverged, or a conversion has overflowed: "
                "use an earlier checkpoint, or save it in bfloat16 or float32"
            )
    return array


def stored_tensors(folder: Path) -> tuple[dict[str, FileTensor], int]:
    """The tensors of a folder's language model, and the bytes of their files without other tensors. Raises :class:`InvalidData`."""
    tensors: dict[str, FileTensor] = {}
    paths = _paths(folder)
    for path in paths:
        tensors |= tensors_in(path)
    skipped = [tensors.pop(name) for name in list(tensors) if not is_text_tensor(name)]
    return tensors, sum(path.stat().st_size for path in paths) - sum(tensor.size_bytes for tensor in skipped)


def unneeded_shards(index: Path) -> set[str]:
    """Returns the files of a shard index that have no tensor of the language model. Raises :class:`InvalidData` unless it is JSON."""
    return set(_weight_map(index).values()) - needed_shards(index)


def needed_shards(index: Path) -> set[str]:
    """Returns the files of a shard index that have a tensor of the language model. Raises :class:`InvalidData` unless it is JSON."""
    return {file for name, file in _weight_map(index).items() if is_text_tensor(name)}


def _weight_map(index: Path) -> dict[str, str]:
    files = read_json(index).get("weight_map")
    return {name: str(file) for name, file in files.items()} if isinstance(files, dict) else {}


def _paths(folder: Path) -> list[Path]:
    whole, index = file_in(folder, WEIGHTS), file_in(folder, INDEX)
    if whole.is_file():
        return [whole]
    if not index.is_file():
        others = sorted(path.name for path in folder.iterdir() if path.name.lower().endswith(_OTHERS))
        instead = f", but {some(others)}" if others else ""
        raise InvalidData(
            f"{folder}: found no {WEIGHTS}{instead}, expected weights in this format, which `save_pretrained` of transformers "
            "writes"
        )
    names = read_json(index).get("weight_map")
    if not isinstance(names, dict) or not all(
        isinstance(name, str) and Path(name).name == name for name in names.values()
    ):
        raise InvalidData(f"{index}: found no field weight_map that names the file of each tensor")
    paths = [file_in(folder, name) for name in sorted(set(names.values()) - unneeded_shards(index))]
    missing = [path.name for path in paths if not path.is_file()]
    if missing:
        raise InvalidData(
            f"{folder}: found {len(paths) - len(missing)} of {len(paths)} files with weights, expected also {some(missing)}"
        )
    return paths


def tensors_in(path: Path) -> dict[str, FileTensor]:
    """The tensors of one safetensors file, by name. Raises :class:`InvalidData`."""
    try:
        with path.open("rb") as file:
            begin = file.read(len(POINTER))
            if begin == POINTER:
                raise InvalidData(f"{path}: found {POINTED}")
        # This checks the header, and that the file has all tensors in full.
        with safe_open(path, "np"):
            pass
        with path.open("rb") as file:
            header, start = read_header(file.read(header_end(begin)))
    except (SafetensorError, OSError) as error:
        raise InvalidData(
            f"{path}: found an incomplete or damaged file ({error}), expected safetensors: fetch it again"
        ) from error
    header.pop("__metadata__", None)
    tensors = {}
    for name, entry in header.items():
        first, end = entry["data_offsets"]
        tensors[name] = FileTensor(
            path=path, dtype=entry["dtype"], shape=tuple(entry["shape"]), first=start + first, size_bytes=end - first
        )
    return tensors


# --- writing -----------------------------------------------------------------------------------------------

SHARD_BYTES = 5 * 10**9
"""Size limit of one exported safetensors file, as in ``transformers``. Larger models are sharded."""
_HEADER_BYTES = 256
"""Header space that is reserved per tensor: more than its name, dtype, shape and offsets need."""


class Writer:
    """Streams tensors into sharded safetensors files. Each header is written last, into space that was reserved for it."""

    def __init__(self, folder: Path, tensors: int, shard_bytes: int = SHARD_BYTES) -> None:
        self._folder = folder
        self._header_bytes = _HEADER_BYTES * (tensors + 1)
        self._shard_bytes = shard_bytes
        self._headers: list[list[tuple[str, str, tuple[int, ...]]]] = []
        self._file: BinaryIO | None = None
        self._end = 0
        self.dtype_bytes: Counter[str] = Counter()
        """Bytes of tensors exported so far per dtype. The largest share gives ``torch_dtype`` in ``config.json``."""

    def add(self, name: str, array: Array, *, flat: bool = False) -> None:
        """Append a tensor, starting a new file if necessary. ``flat`` stores it as a matrix with the same rows. Raises ``OSError``."""
        full = self._end and self._end + array.nbytes > self._shard_bytes
        # Readers want numbers at multiples of their size, and a file cannot have gaps.
        if self._file is None or full or self._end % array.itemsize:
            self._finish_file()
            self._headers.append([])
            self._end = 0
            self._file = self._partial(len(self._headers)).open("wb")
            self._file.seek(8 + self._header_bytes)
        dtype = next(name for name, known in DTYPES.items() if np.dtype(known) == array.dtype)
        self._headers[-1].append((name, dtype, (len(array), array[0].size) if flat else array.shape))
        for chunk in row_chunks(array):
            self._file.write(np.ascontiguousarray(chunk).data)
        self._end += array.nbytes
        self.dtype_bytes[dtype] += array.nbytes

    def finish(self) -> None:
        """Rename the partial files to their final names, and write an index if there are several."""
        self._finish_file()
        count = len(self._headers)
        if count == 1:
            files.retrying(os.replace, self._partial(1), self._folder / WEIGHTS)
            return
        names: dict[str, str] = {}
        for number, header in enumerate(self._headers, 1):
            name = f"model-{number:05d}-of-{count:05d}.safetensors"
            files.retrying(os.replace, self._partial(number), self._folder / name)
            names |= {tensor: name for tensor, _, _ in header}
        index = {"metadata": {"total_size": self.dtype_bytes.total()}, "weight_map": dict(sorted(names.items()))}
        (self._folder / INDEX).write_bytes(json.dumps(index, indent=2).encode())

    def close(self) -> None:
        """Close the partial file of a failed export, so that it can be deleted."""
        if self._file is not None:
            with suppress(OSError):  # On a full disk, flushing fails again.
                self._file.close()

    def _partial(self, number: int) -> Path:
        return self._folder / f"{WEIGHTS}.{number}.partial"

    def _finish_file(self) -> None:
        if self._file is None:
            return
        header = encode_header(self._headers[-1], {"format": "pt"}, 8 + self._header_bytes)
        assert len(header) == 8 + self._header_bytes
        self._file.seek(0)
        self._file.write(header)
        self._file.close()
        self._file = None
