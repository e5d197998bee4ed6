"""The known-answer tests of the kernels of each GGUF tensor type. A process runs them only for the types of the models that it loads."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cache
from typing import Any, Final

import numpy as np

from dcnr.compute.kernels.binding import Call, Kernel, NDArray, aligned
from dcnr.compute.kernels.matrix import Matrix, Typed
from dcnr.compute.kernels.packing import pack
from dcnr.compute.kernels.program import Program
from dcnr.compute.kernels.target import Target
from dcnr.model.tensor_types import TENSOR_TYPES
from dcnr.model.weight_formats import GGUF_FORMAT, PANEL

KNOWN_ANSWERS: Final = {
    "Q4_0": ("7e3c5dc54da4", "a21f47acc214"),
    "Q4_1": ("1614370e3621", "550a633f0d9e"),
    "Q5_0": ("1a0a6c8b8d98", "e455d0897c5f"),
    "Q5_1": ("0b7118a45c3a", "131000e75303"),
    "Q8_0": ("247b14d49d55", "ff6af83b8490"),
    "Q4_K": ("29feb97d7813", "9e5ccd5c4c1f"),
    "Q5_K": ("289679d66621", "3331435f2808"),
    "Q6_K": ("160f80c5a621", "1cd742240503"),
    "IQ4_NL": ("37e82b937de0", "664723f18e28"),
    "IQ4_XS": ("9963b269bea9", "405b0389de83"),
    "F16": ("7430cde5f6bf", "7be56e257ba9"),
    "BF16": ("526945b7a097", "66cd4241cf1a"),
    "F32": ("530862f0b051", "59c73e4b2a62"),
}
"""The digests of each type's forward and backward product. Fingerprints and numeric classes stand for them, so they never change."""
_TOKENS: Final = (1, 2, 3, 4, 39)
_FURTHER_TOKENS: Final = range(5, 17)
"""Numbers of tokens that reach the code for all other heights of a tile. They must repeat the rows of the largest product."""
_OUTPUTS, _WIDTH = 270, 544


@dataclass(slots=True)
class KernelCalls:
    """The :class:`~dcnr.compute.kernels.matrix.Calls` of one product outside of a model."""

    target: Target
    calls: list[Call] = field(default_factory=list)

    def call(self, kernel: Kernel, **arguments: NDArray | float) -> None:
        self.calls.append(kernel.bind(self.target, **arguments))

    def temporary(self, name: str, *shape: int, dtype: Any = np.float32) -> NDArray:
        return aligned(shape, dtype)


def why_wrong(tensor_types: Iterable[str], target: Target, *, training: bool) -> str:
    """Returns which known-answer test of these types fails on this machine; '' = none."""
    for name in tensor_types:
        for backward, expected in zip((False, True), KNOWN_ANSWERS[name], strict=True):
            if backward and not training:
                continue
            digest = known_answer(name, target, backward)
            if digest != expected:
                return (
                    f"their known-answer test of {name} gave {digest} on this CPU ({target.cpu}), expected {expected}"
                )
    return ""


@cache
def known_answer(tensor_type: str, target: Target, backward: bool) -> str:
    """Returns the digest of a fixed matrix's forward or backward products with several numbers of tokens."""
    matrix, calls, rows = _fixed_matrix(tensor_type), KernelCalls(target), max(_TOKENS)
    sizes = (matrix.outputs, matrix.width) if backward else (matrix.width, matrix.outputs)
    x, y = _fixed_bytes(rows, sizes[0]).view(np.int8) / np.float32(7), aligned((rows, sizes[1]), np.float32)
    if backward:
        matrix.multiply_backward(calls, x, y)
    else:
        matrix.multiply(calls, x, np.ones((matrix.panels, PANEL), np.float32), y)
    program, digest = Program(calls.calls, rows, 1, target), hashlib.sha256()
    for tokens in _TOKENS:
        program(tokens)
        digest.update(y[:tokens].tobytes())
    expected = y.copy()
    for tokens in _FURTHER_TOKENS:
        y[:] = 0
        program(tokens)
        if y[:tokens].tobytes() != expected[:tokens].tobytes():
            return f"other bits for {tokens} tokens"
    return digest.hexdigest()[:12]


def _fixed_matrix(tensor_type: str) -> Matrix:
    kind = TENSOR_TYPES[tensor_type]
    width = _WIDTH - _WIDTH % kind.block
    data = _fixed_bytes(_OUTPUTS, kind.row_bytes(width))
    # Whichever of these bytes have the exponent of a floating-point number, it is finite and normal.
    data[:, 1::2] = data[:, 1::2] & 0xBF | 0x30
    stored = data if kind.quantized else data.view(kind.dtype)
    return pack([Typed(tensor_type, (_OUTPUTS, width), stored)], GGUF_FORMAT.name)


def _fixed_bytes(rows: int, width: int) -> NDArray:
    return np.frombuffer(hashlib.shake_128(b"DCNR").digest(rows * width), np.uint8).reshape(rows, width).copy()
