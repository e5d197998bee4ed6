"""When an orchestrator writes a snapshot of the people's logs, and which ones it trusts."""

import weakref

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.people.log import SNAPSHOT_FORMAT, SNAPSHOTS
from dcnr.community.people.submissions import Submissions
from dcnr.ids import Incarnation, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.orchestrator.people import stored_log
from dcnr.orchestrator.standby.role import StandbyRole
from dcnr.protocol import messages as m
from dcnr.protocol.machine import StoreCreate, Tick
from tests.orchestrator.test_people import Orchestrator
from tests.runtime.transport.community import CHARTER, ORCHESTRATOR, community

EVERY = 100
KEY = Submissions.key


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setattr(stored_log, "_SNAPSHOT_ENTRIES", EVERY)
    monkeypatch.setattr(stored_log, "_LINE_ROWS", 10)


def submitted(first, last, texts=1):
    """Log entries, each with so many submissions."""
    entry = {"do": "submit", "person": "ada", "unix_s": 0.0}
    return {
        KEY(n): json_bytes(entry | {"texts": [[f"{n}-{at}", True] for at in range(texts)]})
        for n in range(first, last + 1)
    }


def log(count):
    return {KEY(1): json_bytes({"do": "require", "approvals": 1, "charter": 1})} | submitted(2, count)


def waiting(orchestrator):
    """The number of submissions that wait for a review."""
    id = orchestrator.send(m.ReviewSubmission(key=""))
    orchestrator.store.settle()
    orchestrator.run_for(1.0)
    return orchestrator.reply(id)["waiting"]


def start(objects):
    """Returns what a new orchestrator finds waiting, and whether it has replayed the whole log."""
    orchestrator = Orchestrator(objects, None)
    return waiting(orchestrator), KEY(30) in orchestrator.store.read


def positions(objects):
    return [int(key.rpartition("/")[2][:20]) for key in sorted(objects) if key.startswith(SNAPSHOTS)]


def test_a_log_gets_a_snapshot_after_its_first_replay_and_each_later_one_replaces_it():
    objects = log(EVERY - 1)
    assert (start(objects), positions(objects)) == ((98, True), [])
    objects |= submitted(100, 150)
    assert (start(objects), positions(objects)) == ((149, True), [150])
    objects |= submitted(151, 249)
    assert (start(objects), positions(objects)) == ((248, False), [150])
    objects |= submitted(250, 260)
    assert (start(objects), positions(objects)) == ((259, False), [260])
    assert start(objects) == (259, False)
    assert objects.items() >= log(260).items()


def damaged(objects, key):
    objects[key] = objects[key].replace(b"pending", b"pendinG")


def newer(objects, key):
    data = objects.pop(key).replace(b"[%d," % SNAPSHOT_FORMAT, b"[%d," % (SNAPSHOT_FORMAT + 1), 1)
    objects[f"{key.rpartition('-')[0]}-{sha256_of(data)}.jsonl"] = data


def shorter(objects, key):
    for number in range(121, 151):
        del objects[KEY(number)]


def rewritten(objects, key):
    """The log was restored from a backup, and has got the same last entry again."""
    objects |= submitted(140, 149, texts=2)


@pytest.mark.parametrize(("change", "expected"), [(damaged, 149), (newer, 149), (shorter, 119), (rewritten, 159)])
def test_a_snapshot_that_does_not_fit_is_ignored_and_replaced(change, expected):
    start(objects := log(150))
    change(objects, max(objects))
    assert start(objects) == (expected, True)
    assert (start(objects), len(positions(objects))) == ((expected, False), 1)


def test_a_snapshot_is_ignored_when_a_damaged_entry_that_it_skipped_has_been_repaired():
    objects = log(150) | {KEY(20): b"{"}
    assert start(objects) == (148, True)
    objects |= submitted(151, 260)
    assert (start(objects), positions(objects)) == ((258, False), [260])
    objects |= submitted(20, 20)
    assert start(objects) == (259, True)


def test_other_requests_are_answered_while_a_snapshot_is_encoded_and_new_entries_wait():
    orchestrator = Orchestrator(objects := log(150), None)
    orchestrator.send(m.ListSubmissions(key=""))
    orchestrator.store.settle()
    assert isinstance(orchestrator.ask(m.GetStatus()), m.Status)
    assert positions(objects) == []
    objects[KEY(151)] = json_bytes({"do": "withdraw", "ids": ["2-0"]})
    objects |= submitted(152, 153)
    assert waiting(orchestrator) == 150
    assert positions(objects) == [150]
    assert start(objects) == (150, False)


def test_a_store_that_refuses_a_snapshot_keeps_the_older_one_and_is_not_asked_again():
    start(objects := log(150))
    objects |= submitted(151, 260)
    orchestrator = Orchestrator(objects, None)
    orchestrator.store.failing.append(StoreCreate)
    assert waiting(orchestrator) == 259
    orchestrator.run_for(3 * LIMITS.store_retry_s)
    assert (orchestrator.store.failing, positions(objects)) == ([], [150])


def test_two_orchestrators_that_write_at_once_leave_a_snapshot():
    objects = log(150)
    both = [Orchestrator(objects, None) for _ in range(2)]
    for orchestrator in both:
        orchestrator.send(m.ListSubmissions(key=""))
        orchestrator.store.settle()
    for orchestrator in both:
        orchestrator.run_for(1.0)
    assert start(objects) == (149, False)


def test_a_standby_writes_snapshots_without_being_asked_and_nothing_else():
    standby = Orchestrator(objects := log(150))
    standby._machine = OrchestratorMachine(
        role=StandbyRole(saved_age=None, copy_of="store"),
        peer="f" * 32,
        incarnation=Incarnation(boot=1, nonce="standby"),
        addresses=("standby:1",),
        secret=bytes(32),
        limits=LIMITS,
        seed=1,
        community=community(CHARTER),
        signer=ORCHESTRATOR,
    )
    weakref.finalize(standby, standby._machine.close)
    before = dict(objects)
    standby.answer(0, Tick())
    standby.run_for(10.0)
    objects |= (later := submitted(151, 260))
    standby.run_for(10.0)
    assert positions(objects) == [260]
    assert {key: data for key, data in objects.items() if not key.startswith(SNAPSHOTS)} == before | later
