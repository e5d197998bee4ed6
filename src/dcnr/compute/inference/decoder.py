"""KV-cached decoding: computes a model, or one pipeline stage of it, for a flat batch of tokens."""

from __future__ import annotations

import itertools
import math
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol

import numpy as np

from dcnr.compute.inference.adapters import KNOWN_ANSWER, ServedAdapter, adapter_operations, known_answer
from dcnr.compute.inference.compiler import MAX_TOKENS, Backend, Compiler, Weights
from dcnr.compute.inference.kv_cache import KVCache, Row
from dcnr.compute.inference.layers import add_layer, is_view
from dcnr.compute.kernels.attention import PAGE
from dcnr.compute.kernels.binding import NDArray, aligned
from dcnr.compute.kernels.matrix import Matrix, Parameter
from dcnr.compute.kernels.packing import CacheFile, load_matrices
from dcnr.compute.kernels.program import Operation, programs
from dcnr.compute.kernels.target import find_target
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model.inference_memory import max_context
from dcnr.model.kv_cache_support import serving_bytes, why_no_kv_cache
from dcnr.model.model import Model, VNodeInfo
from dcnr.model.packed_base import packed_vnodes
from dcnr.model.types import CATALOGUE
from dcnr.model.weight_formats import DEFAULT_FORMAT, WEIGHT_FORMATS

Value = tuple[VNodeId, int]
"""An activation, identified by its VNode and output slot."""
_SPARSE_TOKENS: Final = 2 * MAX_TOKENS
"""Number of tokens that a mixture of experts computes together. Each expert gets only a few of them for which to unpack its weights."""
_CACHED_PROGRAMS: Final = 16
"""Number of combinations of adapters whose programs a decoder keeps."""


class _Programs(NamedTuple):
    """A decoder's operations with those of some adapters."""

    whole: list[Callable[[int], None]]
    body: list[Callable[[int], None]]
    """The operations up to the last VNode with state of its own, which every token needs."""
    head: list[Callable[[int], None]]
    """The operations after the last VNode with state, which only a token's logits need."""


class SlotOperations(Protocol):
    """The operations of :class:`~dcnr.compute.inference.kv_cache.KVCache` that a scheduler orders."""

    def free(self, slot: int) -> None: ...

    def copy(self, source: int, target: int, length: int, state: int | None = None) -> None: ...


class StepDecoder(Protocol):
    """What the engine needs of a decoder. :class:`Decoder` describes the members. Each implementation has its own form of adapters."""

    backend: Backend
    context: int
    max_tokens: int
    entering: tuple[Value, ...]
    leaving: tuple[Value, ...]

    @property
    def kv_cache(self) -> SlotOperations: ...

    def add_adapter(self, number: int, adapter: Any) -> None: ...

    def remove_adapter(self, number: int) -> None: ...

    def step(
        self,
        rows: Sequence[Row],
        logits_rows: Sequence[int] | None = None,
        entering: Sequence[NDArray] = (),
        adapters: Mapping[int, int] | None = None,
    ) -> tuple[NDArray, ...]: ...


def served_vnodes(model: Model, vnodes: Collection[VNodeId] | None) -> list[VNodeInfo]:
    """The VNodes that the logits depend on, in order. ``vnodes``: those of a pipeline stage; ``None`` = all."""
    return [model.vnodes[vnode] for vnode in packed_vnodes(model) if vnodes is None or vnode in vnodes]


