"""Loads a model, or one pipeline stage of it, and runs the engine's batches on it."""

from __future__ import annotations

import itertools
import logging
import math
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from dcnr.base.installation import require_torch
from dcnr.base.limits import LIMITS
from dcnr.compute.inference.adapters import ServedAdapter, read_adapter
from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.decoder import Decoder, StepDecoder, Value, served_vnodes
from dcnr.compute.inference.kv_cache import KVCache, Row
from dcnr.compute.inference.layers import runs_in_torch
from dcnr.compute.inference.sampler import Sampled, TokenQuery, process_logits
from dcnr.compute.inference.serving_class import backend_for, serving_class
from dcnr.compute.inference.stored_weights import StoredWeights, packed_file
from dcnr.compute.inference.unloadable_decoder import UnloadableDecoder
from dcnr.compute.kernels.binding import NDArray
from dcnr.compute.kernels.packing import CacheFile
from dcnr.compute.training import environment
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model.inference_memory import KV_SLOTS, CacheCost, cache_cost, state_slots
from dcnr.model.lora import lora_in
from dcnr.model.model import Model, VNodeInfo
from dcnr.model.node_type import integer
from dcnr.model.packed_base import packed_rewrites
from dcnr.model.rewrite import SERVING, rewritten

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Batch:
    """One step's input to every pipeline stage: a :class:`~dcnr.compute.inference.sequences.SchedulerOutput` in a form that is sent as JSON."""

    frees: Sequence[int]
    copies: Sequence[tuple[int, ...]]
    rows: Sequence[Row]
    wanted: Sequence[int]
    """Indexes of the rows whose logits are needed, one for each query in ``queries``."""
    queries: Sequence[TokenQuery]
    requests: Sequence[int] = ()
    """In the first stage, the id of each query's request."""
    replicas: Mapping[int, int] = field(default_factory=dict)
    """In a process that replicas share, the number of each slot's replica, which is that of its adapter in the decoder."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelRunner:
    """A loaded model, or pipeline stage number ``stage`` of it."""

    decoder: StepDecoder
    serving_class: str = ""
    kv_tokens: int
    """Number of tokens for which the KV cache has memory at the start."""
    most_kv_tokens: int = 0
    """Number of tokens up to which the KV cache can grow, if that is more."""
    cache_cost: CacheCost | None = None
    """The memory of the KV cache by its size, which a resize needs."""
    vocabulary: int
    """Number of token ids that may be sampled."""
    prompt_vocabulary: int
    """Number of token ids that a prompt may contain."""
    stages: int = 1
    stage: int = 0
    passed_on: frozenset[Value] = frozenset()
    """The activations, as (VNode, output slot), of this and earlier pipeline stages that later ones read. This one sends them on."""
    row_bytes: int = 0
    """Bytes per token of the activations that go from one stage to the next, at the widest cut."""
    slots: int = KV_SLOTS
    """Number of slots of the KV cache at the start, which is the same in all stages."""
    stateful: bool = False
    """Whether a VNode of any stage has state per sequence, which cannot be truncated to a prefix."""
    shared_base: Model | None = None
    """The model as in its file, if this is a base that replicas share."""
    vocabularies: dict[int, int] = field(default_factory=dict)
    """The :attr:`vocabulary` of each replica that shares the base, by its number."""
    failures: dict[int, str] = field(default_factory=dict)
    """The reasons for which such replicas have failed. Their sampled tokens are void. The caller removes the entries."""

    def add_replica(self, number: int, adapter: ServedAdapter, vocabulary: int) -> None:
        """Adds a replica to a shared base. Raises :class:`ComputeError` if its adapter does not fit."""
        self.decoder.add_adapter(number, adapter)
        self.vocabularies[number] = min(vocabulary or self.vocabulary, self.vocabulary)

    def remove_replica(self, number: int) -> None:
        self.decoder.remove_adapter(number)
        self.vocabularies.pop(number, None)

    def forward(self, batch: Batch, entering: Sequence[NDArray] = ()) -> tuple[NDArray, ...]:
        """Evicts and copies slots of the KV cache, then runs :meth:`Decoder.step`."""
        self._evict_and_copy(batch)
        return self.decoder.step(batch.rows, logits_rows=batch.wanted, entering=entering, adapters=batch.replicas)

    def _evict_and_copy(self, batch: Batch) -> None:
        for slot in batch.frees:
            self.decoder.kv_cache.free(slot)
        for copy in batch.copies:
            self.decoder.kv_cache.copy(*copy)

    def cache_size(self, cache_bytes: int) -> tuple[int, int]:
        """The numbers of slots and of tokens of a KV cache with this memory."""
        assert self.cache_cost is not None
        kv_tokens = min(self.cache_cost.tokens(cache_bytes), self.most_kv_tokens)
        return _slots_for(kv_tokens, stateful=self.stateful), kv_tokens

    def compact_cache(self, pending: Batch, kv_tokens: int, slots: int, moves: Mapping[int, int]) -> None:
        """Does the evictions and copies of a batch without rows, and then :meth:`KVCache.compact`."""
        if isinstance(self.decoder, UnloadableDecoder) and not self.decoder.is_loaded:
            return  # A GPU has the memory, and the next KV cache begins empty.
        self._evict_and_copy(pending)
        assert isinstance(self.decoder.kv_cache, KVCache)
        self.decoder.kv_cache.compact(kv_tokens, slots, moves)

    def sample(self, batch: Batch, outputs: Sequence[NDArray]) -> list[Sampled]:
        """Samples tokens and computes logprobs from the last stage's ``outputs``."""
        if not batch.replicas:
            return process_logits(outputs[0], batch.queries, self.vocabulary, self.decoder.backend)
        sampled: list[Sampled] = []
        for number, rows in itertools.groupby(batch.wanted, lambda row: batch.replicas[batch.rows[row][0]]):
            own = slice(len(sampled), len(sampled) + len(list(rows)))
            logits, queries = outputs[0][own], batch.queries[own]
            try:
                sampled += process_logits(logits, queries, self.vocabularies[number], self.decoder.backend)
            except ComputeError as error:  # An adapter that overflows must not end the other replicas.
                self.failures[number] = str(error)
                sampled += [(0, None)] * len(queries)
        return sampled


