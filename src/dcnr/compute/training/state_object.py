"""State objects (:mod:`dcnr.model.state_format`): a VNode's weights and optimizer state as safetensors files.

It does not use the safetensors library, which orders metadata at random, and whose buffers have another alignment than torch's.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Mapping, Sequence

import numpy as np

from dcnr.base.arrays import as_array
from dcnr.base.platform import memory
from dcnr.compute.training.arithmetic import Arithmetic
from dcnr.compute.training.tensors import Tensor, dtype_name, view
from dcnr.model import state_format
from dcnr.model.gguf_blocks import dequantize
from dcnr.model.node_type import ParameterSpec
from dcnr.model.state_format import ITEM_BYTES, NAMES
from dcnr.model.tensor_types import is_quantized

TensorLayout = Mapping[str, tuple[str, tuple[int, ...]]]
"""dtype and shape by key, in the order of a state object."""

_SAFETENSORS = NAMES | {"int8": "I8", "int16": "I16", "int32": "I32"}
_STORED = {stored: dtype for dtype, stored in _SAFETENSORS.items()}


def opening(
    tensors: Mapping[str, Tensor], metadata: Mapping[str, str] | None = None
) -> tuple[bytes, list[tuple[str, Tensor]]]:
    """Returns the safetensors header of a state object, and the tensors in their stored order."""
    ordered = sorted(tensors.items())
    described = [(key, _SAFETENSORS[dtype_name(tensor)], tuple(tensor.shape)) for key, tensor in ordered]
    return state_format.encode_header(described, metadata), ordered


class StateObject:
    """A copy-on-write safetensors serialization of tensors (a :class:`dcnr.base.platform.durable.Content`).

    It shares the tensors' memory until :meth:`detach` copies them. One thread may read it while another one detaches it.
    """

    def __init__(self, tensors: Mapping[str, Tensor], metadata: Mapping[str, str] | None = None) -> None:
        start, ordered = opening(tensors, metadata)
        self._lock = threading.Lock()
        self._parts = [memoryview(start), *(view(tensor) for _, tensor in ordered)]
        self._size = sum(map(len, self._parts))

    def __len__(self) -> int:
        return self._size

    def __getitem__(self, part: slice, /) -> bytes:
        first, last, _ = part.indices(self._size)
        pieces: list[memoryview] = []
        with self._lock:
            at = 0
            for each in self._parts:
                if at + len(each) > first and at < last:
                    pieces.append(each[max(first - at, 0) : last - at])
                at += len(each)
            return b"".join(pieces)

    def detach(self) -> None:
        """Copies the tensors' bytes, because the tensors are about to change."""
        with self._lock:
            # Memory of its own, because the allocator would keep this much for the process when the object is gone.
            own = memory.commit(memory.reserve(self._size))
            whole, at = np.frombuffer(own, dtype=np.uint8), 0
            for part in self._parts:
                # numpy copies without the interpreter's lock.
                whole[at : at + len(part)] = np.frombuffer(part, dtype=np.uint8)
                at += len(part)
            self._parts = [own]


def read_weights(
    source: bytes | memoryview, specs: Sequence[ParameterSpec], arithmetic: Arithmetic
) -> dict[str, Tensor]:
    """Like :func:`read`, but ignores the tensors of the optimizer, and converts smaller dtypes and GGUF blocks, which loses nothing."""
    data = memoryview(source).cast("B")
    located = state_format.locate_weights(data, len(data), specs)
    tensors: dict[str, Tensor] = {}
    for spec in specs:
        stored, shape, at = located[spec.name]
        values = data[at]
        if is_quantized(spec):
            stored, values = "F32", dequantize(as_array(values, "uint8", shape), spec.tensor_type).data.cast("B")
        tensors[f"param.{spec.name}"] = arithmetic.from_bytes(values, _STORED[stored], spec.shape, spec.dtype)
    return tensors


def read(
    source: bytes | memoryview, expected: TensorLayout, arithmetic: Arithmetic, *, with_optimizer: bool
) -> dict[str, Tensor]:
    """Reads the tensors of a state object into new memory. Raises ``ValueError`` with the invalid tensor."""
    data = memoryview(source).cast("B")
    header, start = state_format.read_header(data)
    for key in sorted(header.keys() ^ expected.keys()):
        raise ValueError(f"tensor {key!r} is {'not expected' if key in header else 'missing'}")
    tensors: dict[str, Tensor] = {}
    end = 0
    for key, (dtype, shape) in expected.items():
        size = math.prod(shape) * ITEM_BYTES[NAMES[dtype]]
        layout = {"dtype": NAMES[dtype], "shape": list(shape), "data_offsets": [end, end + size]}
        if header[key] != layout:
            raise ValueError(f"tensor {key!r} is {header[key]}, expected {layout}")
        if with_optimizer or key.startswith("param."):
            chunk = data[start + end : start + end + size]
            if len(chunk) != size:
                raise ValueError(f"tensor {key!r} is truncated")
            tensors[key] = arithmetic.from_bytes(chunk, dtype, shape, dtype)
        end += size
    if start + end != len(data):
        raise ValueError(f"{len(data)} bytes, expected {start + end}")
    return tensors