class Decoder:
    """A model compiled for inference, with its KV cache. Prefill, decode and recomputation after a failover are all the same :meth:`step`.

    It is batch-invariant: a token's bits depend only on the tokens before it and on its adapter, not on the rest of the batch, other adapters or
    earlier steps. It is not thread-safe. If a VNode runs in torch, call :func:`dcnr.compute.training.environment.prepare` first.
    """

    def __init__(
        self,
        model: Model,
        weights: Mapping[str, Parameter],
        *,
        vnodes: Collection[VNodeId] | None = None,
        precision: str = DEFAULT_FORMAT.name,
        backend: Backend | None = None,
        slots: int = 16,
        kv_tokens: int | None = None,
        packed: CacheFile | None = None,
        matrices: Mapping[str, Matrix] | None = None,
        on_progress: Callable[[float], None] = lambda share: None,
    ) -> None:
        """``model``: the serving form (:data:`dcnr.model.rewrite.SERVING`) of a model that supports a KV cache. ``weights``: by ``<node
        id>.<name>``; they are read in parts and not kept. ``vnodes``: those of this pipeline stage; ``None`` = all. ``backend``: by default
        this CPU's kernels in one thread. ``kv_tokens``: the KV cache's capacity; by default all slots may be full. ``packed``: the file in
        which the packed matrices are cached. ``matrices``: those, if the caller has packed them.
        Raises :class:`ComputeError` if weights are not finite."""
        assert not why_no_kv_cache(model), "the caller has checked this"
        self.backend = backend or Backend(target=find_target())
        self.context = max_context(model)
        """Maximum sequence length in tokens."""
        infos, found = served_vnodes(model, vnodes), Weights(model, weights)
        self.position_bytes = serving_bytes(model, precision, [info.node.id for info in infos])[1]
        """Bytes of KV cache per token."""
        tokens = slots * (self.context + PAGE) if kv_tokens is None else kv_tokens
        self.kv_cache = KVCache(slots=slots, context=self.context, tokens=tokens, position_bytes=self.position_bytes)
        sparse = any(CATALOGUE[info.node.type].active_share(info.settings) < 1 for info in infos)
        self.max_tokens = _SPARSE_TOKENS if sparse and self.backend.target is not None else MAX_TOKENS
        """Number of tokens that are computed together."""
        compiler = Compiler(
            backend=self.backend,
            format=WEIGHT_FORMATS[precision],
            weights=found,
            matrices=matrices or load_matrices(found.matrices(infos), precision, packed, on_progress),
            kv_cache=self.kv_cache,
            context=self.context,
            locations=np.zeros((self.max_tokens, 2), np.int64),
        )
        self._locations, self._tokens = compiler.locations, np.zeros(self.max_tokens, np.int64)
        self._owners = np.zeros(self.max_tokens, np.int64)
        """The number of each token's adapter."""
        self._adapters: dict[int, list[tuple[int, Operation]]] = {0: []}
        self._programs: dict[frozenset[int], _Programs] = {}
        self._build(model, infos, compiler)
        self._ropes = tuple(compiler.ropes.values())

    def _build(self, model: Model, infos: Sequence[VNodeInfo], compiler: Compiler) -> None:
        edges, result = model.definition.edges, model.results[0]
        own, needed = {info.node.id for info in infos}, model.upstream([result.node_id])
        sources = {
            info.node.id: [None if at is None else (edges[at].source, edges[at].source_slot) for at in info.in_edges]
            for info in infos
        }
        read = [source for each in sources.values() for source in each if source is not None]
        self.entering = tuple(dict.fromkeys(source for source in read if source[0] not in own))
        """The activations that this pipeline stage gets from earlier stages."""
        self.leaving = tuple(
            (info.node.id, slot)
            for info in infos
            for slot, readers in enumerate(info.out_edges)
            if any(edges[edge].target in needed and edges[edge].target not in own for edge in readers)
        )
        """The activations that this pipeline stage gives to later ones."""
        results = self.leaving or ((result.node_id, result.slot_id),)
        buffers = _Buffers(model, Counter((*read, *results)), compiler.tokens)
        self._inputs = [buffers.allocate(value) for value in self.entering]
        split, self._live = 0, [self._tokens, self._locations, *self._inputs]
        for info in infos:
            vnode = info.node.id
            inputs = [self._tokens if source is None else buffers[source] for source in sources[vnode]]
            values = [(vnode, slot) for slot in range(len(info.outputs))]
            states = len(compiler.states)
            if is_view(info):
                for value in values:
                    buffers.share(value, inputs[0])
            else:
                add_layer(compiler, info, inputs, [buffers.allocate(value) for value in values])
            for source in filter(None, sources[vnode]):
                buffers.release(source)
            if len(compiler.states) > states:
                split, self._live = len(compiler.operations), [self._tokens, self._locations, *buffers.live()]
        self._outputs = [buffers[value] for value in results]
        self._operations, self._split, self._sites = compiler.operations, split, compiler.adapter_sites
        self._live += self._owners, *(cos_sin for _, cos_sin in compiler.ropes.values())

    # --- adapters --------------------------------------------------------------------------------------------

    def add_adapter(self, number: int, adapter: ServedAdapter) -> None:
        """Makes an adapter available to :meth:`step`. Number 0 applies by default. Raises :class:`ComputeError` if it does not fit, or
        if its kernels compute wrongly on this machine."""
        target = self.backend.target
        if not adapter:
            self._adapters[number] = []
        elif target is None:
            raise ComputeError(f"an unmerged adapter needs the native kernels: {self.backend.fallback}")
        elif known_answer(target) != KNOWN_ANSWER:
            raise ComputeError(f"the kernels of adapters fail their known-answer test on this CPU ({target.cpu})")
        else:
            self._adapters[number] = [*adapter_operations(adapter, self._sites, self._owners, number, target)]
        self._programs.clear()

    def remove_adapter(self, number: int) -> None:
        self._adapters.pop(number, None)
        self._programs.clear()

    def _programs_with(self, numbers: Collection[int]) -> _Programs:
        """Returns the programs for a batch, which have no calls for adapters that it does not use."""
        if (key := frozenset(filter(self._adapters.get, numbers))) not in self._programs:
            if len(self._programs) == _CACHED_PROGRAMS:
                del self._programs[next(iter(self._programs))]
            groups = [[operation] for operation in self._operations]
            for number in sorted(key):
                for after, operation in self._adapters[number]:
                    groups[after].append(operation)
            parts = ([*itertools.chain(*part)] for part in (groups, groups[: self._split], groups[self._split :]))
            self._programs[key] = _Programs(
                *(programs(part, self.max_tokens, self.backend.threads, self.backend.target) for part in parts)
            )
        return self._programs[key]

    # --- steps -----------------------------------------------------------------------------------------------

    def step(
        self,
        rows: Sequence[Row],
        logits_rows: Sequence[int] | None = None,
        entering: Sequence[NDArray] = (),
        adapters: Mapping[int, int] | None = None,
    ) -> tuple[NDArray, ...]:
        """Computes rows and caches their keys and values. Returns the logits [n, vocabulary] of ``logits_rows`` (``None`` = all).

        :meth:`KVCache.place` says which rows are allowed. A pipeline stage takes ``entering`` [rows, ..], and unless it is the last one, it
        returns :attr:`leaving` for all rows instead. ``adapters``: by slot, the number of its adapter, which must stay the same for a
        sequence; by default 0. Raises :class:`ComputeError` for invalid arguments.
        """
        wanted = range(len(rows)) if logits_rows is None or self.leaving else logits_rows
        shapes = [(len(rows), *buffer.shape[1:]) for buffer in self._inputs]
        if (found := [value.shape for value in entering]) != shapes:
            raise ComputeError(f"expected activations of the shapes {shapes}, found {found}")
        if any(a >= b for a, b in itertools.pairwise((-1, *wanted, len(rows)))):
            raise ComputeError(f"expected logits for ascending rows below {len(rows)}")
        owners = [adapters.get(slot, 0) if adapters else 0 for slot, _, _ in rows]
        if unknown := set(owners) - self._adapters.keys():
            raise ComputeError(f"the decoder has no adapter {min(unknown)}")
        self.kv_cache.place(rows)
        outputs = tuple(np.empty((len(wanted), *buffer.shape[1:]), np.float32) for buffer in self._outputs)
        done = 0
        for first in range(0, len(rows), self.max_tokens):
            end = min(first + self.max_tokens, len(rows))
            chosen = [row - first for row in wanted if first <= row < end]
            self._owners[: end - first] = owners[first:end]
            self._run(np.array(rows[first:end], np.int64), chosen, [value[first:end] for value in entering])
            for output, buffer in zip(outputs, self._outputs, strict=True):
                output[done : done + len(chosen)] = buffer[: len(chosen)]
            done += len(chosen)
        return outputs

    def _run(self, rows: NDArray, chosen: list[int], entering: Sequence[NDArray]) -> None:
        count = len(rows)
        self._locations[:count], self._tokens[:count] = rows[:, :2], rows[:, 2]
        for buffer, value in zip(self._inputs, entering, strict=True):
            buffer[:count] = value
        for table, buffer in self._ropes:
            buffer[:count] = table[rows[:, 1]]
        whole, body, head = self._programs_with(set(self._owners[:count].tolist()))
        for program in whole if len(chosen) == count else body:
            program(count)
        if 0 < len(chosen) < count:
            for buffer in self._live:
                buffer[: len(chosen)] = buffer[chosen]
            for program in head:
                program(len(chosen))


