"""What a built-in node type declares for serving and fine-tuning: its kernel families, its state, and its LoRA targets."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal

from dcnr.ids import VNodeId

BASE_KERNELS: Final = "base"
"""The kernel family that every served model uses. Its known answers are frozen, so a new kernel belongs to another family."""
EXPERT_KERNELS: Final = "experts"
"""The kernel family of mixtures of experts."""
DELTA_KERNELS: Final = "delta"
VARIANT_KERNELS: Final = "variants"
"""The kernel family of the config keys that types of the base family have got later."""
WITH_BACKWARD: Final = frozenset({BASE_KERNELS, DELTA_KERNELS, EXPERT_KERNELS, VARIANT_KERNELS})
"""The kernel families whose layers have a backward pass, so that LoRA can train on their quantized weights."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StateSpec:
    """An array that a VNode keeps between decoding steps, as vLLM's ``KVCacheSpec``.

    State ``per`` token lies in the pages of the KV cache, and can be truncated to any prefix. State per sequence, such as that of a
    recurrent layer, starts as zeros and cannot be truncated.
    """

    per: Literal["token", "sequence"]
    shape: tuple[int, ...]
    quantized: bool = False
    """Whether the array has the activation dtype of the weight format. Otherwise it is float32."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LoRASite:
    """A VNode as its type sees it to name its LoRA targets."""

    id: VNodeId
    shapes: Mapping[str, tuple[int, ...]]
    """Shapes of the VNode's own two-dimensional parameters, by name."""
    readers: frozenset[str]
    """Node types of the VNodes that read this VNode's first output."""
    routes: bool = False
    """Whether this VNode's first output is the router logits of an ``experts`` VNode."""


@dataclass(frozen=True, slots=True)
class AdapterPart:
    """One pair of LoRA matrices, and the rows ``first`` to ``first + rows`` of the layer's parameter ``matrix`` that it adapts."""

    target: str
    matrix: str
    first: int
    rows: int
    columns: int

    @property
    def a(self) -> str:
        """Name of the adapter's parameter A, [rank, columns]."""
        return f"{self.target}.a"

    @property
    def b(self) -> str:
        """Name of the adapter's parameter B, stored transposed as [rank, rows]: each row has a quantization scale of its own."""
        return f"{self.target}.b"
