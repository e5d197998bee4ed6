"""What the layers of a decoder share while it is built: weights, buffers, the KV cache, and the list of operations so far."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import numpy as np

from dcnr.inference.kv_cache import KVCache
from dcnr.inference.rope import Rope, RopeTable
from dcnr.kernels.attention import PAGE
from dcnr.kernels.binding import Call, Kernel, NDArray, aligned
from dcnr.kernels.matrix import Matrix, Parameter, read_rows
from dcnr.kernels.target import Target
from dcnr.model.builder import Graph, Symbol
from dcnr.model.kv_cache_support import state_of
from dcnr.model.network import Network, VNodeInfo
from dcnr.model.types import CATALOGUE
from dcnr.model.weight_formats import WeightFormat

MAX_TOKENS: Final = 128
"""Number of tokens for which a decoder has buffers. A larger batch is computed in parts."""
Operation = Call | Callable[[int], None]
"""A kernel call, or a Python function that gets the number of tokens and works on the same buffers."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Backend:
    """How a process computes: with kernels for ``target``, or in torch if that is ``None``."""

    target: Target | None
    threads: int = 1
    fallback: str = ""
    """Why the kernels are not used; '' = they are."""


@dataclass(frozen=True, slots=True)
class Weights:
    """A model's parameters by ``<node id>.<name>``, with the ids of the model file."""

    network: Network
    parameters: Mapping[str, Parameter]

    def keys(self, info: VNodeInfo, *names: str) -> tuple[str, ...]:
        """The keys of the parameters whose rows make up a VNode's ``names``: its own, tied ones, or those of its fused heads."""
        keys: list[str] = []
        for name in names:
            holder = info.node.id
            if info.tied_to is not None and name == CATALOGUE[info.node.type].tensor:
                holder = info.tied_to
            elif all(spec.name != name for spec in info.parameters):
                continue
            heads = () if f"{holder}.{name}" in self.parameters else self.network.heads.get(holder, ())
            keys += (f"{node}.{name}" for node in heads or (holder,))
        return tuple(keys)

    def read(self, info: VNodeInfo, *names: str) -> NDArray | None:
        """The concatenated parameters ``names`` of a VNode in float32; ``None`` = it has none of them."""
        keys = self.keys(info, *names)
        return read_rows([self.parameters[key] for key in keys], " ".join(keys)) if keys else None


@dataclass(slots=True, kw_only=True)
class Compiler:
    """The state that :mod:`dcnr.inference.layers` builds a decoder in."""

    backend: Backend
    format: WeightFormat
    weights: Weights
    matrices: Mapping[str, Matrix]
    """The packed matrices, by their keys in ``weights``, joined by spaces."""
    kv_cache: KVCache
    context: int
    locations: NDArray = field(default_factory=lambda: np.zeros((MAX_TOKENS, 2), np.int64))
    """The slot and position of each token of the step."""
    operations: list[Operation] = field(default_factory=list)
    ropes: dict[Rope, tuple[RopeTable, NDArray]] = field(default_factory=dict)
    """For each kind of RoPE, its table and the buffer that gets the table's rows for the step's positions."""
    _temporaries: dict[tuple[Any, ...], NDArray] = field(default_factory=dict)

    def call(self, kernel: Kernel, **arguments: NDArray | float) -> None:
        assert self.backend.target is not None
        self.operations.append(kernel.bind(self.backend.target, **arguments))

    def matrix(self, info: VNodeInfo, *names: str) -> Matrix:
        return self.matrices[" ".join(self.weights.keys(info, *names))]

    def state(self, info: VNodeInfo) -> list[NDArray]:
        """Allocates the state that a VNode's type declares: [pages, *shape, PAGE] if it is per token, and otherwise [slots, *shape]."""
        arrays = []
        for spec in state_of(info):
            dtype = self.format.activation_dtype if spec.quantized else "float32"
            if spec.per == "token":
                arrays.append(self.kv_cache.claim((*spec.shape, PAGE), dtype))
            else:
                arrays.append(self.kv_cache.claim_per_sequence(spec.shape, dtype))
        return arrays

    def temporary(self, name: str, *shape: int, dtype: Any = np.float32) -> NDArray:
        """A buffer for use within one VNode. Other VNodes get the same one."""
        if (key := (name, shape, dtype)) not in self._temporaries:
            self._temporaries[key] = aligned(shape, dtype)
        return self._temporaries[key]

    def rope(self, rope: Rope) -> NDArray:
        """The buffer [tokens, 2, head size / 2] with the cosines and sines of the step's positions."""
        if rope not in self.ropes:
            self.ropes[rope] = RopeTable(rope), aligned((MAX_TOKENS, 2, rope.size // 2), np.float32)
        return self.ropes[rope][1]


Layer = Callable[[Compiler, VNodeInfo, Sequence[NDArray], NDArray], None]
"""Appends the operations that compute a VNode's output from its inputs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KernelFamily:
    """Native kernels that are released together, and share a known-answer test. A model's serving class names the families that it uses."""

    layers: Mapping[str, Layer]
    """The layers that call the kernels, by node type."""
    without_kernels: Collection[str] = ()
    """The node types whose layers also work where no kernel can be used. All others then run their training code."""
    test_layers: Callable[[Graph, Symbol], Symbol]
    """Adds VNodes that run every kernel of the family to the known-answer model, whose embeddings [tokens, 70] they get."""
    known_answer: str = ""
    """Digest of the known-answer test with float32 weights. The base family has one in each weight format instead."""
