"""The ledger of a community in the store, to which all orchestrators append::

    community/ledger/<n>                     a signed entry (:class:`dcnr.community.trust.ledger.LedgerEntry`)

Numbers have 20 digits and begin with 1. An entry whose number is a multiple of ``ledger_state_every`` contains the complete ledger
before it. Entries are deleted when there are two such states after them.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from dataclasses import asdict

from dcnr.base.json_documents import parsing
from dcnr.community.membership.community import Community
from dcnr.community.membership.identity import Signer, is_signed, peer_of, sign
from dcnr.community.trust.ledger import SETTLED_ENTRIES, Ledger, LedgerEntry, PNodeRecord, SettledWork
from dcnr.community.trust.verdict import FAILED
from dcnr.errors import ProtocolError
from dcnr.ids import PeerId, SessionId
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.shared_log import SharedLog
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant, StoreDelete
from dcnr.protocol.session.log import SessionState, signed_from_json, signed_to_json

LEDGER = "ledger entry"
"""Domain separation tag for the signatures of ledger entries."""
_PREFIX = "community/ledger/"
_WORKS_MOST = 10_000
"""Maximum number of items (a PNode's steps with their audit result) in one ledger entry, which then has some 3 MB."""


def entry_key(number: int) -> str:
    return f"{_PREFIX}{number:020d}"


def seal(entry: LedgerEntry, signer: Signer) -> bytes:
    """Signs and serializes a ledger entry for the store."""
    return json_bytes(signed_to_json(sign(signer, LEDGER, entry.to_bytes())))


def open_entry(data: bytes, community: Community) -> LedgerEntry:
    """Parses a stored ledger entry. Raises :class:`ProtocolError` unless an orchestrator of this community has signed it. An orchestrator
    that only an earlier charter names counts too."""
    with parsing("signed entry of the ledger"):
        signed = signed_from_json(json.loads(data))
    if not any(signed.key.hex() in version.charter.orchestrators for version in community.charters.versions):
        raise ProtocolError(f"{peer_of(signed.key)} is no orchestrator of the community")
    if not is_signed(signed, LEDGER, community.verify):
        raise ProtocolError(f"the signature of orchestrator {peer_of(signed.key)} is wrong")
    entry = LedgerEntry.from_bytes(signed.body)
    if entry.community != community.id:
        raise ProtocolError(f"the entry belongs to another community, {entry.community[:12]}")
    return entry


def credits_of(ledger: Ledger) -> tuple[m.Credit, ...]:
    """Each PNode's credit (FLOPs of accepted work) and audit history in the ledger, most work first."""
    ranked = sorted(ledger.records.items(), key=lambda item: (-item[1].credit_flops, item[0]))
    return tuple(
        m.Credit(peer=peer, flops=float(record.credit_flops), passed=record.passed, quarantines=len(record.failures))
        for peer, record in ranked
    )


class StoredLedger(Ledger):
    """The ledger, synchronized with the store. ``changed`` is called when a PNode's quarantine begins (with the reason) or ends ('')."""

    def __init__(
        self,
        effects: Effects,
        community: Community,
        signer: Signer,
        changed: Callable[[PeerId, str], None],
        on_read: Callable[[Iterable[str]], None] = lambda keys: None,
    ) -> None:
        super().__init__(effects.limits)
        self._effects = effects
        self._community = community
        self._signer = signer
        self._changed = changed
        self.on_read = on_read
        """Called with all keys of the ledger's folder, each time that the ledger was read."""
        self._shared_log = SharedLog(effects, entry_key, self._take)
        self._busy = False
        """Whether the ledger is being read from or written to the store. No second round starts meanwhile, since the store may be slow."""
        self._written_at: Instant | None = None
        self._waiting: list[SettledWork] = []
        """Work and audit results that this orchestrator has yet to append. Few, because audits also need the store to accept receipts."""
        self._newest: tuple[int, tuple[SettledWork, ...]] = 0, ()
        """Number and items of this orchestrator's newest ledger entry, to write them again if the others have missed it."""
        self._reported: dict[PeerId, str] = {}
        """The quarantined PNodes, with the reasons, as last reported to the ``changed`` callback."""
        self.stored: dict[int, bytes] = {}
        """The signed ledger entries by number, from the newest one with a snapshot on, for clients that verify the ledger."""

    def settle(self, works: Iterable[SettledWork]) -> None:
        """Queues PNodes' work with its audit results for the next ledger entry. Until that is written, only failures take effect here."""
        self._waiting += works
        if self.has_unwritten_failure:
            self._report_changes()

    def record(self, peer: PeerId) -> PNodeRecord:
        """A PNode's record, including failures that are not yet in the store."""
        record = super().record(peer)
        for work in self._waiting:
            if (work.peer, work.result) == (peer, FAILED) and not self.has(work):
                record = self.judged(record, work, int(self._effects.unix_s()))
        return record

    @property
    def has_unwritten(self) -> bool:
        return bool(self._waiting)

    @property
    def has_unwritten_failure(self) -> bool:
        return any(work.result == FAILED for work in self._waiting)

    def left_s(self, peer: PeerId) -> float:
        """For how much longer a PNode is quarantined."""
        return max(0.0, self.record(peer).until_unix_s - self._effects.unix_s())

    def credit(self, *, entries: bool) -> m.CreditList:
        """Each PNode's credit (FLOPs of accepted work), and with ``entries`` the signed documents from which others can compute it."""
        return m.CreditList(
            community=self._community.id,
            credits=credits_of(self),
            charters=self._community.charters.envelopes if entries else (),
            entries=tuple(self.stored.values()) if entries else (),
        )

    def _with_unwritten(self, session: SessionId, accrued: Iterable[SettledWork]) -> Ledger:
        """The figures of a session, including its work that is queued here, and that which its owner has ``accrued`` for the queue."""
        return self.preview(session, [*(work for work in self._waiting if work.session == session), *accrued])

    def audits(self, session: SessionId, accrued: Iterable[SettledWork] = ()) -> tuple[m.AuditTally, ...]:
        """The audit counts of a session, by PNode."""
        tallies = sorted(self._with_unwritten(session, accrued).sessions[session].items())
        return tuple(m.AuditTally(peer=peer, **asdict(tally)) for peer, tally in tallies)

    def unaudited(self, session: SessionId) -> tuple[m.Unaudited, ...]:
        """Why steps of a session could not be audited."""
        counts = self._with_unwritten(session, ()).obstacles[session]
        return tuple(m.Unaudited(obstacle=obstacle, steps=steps) for obstacle, steps in sorted(counts.items()))

    def settled_steps(self, session: SessionId, state: SessionState, accrued: Iterable[SettledWork]) -> int:
        """Number of a session's steps whose audits are over, without those that the placement of ``state`` computes again."""
        coverage = self._with_unwritten(session, accrued).coverage[session]
        return coverage.count(instance=state.instance, base_step=state.base.step)

    def faults(self, session: SessionId) -> tuple[m.Fault, ...]:
        """PNodes that were quarantined for their work in a session, the first one first."""
        here = (work.peer for work in self._waiting if work.session == session)
        faults = [
            (failure.unix_s, peer, str(failure))
            for peer in {*self.sessions.get(session, {}), *here}
            for failure in self.record(peer).failures
            if failure.session == session
        ]
        return tuple(m.Fault(peer=peer, reason=reason) for _, peer, reason in sorted(faults))

    # --- the store ------------------------------------------------------------------------------------------

    def synchronize(self) -> None:
        """Starts reading the entries of other orchestrators, and writing the queued work if it is due."""
        if not self._busy:
            self._busy = True
            self._effects.flows.start(self._synchronize(), self._synchronized)

    def _synchronized(self, _: None) -> None:
        self._busy = False

    async def _synchronize(self) -> None:
        keys = await self._effects.listed_once(_PREFIX)
        if keys is None:
            return
        names = (key.removeprefix(_PREFIX) for key in keys)
        listed = [int(name) for name in names if name.isascii() and name.isdigit()]
        await self._shared_log.read()
        while later := [number for number in listed if number > self._shared_log.known]:
            if min(later) == self._shared_log.known + 1:
                return  # It was deleted after it was listed: the next round has another list.
            # Those between were deleted: this orchestrator has just started, or was away for long.
            self._shared_log.known = min(later) - 1
            await self._shared_log.read()
        self._report_changes()
        self.on_read(keys)
        while self._is_due():
            if await self._write(listed):
                return

    def _is_due(self) -> bool:
        """Whether queued work must be written now. A failure is not batched, because other orchestrators may use the PNode."""
        limits, now = self._effects.limits, self._effects.now
        recent = self._written_at is not None and now - self._written_at < limits.ledger_interval_s
        return any(work.result == FAILED or not recent for work in self._waiting)

    async def _write(self, listed: Iterable[int]) -> bool:
        """Appends the queued work as one entry; ``False`` = another orchestrator won the race."""
        number, works = self._shared_log.known + 1, tuple(self._waiting[:_WORKS_MOST])
        state_every = self._effects.limits.ledger_state_every
        complete = number % state_every == 0
        entry = LedgerEntry(
            community=self._community.id,
            number=number,
            unix_s=int(self._effects.unix_s()),
            works=works,
            ledger=self.to_json() if complete else None,
        )
        if not await self._shared_log.append(seal(entry, self._signer)):
            return False
        self._written_at = self._effects.now
        self._newest = number, works
        del self._waiting[: len(works)]
        self._report_changes()
        old = tuple(entry_key(n) for n in listed if n < number - state_every)
        if complete and old:
            self._effects.out.append(StoreDelete(keys=old))
        return True

    def _take(self, data: bytes) -> None:
        number = self._shared_log.known
        try:
            entry = open_entry(data, self._community)
            if entry.number != number:
                raise ProtocolError(f"it was written as entry {entry.number}")
            self.add(entry)
        except ProtocolError as error:
            self._effects.emit("ledger_entry_refused", None, {"number": number, "reason": str(error)})
            return
        if entry.ledger is not None:
            self.stored.clear()
            written, works = self._newest
            if number - written < SETTLED_ENTRIES:
                # This orchestrator may have been paused while it wrote its newest entry: if others had deleted that number by then,
                # nobody has read it.
                self._waiting[:0] = (work for work in works if not self.has(work))
            self._newest = 0, ()
        self.stored[number] = data

    def _report_changes(self) -> None:
        """Report whose quarantine has begun or ended."""
        now = self._effects.unix_s()
        peers = dict.fromkeys((*self.records, *(work.peer for work in self._waiting)))
        reasons = {peer: reason for peer in peers if (reason := self.quarantined(peer, now))}
        before, self._reported = self._reported, reasons
        for peer in dict.fromkeys((*before, *reasons)):
            if (peer in before) != (peer in reasons):
                self._changed(peer, reasons.get(peer, ""))
