"""The ledger: a community's replicated record of each PNode's credit (FLOPs of accepted work), audit rate and quarantine.

Orchestrators append *entries* to one log, each with the work that was *settled* since: audited, or not drawn for an audit. The
:class:`Ledger` is a deterministic function of them, so all readers agree. It has no clock: times come from the entries or from the caller.

After a change of owner, two orchestrators may report the same steps. The report of highest precedence (:data:`RESULTS`) then wins, and each
step counts once.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import pairwise
from typing import Any

from dcnr.base.json_documents import field_values, parsing
from dcnr.base.limits import Limits
from dcnr.community.trust.coverage import Coverage
from dcnr.community.trust.verdict import CONSISTENT, FAILED, PASSED, UNAUDITED, WITHHELD
from dcnr.ids import SERVING, Instance, PeerId, SessionId, Sha256
from dcnr.model.graph import json_bytes

RESULTS = (UNAUDITED, WITHHELD, CONSISTENT, PASSED, FAILED)
"""Results of auditing a range of steps, by rising precedence. ``withheld``: the PNode did not supply what its auditor needed.
``consistent``: its first step matched, within a tolerance, that of a PNode which rounds differently."""
_AUDITED = (PASSED, FAILED)
_CREDITED = (UNAUDITED, CONSISTENT, PASSED)

FAILURES_MOST = 16
"""Number of audit failures kept per PNode. With this many, its quarantine has reached the longest period."""
SPANS_MOST = 256
"""Step ranges kept per PNode and placement to detect duplicate reports. Adjacent equal results merge, so this covers 128 audits."""
SESSIONS_MOST = 1000
"""Number of sessions whose audits are remembered."""
SETTLED_ENTRIES = 1000
"""Number of ledger entries for which reported steps are kept to detect duplicates. Two owners report within minutes of each other."""
UNIX_S_MOST = 2**37
"""Largest accepted Unix time, in the year 6325."""
_AUDITS_SUSPECTED = 3
"""Audits that a suspected PNode must pass before it is only sampled again: one of them may be of steps from before the
suspicion."""
_MAX_WITHHELD = 3
"""Consecutive audits without the data of a PNode after which it is quarantined. A link may break during one."""
_MAX_QUARANTINE_S = 90 * 86400.0
"""Longest quarantine of a PNode."""


def check_command(evidence: str) -> str:
    """The command that checks evidence, as the reason of a quarantine names it. ``evidence``: its id, or a prefix."""
    return f"dcnr trust check {evidence[:12]}"


@dataclass(frozen=True, slots=True, kw_only=True)
class SettledWork:
    """An item of the ledger: a PNode's work in the steps ``first`` to ``last`` (inclusive) of a session, with its audit result."""

    peer: PeerId
    session: SessionId
    """Id of the session or, with the prefix ``serve-``, of an inference response, which counts as a single step."""
    instance: Instance
    first: int
    last: int
    flops: int
    """FLOPs that the PNode has computed in this range of steps, for which it may earn credit in the ledger."""
    result: str
    """Audit result, one of :data:`RESULTS`."""
    auditors: tuple[PeerId, ...] = ()
    evidence: Sha256 = Sha256("")
    """Id of the evidence, if the audit failed."""
    obstacle: str = ""
    """Reason why the work was not audited although it was drawn for an audit (:data:`dcnr.community.trust.verdict.OBSTACLES`)."""

    def to_json(self) -> dict[str, Any]:
        value = field_values(self, optional=("auditors", "evidence", "obstacle"))
        value["steps"] = [value.pop("first"), value.pop("last")]
        value["outcome"] = value.pop("result")
        return value

    @staticmethod
    def from_json(value: Any) -> SettledWork:
        """Parses an item of a ledger entry. Raises ``ValueError``, ``TypeError`` or ``KeyError`` if it is malformed."""
        first, last = value["steps"]
        work = SettledWork(
            peer=PeerId(_name(value["peer"])),
            session=SessionId(_name(value["session"])),
            instance=Instance(_count(value["instance"])),
            first=_count(first),
            last=_count(last),
            flops=_count(value["flops"]),
            result=value["outcome"],
            auditors=tuple(PeerId(_name(peer)) for peer in value.get("auditors", ())),
            evidence=Sha256(_name(value["evidence"])) if "evidence" in value else Sha256(""),
            obstacle=_name(value["obstacle"]) if "obstacle" in value else "",
        )
        if work.first > work.last:
            raise ValueError(f"the steps {first} to {last} are no interval")
        if work.result not in RESULTS:
            raise ValueError(f"expected one of {', '.join(RESULTS)}, found the result {work.result!r}")
        return work


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerEntry:
    """One orchestrator's batch of work and audit results. ``ledger``: snapshot of the state before it, which replaces older entries."""

    community: str
    """Id of the community, so that the entry cannot be replayed in another one."""
    number: int
    """Position in the ledger, from 1."""
    unix_s: int
    """Time at which the entry was written, by the clock of its orchestrator."""
    works: tuple[SettledWork, ...]
    ledger: Mapping[str, Any] | None = None

    def to_bytes(self) -> bytes:
        value = {
            "community": self.community,
            "number": self.number,
            "unix_s": self.unix_s,
            "works": [work.to_json() for work in self.works],
        }
        return json_bytes(value if self.ledger is None else value | {"ledger": dict(self.ledger)})

    @staticmethod
    def from_bytes(data: bytes) -> LedgerEntry:
        """Parses an entry. Raises :class:`ProtocolError` if it is malformed."""
        with parsing("entry of the ledger"):
            value = json.loads(data)
            return LedgerEntry(
                community=_name(value["community"]),
                number=_count(value["number"]),
                unix_s=_count(value["unix_s"], UNIX_S_MOST),
                works=tuple(map(SettledWork.from_json, value["works"])),
                ledger=None if "ledger" not in value else dict(value["ledger"]),
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditFailure:
    """Failed audit of the steps ``first`` to ``last`` that caused a quarantine."""

    unix_s: int
    session: SessionId
    first: int
    last: int
    withheld: bool
    """Whether the PNode withheld data from several audits in a row, as opposed to computing a wrong result."""
    evidence: Sha256 = Sha256("")

    def __str__(self) -> str:
        steps = f"step {self.first}" if self.first == self.last else f"steps {self.first} to {self.last}"
        when = moment(self.unix_s)
        where = f"{steps} of session {self.session[:12]}"
        if self.withheld:
            return f"for several audits in a row, the last one of {where}, it did not supply the data ({when})"
        check = f"; check the evidence with `{check_command(self.evidence)}`" if self.evidence else ""
        if self.session.startswith(SERVING):
            return f"its response to an inference request was wrong: other PNodes computed it again ({when}){check}"
        return f"its results of {where} were wrong: other PNodes computed them again ({when}){check}"


@dataclass(frozen=True, slots=True, kw_only=True)
class PNodeRecord:
    """The ledger's state of one PNode: FLOPs of accepted work, audit history and quarantine."""

    credit_flops: int = 0
    """The PNode's credit: FLOPs of all its work in the ledger, audited or not, except what failed an audit or was withheld."""
    passed: int = 0
    """Number of consecutive audits that the PNode has passed."""
    withheld: int = 0
    """Number of consecutive audits for which the PNode did not supply the data."""
    failures: tuple[AuditFailure, ...] = ()
    """Most recent failures that caused a quarantine, oldest first."""
    until_unix_s: int = 0
    """End of the PNode's most recent quarantine."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tally:
    """Numbers of one PNode's steps and audit intervals (ranges of steps) of a session in the ledger: all, and the audited ones."""

    steps: int = 0
    audited_steps: int = 0
    intervals: int = 0
    audited_intervals: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class _SettledSteps:
    """Consecutive steps of a PNode that the ledger has counted with the same audit result. ``flops`` is per step."""

    first: int
    last: int
    result: int
    """Audit result of these steps, as an index in :data:`RESULTS`."""
    flops: int


@dataclass(frozen=True, slots=True, kw_only=True)
class _Settled:
    """Steps of one PNode and placement that the ledger has counted, to detect duplicates. ``entry``: the last one that changed them."""

    entry: int
    spans: tuple[_SettledSteps, ...]


_SettledKey = tuple[SessionId, Instance, PeerId]


class Ledger:
    """Credit, audit rates and quarantines of all PNodes, computed by applying ledger entries in order."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self.entries = 0
        """Number of the newest ledger entry that was applied."""
        self.records: dict[PeerId, PNodeRecord] = {}
        self.sessions: dict[SessionId, dict[PeerId, Tally]] = {}
        """Audit counts per PNode of the most recently active sessions, the newest last."""
        self.obstacles: dict[SessionId, dict[str, int]] = {}
        """Number of steps that could not be audited, by session and reason."""
        self.coverage: dict[SessionId, Coverage] = {}
        """The settled steps of each session that the ledger has tallies of."""
        self._settled: dict[_SettledKey, _Settled] = {}
        self._suspected: dict[PeerId, int] = {}
        """Number of audits that each suspected PNode must still pass to be cleared."""

    # --- what follows from the entries ----------------------------------------------------------------------

    def record(self, peer: PeerId) -> PNodeRecord:
        return self.records.get(peer, PNodeRecord())

    def rate(self, peer: PeerId, trusted: bool) -> float:
        """The probability with which each audit interval (a range of steps) of a PNode's work is recomputed by another PNode.

        This is adaptive replication as in BOINC (https://github.com/BOINC/boinc/wiki/AdaptiveReplication): everything is checked until a
        machine has given several correct results in a row; after n of them, one in n. Here the rate has a floor above zero.
        """
        limits, record = self._limits, self.record(peer)
        if peer in self._suspected:
            return 1.0
        proven = self.is_proven(peer)
        rate = max(limits.audit_floor, 1 / record.passed) if proven else 1.0
        # A trusted operator does not rule out faulty memory, so after a failure the PNode must prove itself like any other.
        return rate * limits.audit_trusted_share if trusted and (proven or not record.failures) else rate

    def is_proven(self, peer: PeerId) -> bool:
        """Whether a PNode has passed enough audits in a row that only a sample of its work is audited."""
        return self.record(peer).passed >= self._limits.audits_first

    def suspect(self, peer: PeerId) -> None:
        """Audits all work of a PNode until it has passed several audits. The suspicion is local and not written to the ledger."""
        self._suspected[peer] = _AUDITS_SUSPECTED

    def quarantined(self, peer: PeerId, unix_s: float) -> str:
        """Returns the reason why a PNode is in quarantine at this time, or '' if it is not."""
        record = self.record(peer)
        return str(record.failures[-1]) if unix_s < record.until_unix_s else ""

    def has(self, work: SettledWork) -> bool:
        """Whether the ledger has these steps with at least this result. Steps are forgotten after :data:`SETTLED_ENTRIES` entries."""
        before = self._spans(work)
        return _merged(before, _span_of(work)) == before

    def preview(self, session: SessionId, works: Sequence[SettledWork]) -> Ledger:
        """Returns a ledger with the figures of one session as they will be when ``works`` of it are written. This one stays as it is."""
        preview = Ledger(self._limits)
        preview.sessions[session] = dict(self.sessions.get(session, {}))
        preview.obstacles[session] = dict(self.obstacles.get(session, {}))
        preview.coverage[session] = self.coverage.get(session, Coverage())
        places = ((work.session, work.instance, work.peer) for work in works)
        preview._settled = {place: self._settled[place] for place in places if place in self._settled}
        for work in works:
            preview._settle(work, 0)
        return preview

    # --- entries --------------------------------------------------------------------------------------------

    def add(self, entry: LedgerEntry) -> None:
        """Applies the next ledger entry. Raises :class:`ProtocolError`, without a change, if the snapshot in it is malformed."""
        if entry.ledger is not None:
            self._restore(entry.ledger)
        self.entries = entry.number
        for work in entry.works:
            self._settle(work, entry.unix_s)
        self._settled = {
            place: settled for place, settled in self._settled.items() if self.entries - settled.entry < SETTLED_ENTRIES
        }
        for session in list(self.sessions)[:-SESSIONS_MOST]:
            del self.sessions[session]
            self.obstacles.pop(session, None)
            self.coverage.pop(session, None)

    def _settle(self, work: SettledWork, unix_s: int) -> None:
        before = self._spans(work)
        after = _merged(before, _span_of(work))
        if after == before:
            return  # It was reported before.
        self._settled[work.session, work.instance, work.peer] = _Settled(entry=self.entries, spans=_shortened(after))

        def more(results: Iterable[str]) -> int:
            return _steps(after, results) - _steps(before, results)

        tallies = self.sessions.pop(work.session, {})
        tally = tallies.get(work.peer, Tally())
        steps, audited = more(RESULTS), more(_AUDITED)
        tallies[work.peer] = Tally(
            steps=tally.steps + steps,
            audited_steps=tally.audited_steps + audited,
            intervals=tally.intervals + (steps > 0),
            audited_intervals=tally.audited_intervals + (audited > 0),
        )
        self.sessions[work.session] = tallies
        coverage = self.coverage.get(work.session, Coverage())
        self.coverage[work.session] = coverage.with_steps(work.instance, work.first, work.last)
        if work.obstacle and steps:
            obstacles = self.obstacles.setdefault(work.session, {})
            obstacles[work.obstacle] = obstacles.get(work.obstacle, 0) + steps

        record = self.records.get(work.peer, PNodeRecord())
        record = replace(record, credit_flops=record.credit_flops + _credit(after) - _credit(before))
        if more((work.result,)) > 0:
            record = self.judged(record, work, unix_s)
        self.records[work.peer] = record

    def _spans(self, work: SettledWork) -> tuple[_SettledSteps, ...]:
        """Returns the step ranges that the ledger has already counted for the PNode, session and placement of ``work``."""
        settled = self._settled.get((work.session, work.instance, work.peer))
        return () if settled is None else settled.spans

    def judged(self, record: PNodeRecord, work: SettledWork, unix_s: int) -> PNodeRecord:
        """Returns a PNode's record updated with the audit result of ``work``, which may start a quarantine."""
        if work.result == UNAUDITED:
            return record
        if work.result == CONSISTENT:
            return replace(record, withheld=0)
        if work.result == PASSED:
            if work.peer in self._suspected:
                self._suspected[work.peer] -= 1
                if not self._suspected[work.peer]:
                    del self._suspected[work.peer]
            return replace(record, passed=record.passed + 1, withheld=0)
        withheld = record.withheld + 1 if work.result == WITHHELD else 0
        record = replace(record, passed=0, withheld=withheld)
        if 0 < withheld < _MAX_WITHHELD or unix_s < record.until_unix_s:
            return record  # What is found during a quarantine was computed before it.
        limits = self._limits
        failure = AuditFailure(
            unix_s=unix_s,
            session=work.session,
            first=work.first,
            last=work.last,
            withheld=work.result == WITHHELD,
            evidence=work.evidence,
        )
        period_s = min(limits.quarantine_first_s * 2.0 ** len(record.failures), _MAX_QUARANTINE_S)
        return replace(
            record,
            withheld=0,
            failures=(*record.failures, failure)[-FAILURES_MOST:],
            until_unix_s=unix_s + round(period_s),
        )

    # --- the complete state ---------------------------------------------------------------------------------

    def to_json(self) -> dict[str, Any]:
        """Returns a snapshot of the ledger, to which later entries can be applied."""
        return {
            "records": {
                peer: [
                    record.credit_flops,
                    record.passed,
                    record.withheld,
                    record.until_unix_s,
                    [[f.unix_s, f.session, f.first, f.last, f.withheld, f.evidence] for f in record.failures],
                ]
                for peer, record in self.records.items()
            },
            "sessions": [
                [session, {p: [t.steps, t.audited_steps, t.intervals, t.audited_intervals] for p, t in tallies.items()}]
                for session, tallies in self.sessions.items()
            ],
            "settled": [
                [*place, settled.entry, [[s.first, s.last, s.result, s.flops] for s in settled.spans]]
                for place, settled in self._settled.items()
            ],
            "obstacles": {session: dict(counts) for session, counts in self.obstacles.items()},
            "coverage": {session: [c.instance, list(map(list, c.ranges))] for session, c in self.coverage.items()},
        }

    def _restore(self, value: Mapping[str, Any]) -> None:
        with parsing("state of the ledger"):
            records = {PeerId(_name(peer)): _record(parts) for peer, parts in value["records"].items()}
            sessions = {
                SessionId(_name(session)): {PeerId(_name(peer)): _tally(parts) for peer, parts in tallies.items()}
                for session, tallies in value["sessions"]
            }
            settled = {
                (SessionId(_name(session)), Instance(_count(instance)), PeerId(_name(peer))): _Settled(
                    entry=_count(entry), spans=tuple(map(_span, spans))
                )
                for session, instance, peer, entry, spans in value["settled"]
            }
            obstacles = {
                SessionId(_name(session)): {_name(obstacle): _count(steps) for obstacle, steps in counts.items()}
                for session, counts in value.get("obstacles", {}).items()  # Earlier releases write none.
            }
            coverage = {
                SessionId(_name(session)): _coverage(parts) for session, parts in value.get("coverage", {}).items()
            }
        if "coverage" not in value:  # Earlier releases write none, but the spans have the recent steps.
            for session, instance, peer in sorted(settled):
                for span in settled[session, instance, peer].spans if session in sessions else ():
                    coverage[session] = coverage.get(session, Coverage()).with_steps(instance, span.first, span.last)
        self.coverage = coverage
        self.records, self.sessions, self.obstacles, self._settled = records, sessions, obstacles, settled


def moment(unix_s: int) -> str:
    return f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%d %H:%M} UTC"


def detection_probability(rate: float, liar_share: float, intervals: int) -> float:
    """Probability that audits catch a PNode that lies in ``liar_share`` of its step ranges, if each is audited with probability ``rate``."""
    return 1 - (1 - rate * liar_share) ** intervals


# --- spans of settled steps ----------------------------------------------------------------------------------


def _span_of(work: SettledWork) -> _SettledSteps:
    return _SettledSteps(
        first=work.first,
        last=work.last,
        result=RESULTS.index(work.result),
        flops=work.flops // (work.last - work.first + 1),
    )


def _merged(spans: tuple[_SettledSteps, ...], new: _SettledSteps) -> tuple[_SettledSteps, ...]:
    """Merges a newly reported step range into sorted, disjoint ones. Where they overlap, the audit result of higher precedence wins."""
    earlier = [s for s in spans if s.last < new.first - 1]
    later = [s for s in spans if s.first > new.last + 1]
    here = [*spans[len(earlier) : len(spans) - len(later)], new]
    merged: list[_SettledSteps] = []
    for first, end in pairwise(sorted({edge for s in here for edge in (s.first, s.last + 1)})):
        reports = [(s.result, s.flops) for s in here if s.first <= first <= s.last]
        if not reports:
            continue
        result, flops = max(reports)
        if merged and (merged[-1].last + 1, merged[-1].result, merged[-1].flops) == (first, result, flops):
            merged[-1] = replace(merged[-1], last=end - 1)
        else:
            merged.append(_SettledSteps(first=first, last=end - 1, result=result, flops=flops))
    return *earlier, *merged, *later


def _shortened(spans: tuple[_SettledSteps, ...]) -> tuple[_SettledSteps, ...]:
    """Collapses the oldest step ranges into one passed range of 0 FLOPs, to fit :data:`SPANS_MOST`. No failure can revoke their credit."""
    if len(spans) <= SPANS_MOST:
        return spans
    old, rest = spans[: 1 - SPANS_MOST], spans[1 - SPANS_MOST :]
    return _SettledSteps(first=old[0].first, last=old[-1].last, result=RESULTS.index(PASSED), flops=0), *rest


def _steps(spans: Iterable[_SettledSteps], results: Iterable[str]) -> int:
    indexes = set(map(RESULTS.index, results))
    return sum(s.last - s.first + 1 for s in spans if s.result in indexes)


def _credit(spans: Iterable[_SettledSteps]) -> int:
    return sum((s.last - s.first + 1) * s.flops for s in spans if RESULTS[s.result] in _CREDITED)


# --- reading -------------------------------------------------------------------------------------------------


def _name(value: Any) -> str:
    if not isinstance(value, str) or not 0 < len(value) <= 100:
        raise ValueError(f"expected an id, found {str(value)[:100]!r}")
    return value


def _count(value: Any, most: int = 2**63) -> int:
    if type(value) is not int or not 0 <= value < most:
        raise ValueError(f"expected an integer from 0 to {most}, found {str(value)[:100]!r}")
    return value


def _record(parts: Any) -> PNodeRecord:
    credit, passed, withheld, until, failures = parts
    record = PNodeRecord(
        credit_flops=_count(credit, 2**200),
        passed=_count(passed),
        withheld=_count(withheld),
        failures=tuple(map(_failure, failures)),
        until_unix_s=_count(until, 2 * UNIX_S_MOST),
    )
    if record.until_unix_s and not record.failures:
        raise ValueError("a quarantine has no reason")
    return record


def _failure(parts: Any) -> AuditFailure:
    unix_s, session, first, last, withheld, evidence = parts
    return AuditFailure(
        unix_s=_count(unix_s, UNIX_S_MOST),
        session=SessionId(_name(session)),
        first=_count(first),
        last=_count(last),
        withheld=bool(withheld),
        evidence=Sha256(_name(evidence) if evidence else ""),
    )


def _tally(parts: Any) -> Tally:
    steps, audited_steps, intervals, audited_intervals = map(_count, parts)
    return Tally(steps=steps, audited_steps=audited_steps, intervals=intervals, audited_intervals=audited_intervals)


def _coverage(parts: Any) -> Coverage:
    instance, ranges = parts
    return Coverage(instance=_count(instance), ranges=tuple((_count(first), _count(last)) for first, last in ranges))


def _span(parts: Any) -> _SettledSteps:
    first, last, result, flops = map(_count, parts)
    if first > last or result >= len(RESULTS):
        raise ValueError("expected settled steps")
    return _SettledSteps(first=first, last=last, result=result, flops=flops)
