"""Reading a log from any hint, appending, renewing, stepping down."""

from __future__ import annotations

from dataclasses import replace
from functools import cache

import pytest

from dcnr.base.limits import Limits
from dcnr.ids import Epoch, Incarnation, LogIndex, PeerId, SessionId
from dcnr.model.recipe.recipe import Recipe
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.session_log import SessionLog, replay
from dcnr.protocol.machine import StoreCreate, StoreTaken
from dcnr.protocol.session.log import FOLDED, Author, Entry, Kind, SessionState, apply_entry, head_key, log_key
from tests.orchestrator.shelf import Alone, Shelf
from tests.scenarios.stage import Stage

ID = SessionId("s")
ME = Author(peer=PeerId("me"), incarnation=Incarnation(boot=2, nonce="n"))
OTHER = Author(peer=PeerId("other"), incarnation=Incarnation(boot=1, nonce="o"))
EARLIER = Author(peer=PeerId("me"), incarnation=Incarnation(boot=1, nonce="e"))


def new_effects(author: Author = ME) -> Effects:
    return Effects(author=author, secret=b"0" * 32, limits=Limits())


@cache
def the_run() -> Stage:
    """A real log: commits, drops, a lost PNode."""
    stage = Stage(pnodes=2, recipe=Recipe(steps=5, batch_size=1, microbatches=1, checkpoint_every=1))
    stage.run_until("orchestrator tells: step_done step=3")
    stage.kill(stage.pnodes[0])
    stage.run_to_end()
    return stage


def the_log() -> list[bytes]:
    """Of a session that has not ended, so that a restarted orchestrator continues it."""
    return [entry for entry in the_run().entries() if Entry.from_bytes(entry).kind is not Kind.FINISH]


def key(index: int) -> str:
    return log_key(the_run().session, index)


def restarted(hint: bytes | None, log: list[bytes] | None = None) -> Alone:
    """The orchestrator has died and comes back."""
    run = the_run()
    objects = {name: data for name, data in run.world.store.objects.items() if "/log/" not in name}
    objects |= {key(n): entry for n, entry in enumerate(log or the_log(), 1)}
    if hint is not None:
        objects[head_key(run.session)] = hint
    return Alone(run.orchestrator.peer, objects)


def goes_on_from_the_log(orchestrator: Alone) -> bool:
    """It acquires the session, and writes down the state that it has read."""
    log = the_log()
    acquired = Entry.from_bytes(orchestrator.store.objects[key(len(log) + 1)])
    return acquired.kind is Kind.ACQUIRE and replay([acquired.to_bytes()]) == apply_entry(replay(log), acquired)


def test_the_run_is_worth_reading() -> None:
    kinds = [Entry.from_bytes(entry).kind for entry in the_log()]
    assert {Kind.ACQUIRE, Kind.PLACE, Kind.ROLLBACK, Kind.COMMIT, Kind.DROP} <= set(kinds)


def test_every_hint_leads_to_the_same_state() -> None:
    for hint in range(len(the_log()) + 1):
        assert goes_on_from_the_log(restarted(b"%d" % hint)), hint


@pytest.mark.parametrize(
    "hint", [None, b"", b"0", b"-3", b"seven", b"\xff", b"9" * 19, b"9" * 5000, b"one more than there are"]
)
def test_a_missing_or_wrong_hint_costs_time_only(hint: bytes | None) -> None:
    entries = len(the_log())
    orchestrator = restarted(b"%d" % (entries + 1) if hint == b"one more than there are" else hint)
    assert goes_on_from_the_log(orchestrator)
    assert {key(n) for n in range(1, entries + 1)} <= set(orchestrator.store.read)


def test_a_good_hint_saves_what_comes_before_the_newest_folded_entry() -> None:
    log = the_log()
    newest = max(n for n, entry in enumerate(log, 1) if Entry.from_bytes(entry).kind in FOLDED)
    assert newest > 3
    reads = restarted(b"%d" % len(log)).store.read
    assert key(newest) in reads
    assert not {key(n) for n in range(1, newest)} & set(reads)


@pytest.mark.parametrize("gap", [True, False], ids=["gap", "rubbish"])
def test_a_log_with_an_entry_that_cannot_follow_is_reported_and_left_alone(*, gap: bool) -> None:
    log = the_log()
    log = [*log[:4], log[5]] if gap else [*log[:3], b"rubbish"]
    orchestrator = restarted(b"1" if gap else None, log)
    assert [told.session for told in orchestrator.told("session_unreadable")] == [the_run().session]
    assert key(len(log) + 1) not in orchestrator.store.objects


# --- appending ----------------------------------------------------------------------------------------------


def an_owner(objects: dict[str, bytes]) -> tuple[SessionLog, Shelf, list[str]]:
    shelf = Shelf(new_effects(), objects)
    lost: list[str] = []
    return SessionLog(effects=shelf.effects, id=ID, state=SessionState(), superseded=lost.append), shelf, lost


def foreign(index: int, kind: Kind = Kind.ACQUIRE, author: Author = OTHER) -> bytes:
    body = {"folded": SessionState().to_json()} if kind is Kind.ACQUIRE else {}
    return Entry(
        index=LogIndex(index), kind=kind, author=author, epoch=Epoch(1 if kind is not Kind.ACQUIRE else index),
        nonce=f"foreign {index}", body=body,
    ).to_bytes()  # fmt: skip


