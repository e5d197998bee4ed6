"""The table of the formats in which weight matrices are served, as ggml's type traits. Users and the protocol call one a ``precision``."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from dcnr.model.tensor_types import TENSOR_TYPES

OBJECT = ".safetensors"
"""Suffix of the files in the weight cache that have the weights of one VNode, as they were downloaded."""
PACKED = ".packed"
"""Suffix of the files in which serving processes cache packed weights, in the folder of the weight cache."""
GGUF_COPY = ".gguf"
"""Suffix of the file beside packed weights that has the same model for a GPU."""

PANEL: Final = 32
"""Number of a matrix's rows that the kernels multiply together. Matrices are padded to whole panels."""
GROUP: Final = 64
"""Number of a row's weights whose products are summed before they are scaled. With int16 activations, the sum stays below 2**28."""
PLANES: Final = 4
"""Number of distant regions of memory over which a matrix is spread, because a core reads several streams from memory
faster than one."""
_GROUPED: Final = (1, PLANES, PANEL, GROUP)
_SCALE_BYTES: Final = 4
"""Size of a float32 scale or offset."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WeightFormat:
    """One way to store a matrix for the native kernels."""

    name: str
    packing: str
    """The module of :mod:`dcnr.compute.kernels.formats` that packs a matrix and has the kernel that multiplies by it."""
    layout: tuple[int, ...] = _GROUPED
    """Identifies the order of the packing's bytes in a cache file. Raise its first number with any other change of that
    order."""
    weight_dtype: str
    """The NumPy dtype of the packed weights."""
    activation_dtype: str
    """The NumPy dtype of the activations that multiply the weights, and of the KV cache: ``int16`` or ``float32``."""
    group_bytes: int
    """Bytes of :data:`GROUP` weights with their scales."""
    feature: str = ""
    """The feature by which a PNode announces the format; '' = every PNode that serves models has it."""
    known_answer: str
    """Digest of the base kernels' known-answer test in this format. It is part of fingerprints and stored evidence, and never changes."""

    @property
    def activation_bytes(self) -> int:
        return {"int16": 2, "float32": 4}[self.activation_dtype]

    def matrix_bytes(self, rows: int, width: int, tensor_type: str = "") -> int:
        """Returns the size of a packed matrix, which keeps any GGUF ``tensor_type``: whole panels and groups, and a float32 scale and
        offset for each column."""
        if (kind := TENSOR_TYPES.get(tensor_type)) is None:
            row_bytes = -(-width // GROUP) * self.group_bytes
        elif kind.quantized:
            row_bytes = width // kind.block * kind.packed_block_bytes
        else:
            row_bytes = -(-width // GROUP) * (GROUP * kind.block_bytes + _SCALE_BYTES)
        return (rows + -rows % PANEL) * row_bytes + 2 * _SCALE_BYTES * width


WEIGHT_FORMATS: Final[Mapping[str, WeightFormat]] = {
    each.name: each
    for each in (
        WeightFormat(
            name="int8",
            packing="grouped",
            weight_dtype="int8",
            activation_dtype="int16",
            group_bytes=GROUP + _SCALE_BYTES,
            known_answer="f4a903751bc3",
        ),
        WeightFormat(
            name="fp16",
            packing="grouped",
            weight_dtype="float16",
            activation_dtype="float32",
            group_bytes=2 * GROUP + _SCALE_BYTES,
            known_answer="c1d4f8ee5d71",
        ),
        WeightFormat(
            name="float32",
            packing="grouped",
            weight_dtype="float32",
            activation_dtype="float32",
            group_bytes=4 * GROUP + _SCALE_BYTES,
            known_answer="4eab95d3a70f",
        ),
        WeightFormat(
            name="gguf",
            packing="gguf",
            layout=(2, *_GROUPED),
            weight_dtype="float32",
            activation_dtype="int16",
            group_bytes=4 * GROUP + _SCALE_BYTES,
            feature="gguf",
            known_answer="120057b2d13c",
        ),
    )
}
DEFAULT_FORMAT: Final = WEIGHT_FORMATS["int8"]
"""The format of a model whose clients ask for none."""
GGUF_FORMAT: Final = WEIGHT_FORMATS["gguf"]
"""The format of all models with GGUF tensor types, and of no others. Each matrix keeps its type; one without a type is F32."""


def precisions() -> list[str]:
    """Returns the names of the formats among which clients choose."""
    return [name for name in WEIGHT_FORMATS if name != GGUF_FORMAT.name]
