"""What the owner of a machine reads about its PNode."""

from __future__ import annotations

import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dcnr.ids import SessionId
from dcnr.pnode.activity import Activity, sentence, trust
from dcnr.pnode.process.volunteer import Narrator, local_time
from dcnr.pnode.process.wiring import PNodeProcess
from dcnr.protocol.messages import Quarantined, Status, WorkerRestart

ACTIVE = Activity(
    orchestrators=("h:1",),
    away="h:1: peer p was excluded from community c",
    paused=False,
    drained=False,
    departing=False,
    hosted={SessionId("s" * 32): ("gpt", 2), SessionId("serve-1"): ("gpt", 1)},
)


def test_hosted_vnodes_are_reported_only_while_an_orchestrator_is_linked() -> None:
    text = f"computing 2 VNodes of 'gpt' (session {'s' * 12}) and 1 VNode of 'gpt' (for requests)"
    assert sentence(ACTIVE, None, "") == text
    assert sentence(replace(ACTIVE, departing=True), None, "").startswith(f"{text}, and hands them over before it ends")
    excluded = replace(ACTIVE, orchestrators=())
    assert sentence(excluded, None, "") == "waiting for an orchestrator: h:1: peer p was excluded from community c"


def test_gradients_for_others_are_work_too() -> None:
    both = replace(ACTIVE, contributes={SessionId("s" * 32): "gpt", SessionId("t" * 32): "mlp"})
    gradients = f"computing gradients for 'mlp' (session {'t' * 12})"
    assert sentence(both, None, "") == f"{sentence(ACTIVE, None, '')}; {gradients}"
    assert sentence(replace(both, hosted={}, contributes={SessionId("t" * 32): "mlp"}), None, "") == gradients


def test_the_owner_learns_who_has_certified_the_machine() -> None:
    assert trust("a" * 64, "") == f"trusted: operator {'a' * 12} of the community has certified this machine"
    assert trust("", "ana").startswith("untrusted, and a member's")
    assert "Lend a computer" in trust("", "")


def test_computing_for_an_audit_is_not_shown_as_a_session() -> None:
    auditing = replace(ACTIVE, hosted={SessionId("audit-1"): ("gpt", 1)})
    assert sentence(auditing, None, "") == "computing 1 VNode of 'gpt' (to check another PNode)"


def test_a_quarantine_is_shown_with_its_end_its_reason_and_what_to_do() -> None:
    quarantined = replace(ACTIVE, quarantine=Quarantined(reason="wrong results", seconds=60.0), notice_until=7200.0)
    text = sentence(quarantined, None, "", lambda instant: f"hour {instant / 3600:g}")
    assert text.startswith("the community gives this machine no work until hour 2: wrong results. Faulty memory")
    assert sentence(replace(quarantined, orchestrators=()), None, "").startswith("waiting for an orchestrator")


def test_an_end_is_shown_as_a_local_time(monkeypatch: pytest.MonkeyPatch) -> None:
    clocks = {"time": lambda: 1e9, "monotonic": lambda: 500.0}
    monkeypatch.setattr("dcnr.pnode.process.volunteer.time", SimpleNamespace(**vars(time) | clocks))
    assert local_time(4100.0) == time.strftime("%Y-%m-%d %H:%M %z", time.localtime(1e9 + 3600))


@pytest.mark.parametrize(("kind", "withheld"), [("quarantine", "work"), ("distrust", "inference requests")])
def test_a_pnode_without_a_narrator_shows_a_notice_in_its_status(kind: str, withheld: str) -> None:
    def status(activity: Activity) -> str:
        return PNodeProcess.status(SimpleNamespace(narrator=None, activity=lambda: activity))

    assert status(IDLE) == "waiting for work"
    barred = replace(IDLE, **{kind: Quarantined(reason="wrong", seconds=60.0)})
    assert status(barred).startswith(f"the community gives this machine no {withheld} until ")


