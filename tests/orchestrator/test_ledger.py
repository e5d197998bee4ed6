"""The ledger that the orchestrators of a community keep in their store."""

from __future__ import annotations

from dataclasses import replace
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.membership.community import Community
from dcnr.community.membership.identity import peer_of
from dcnr.community.trust.charter import Charters
from dcnr.community.trust.ledger import Ledger, LedgerEntry, SettledWork
from dcnr.ids import Incarnation, Instance, PeerId, SessionId
from dcnr.orchestrator.community.ledger import StoredLedger, entry_key, open_entry, seal
from dcnr.orchestrator.effects import Effects
from dcnr.protocol.machine import Emit, Instant, StoreCreate, StoreFailed, StoreGet, StoreList
from dcnr.protocol.session.log import Author
from dcnr.runtime.driver.keys import PrivateKey, verify
from dcnr.runtime.home.charter_files import open_envelope
from tests.orchestrator.shelf import Shelf
from tests.runtime.transport.community import CHARTER, GOVERNOR, ORCHESTRATOR, community

LIMITS_HERE = replace(LIMITS, ledger_state_every=5)
A, B = PeerId("a" * 40), PeerId("b" * 40)
SECOND = PrivateKey(b"2" * 32)
BOTH = replace(CHARTER, orchestrators=(ORCHESTRATOR.key.hex(), SECOND.key.hex()))


def work(step: int, result: str = "passed", peer: PeerId = A) -> SettledWork:
    return SettledWork(
        peer=peer,
        session=SessionId("s" * 32),
        instance=Instance(2),
        first=step,
        last=step,
        flops=1000,
        result=result,
    )


class Office:
    """The ledger of one orchestrator."""

    def __init__(self, objects: dict[str, bytes], signer: PrivateKey = ORCHESTRATOR) -> None:
        self.effects = Effects(
            author=Author(peer=peer_of(signer.key), incarnation=Incarnation(boot=1, nonce="n")),
            secret=bytes(32),
            limits=LIMITS_HERE,
            wall_clock=lambda now: 1.8e9 + now,
        )
        self.changes: list[tuple[PeerId, str]] = []
        self.ledger = StoredLedger(
            self.effects, community(BOTH), signer, lambda peer, reason: self.changes.append((peer, reason[:20]))
        )
        self.store = Shelf(self.effects, objects)
        self.look()

    def look(self, after_s: float = 0.0) -> None:
        self.effects.now = Instant(self.effects.now + after_s)
        self.effects.run_timers()
        self.ledger.synchronize()
        self.store.settle()

    def settle(self, *works: SettledWork, after_s: float = 30.0) -> None:
        self.ledger.settle(works)
        self.look(after_s)

    @property
    def refused(self) -> list[Any]:
        found = [effect for effect in self.store.others if isinstance(effect, Emit)]
        return [effect.data["reason"] for effect in found if effect.kind == "ledger_entry_refused"]


def test_all_orchestrators_have_the_same_ledger() -> None:
    objects: dict[str, bytes] = {}
    one, other = Office(objects), Office(objects, SECOND)
    for step in range(1, 30):
        (one, other)[step % 2].settle(work(step), work(step, "unaudited", B))
    late = Office(objects)
    for office in (one, other, late):
        office.look()
        assert office.ledger.to_json() == late.ledger.to_json()
        assert office.ledger.stored == late.ledger.stored
        assert office.ledger.records[A].credit_flops == office.ledger.records[B].credit_flops == 29_000
        assert not office.refused
    assert len(objects) < 15, "old entries are deleted"
    assert list(late.ledger.stored) == list(range(25, 30)), "the newest complete state, and what came after it"


def test_works_are_written_together_and_failures_at_once() -> None:
    objects: dict[str, bytes] = {}
    office = Office(objects)
    office.settle(work(1), after_s=0.0)
    assert len(objects) == 1
    for step in range(2, 8):
        office.settle(work(step), after_s=4.0)
    assert len(objects) == 1
    office.look(after_s=6.0)
    assert len(objects) == 2
    assert office.ledger.records[A].passed == 7
    office.ledger.settle([work(8, "failed", B)])
    assert office.changes == [(B, "its results of step ")], "before the store has it"
    office.look()
    assert len(objects) == 3
    assert office.changes == [(B, "its results of step ")]
    other = Office(objects)
    assert other.changes == office.changes
    for known in (office.ledger, other.ledger):
        (fault,) = known.faults(SessionId("s" * 32))
        assert fault.peer == B
        assert fault.reason.startswith("its results of step 8 of session ssssssssssss were wrong")
        assert known.faults(SessionId("t" * 32)) == ()
    other.look(after_s=3629.0)
    assert len(other.changes) == 1
    other.look(after_s=1.0)
    assert other.changes[1:] == [(B, "")]


def test_a_proven_pnode_is_audited_again_before_the_store_has_its_failure() -> None:
    office = Office({})
    office.settle(*(work(step) for step in range(1, 21)))
    assert office.ledger.rate(A, trusted=False) == 1 / 20
    office.ledger.settle([work(21, "failed")])
    assert not office.ledger.is_proven(A)
    assert office.ledger.rate(A, trusted=False) == 1.0


def test_others_can_compute_the_credit_from_the_signed_entries() -> None:
    office = Office({})
    for step in range(1, 13):
        office.settle(work(step), work(step, "unaudited", B))
    found = office.ledger.credit(entries=True)
    charters = Charters(found.community, open_envelope)
    charters.offer(found.charters)
    here = Ledger(LIMITS)
    for entry in found.entries:
        here.add(open_entry(entry, Community(charters, verify)))
    assert {peer: record.credit_flops for peer, record in here.records.items()} == {
        credit.peer: credit.flops for credit in found.credits
    }
    assert office.ledger.credit(entries=False).entries == ()