class StoredModel:
    """The weight files of the replica with these ``settings``. ``written``: its model as in its file."""

    def __init__(self, written: Model, settings: dict[str, Any]) -> None:
        self._written, self._settings = written, settings
        self._trained = trained = rewritten(written, settings["rewrites"])
        self._merged = trained if trained.merges_adapters else None
        self.weights = StoredWeights(self._merged or replace(trained, adapters={}), settings["files"])
        """The weights to pack, which include the adapter if it is merged."""
        self.unmerged = None if self._merged else lora_in(settings["rewrites"])
        """The settings of the adapter that is served beside :attr:`weights`, if there is one."""

    def adapter(self, skipped: Collection[VNodeId] = ()) -> ServedAdapter:
        """Reads the unmerged adapter, which is empty if there is none. ``skipped``: the VNodes of other stages."""
        return {} if self._merged else read_adapter(self._trained, self.weights, skipped)

    @cached_property
    def _rewrites(self) -> tuple[str, ...]:
        return packed_rewrites(self._written, self._merged)

    def packed_file(self, vnodes: Sequence[str]) -> CacheFile | None:
        """The cache file of the packed weights of ``vnodes``, or of the matrix with this key; ``None`` = there is no folder for it."""
        settings = self._settings
        if not (folder := settings.get("packed_folder")):
            return None
        beside = () if self._merged else self._trained.adapter_vnodes
        files = {vnode: file for vnode, file in settings["files"].items() if vnode not in beside}
        precision, most_bytes = settings["precision"], settings.get("packed_bytes_most", math.inf)
        return packed_file(self._written, self._rewrites, files, vnodes, precision, Path(folder), most_bytes)


