"""A PNode deletes from its home what nobody needs, and nothing else."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from dcnr.base.limits import LIMITS, Limits
from dcnr.base.platform.durable import replacing
from dcnr.ids import Epoch, Instance, LogIndex, SessionId, Sha256, shared
from dcnr.pnode.activity import sentence
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Discard, Evict, HomeScanned, LinkDown, LinkUp, MemoryOffered, ScanHome, Settle
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.home.home_cleanup import clear
from tests.pnode.lab import ADDRESS, BOOT, ORCHESTRATOR, OTHER, SESSION, Lab, tickets

WEIGHTS, SHARD = Sha256("1" * 64), Sha256("2" * 64)
OWN, GUARDED, RETAINED = SessionId("a" * 32), SessionId("b" * 32), SessionId(f"audit-{32 * str(0)}-17")
OLD_S = LIMITS.home_dormant_s + 1


def scan(lab: Lab, scanned: HomeScanned) -> list[m.Inventory]:
    """Answer the next scan. Returns the inventories that follow."""
    while not lab.take(ScanHome):
        lab.wait(LIMITS.heartbeat_interval_s)
    lab.do(scanned)
    lab.wait(LIMITS.heartbeat_interval_s)
    return [inventory for beat in lab.sent(m.Heartbeat) for inventory in beat.inventory]


def purged(lab: Lab) -> set[SessionId]:
    """The sessions of which the own states, the guarded ones and the retained tensors are deleted."""
    discards = {(each.session, each.guarded) for each in lab.take(Discard) if not each.keep}
    return {each.session for each in lab.take(Settle) if {(each.session, True), (each.session, False)} <= discards}


def ended(last: int) -> m.Unneeded:
    return m.Unneeded(ended=(m.EndedSession(session=SESSION, last=LogIndex(last)),), dormant=(), objects=())


def test_what_is_in_use_is_neither_reported_nor_deleted() -> None:
    lab = Lab().link()
    lab.accept()
    files = HomeScanned(sessions={SESSION: OLD_S, shared(SESSION): 0.0}, shards=(SHARD,))
    assert scan(lab, files) == []
    lab.deliver(m.Unneeded(ended=ended(9).ended, dormant=(SESSION,), objects=(SHARD,)))
    assert not purged(lab)
    assert not lab.take(Evict)
    lab.deliver(m.Withdraw(session=SESSION, epoch=Epoch(1), before=Instance(3)))
    assert scan(lab, files) == [m.Inventory(sessions=(SESSION,), objects=(SHARD,))]
    assert purged(lab) == {shared(SESSION)}


def test_an_excluded_pnode_ends_its_work_and_deletes_everything() -> None:
    lab = Lab().link()
    lab.accept()
    files = HomeScanned(sessions={SESSION: 0.0}, weights=(WEIGHTS,), shards=(SHARD,))
    reason = "peer a was excluded from community b: its producers and governors can admit it again"
    lab.do(LinkDown(peer=ORCHESTRATOR, reason="closed"), LinkDown(peer=OTHER, reason=reason, reason_code="excluded"))
    scan(lab, files)
    assert not purged(lab), "another PNode cannot exclude it"
    lab.do(LinkDown(peer="", reason=reason, reason_code="excluded", address=ADDRESS))
    scan(lab, files)
    assert (purged(lab), lab.take(Evict)) == ({SESSION}, [Evict(objects=(WEIGHTS, SHARD))])
    assert not lab.machine.activity().hosted
    scan(lab.link(), files)
    assert not lab.take(Evict), "it was admitted again"


def test_files_of_an_audit_that_is_over_need_no_orchestrator() -> None:
    lab = Lab()
    scan(lab, HomeScanned(sessions={SessionId("audit-1"): 0.0, SESSION: OLD_S}))
    assert purged(lab) == {"audit-1"}


@pytest.mark.parametrize("role", ["host", "guard"])
def test_an_orchestrator_that_has_missed_a_resume_cannot_have_files_deleted(role: str) -> None:
    lab = Lab().link()
    if role == "host":
        lab.accept(tickets(instance=7))
        lab.deliver(m.Withdraw(session=SESSION, epoch=Epoch(1), before=Instance(8)))
    else:
        lab.deliver(m.Guard(session=SESSION, epoch=Epoch(7), token="t"))
    scan(lab, HomeScanned(sessions={SESSION: 0.0}))
    lab.deliver(ended(6))
    assert not purged(lab)
    lab.deliver(ended(9))
    assert purged(lab) == {SESSION}


def test_a_dormant_session_is_deleted_when_it_is_old_and_no_orchestrator_runs_it() -> None:
    lab, dormant = Lab().link(), m.Unneeded(ended=(), dormant=(SESSION,), objects=())
    scan(lab, HomeScanned(sessions={SESSION: LIMITS.home_dormant_s - 1}))
    lab.deliver(dormant)
    assert not purged(lab)
    lab.do(LinkUp(peer=OTHER, incarnation=BOOT[OTHER], role="orchestrator", address="other:1"))
    lab.do(LinkUp(peer=OTHER, incarnation=BOOT[OTHER], role="orchestrator", address="other:1"))
    scan(lab, HomeScanned(sessions={SESSION: OLD_S}))
    lab.deliver(dormant)
    assert not purged(lab)
    lab.deliver(dormant, OTHER)
    assert purged(lab) == {SESSION}


def test_inventories_are_repeated_and_go_through_everything() -> None:
    lab = Lab(limits=Limits(inventory_objects=2)).link()
    files = HomeScanned(weights=tuple(Sha256(str(number) * 64) for number in range(5)))
    inventories = [inventory for _ in range(9) for inventory in scan(lab, files)]
    assert [len(inventory.objects) for inventory in inventories] == [2, 2, 2]
    assert {sha256 for inventory in inventories for sha256 in inventory.objects} == set(files.weights)
    lab.deliver(m.Unneeded(ended=(), dormant=(), objects=(WEIGHTS, Sha256("../key"))))
    assert lab.take(Evict) == [Evict(objects=(WEIGHTS,))]


def test_a_ticket_is_refused_while_the_disk_limit_has_no_room() -> None:
    lab, limit_bytes = Lab().link(), 100 << 20
    scan(lab, HomeScanned(limit_bytes=limit_bytes, room_bytes=-1))
    lab.deliver(tickets())
    (answer,) = lab.sent(m.TicketAnswer)
    assert (answer.accepted, answer.reason) == (False, "its disk limit of 100.0 MiB is reached")
    assert answer.reason_code == "disk_limit"
    assert lab.heartbeat().home_problem == answer.reason
    assert sentence(lab.machine.activity(), None, "").endswith(f"{answer.reason}. `dcnr limits --disk` raises it")
    scan(lab, HomeScanned(limit_bytes=limit_bytes, room_bytes=1 << 20))
    assert lab.heartbeat().home_problem == ""
    lab.accept()


def test_a_stage_exceeds_the_disk_limit_only_well_beyond_the_high_water_mark() -> None:
    lab = Lab().link()
    lab.accept()
    for room_bytes, exceeded in ((-4, ""), (-6, "disk"), (0, "")):
        scan(lab, HomeScanned(limit_bytes=100, room_bytes=room_bytes))
        assert lab.machine.activity().exceeded == exceeded


def test_a_stage_exceeds_a_lowered_memory_limit_but_its_successor_does_not() -> None:
    lab = Lab().link()
    lab.accept()
    (stage,) = lab.heartbeat().progress
    lab.do(MemoryOffered(memory_bytes=stage.reserved_bytes * 3 // 2))
    lab.open(1)
    lab.deliver(tickets(instance=3))
    assert lab.machine._memory.free_bytes() < 0
    assert lab.machine.activity().exceeded == ""
    lab.do(MemoryOffered(memory_bytes=1))
    assert lab.machine.activity().exceeded == "memory"


def test_an_audited_stage_needs_room_for_its_tensors_and_its_own_files_count_towards_it() -> None:
    lab, room = Lab(signs=True).link(), HomeScanned(limit_bytes=5 << 30, room_bytes=1 << 30)
    audited = replace(tickets(), receipts=True)
    scan(lab, room)
    lab.deliver(audited)
    (answer,) = lab.sent(m.TicketAnswer)
    assert (
        answer.reason
        == f"its disk limit of 5,120.0 MiB leaves 1,024.0 MiB, and session {SESSION[:12]} needs 4,096.0 MiB"
    )
    assert lab.heartbeat().home_problem == answer.reason
    scan(lab, replace(room, session_bytes={SESSION: 4 << 30}))
    lab.accept(audited)


def test_without_room_a_dormant_session_is_deleted_when_no_audit_can_need_it() -> None:
    lab = Lab().link()
    for age_s, room_bytes, deleted in ((-1, -1, set()), (1, 1, set()), (1, -1, {SESSION})):
        scan(lab, HomeScanned(sessions={SESSION: LIMITS.retained_s + age_s}, room_bytes=room_bytes))
        lab.deliver(m.Unneeded(ended=(), dormant=(SESSION,), objects=()))
        assert purged(lab) == deleted


# --- the folder ---------------------------------------------------------------------------------------------


@pytest.fixture
def home(tmp_path: Path) -> Iterator[HomeFolder]:
    with closing(HomeFolder(tmp_path)) as folder:
        yield folder


def files_in(folder: Path) -> set[str]:
    return {str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file()}


def fill(home: HomeFolder) -> None:
    home.keep_snapshot(OWN, WEIGHTS, b"state")
    with home.write_peer_snapshot(GUARDED, WEIGHTS) as file:
        file.write(b"state")
    home.retain(RETAINED, 1, WEIGHTS, memoryview(b"tensor"))
    home.weights.keep(WEIGHTS, b"weights")
    (home.path / "tables").mkdir()
    (home.path / "tables" / SHARD).write_bytes(b"rows")


def test_a_scan_finds_every_kind_of_file(home: HomeFolder) -> None:
    (home.path / "snapshots" / "holidays").mkdir(parents=True)
    (home.path / "snapshots" / "holidays" / "of-the-volunteer.jpg").touch()
    empty = files_in(home.path)
    fill(home)
    os.utime(home.path / "snapshots" / OWN, (0, 0))
    found = home.scan()
    assert {name: age_s > OLD_S for name, age_s in found.sessions.items()} == {
        OWN: True,
        GUARDED: False,
        RETAINED: False,
    }
    assert (found.weights, found.shards, found.problem) == ((WEIGHTS,), (SHARD,), "")
    home.evict((WEIGHTS, SHARD))
    assert home.scan().weights + home.scan().shards == ()
    clear(home.path)
    assert files_in(home.path) == empty


def test_the_next_start_deletes_what_a_killed_process_was_writing(tmp_path: Path) -> None:
    with closing(HomeFolder(tmp_path)) as home:
        fill(home)
        shutil.rmtree(tmp_path / "retained")
    for name in (".of-the-volunteer", ".bashrc.20240131", "tables/sales.csv.part", "photos/a-shared/b.jpg"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    complete = files_in(tmp_path)
    objects = (f"{folder}/{SHARD}.safetensors" for folder in (f"snapshots/{OWN}", f"guarded/{GUARDED}", "serving"))
    writes = [replacing(tmp_path / name) for name in ("fence.json", *objects)]
    for write in writes:
        write.__enter__().close()
    (tmp_path / "tables" / f"{SHARD}.part").touch()
    assert len(files_in(tmp_path) - complete) == 5
    HomeFolder(tmp_path).close()
    assert files_in(tmp_path) == complete


def test_a_scan_says_when_the_disk_is_full(home: HomeFolder, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=4096, total=1 << 30))
    lab = Lab().link()
    scan(lab, home.scan())
    assert lab.heartbeat().home_problem == lab.machine.activity().home_problem == "the disk of its home folder is full"