def test_entries_are_appended_one_at_a_time_in_their_order() -> None:
    log, shelf, _ = an_owner({})
    done: list[int] = []
    shelf.effects.flows.start(log.acquire(), done.append)
    shelf.effects.flows.start(log.written(Kind.STOP, lambda index: {}), done.append)
    shelf.effects.flows.start(log.written(Kind.RESUME, lambda index: {}), done.append)
    assert sum(isinstance(effect, StoreCreate) for effect in shelf.effects.out) == 1
    shelf.settle()
    assert done == [1, 2, 3]
    assert log.state == replace(replay(list(shelf.objects.values())), last=LogIndex(3))
    assert log.state.status == "running"


def test_before_its_first_acquire_an_owner_reads_on_past_late_entries_of_its_earlier_start() -> None:
    late = {log_key(ID, 1): foreign(1, author=EARLIER), log_key(ID, 2): foreign(2, Kind.STOP, EARLIER)}
    log, shelf, lost = an_owner(late)
    shelf.effects.flows.start(log.acquire())
    shelf.settle()
    assert (log.state.epoch, log.state.owner, log.state.status, lost) == (3, ME, "stopped", [])


@pytest.mark.parametrize("kind", [Kind.ACQUIRE, Kind.STOP])
def test_another_orchestrators_entry_in_its_place_ends_a_takeover(kind: Kind) -> None:
    log, shelf, lost = an_owner({log_key(ID, 1): foreign(1, kind)})
    shelf.effects.flows.start(log.acquire())
    shelf.settle()
    assert lost == ["orchestrator other has written log entry 1"]
    assert log_key(ID, 2) not in shelf.objects


def test_an_owner_that_hears_of_a_newer_one_looks_and_steps_down() -> None:
    log, shelf, lost = an_owner({})
    shelf.effects.flows.start(log.acquire())
    shelf.settle()
    shelf.effects.flows.start(log.find_successor())
    shelf.settle()
    assert lost == []
    shelf.objects[log_key(ID, 2)] = foreign(2)
    shelf.effects.flows.start(log.find_successor())
    shelf.settle()
    assert lost == ["orchestrator other has written log entry 2"]


@pytest.mark.parametrize("renews", [False, True])
def test_after_it_a_foreign_entry_means_to_step_down(renews: bool) -> None:
    log, shelf, lost = an_owner({log_key(ID, 2): foreign(2)})
    shelf.effects.flows.start(log.acquire())
    shelf.settle()
    assert log.state.owner == ME
    done: list[int] = []
    if renews:
        shelf.effects.flows.start(log.acquire(), done.append)
    else:
        shelf.effects.flows.start(log.written(Kind.STOP, lambda index: {}), done.append)
    shelf.effects.flows.start(log.written(Kind.FINISH, lambda index: {}), done.append)
    shelf.settle()
    assert lost == ["orchestrator other has written log entry 2"]
    assert not done
    assert log_key(ID, 3) not in shelf.objects


def test_after_stepping_down_nothing_that_was_under_way_is_appended() -> None:
    log, shelf, lost = an_owner({log_key(ID, 2): foreign(2)})
    shelf.effects.flows.start(log.acquire())
    done: list[int] = []
    shelf.effects.flows.start(log.written(Kind.STOP, lambda index: {}), done.append)
    shelf.settle()
    assert lost
    shelf.effects.flows.start(log.written(Kind.STOP, lambda index: {}), done.append)
    shelf.settle()
    assert not shelf.effects.flows.everywhere, "a flow that can never write has ended"
    assert (done, sorted(shelf.objects)) == ([], [log_key(ID, 1), log_key(ID, 2)])


def test_its_own_bytes_are_known_after_an_append_of_unknown_outcome() -> None:
    log, shelf, lost = an_owner({})
    done: list[int] = []
    shelf.effects.flows.start(log.acquire(), done.append)
    create = shelf.effects.out.pop()
    assert isinstance(create, StoreCreate)
    shelf.objects[create.key] = create.data
    shelf.effects.answer(create.id, StoreTaken(id=create.id, data=create.data))
    assert (done, lost) == ([1], [])


# --- renewing -----------------------------------------------------------------------------------------------


def test_acquire_is_renewed_directly_before_a_placement_and_never_elsewhere() -> None:
    recipe = Recipe(steps=6, batch_size=1, microbatches=1, checkpoint_every=1)
    stage = Stage(pnodes=3, recipe=recipe, limits=Limits(acquire_every=3))
    for step, pnode in ((3, 0), (5, 1)):
        stage.run_until(f"orchestrator tells: step_done step={step}")
        stage.kill(stage.pnodes[pnode])
    stage.run_to_end()
    assert stage.client.ended == "finished"
    log = [Entry.from_bytes(entry) for entry in stage.entries()]
    renewals = [entry for entry in log[1:] if entry.kind is Kind.ACQUIRE]
    assert renewals
    for entry in renewals:
        following = log[entry.index]
        assert following.kind is Kind.ROLLBACK
        assert following.epoch == Epoch(entry.index)
        told = [line for line in stage.lines if f"epoch={entry.index}" in line and "-> pnode" in line]
        assert told[0].split(": ")[1].startswith("Tickets ")
