"""Loads a model, or one pipeline stage of it, and runs the engine's batches on it."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from dcnr.compute import environment
from dcnr.ids import VNodeId
from dcnr.inference.compiler import Backend
from dcnr.inference.decoder import Decoder, Value, served_vnodes
from dcnr.inference.kv_cache import Row
from dcnr.inference.layers import runs_in_torch
from dcnr.inference.sampler import Sampled, TokenQuery, process_logits
from dcnr.inference.serving_class import backend_for, serving_class
from dcnr.inference.stored_weights import StoredWeights, packed_file
from dcnr.kernels.binding import NDArray
from dcnr.kernels.packing import CacheFile
from dcnr.model.kv_cache_support import KV_SLOTS, serving_bytes, state_of
from dcnr.model.network import Network
from dcnr.model.node_type import integer
from dcnr.model.rewrite import SERVING, rewritten

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Batch:
    """One step's input to every pipeline stage: a :class:`~dcnr.inference.scheduler.SchedulerOutput` in a form that is sent as JSON."""

    frees: Sequence[int]
    copies: Sequence[tuple[int, int, int]]
    rows: Sequence[Row]
    wanted: Sequence[int]
    """Indexes of the rows whose logits are needed, one for each query in ``queries``."""
    queries: Sequence[TokenQuery]


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelRunner:
    """A loaded model, or pipeline stage number ``stage`` of it."""

    decoder: Decoder
    serving_class: str = ""
    kv_tokens: int
    """Number of tokens for which the KV cache has memory."""
    vocabulary: int
    """Number of token ids that may be sampled."""
    prompt_vocabulary: int
    """Number of token ids that a prompt may contain."""
    stages: int = 1
    stage: int = 0
    passed_on: frozenset[Value] = frozenset()
    """The activations, as (VNode, output slot), that later pipeline stages read, and that this one therefore sends on if it has them."""
    row_bytes: int = 0
    """Bytes per token of the activations that this stage computes for later ones."""
    prefix_caching: bool = True
    """False if a VNode of any stage has state per sequence, which cannot be truncated to a prefix."""

    def forward(self, batch: Batch, entering: Sequence[NDArray] = ()) -> tuple[NDArray, ...]:
        """Evicts and copies slots of the KV cache, then runs :meth:`Decoder.step`."""
        for slot in batch.frees:
            self.decoder.kv_cache.free(slot)
        for source, target, length in batch.copies:
            self.decoder.kv_cache.copy(source, target, length)
        return self.decoder.step(batch.rows, logits_rows=batch.wanted, entering=entering)

    def sample(self, batch: Batch, outputs: Sequence[NDArray]) -> list[Sampled]:
        """Samples tokens and computes logprobs from the last stage's ``outputs``."""
        return process_logits(outputs[0], batch.queries, self.vocabulary, self.decoder.backend)


def load(
    written: Network,
    settings: dict[str, Any],
    backend: Backend,
    on_progress: Callable[[float], None] = lambda share: None,
) -> ModelRunner:
    """Loads the model ``written`` (as in its file) with the PNode's ``settings``. ``on_progress`` gets the share of packed weights."""
    network, precision = rewritten(written, SERVING), settings["precision"]
    given, backend = backend, backend_for(network, backend)
    if backend != given:
        logger.warning("the native kernels are not used for this model: %s", backend.fallback)
    stages, stage = settings["parts"], settings["part"]
    infos = served_vnodes(network, stages[stage] if stages else None)
    vnodes, numeric_class = [info.node.id for info in infos], ""
    if backend.target is None or any(runs_in_torch(info, backend) for info in infos):
        numeric_class = _load_torch(backend)
    kv_tokens = settings["positions"] or settings["cache_bytes"] // max(serving_bytes(network, precision, vnodes)[1], 1)
    decoder = Decoder(
        network,
        StoredWeights(rewritten(written, settings["rewrites"]), settings["files"]),
        vnodes=vnodes,
        precision=precision,
        backend=backend,
        slots=KV_SLOTS,
        # An older first stage miscounts the slots that it takes over. Pages that are never used take no memory.
        kv_tokens=2 * kv_tokens if stage else kv_tokens,
        packed=_packed_file(written, settings, vnodes),
        on_progress=on_progress,
    )
    result = network.results[0]
    logits = network.vnodes[result.node_id].outputs[result.slot_id].shape[-1]
    embedded = min(integer(node.config, "vocab_size") for node in written.definition.nodes if node.type == "embedder")
    later = {vnode for vnodes in stages[stage + 1 :] for vnode in vnodes}
    passed_on = frozenset((e.source, e.source_slot) for e in network.definition.edges if e.target in later)
    own = [network.vnodes[vnode].outputs[slot].shape for vnode, slot in passed_on if vnode in stages[stage]]
    return ModelRunner(
        decoder=decoder,
        serving_class=serving_class(network, precision, backend, numeric_class),
        kv_tokens=kv_tokens,
        vocabulary=min(settings["vocabulary"] or logits, logits, embedded),
        prompt_vocabulary=embedded,
        stages=max(len(stages), 1),
        stage=stage,
        passed_on=passed_on,
        row_bytes=sum(4 * math.prod(shape[1:]) for shape in own),
        prefix_caching=all(spec.per == "token" for info in served_vnodes(network, None) for spec in state_of(info)),
    )


def _load_torch(backend: Backend) -> str:
    """Imports torch, and returns its numeric class. Beside the kernels it gets one thread, because idle ones would spin on their cores."""
    threads = backend.threads if backend.target is None else 1
    environment.prepare(threads, forked=True)
    from dcnr.compute.numeric_class import measure

    return measure(threads)[0]


def _packed_file(written: Network, settings: dict[str, Any], vnodes: Sequence[VNodeId]) -> CacheFile | None:
    if not (folder := settings.get("packed_folder")):
        return None
    rewrites, files, most_bytes = settings["rewrites"], settings["files"], settings.get("packed_bytes_most", math.inf)
    return packed_file(written, rewrites, files, vnodes, settings["precision"], Path(folder), most_bytes)
