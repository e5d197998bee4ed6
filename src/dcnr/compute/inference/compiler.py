"""What the layers of a model share while it is compiled for inference or training: weights, buffers, and the operations so far."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import numpy as np

from dcnr.compute.inference.kv_cache import KVCache
from dcnr.compute.inference.rope import Rope, RopeTable
from dcnr.compute.kernels.attention import PAGE
from dcnr.compute.kernels.binding import Kernel, NDArray, aligned
from dcnr.compute.kernels.matrix import Matrix, Parameter, read_rows
from dcnr.compute.kernels.program import Operation
from dcnr.compute.kernels.target import Target
from dcnr.ids import VNodeId
from dcnr.model.builder import Graph, Symbol
from dcnr.model.kv_cache_support import matrices_of, state_key, state_of
from dcnr.model.model import Model, VNodeInfo
from dcnr.model.types import CATALOGUE
from dcnr.model.weight_formats import WeightFormat

MAX_TOKENS: Final = 128
"""Number of tokens for which a decoder has buffers. A larger batch is computed in parts."""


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

    model: Model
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
            heads = () if f"{holder}.{name}" in self.parameters else self.model.heads.get(holder, ())
            keys += (f"{node}.{name}" for node in heads or (holder,))
        return tuple(keys)

    def read(self, info: VNodeInfo, *names: str) -> NDArray | None:
        """The concatenated parameters ``names`` of a VNode in float32; ``None`` = it has none of them."""
        keys = self.keys(info, *names)
        return read_rows([self.parameters[key] for key in keys], " ".join(keys)) if keys else None

    def matrices(self, infos: Iterable[VNodeInfo]) -> dict[str, list[Parameter]]:
        """The parameters whose rows make up each packed matrix of these VNodes, keyed as :attr:`Compiler.matrices`."""
        keys = filter(None, (self.keys(info, *names) for info in infos for names in matrices_of(info)))
        return {" ".join(parts): [self.parameters[key] for key in parts] for parts in keys}


@dataclass(frozen=True, slots=True)
class LoRAFactor:
    """One of a LoRA adapter's two matrices as the kernels read it, with its rank padded to whole blocks."""

    matrix: NDArray
    """The matrix as [rank, width]."""
    scaled: NDArray
    """The transposed matrix times the adapter's scale."""
    gradient: NDArray


@dataclass(frozen=True, slots=True)
class LoRAPair:
    """The LoRA matrices that adapt the outputs from ``first`` on of the layer's parameter ``matrix``."""

    matrix: str
    first: int
    a: LoRAFactor
    b: LoRAFactor


@dataclass(frozen=True, slots=True)
class AdapterSite:
    """A matrix product ``y = x @ W.T`` of a decoder, to which served adapters add theirs after the operation with the index ``after``."""

    vnode: VNodeId
    firsts: Mapping[str, int]
    """The first column of ``y`` for each parameter whose rows make up W."""
    x: NDArray
    y: NDArray
    after: int


