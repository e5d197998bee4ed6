"""The dashboard's list of recent events, and its incidents: each loss of a machine with the recovery that followed."""

from __future__ import annotations

from collections import Counter, OrderedDict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count
from typing import Any

from dcnr.base.limits import Limits
from dcnr.client.description import FIRST_PHASE, LAST_PHASE, explain
from dcnr.community.membership.names import Names
from dcnr.protocol.messages import EventRecord
from dcnr.protocol.session import events as e
from dcnr.protocol.session.notices import Level

INCIDENTS = 5
TEXT_CHARACTERS = 600
_UNLISTED_KINDS = frozenset({e.StepDone.kind, e.VNodeMoved.kind})
"""Kinds of events that are too frequent for the dashboard's event list. Its loss curve and failure reports show them."""
_MAX_EVENTS = 400
"""Most events on a dashboard, of which at most half are details."""
_SAME_EVENT_S = 5.0
"""Window in which the dashboard merges equal events of two orchestrators: a PNode registers at all of them at about one
time."""


@dataclass(slots=True, kw_only=True)
class _Incident:
    """The dashboard's report of one lost PNode that had work: why it was lost, and how far the recovery has come."""

    peer: str
    unix_s: float
    reason: str
    session: str = ""
    """Id of the session that is still recovering from the loss; '' = none."""
    moved: Counter[str] = field(default_factory=Counter)
    """Number of the lost machine's VNodes that each new host has received."""
    replayed: int = 0
    seconds: float = 0.0
    exact: bool = True
    regained: bool = False
    """Whether the session has completed a step since it lost the PNode; the next step ends the dashboard's report."""
    outcome: str = ""
    """The dashboard's sentence on how the recovery from a lost PNode ended, or why it waits; '' while it is under way."""
    settled: bool = False
    """Whether the recovery from this PNode's loss is over, so that the dashboard no longer shows it as in progress."""
    name: str = ""
    """Display name of the lost machine, kept here because the orchestrator may forget it."""

    def sentences(self, names: Names) -> Iterator[str]:
        if self.moved:
            targets = " and ".join(f"{count} to {names.of(peer[:12])}" for peer, count in self.moved.most_common())
            yield f"Its VNodes went to others: {targets}."
        yield names.in_text(self.outcome) or "Its work is being given to other machines."


