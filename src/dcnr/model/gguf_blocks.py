"""Decodes the blocks of the quantized GGUF tensor types (:mod:`dcnr.model.tensor_types`), as ggml lays them out."""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np

from dcnr.model.tensor_types import TENSOR_TYPES, TensorType

Array = np.ndarray[Any, Any]
_CHUNK_BYTES = 1 << 18
"""Bytes of blocks that are dequantized at a time, which bounds the temporary arrays."""


class Blocks(NamedTuple):
    """The fields of blocks, with one row for each."""

    codes: Array
    """The unsigned code of each weight, as uint8."""
    scales: Array
    """The scale, and the offset if the type has one, as fp16."""
    subscales: Array
    """The subscales and then the suboffsets of the groups, as int8; as many as the type has."""


def decode(data: Array, kind: TensorType) -> Blocks:
    """Splits bytes, as uint8, into the fields of their blocks."""
    data = data.reshape(-1, kind.block_bytes)
    codes: Array
    rest, subscales = data[:, 2 * kind.coefficients :], data[:, :0]
    match kind.name:
        case "Q8_0":
            codes = rest ^ 128
        case "Q4_0" | "Q4_1" | "IQ4_NL":
            codes = _fields(rest, 4, 16)
        case "Q5_0" | "Q5_1":
            codes = _fields(rest[:, 4:], 4, 16) | np.unpackbits(rest[:, :4], axis=1, bitorder="little") * 16
        case "Q4_K" | "Q5_K":
            low, high = rest[:, :8] & 63, _fields(rest[:, 8:12], 4, 4) | (rest[:, :8] >> 6) * 16
            minima = np.hstack([low[:, 4:], high[:, 4:]])
            subscales = np.hstack([low[:, :4], high[:, :4], np.negative(minima)])
            codes = _fields(rest[:, -128:], 4, 32)
            if kind.bits == 5:
                codes |= _fields(rest[:, 12:44], 1, 32) * 16
        case "Q6_K":
            subscales = data[:, 192:208]
            codes = _fields(data[:, :128], 4, 64) | _fields(data[:, 128:192], 2, 32) * 16
        case "IQ4_XS":
            subscales = (_fields(rest[:, 2:6], 4, 1) | _fields(rest[:, :2], 2, 1) * 16) - 32
            codes = _fields(rest[:, 6:], 4, 16)
        case _:
            raise ValueError(f"{kind.name} has no blocks")
    return Blocks(codes, scales_of(data, kind), subscales.view(np.int8))


def scales_of(data: Array, kind: TensorType) -> Array:
    """Returns the scale and any offset of each block in ``data``, as fp16 [blocks, 1 or 2]."""
    fields = data.reshape(-1, kind.block_bytes)[:, kind.scale_at : kind.scale_at + 2 * kind.coefficients]
    return np.ascontiguousarray(fields).view("<f2")


def _fields(data: Array, bits: int, run: int) -> Array:
    """Unpacks fields of ``bits`` bits. Each ``run`` of bytes holds the next ``run`` fields in its lowest bits, the following ones above."""
    runs = np.ascontiguousarray(data).reshape(len(data), -1, run)
    fields = [(runs >> shift) & (2**bits - 1) for shift in range(0, 8, bits)]
    return np.stack(fields, axis=2).reshape(len(data), -1)


def weights_of(blocks: Blocks, kind: TensorType) -> Array:
    """Returns the weights of blocks as float32 [blocks, weights], with the roundings of ggml."""
    levels = np.array(kind.codebook, np.uint8)[blocks.codes] if kind.codebook else blocks.codes
    groups = levels.reshape(len(levels), -1, kind.group).astype(np.float32) - kind.zero_point
    scales, count = blocks.scales.astype(np.float32), kind.subscales
    groups *= (scales[:, :1] * (blocks.subscales[:, :count] if count else 1))[..., None]
    if kind.has_offset and count:  # Subtracted as in ggml, so that a zero has the same sign.
        groups -= (scales[:, 1:] * -blocks.subscales[:, count:])[..., None]
    elif kind.has_offset:
        groups += scales[:, 1:, None]
    return groups.reshape(len(levels), -1)


def dequantize(data: Array, tensor_type: str) -> Array:
    """Returns the weights of stored rows, uint8 [rows, bytes], as float32 [rows, width]."""
    kind = TENSOR_TYPES[tensor_type]
    weights = np.empty((len(data), data.shape[1] // kind.block_bytes * kind.block), np.float32)
    step = max(1, _CHUNK_BYTES // data.shape[1])
    with np.errstate(invalid="ignore"):  # The callers check that the weights are finite.
        for first in range(0, len(data), step):
            rows = weights[first : first + step]
            rows[:] = weights_of(decode(data[first : first + step], kind), kind).reshape(rows.shape)
    return weights