@dataclass(slots=True, kw_only=True)
class Compiler:
    """The state that :mod:`dcnr.compute.inference.layers` builds a decoder in. Training extends it (:mod:`dcnr.compute.qlora.compiler`)."""

    backend: Backend
    format: WeightFormat
    weights: Weights
    matrices: Mapping[str, Matrix]
    """The packed matrices, by their keys in ``weights``, joined by spaces."""
    kv_cache: KVCache | None
    """The KV cache; ``None`` = the tokens are whole sequences, as in training."""
    context: int
    locations: NDArray = field(default_factory=lambda: np.zeros((MAX_TOKENS, 2), np.int64))
    """Each token's slot in the KV cache, or without one the length of its sequence; and its position. Buffers have as many rows."""
    adapters: Mapping[VNodeId, Sequence[LoRAPair]] = field(default_factory=dict)
    """The LoRA matrices that are being trained, by the layer that they adapt."""
    adapter_sites: list[AdapterSite] = field(default_factory=list)
    operations: list[Operation] = field(default_factory=list)
    ropes: dict[Rope, tuple[RopeTable, NDArray]] = field(default_factory=dict)
    """For each kind of RoPE, its table and the buffer that gets the table's rows for the step's positions."""
    states: dict[tuple[VNodeId, int], list[NDArray]] = field(default_factory=dict)
    _temporaries: dict[tuple[Any, ...], NDArray] = field(default_factory=dict)

    @property
    def tokens(self) -> int:
        """The number of tokens for which the buffers have rows."""
        return len(self.locations)

    def call(self, kernel: Kernel, **arguments: NDArray | float) -> None:
        assert self.backend.target is not None
        self.operations.append(kernel.bind(self.backend.target, **arguments))

    def take_operations(self) -> list[Operation]:
        """Returns the operations so far, and starts a new list."""
        operations, self.operations = self.operations, []
        return operations

    def matrix(self, info: VNodeInfo, *names: str) -> Matrix:
        return self.matrices[" ".join(self.weights.keys(info, *names))]

    def state(self, info: VNodeInfo) -> list[NDArray]:
        """Allocates the state that a VNode's type declares: [pages, *shape, PAGE] if it is per token, and otherwise [slots, *shape].

        VNodes that attend to the same keys and values get the same arrays.
        """
        assert self.kv_cache is not None
        arrays = self.states.setdefault(state_key(self.weights.model, info), [])
        for spec in () if arrays else state_of(info):
            dtype = self.format.activation_dtype if spec.quantized else "float32"
            if spec.per == "token":
                arrays.append(self.kv_cache.claim((*spec.shape, PAGE), dtype))
            else:
                arrays.append(self.kv_cache.claim_per_sequence(spec.shape, dtype))
        return arrays

    def temporary(self, name: str, *shape: int, dtype: Any = np.float32) -> NDArray:
        """A buffer for use within one VNode. Other VNodes get the same one."""
        if (key := (name, shape, dtype)) not in self._temporaries:
            self._temporaries[key] = self._allocate_temporary(shape, dtype)
        return self._temporaries[key]

    def _allocate_temporary(self, shape: tuple[int, ...], dtype: Any) -> NDArray:
        return aligned(shape, dtype)

    def saved(self, name: str, *shape: int) -> NDArray:
        """A buffer that a VNode's forward pass writes and its backward pass reads. In inference it is a :meth:`temporary`."""
        return self.temporary(name, *shape)

    def gradient(self, like: NDArray) -> NDArray:
        """A new buffer for the gradient of ``like``."""
        return aligned(like.shape, np.float32)

    def rope(self, rope: Rope) -> NDArray:
        """The buffer [tokens, 2, pairs] with the cosines and sines of the step's positions."""
        if rope not in self.ropes:
            self.ropes[rope] = RopeTable(rope), aligned((self.tokens, 2, rope.pairs), np.float32)
        return self.ropes[rope][1]


Backward = Callable[[NDArray], Sequence[NDArray]]
"""Appends the operations that compute the gradients of a VNode's inputs from that of its output, which stays unchanged, and returns them."""
Layer = Callable[[Compiler, VNodeInfo, Sequence[NDArray], NDArray], Backward | None]
"""Appends the operations that compute a VNode's output from its inputs. Returns its backward pass, if it has one. Further outputs, and
their gradients, are further arguments of the two."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KernelFamily:
    """Native kernels that are released together, and share a known-answer test. A model's serving class names the families that it uses."""

    layers: Mapping[str, Layer]
    """The layers that call the kernels, by node type."""
    without_kernels: Collection[str] = ()
    """The node types whose layers also work where no kernel can be used. All others then run their training code."""
    test_layers: Callable[[Graph, Symbol], Symbol]
    """Adds VNodes that run every kernel of the family to the known-answer model, whose embeddings [tokens, 70] they get."""
    test_head: Mapping[str, float] = field(default_factory=dict)
    """Config of the known-answer model's output head."""
    known_answer: str = ""
    """Digest of the known-answer test with float32 weights. The base family has one in each weight format instead."""
    training_answer: str = ""
    """For a further family in ``WITH_BACKWARD``, the digest of its known-answer test of LoRA (:mod:`dcnr.compute.qlora.known_answer`)."""