class _Buffers:
    """Gives each activation a buffer [tokens, ..], whose memory is reused after the last of its ``readers`` has been compiled."""

    def __init__(self, model: Model, readers: Mapping[Value, int], tokens: int) -> None:
        self._model, self._readers, self._tokens = model, readers, tokens
        self._arrays: dict[Value, NDArray] = {}
        self._memory: dict[int, NDArray] = {}
        """The buffers in use, by address."""
        self._pending: Counter[int] = Counter()
        """By address, the number of reads that are still to come."""
        self._free: defaultdict[tuple[int, str], list[NDArray]] = defaultdict(list)

    def __getitem__(self, value: Value) -> NDArray:
        return self._arrays[value]

    def allocate(self, value: Value) -> NDArray:
        spec = self._model.vnodes[value[0]].outputs[value[1]]
        width, dtype = math.prod(spec.shape[1:]), "int64" if spec.dtype == "int64" else "float32"
        free = self._free[width, dtype]
        memory = free.pop() if free else aligned((self._tokens, width), dtype)
        self._memory[memory.ctypes.data] = memory
        return self.share(value, memory)

    def share(self, value: Value, memory: NDArray) -> NDArray:
        """Makes ``value`` a view of ``memory``."""
        shape = self._model.vnodes[value[0]].outputs[value[1]].shape[1:]
        self._arrays[value] = memory.reshape(self._tokens, *shape)
        self._pending[memory.ctypes.data] += self._readers.get(value, 0)
        return self._arrays[value]

    def release(self, value: Value) -> None:
        address = self._arrays[value].ctypes.data
        self._pending[address] -= 1
        if not self._pending[address] and (memory := self._memory.pop(address, None)) is not None:
            self._free[memory.shape[1], memory.dtype.name].append(memory)

    def live(self) -> list[NDArray]:
        return list(self._memory.values())