def load(
    written: Model,
    settings: dict[str, Any],
    backend: Backend,
    on_progress: Callable[[float], None] = lambda share: None,
) -> ModelRunner:
    """Loads the model ``written`` (as in its file) with the PNode's ``settings``. ``on_progress`` gets the share of packed weights."""
    model, precision = rewritten(written, SERVING), settings["precision"]
    stages, stage = settings["parts"], settings["part"]
    infos = served_vnodes(model, stages[stage] if stages else None)
    vnodes, shared = [info.node.id for info in infos], settings.get("shared", False)
    backend, own_class = prepared_backend(model, infos, precision, backend)
    cost, stateful = cache_cost(model, precision, vnodes), cache_cost(model, precision).sequence > 0
    kv_tokens = settings["positions"] or cost.tokens(settings["cache_bytes"])
    # The decoder only reserves addresses, so it gets those for the largest size at once.
    most_kv_tokens = max(kv_tokens, cost.tokens(settings.get("most_cache_bytes", 0)))
    stored = StoredModel(written, settings)
    build = partial(
        Decoder,
        model,
        stored.weights,
        vnodes=vnodes,
        precision=precision,
        backend=backend,
        slots=_slots_for(most_kv_tokens, stateful=stateful),
        kv_tokens=most_kv_tokens,
        packed=stored.packed_file(vnodes),
        on_progress=on_progress,
    )
    decoder = UnloadableDecoder(build) if settings.get("gpu") else build()
    if not shared:
        decoder.add_adapter(0, stored.adapter(model.vnodes.keys() - vnodes))
    vocabulary, embedded = vocabulary_sizes(model, 0 if shared else settings["vocabulary"])
    return ModelRunner(
        decoder=decoder,
        serving_class=own_class,
        kv_tokens=kv_tokens,
        most_kv_tokens=most_kv_tokens,
        cache_cost=cost,
        vocabulary=vocabulary,
        prompt_vocabulary=embedded,
        stages=max(len(stages), 1),
        stage=stage,
        passed_on=_crossing(model, stages, stage + 1),
        row_bytes=max(_row_bytes(model, _crossing(model, stages, cut)) for cut in range(len(stages) + 1)),
        slots=_slots_for(kv_tokens, stateful=stateful),
        stateful=stateful,
        shared_base=written if shared else None,
    )


def _slots_for(kv_tokens: int, *, stateful: bool) -> int:
    return state_slots(kv_tokens) if stateful else KV_SLOTS


def prepared_backend(model: Model, infos: Sequence[VNodeInfo], precision: str, given: Backend) -> tuple[Backend, str]:
    """Returns the tested backend for the served VNodes ``infos``, and its serving class. Loads torch if they need it."""
    backend, numeric_class = backend_for(model, given), ""
    if model.gguf and backend.target is None:
        raise ComputeError(f"GGUF weights need the native kernels, which cannot be used here: {backend.fallback}")
    if backend != given:
        logger.warning("the native kernels are not used for this model: %s", backend.fallback)
    if backend.target is None or any(runs_in_torch(info, backend) for info in infos):
        numeric_class = _load_torch(backend)
    return backend, serving_class(model, precision, backend, numeric_class)


def vocabulary_sizes(model: Model, tokenizer_size: int) -> tuple[int, int]:
    """The numbers of token ids that may be sampled, and that a prompt may contain. ``tokenizer_size``: 0 = unknown."""
    result = model.results[0]
    logits = model.vnodes[result.node_id].outputs[result.slot_id].shape[-1]
    embedded = min(integer(node.config, "vocab_size") for node in model.definition.nodes if node.type == "embedder")
    return min(tokenizer_size or logits, logits, embedded), embedded


def _crossing(model: Model, stages: Sequence[Sequence[VNodeId]], cut: int) -> frozenset[Value]:
    """The activations that the stages before number ``cut`` compute for the others."""
    earlier, later = (set(itertools.chain(*side)) for side in (stages[:cut], stages[cut:]))
    return frozenset(
        (e.source, e.source_slot) for e in model.definition.edges if e.source in earlier and e.target in later
    )


def _row_bytes(model: Model, values: Collection[Value]) -> int:
    return sum(4 * math.prod(model.vnodes[vnode].outputs[slot].shape[1:]) for vnode, slot in values)


def _load_torch(backend: Backend) -> str:
    """Imports torch, and returns its numeric class. Beside the kernels it gets one thread, because idle ones would spin on their cores."""
    threads = backend.threads if backend.target is None else 1
    require_torch(f"serving without the native kernels ({backend.fallback or 'a node type has none'})")
    environment.prepare(threads, forked=True)
    from dcnr.compute.training.numeric_class import measure

    return measure(threads)[0]


def threads_for(written: Model, most: int) -> int:
    """The number of threads with which a model is served: fewer than ``most`` for a small one. It influences only the bits of torch."""
    return min(most, 1 + written.active_parameter_count // LIMITS.parameters_per_serving_thread)