class Journal:
    """Collects the dashboard's recent events, and its reports of lost PNodes (incidents), from event streams, without duplicates."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._recent: OrderedDict[tuple[int, int], tuple[str, int, float]] = OrderedDict()
        """Source, sequence number and time of recent events, by content hash and time bucket, for deduplication."""
        self._numbers = count(1)
        self._new: tuple[deque[tuple[int, EventRecord, str, str]], ...] = (
            deque(maxlen=_MAX_EVENTS // 2),
            deque(maxlen=_MAX_EVENTS // 2),
        )
        """Events that are not yet rows of the dashboard, which need PNode names: one queue for level ``detail``, one for the rest."""
        self._rows: tuple[deque[tuple[str, dict[str, Any]]], ...] = (
            deque(maxlen=_MAX_EVENTS // 2),
            deque(maxlen=_MAX_EVENTS // 2),
        )
        self._incidents: deque[_Incident] = deque(maxlen=INCIDENTS)

    def take(self, record: EventRecord, event: e.SessionEvent, source: str) -> str:
        """Adds an event that the orchestrator ``source`` has emitted.

        Returns the PNode with work whose loss the event reports, or ''.
        """
        if record.kind != e.StepDone.kind and self._is_repeated(record, source):
            return ""
        if record.kind not in _UNLISTED_KINDS:
            level, text = explain(record.kind, record.data)
            details, notable = self._new
            queue = details if level is Level.DETAIL else notable
            queue.append((next(self._numbers), record, level, text or record.kind))
        match event:
            case e.Other(name="pnode_gone", values={"peer": peer, "reason": reason} as values):
                if values.get("contributed"):
                    return self._begin(peer, record, reason, "Others compute its microbatches. Nothing was lost.").peer
            case e.Other(name="updater_lost" | "twin_replaced", values={"lost": peer, "by": by} as values):
                rest = f"{by[:12]} has the same weights, and goes on" if by else "Another machine computes the same"
                return self._begin(peer, record, values.get("reason", ""), f"{rest}. Nothing was lost.").peer
            case e.PNodeLost():
                self._begin(event.peer, record, event.reason, "").session = record.session
                return event.peer
            case _:
                for incident in self._incidents:
                    if incident.session and incident.session == record.session:
                        _update_incident(incident, event)
        return ""

    def _is_repeated(self, record: EventRecord, source: str) -> bool:
        """Whether this event was taken before: from another stream, or as another orchestrator's report of the same thing."""
        content, period = hash((record.kind, record.session, record.data)), int(record.unix_s // _SAME_EVENT_S)
        for near in (period - 1, period, period + 1):
            by, sequence, unix_s = self._recent.get((content, near), (source, -1, 0.0))
            if by == source and record.sequence <= sequence and record.unix_s <= unix_s:
                return True
            if by != source and abs(record.unix_s - unix_s) <= _SAME_EVENT_S:
                return True
        self._recent[content, period] = source, record.sequence, record.unix_s
        if len(self._recent) > self._limits.event_log_entries:
            self._recent.popitem(last=False)
        return False

    def _begin(self, peer: str, record: EventRecord, reason: str, outcome: str) -> _Incident:
        for same in [one for one in self._incidents if one.peer == peer and one.settled]:
            self._incidents.remove(same)
        incident = _Incident(peer=peer, unix_s=record.unix_s, reason=reason, outcome=outcome, settled=bool(outcome))
        self._incidents.append(incident)
        return incident

    def events(self, names: Names) -> dict[str, Any]:
        """Returns the rows of the event list, keyed by a running number."""
        for new, rows in zip(self._new, self._rows, strict=True):
            while new:
                number, record, level, text = new.popleft()
                row = {"unix_s": record.unix_s, "kind": record.kind, "session": record.session, "level": level}
                rows.append((str(number), row | {"text": names.in_text(text[:TEXT_CHARACTERS])}))
        return {key: row for rows in self._rows for key, row in rows}

    def incidents(self, names: Names) -> list[dict[str, Any]]:
        """Returns the dashboard's reports of lost PNodes and their recoveries as JSON data, the newest first."""
        for incident in self._incidents:
            incident.name = incident.name or names.of(incident.peer[:12])
        return [
            {
                "peer": incident.peer,
                "name": incident.name,
                "unix_s": incident.unix_s,
                "reason": incident.reason[:TEXT_CHARACTERS],
                "settled": incident.settled,
                "text": " ".join(incident.sentences(names)),
            }
            for incident in reversed(self._incidents)
        ]


def _update_incident(incident: _Incident, event: e.SessionEvent) -> None:
    """Updates the report of a lost PNode with an event of its session. It says "nothing was lost" only after the interrupted step."""
    match event:
        case e.VNodeMoved() if event.source == incident.peer != event.target:
            incident.moved[event.target] += 1
        case e.Placed():
            incident.outcome = ""
        case e.Replaying():
            incident.replayed = event.last - event.first + 1
        case e.ExactnessLost():
            incident.exact = False
        case e.Waiting():
            incident.outcome = "No other machine can take its work, so the session waits."
        case e.RecoveryPhase():
            incident.seconds = event.ms / 1000 + (0.0 if event.phase == FIRST_PHASE else incident.seconds)
            if event.phase == LAST_PHASE:
                _settle(incident, f"Training went on after {incident.seconds:,.1f} s")
        case e.StepDone() if incident.regained:  # An orchestrator that has taken over reports no phases.
            _settle(incident, "Training went on")
        case e.StepDone():
            incident.regained = True
        case e.Finished():
            _settle(incident, "The session has finished")
        case e.Stopped() | e.Suspended() | e.Failed():
            incident.outcome, incident.session, incident.settled = f"The session is {event.kind}.", "", True


def _settle(incident: _Incident, how: str) -> None:
    steps = incident.replayed
    again = f", and {steps} step{'s were' if steps > 1 else ' was'} computed again" if steps else ""
    lost = (
        "Nothing was lost." if incident.exact else "No step was lost, but the last bits may differ on these machines."
    )
    incident.outcome, incident.session, incident.settled = f"{how}{again}. {lost}", "", True