def test_an_orchestrator_that_was_away_continues_from_the_newest_state() -> None:
    objects: dict[str, bytes] = {}
    away, here = Office(objects), Office(objects)
    away.settle(work(1))
    for step in range(2, 40):
        here.settle(work(step))
    assert entry_key(2) not in objects
    away.settle(work(40))
    here.look()
    assert away.ledger.to_json() == here.ledger.to_json()
    assert away.ledger.records[A].passed == 40


def test_a_store_that_fails_loses_nothing() -> None:
    office = Office({})
    for step, kind in enumerate((StoreList, StoreGet, StoreCreate, StoreCreate, StoreList), 1):
        office.store.failing.append(kind)
        office.settle(work(step))
        assert not office.store.failing
        office.look(after_s=1.0)
        office.look()
    office.look(after_s=30.0)
    assert office.ledger.records[A].passed == 5
    assert Office(office.store.objects).ledger.to_json() == office.ledger.to_json()


def test_there_is_one_round_at_a_time_when_the_store_answers_late() -> None:
    office = Office({})
    office.ledger.settle([work(1)])
    office.ledger.synchronize()
    (asked,) = office.effects.out
    office.ledger.synchronize()
    assert office.effects.out == [asked]
    office.store.settle()
    assert office.ledger.records[A].passed == 1


def test_only_entries_of_orchestrators_of_the_charter_count() -> None:
    entry = LedgerEntry(community=community(BOTH).id, number=1, unix_s=0, works=(work(2),))
    wrong = {
        "is no orchestrator": seal(entry, GOVERNOR),
        "the signature of orchestrator": seal(entry, ORCHESTRATOR).replace(b"1000", b"9000"),
        "belongs to another community": seal(replace(entry, community="c"), ORCHESTRATOR),
        "was written as entry 7": seal(replace(entry, number=7), ORCHESTRATOR),
        "malformed signed entry": b"[1, 2, 3]",
        "malformed entry": seal(replace(entry, works=(work(2, "good"),)), ORCHESTRATOR),
        "malformed state": seal(replace(entry, ledger={"records": 1}), ORCHESTRATOR),
    }
    for reason, data in wrong.items():
        objects = {entry_key(1): data}
        office = Office(objects)
        (refused,) = office.refused
        assert reason in refused
        assert not office.ledger.records
        office.settle(work(1))
        assert Office(objects).ledger.records[A].passed == 1, "the next entry counts"


def test_a_fresh_start_reads_past_a_damaged_state() -> None:
    objects: dict[str, bytes] = {}
    office = Office(objects)
    for step in range(1, 13):
        office.settle(work(step))
    objects[entry_key(10)] = b"damaged"
    late = Office(objects)
    assert late.ledger.records[A].passed == 11, "only the work in that entry is missing"


@pytest.mark.trial
@pytest.mark.parametrize(
    "seed", [*range(8), 50]
)  # With the last one, an entry is written late, just before a state that is kept.
def test_nothing_is_lost_however_the_rounds_of_orchestrators_mix(seed: int) -> None:
    """Every call to the store may wait while others write, and may fail, with or without an effect."""
    random, objects = Random(seed), dict[str, bytes]()
    offices = [Office(objects, signer) for signer in (ORCHESTRATOR, SECOND, SECOND)]
    pace = [random.choice((1, 10, 100)) for _ in offices]
    steps = 0
    for _ in range(2000):
        (office,) = random.choices(offices, pace)
        if not office.effects.out:
            steps += 1
            office.ledger.settle([work(steps)])
            office.effects.now = Instant(office.effects.now + 30.0)
            office.effects.run_timers()
            office.ledger.synchronize()
        elif random.random() < 0.1:
            lost, *rest = office.effects.out
            if isinstance(lost, StoreCreate) and random.random() < 0.5:
                objects.setdefault(lost.key, lost.data)
            office.effects.out[:] = rest
            if isinstance(lost, StoreCreate | StoreGet | StoreList):
                office.effects.answer(lost.id, StoreFailed(id=lost.id, reason="it does not answer"))
        else:
            office.store.perform(office.effects.out.pop(0))
    for _ in range(3):
        for office in offices:
            office.store.settle()
            office.look(after_s=30.0)
    late = Office(objects)
    for office in (late, *offices):
        office.look()
        assert office.ledger.to_json() == late.ledger.to_json()
        assert office.ledger.records[A].credit_flops == 1000 * steps


def test_the_figures_of_a_session_include_what_is_not_written_yet() -> None:
    office, session = Office({}), work(1).session
    placed: Any = SimpleNamespace(instance=2, base=SimpleNamespace(step=0))
    office.settle(work(1))
    office.settle(work(1), work(2), replace(work(3, "unaudited"), obstacle="memory"), after_s=0.0)
    accrued = [replace(work(1, "unaudited", B), last=4)]
    tallies = office.ledger.audits(session, accrued)
    assert [(tally.steps, tally.audited_steps) for tally in tallies] == [(3, 2), (4, 0)]
    assert [(each.obstacle, each.steps) for each in office.ledger.unaudited(session)] == [("memory", 1)]
    assert office.ledger.settled_steps(session, placed, accrued) == 4
    assert office.ledger.sessions[session][A].steps == 1, "the written ledger is unchanged"
