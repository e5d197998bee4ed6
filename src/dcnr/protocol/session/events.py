"""The events of a session. Each class is one ``kind`` of the event log, and its fields are the JSON data."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields
from typing import Any, ClassVar

SHOWN_ENTRIES = 4
"""Largest collection that the ``repr`` of an event prints in full; of larger ones it prints the size."""
_ID = re.compile(r"\b([0-9a-f]{8})[0-9a-f]{8,}\b")


def _short(value: Any) -> str:
    """Formats a value for ``repr``: five digits, the first eight characters of ids, few entries. Returns '' for an empty value."""
    match value:
        case float():
            return f"{value:.5g}"
        case None | "":
            return ""
        case Mapping() | tuple() if len(value) > SHOWN_ENTRIES:
            return f"<{len(value)} entries>"
        case Mapping():
            return f"{{{', '.join(f'{key}: {_short(inner)}' for key, inner in value.items())}}}" if value else ""
        case tuple():
            return f"({', '.join(map(_short, value))})" if value else ""
        case _:
            return _ID.sub(r"\1", repr(value))


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class SessionEvent:
    """Base class of all session events. ``kind`` is the name of the class in the event log."""

    kind: ClassVar[str] = ""

    def data(self) -> dict[str, Any]:
        return asdict(self)

    def __repr__(self) -> str:
        """Returns an abbreviated form for notebooks; :meth:`data` has everything."""
        shown = ((entry.name, _short(getattr(self, entry.name))) for entry in fields(self))
        return f"{type(self).__name__}({', '.join(f'{name}={text}' for name, text in shown if text)})"


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class StepDone(SessionEvent):
    """A step is done: all VNodes have been updated and the loss is known. Reported once for each step, in order."""

    kind: ClassVar[str] = "step_done"
    step: int
    loss: float
    learning_rate: float
    grad_scale: float
    tokens: int
    """Number of valid targets in the step."""
    metrics: Mapping[str, float] = field(default_factory=dict)
    """Values of the model's metrics by name, without values that are not finite. Empty for steps that an orchestrator only
    knows from checkpoints, because it started later."""
    rows: int | None = None
    """Number of examples in the step, if throughput is counted in examples: for chat data, and models that do not predict tokens."""

    def data(self) -> dict[str, Any]:
        """The fields as JSON data, without empty ``metrics`` and ``rows``."""
        return {name: value for name, value in asdict(self).items() if name not in ("metrics", "rows") or value}


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Corrected(SessionEvent):
    """Steps are recomputed, because two other PNodes have contradicted their results. Losses reported from step ``first`` on are void.
    ``peer`` is the PNode that was wrong; empty = two PNodes contradict each other, and it is unknown which one is wrong."""

    kind: ClassVar[str] = "corrected"
    peer: str
    step: int
    """First step whose result is proven to be wrong."""
    first: int
    reason: str
    unproven: int = 0
    """First unaudited step of the faulty PNode that is not recomputed, because it is before the rollback's target; 0 = none."""
    evidence: str = ""
    """Id of the evidence of the wrong result, for ``dcnr trust check``."""


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Placed(SessionEvent):
    """All VNodes have been placed. ``vnodes``: VNode to peer; ``why``: VNode to reason."""

    kind: ClassVar[str] = "placed"
    index: int
    base_step: int
    window: int
    vnodes: Mapping[str, str]
    why: Mapping[str, str]
    numeric_class: str
    twins: Mapping[str, str] = field(default_factory=dict)
    """Maps each host to its twin, which computes the same pipeline stage (``--redundancy 2``)."""


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class PNodeLost(SessionEvent):
    kind: ClassVar[str] = "pnode_lost"
    peer: str
    reason: str
    vnodes: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class VNodeMoved(SessionEvent):
    kind: ClassVar[str] = "vnode_moved"
    vnode: str
    source: str
    target: str
    index: int
    why: str


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class RecoveryPhase(SessionEvent):
    """One phase of a recovery, in the order ``detected``, ``decided``, ``logged``, ``ticketed``, ``loaded``, ``regained``. ``ms`` is the
    duration of this phase; ``detected`` starts at the lost peer's last heartbeat or message."""

    kind: ClassVar[str] = "recovery_phase"
    phase: str
    ms: float


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Replaying(SessionEvent):
    """Steps ``first``..``last`` are computed again. Their StepDone is not repeated."""

    kind: ClassVar[str] = "replaying"
    first: int
    last: int


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class CheckpointCommitted(SessionEvent):
    kind: ClassVar[str] = "checkpoint_committed"
    step: int
    manifest: str
    index: int
    size_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class CheckpointAbandoned(SessionEvent):
    kind: ClassVar[str] = "checkpoint_abandoned"
    step: int
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class StoreIsFull(SessionEvent):
    """The store refuses checkpoints or log entries of the session until somebody has freed space. Steps continue as long as they
    can, but the session does not end before its last state is stored."""

    kind: ClassVar[str] = "store_full"
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class CheckpointDamaged(SessionEvent):
    """A checkpoint cannot be restored; an older one is used."""

    kind: ClassVar[str] = "checkpoint_damaged"
    step: int
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class CheckpointDropped(SessionEvent):
    kind: ClassVar[str] = "checkpoint_dropped"
    step: int


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Evaluated(SessionEvent):
    """Validation loss of the checkpoint of ``step``: the mean over the valid targets of ``rows`` examples. Metrics that the model does not
    have are ``None``, and so are accuracies that a stored event lacks."""

    kind: ClassVar[str] = "evaluated"
    step: int
    loss: float
    rows: int
    accuracy: float | None = None
    """Share of the valid targets that have the highest score."""
    top_k: int | None = None
    top_k_accuracy: float | None = None
    """Share of the valid targets that are among the ``top_k`` highest scores."""
    perplexity: float | None = None
    """exp(loss), if the model predicts tokens and its loss is one mean cross entropy."""
    held_out: int | None = None
    """Number of all validation examples, of which the first ``rows`` were evaluated; ``None`` = not known."""

    def data(self) -> dict[str, Any]:
        """The fields as JSON data, without those that are ``None``."""
        return {name: value for name, value in asdict(self).items() if value is not None}


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class ExactnessLost(SessionEvent):
    """From this log entry on, VNodes run on machines of another numeric class or, with ``old`` empty, of several classes."""

    kind: ClassVar[str] = "exactness_lost"
    index: int
    old: str
    new: str


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Waiting(SessionEvent):
    """The session cannot continue at the moment. ``reason`` says what is missing."""

    kind: ClassVar[str] = "waiting"
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Resumed(SessionEvent):
    kind: ClassVar[str] = "resumed"
    step: int


