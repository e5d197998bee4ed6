"""Loads a model, or one pipeline stage of it, and runs the engine's batches on it."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from torch import Tensor

from dcnr.config import LIMITS
from dcnr.inference.decoder import Decoder, Row, Value
from dcnr.inference.logits import Sampled, TokenQuery, process_logits
from dcnr.inference.stored_weights import StoredWeights
from dcnr.model.network import Network
from dcnr.model.node_type import integer
from dcnr.model.rewrite import SERVING, rewritten

KV_SLOTS = 2 * LIMITS.max_num_seqs
"""Slots of the KV cache. Half of them keep finished sequences, for prefix caching."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Batch:
    """One step's input to every pipeline stage: a :class:`~dcnr.inference.scheduler.SchedulerOutput` whose field names are JSON keys."""

    frees: Sequence[int]
    copies: Sequence[tuple[int, int, int]]
    rows: Sequence[Row]
    wanted: Sequence[int]
    """Indexes of the rows whose logits are needed, one for each query in ``questions``."""
    questions: Sequence[TokenQuery]


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelRunner:
    """A loaded model, or pipeline stage number ``stage`` of it."""

    decoder: Decoder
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

    def forward(self, batch: Batch, entering: Sequence[Tensor] = ()) -> tuple[Tensor, ...]:
        """Evicts and copies slots of the KV cache, then runs :meth:`Decoder.step`."""
        for slot in batch.frees:
            self.decoder.free(slot)
        for source, target, length in batch.copies:
            self.decoder.copy(source, target, length)
        return self.decoder.step(batch.rows, logits_rows=batch.wanted, entering=entering)

    def sample(self, batch: Batch, outputs: Sequence[Tensor]) -> list[Sampled]:
        """Samples tokens and computes logprobs from the last stage's ``outputs``."""
        return process_logits(outputs[0], batch.questions, self.vocabulary)


def load(
    written: Network, settings: dict[str, Any], on_progress: Callable[[float], None] = lambda share: None
) -> ModelRunner:
    """Loads the model ``written`` (as in its file) with the PNode's ``settings``. ``on_progress`` gets the share of prepared weights."""
    network = rewritten(written, SERVING)
    weights = StoredWeights(rewritten(written, settings["rewrites"]), settings["files"], on_progress)
    stages, stage = settings["parts"], settings["part"]
    vnodes = stages[stage] if stages else None
    decoder = Decoder(network, weights, vnodes=vnodes, precision=settings["precision"], slots=KV_SLOTS)
    result = network.results[0]
    logits = network.vnodes[result.node_id].outputs[result.slot_id].shape[-1]
    embedded = min(integer(node.config, "vocab_size") for node in written.definition.nodes if node.type == "embedder")
    later = {vnode for vnodes in stages[stage + 1 :] for vnode in vnodes}
    passed_on = frozenset((e.source, e.source_slot) for e in network.definition.edges if e.target in later)
    own = [network.vnodes[vnode].outputs[slot].shape for vnode, slot in passed_on if vnode in stages[stage]]
    return ModelRunner(
        decoder=decoder,
        kv_tokens=settings["positions"] or settings["cache_bytes"] // max(decoder.position_bytes, 1),
        vocabulary=min(settings["vocabulary"] or logits, logits, embedded),
        prompt_vocabulary=embedded,
        stages=max(len(stages), 1),
        stage=stage,
        passed_on=passed_on,
        row_bytes=sum(4 * math.prod(shape[1:]) for shape in own),
    )
