"""Encodes and parses the safetensors header of state objects.

A state object is a safetensors file that only contains tensors, ``param.<name>`` and ``optim.<name>.<slot>``, sorted by name and without
metadata, so equal states have equal bytes. The weights of a release have the same form, without the optimizer's tensors. There, a matrix
of a quantized GGUF type is a tensor ``U8`` [rows, bytes] of its blocks.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from typing import Any

from dcnr.model.node_type import ParameterSpec
from dcnr.model.tensor_types import TENSOR_TYPES, is_quantized

NAMES = {"float32": "F32", "float64": "F64", "int64": "I64", "bfloat16": "BF16", "float16": "F16"}
"""Safetensors name of each dtype. Only weights of releases have float16."""
ITEM_BYTES = {"F32": 4, "F64": 8, "I64": 8, "BF16": 2, "F16": 2, "I8": 1, "I16": 2, "I32": 4, "U8": 1}
_NARROWER = {"float32": ("F16", "BF16"), "float64": ("F16", "BF16", "F32")}
"""For a dtype, the other stored dtypes all of whose numbers it has."""
_LENGTH = 8
HEADER_BYTES_MOST = 1 << 20
"""Upper bound for the header of a state object: more than the names of a VNode's tensors need."""
_WEIGHT = "param."
Located = dict[str, tuple[str, tuple[int, ...], slice]]
"""The stored dtype, the stored shape and the range of bytes of each parameter in a state object, by name."""


def encode_header(
    tensors: Sequence[tuple[str, str, Sequence[int]]], metadata: Mapping[str, str] | None = None, size_bytes: int = 0
) -> bytes:
    """Returns the safetensors header for tensors given as (key, safetensors dtype, shape), in file order. A state object is sorted by key.

    Only exported files have ``metadata``, and ``size_bytes``: a multiple of 8 to which the header is padded with spaces.
    """
    header: dict[str, Any] = {} if metadata is None else {"__metadata__": dict(metadata)}
    end = 0
    for key, dtype, shape in tensors:
        size = math.prod(shape) * ITEM_BYTES[dtype]
        header[key] = {"dtype": dtype, "shape": list(shape), "data_offsets": [end, end + size]}
        end += size
    text = json.dumps(header, separators=(",", ":")).encode().ljust(size_bytes - _LENGTH)
    text += b" " * (-len(text) % 8)
    return len(text).to_bytes(_LENGTH, "little") + text


def header_end(data: bytes | memoryview) -> int:
    """Offset at which the header of a safetensors file ends and its tensors begin, from the file's first 8 bytes."""
    return _LENGTH + int.from_bytes(data[:_LENGTH], "little")


def read_header(data: bytes | memoryview) -> tuple[dict[str, Any], int]:
    """Returns the header of a safetensors file, with unchecked entries, and the offset of the tensors. Raises ``ValueError``."""
    if len(data) < _LENGTH:
        raise ValueError(f"{len(data)} bytes are not a state object")
    start = header_end(data)
    if start > len(data):
        raise ValueError(f"truncated header: it ends at byte {start}, found {len(data)} bytes")
    try:
        header = json.loads(bytes(data[_LENGTH:start]))
    except RecursionError:
        header = None
    if not isinstance(header, dict):
        raise ValueError("malformed header")
    return header, start


def weight_entry(spec: ParameterSpec) -> tuple[str, str, tuple[int, ...]]:
    """Returns the key, the safetensors dtype and the shape with which a parameter is stored, as :func:`encode_header` takes them."""
    if is_quantized(spec):
        return _WEIGHT + spec.name, "U8", (spec.shape[0], TENSOR_TYPES[spec.tensor_type].row_bytes(spec.shape[1]))
    return _WEIGHT + spec.name, spec.tensor_type or NAMES[spec.dtype], spec.shape


def locate_weights(begin: bytes | memoryview, size_bytes: int, specs: Sequence[ParameterSpec]) -> Located:
    """Returns where the parameters are in a state object of ``size_bytes``.

    Raises ``ValueError`` unless the header in ``begin`` has exactly these parameters, in dtypes that convert to theirs without loss.
    """
    header, start = read_header(begin)
    for key in sorted({key for key in header if key.startswith(_WEIGHT)} ^ {_WEIGHT + spec.name for spec in specs}):
        raise ValueError(f"tensor {key!r} is {'not expected' if key in header else 'missing'}")
    located = {}
    for spec in specs:
        key, usual, shape = weight_entry(spec)
        dtypes = (usual,) if spec.tensor_type else (usual, *_NARROWER.get(spec.dtype, ()))
        match header[key]:
            case {"dtype": str(dtype), "shape": sizes, "data_offsets": [int(first), int(last)]} if (
                dtype in dtypes
                and sizes == list(shape)
                and 0 <= first <= last <= size_bytes - start
                and last - first == math.prod(shape) * ITEM_BYTES[dtype]
            ):
                located[spec.name] = dtype, shape, slice(start + first, start + last)
            case other:
                raise ValueError(f"tensor {key!r} is {other}, expected {usual} {list(shape)}")
    return located


def weights_only(begin: bytes) -> tuple[bytes, int]:
    """Returns the header for a state object without its optimizer state, and the offset from which the object holds only weights.

    ``optim.`` sorts before ``param.``, so the weights come last. Raises ``ValueError`` unless ``begin`` starts with a whole, valid header.
    """
    header, start = read_header(begin)
    try:
        weights = [(key, header[key]["dtype"], header[key]["shape"]) for key in header if key.startswith(_WEIGHT)]
        offsets = [header[key]["data_offsets"][0] for key, *_ in weights]
        if any(type(n) is not int or n < 0 for n in (*offsets, *(size for *_, shape in weights for size in shape))):
            raise TypeError
        return encode_header(weights), start + min(offsets, default=0)
    except (TypeError, KeyError, AttributeError, IndexError) as error:
        raise ValueError("malformed header") from error