REQUESTED = "requested"
"""The reason of :class:`Suspended` if a user has suspended the session."""


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Suspended(SessionEvent):
    kind: ClassVar[str] = "suspended"
    step: int
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Stopped(SessionEvent):
    kind: ClassVar[str] = "stopped"
    step: int
    reason: str = ""
    """Why the session was stopped; '' = a client has asked for it."""


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Failed(SessionEvent):
    kind: ClassVar[str] = "failed"
    step: int
    vnode: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Finished(SessionEvent):
    kind: ClassVar[str] = "finished"
    step: int
    loss: float


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Other(SessionEvent):
    """An event of a kind that this version of the client does not know."""

    kind: ClassVar[str] = "other"
    name: str
    values: Mapping[str, Any]


KINDS: dict[str, type[SessionEvent]] = {
    c.kind: c
    for c in (
        StepDone, Placed, PNodeLost, VNodeMoved, RecoveryPhase, Replaying, CheckpointCommitted, CheckpointAbandoned,
        StoreIsFull, CheckpointDamaged, CheckpointDropped, Evaluated, ExactnessLost, Waiting, Resumed, Suspended, Stopped,
        Failed, Finished, Corrected,
    )
}  # fmt: skip

LAST_KINDS = frozenset({"finished", "failed", "stopped", "suspended"})
"""Final events: nothing follows until the session is resumed."""


def parse(kind: str, data: str) -> SessionEvent:
    """Parses an entry of the event log into its class. Unknown kinds become :class:`Other`; unknown fields are dropped."""
    values = json.loads(data)
    known = KINDS.get(kind)
    if known is None:
        return Other(name=kind, values=values)
    fields = known.__dataclass_fields__
    return known(**{name: tuple(v) if isinstance(v, list) else v for name, v in values.items() if name in fields})
