"""Users command and ask, orchestrators restart and pause, in any order: the log stays that of one owner, and somebody has the session."""

from __future__ import annotations

import random
from typing import Any

import pytest

from dcnr.devtools.sim.process import Process
from dcnr.protocol import messages as m
from tests.orchestrator.test_succession import a_stage, ask, kinds, session_of
from tests.scenarios.stage import Stage

pytestmark = pytest.mark.trial


QUESTIONS = ("query", "list", "read", "locate")
COMMANDS = ("stop", "suspend", "resume", "resume", "extend", "collect", "collect and delete")
EVENTS = ("kill", "pause")


def a_message(what: str, session: str, steps: int) -> m.Message:
    match what:
        case "query" | "list":
            return m.SessionQuery(session=session if what == "query" else "")
        case "read":
            return m.ReadSession(session=session)
        case "locate":
            return m.Locate(session=session, vnode="output")
        case "collect" | "collect and delete":
            return m.CollectGarbage(session=session, delete=what != "collect")
        case _:
            return m.ControlSession(
                session=session, action=what, steps=steps if what == "extend" else 0, learning_rate=0.0
            )


def slow_store(stage: Stage, draw: random.Random) -> None:
    """States are read slowly at times, and writes are confirmed late."""
    store, after = stage.world.store, stage.world.after
    get, create = store.get, store.create

    def read(caller: Process, key: str, answer: Any) -> None:
        delay_us = draw.choice((0, 20_000, 300_000)) if "/objects/" in key else 0
        after(delay_us, lambda: get(caller, key, answer))

    def confirmed(owner: Process, key: str, data: bytes, answer: Any) -> None:
        delay_us = draw.choice((0, 0, 5_000, 50_000))
        create(owner, key, data, lambda outcome: after(delay_us, lambda: answer(outcome)))

    store.get, store.create = read, confirmed


def what_it_has(stage: Stage, process: Process) -> str:
    """As who follows the session there is told."""
    replies: list[tuple[Any, bool]] = []
    follow = m.FollowSession(session=session_of(stage), after_step=0)
    stage.world.request(process, follow, lambda reply, last: replies.append((reply, last)))
    stage.run_for(1.0)
    if replies and isinstance(replies[0][0], m.Refusal):
        assert replies[0][0].kind == "NotOwner", replies
        return "nothing"
    return "an ended session" if any(last for _, last in replies) else "a running session"


@pytest.mark.parametrize("seed", range(12))
def test_commands_in_any_order_leave_a_session_that_somebody_has(seed: int) -> None:
    draw = random.Random(seed)
    stage = a_stage(orchestrators=1 + seed % 3, checkpoint_every=draw.choice((1, 2, 5)), seed=seed, compute_s=0.05)
    stage.world.checker.causes += 1_000  # Any number of rollbacks is allowed.
    stage.run_until("orchestrator tells: step_done step=2")
    session = session_of(stage)
    slow_store(stage, draw)
    for number in range(25):
        process = draw.choice(stage.orchestrators)
        what = draw.choice(draw.choice((QUESTIONS, COMMANDS, COMMANDS, EVENTS if number % 4 == 0 else COMMANDS)))
        if what == "kill":
            stage.kill(process)
            stage.run_for(draw.choice((0.001, 0.3, 5.0)))
            stage.start(process)
        elif what == "pause":
            stage.world.pause(process)
            stage.run_for(draw.choice((0.05, 0.5, 5.0)))
            stage.world.unpause(process)
        else:
            stage.world.request(process, a_message(what, session, 1001 + number), lambda reply, last: None)
            stage.run_for(draw.choice((0.001, 0.005, 0.02, 0.1, 0.6)))
    stage.world._compute_us = (1_000_000, 1_000_000)  # Who has the session does not depend on the steps that follow.
    stage.run_for(20.0)
    found = [what_it_has(stage, process) for process in stage.orchestrators]
    assert set(found) != {"nothing"}
    assert found.count("a running session") <= 1


def test_a_former_owner_drops_no_checkpoint_of_its_successor() -> None:
    """It is still reading its last checkpoint back when another orchestrator resumes the session."""
    stage = a_stage(checkpoint_every=40, compute_s=0.05)
    one, two = stage.orchestrators
    get, after, slow_us = stage.world.store.get, stage.world.after, [0]

    def read(caller: Process, key: str, answer: Any) -> None:
        after(slow_us[0] if caller is one and "/objects/" in key else 0, lambda: get(caller, key, answer))

    stage.world.store.get = read
    for step in (2, 6, 11):
        stage.run_till(lambda step=step: any(f"step_done step={step}" in line for line in stage.lines))
        slow_us[0] = 1_000_000 * (step == 11)
        ask(stage, one, m.ControlSession(session=session_of(stage), action="suspend"), 0.01)
        stage.run_till(lambda step=step: kinds(stage).count("Suspend") == (2, 6, 11).index(step) + 1)
        stage.run_for(0.3)
        ask(stage, one if step != 11 else two, m.ControlSession(session=session_of(stage), action="resume"), 0.1)
    stage.run_for(10.0)
    assert kinds(stage).count("Acquire") == 2
    assert [what_it_has(stage, process) for process in (one, two)] == ["nothing", "a running session"]
