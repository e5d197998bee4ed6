"""The events and effects of the models that a PNode serves."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from dcnr.ids import PeerId
from dcnr.model.requests import GpuState
from dcnr.protocol.machine.core import Effect, Event


@dataclass(frozen=True, slots=True, kw_only=True)
class Serve(Effect):
    """Start an inference worker process for a model (a ``ServeModel`` message), with weights from the home or ``peer``'s data service.

    ``Served`` reports its state. It accepts no request before :class:`Permit`.
    """

    model: Any
    peer: PeerId
    cache_bytes: int
    """Size of the KV cache."""
    most_cache_bytes: int = 0
    """Size up to which :class:`ResizeCaches` may enlarge the KV cache."""
    part: int = 0
    """Index of this PNode's pipeline stage, if the model is split over several PNodes."""
    context: int = 0
    """Longest sequence that is accepted, in tokens; 0 = as the model and the KV cache allow."""
    parser_bytes: int = 0
    """Memory for the parsers of grammars, beyond the least that every replica has."""
    base: str = ""
    """Id of the base whose replicas share one process; '' = the replica has its own."""
    gpu: bool = False
    """Whether :class:`GrantGpu` follows when the replica is ready."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ResizeCaches(Effect):
    """Give a replica's process other sizes than those of :class:`Serve`, while it goes on serving. It replaces earlier such effects.

    For a ready replica, :class:`CachesResized` follows, or its end.
    """

    serving: str
    cache_bytes: int
    parser_bytes: int
    context: int


@dataclass(frozen=True, slots=True, kw_only=True)
class CachesResized(Event):
    """A replica's process has returned to the system all memory of its KV cache and its parsers beyond ``size_bytes``."""

    serving: str
    size_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Permit(Effect):
    """Set the access tokens with which clients may send inference requests to a replica."""

    serving: str
    tokens: tuple[str, ...]
    read: str = ""
    """Newest token for downloading the weights while they load, because the token in :class:`Serve` may have expired."""
    source: PeerId | None = None
    """The orchestrator from which to download the tokenizer, if that in :class:`Serve` has no lease any more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuGrant:
    """The memory with which a serving process may use its PNode's GPU."""

    size_bytes: int = 0
    """The most memory for the model on the GPU; 0 = the CPU serves."""
    exclusive: bool = False
    """Whether the GPU's memory is that of the CPU's weights and KV cache, so that only one of the two may be loaded."""
    return_s: float = 0.0
    """With ``exclusive``, the time for which the CPU keeps the memory after a request that has needed it."""
    reason: str = ""
    """Why the CPU serves."""
    lasting: bool = False
    """Whether the reason holds for as long as the PNode's limits, so that placement must not expect the GPU's speed."""
    faulty: bool = False
    """Whether the reason is a wrong response, which holds until the PNode is restarted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GrantGpu(Effect):
    """Set the :class:`GpuGrant` of a ready replica's process. It frees the GPU's memory at once if it may no longer have it."""

    serving: str
    grant: GpuGrant


@dataclass(frozen=True, slots=True, kw_only=True)
class DrawAgain(Effect):
    """Audit another PNode's completion by sampling its tokens again; ends in ``DrawnAgain``."""

    peer: PeerId
    """The orchestrator that requested the audit."""
    receipt: bytes
    """Signed receipt of the audited completion, as in the ``AuditAnswer`` message."""
    cache_salt: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class DrawnAgain(Event):
    peer: PeerId
    message: Any
    """The ``AnswerAudited`` message with the audit's result, to be sent to the orchestrator."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StopServing(Effect):
    """Drain a replica: refuse new requests, and end it when the running ones are complete, or after ``patience_s``."""

    serving: str
    patience_s: float


FETCHED = 0.5
"""A replica's loading progress after the download. Preparing the weights can take as long, and clients wait only during progress."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Served(Event):
    """Status report of a replica, with the fields of the ``ServingState`` message.

    ``state`` is ``loading``, ``ready``, ``ended`` (after :class:`StopServing`) or ``failed``. The last two come once, at the end.
    """

    serving: str
    state: str
    progress: float = 0.0
    reason: str = ""
    reason_code: str = ""
    serving_class: str = ""
    tokens_per_s: float = 0.0
    open: int = 0
    waiting: int = 0
    slots: int = 0
    prefill_per_s: float = 0.0
    prefill_tokens: int = 0
    mean_prompt_tokens: int = 0
    mean_completion_tokens: int = 0
    gpu: GpuState | None = None