IDLE = replace(ACTIVE, hosted={})
STATUS = Status(descriptor=None, uptime_s=0.0, nodes=1, sessions_running=1, sessions=1, store="", resident_bytes=0)


def test_an_idle_volunteer_reads_the_true_reason() -> None:
    full = replace(IDLE, home_problem="the disk of its home folder is full")
    assert sentence(full, STATUS, "").startswith("waiting: this machine cannot work, because the disk of its home")
    old = replace(STATUS, idle="not used by 'run': its version is too old")
    assert sentence(IDLE, old, "") == "waiting: this machine is not used by 'run': its version is too old"


class Listener(Narrator):
    """Tells of activities that a test makes up."""

    def __init__(self, status: Status) -> None:
        self.lines: list[str] = []
        self.notes: dict[str, str] = {}
        self.status = status
        super().__init__(SimpleNamespace(peer="p"), self.lines.append, None, self.notes.__setitem__)

    async def ask(self, message: object) -> Status:
        return self.status

    async def hear(self, *activities: Activity) -> None:
        for activity in activities:
            self.machine.activity = lambda activity=activity: activity
            await self.update()


@pytest.mark.parametrize("hosted", [{}, {SessionId("s" * 32): ("gpt", 2)}])
async def test_evaluations_are_mentioned_once_and_leave_the_status_alone(hosted: dict) -> None:
    narrator, usual = Listener(STATUS), replace(ACTIVE, hosted=hosted)
    await narrator.hear(usual)
    narrator.since_unix_s = 1.0
    for number in range(3):
        await narrator.hear(replace(usual, hosted=hosted | {SessionId(f"serve-{number}"): ("gpt", 1)}), usual)
    once = "from time to time, this machine also computes 'gpt' for evaluations and requests"
    assert narrator.lines == [sentence(usual, STATUS, ""), once]
    assert narrator.since_unix_s == 1.0


async def test_the_volunteer_hears_once_of_each_worker_that_was_replaced() -> None:
    narrator = Listener(STATUS)
    for number in (1, 1, 2):
        await narrator.hear(
            replace(IDLE, restart=WorkerRestart(number=number, session=SessionId(""), reason="it hung"))
        )
    assert narrator.lines.count("restarting the worker: it hung") == 2


async def test_members_hear_why_they_are_idle_while_their_leader_hosts_a_pipeline() -> None:
    narrator = Listener(replace(STATUS, group_idle="not used by 'run': the leader is untrusted"))
    await narrator.hear(replace(ACTIVE, members={"a:1": False, "b:1": True}))
    assert narrator.notes == {"a:1": "the group is not used by 'run': the leader is untrusted", "b:1": ""}


def test_throttling_and_too_little_memory_are_named() -> None:
    assert sentence(replace(ACTIVE, throttling="throttled"), None, "").endswith("(for requests); throttled")
    small = replace(IDLE, memory_bytes=1 << 20, throttling="throttled")
    waits = replace(STATUS, idle="not used by 'run': the session waits, because the PNode has 1.0 MiB free")
    assert sentence(small, waits, "").endswith("It offers 1.0 MiB of memory, which `dcnr limits --memory` changes")
    assert "--memory" not in sentence(small, replace(waits, idle="not used by 'sugar free': its bits would differ"), "")
    full = replace(STATUS, idle="not used by 'run': the disk of its home folder is too full: 1.0 MiB are free")
    assert "--memory" not in sentence(small, full, "")


async def test_an_excluded_machine_is_told_neither_to_wait_nor_that_it_helps_as_a_guests() -> None:
    excluded = replace(ACTIVE, orchestrators=(), hosted={}, excluded=True, away="h:1: its invite was revoked")
    security = SimpleNamespace(community=SimpleNamespace(operator="", person=""))
    told: list[str] = []
    await Narrator(SimpleNamespace(activity=lambda: excluded), told.append, security).update()
    assert told == ["excluded from the community, whose data is deleted here: h:1: its invite was revoked"]
