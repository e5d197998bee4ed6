"""What the server of the page tells, and to whom."""

import asyncio
import hashlib
import json
import sys
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace

import aiohttp
import pytest

from dcnr.client.dashboard import watch
from dcnr.client.dashboard.runs import LOST_MACHINES, Curve, SparseCurve
from dcnr.gateway.dashboard import patch
from dcnr.gateway.middleware import Access
from dcnr.gateway.static_files import STATIC
from dcnr.protocol import messages as m
from dcnr.protocol.session import events as e
from tests.gateway.dashboard.crowd import SESSION, Crowd, descriptor, peer, served, status

LOST = e.PNodeLost(peer=peer(1), reason="it was silent", vnodes=("a", "b"))
MOVED = [e.VNodeMoved(vnode=vnode, source=peer(1), target=peer(2), index=3, why="") for vnode in "ab"]
REGAINED = e.RecoveryPhase(phase="detected", ms=1000.0), e.RecoveryPhase(phase="regained", ms=500.0)


@asynccontextmanager
async def watched(crowd):
    """A function that waits for a state."""
    async with watch.DashboardFeed(crowd) as watching, aclosing(watching.states(keyed=True)) as states:

        async def state(condition=lambda state: True):
            while not condition(found := await anext(states)):
                pass
            return found

        await state()
        yield state


async def incident(crowd, state, *events):
    for event in events:
        crowd.tell(event)
    crowd.emit("session_forbidden", reason=(mark := f"mark {crowd.asked}"))
    return (await state(lambda found: mark in json.dumps(found["events"])))["incidents"][0]


async def test_that_nothing_was_lost_is_said_when_the_interrupted_step_is_done():
    async with watched(crowd := Crowd()) as state:
        found = await incident(crowd, state, LOST, e.Waiting(reason="no memory"))
        assert (found["name"], found["settled"], "so the session waits" in found["text"]) == ("machine-1", False, True)
        found = await incident(crowd, state, *MOVED, e.Replaying(first=4, last=6))
        assert "2 to machine-2" in found["text"]
        assert (found["settled"], "Nothing was lost" in found["text"]) == (False, False)
        found = await incident(crowd, state, *REGAINED)
        assert found["text"].endswith("after 1.5 s, and 3 steps were computed again. Nothing was lost.")
        found = await incident(crowd, state, LOST, e.ExactnessLost(index=4, old="a", new="b"), *REGAINED)
        assert "the last bits may differ" in found["text"]


async def test_a_recovery_that_another_orchestrator_has_finished_is_settled():
    async with watched(crowd := Crowd()) as state:
        crowd.tell(LOST)
        for step in (7, 8):
            assert not (await incident(crowd, state))["settled"]
            done = e.StepDone(step=step, loss=1.0, learning_rate=0.1, grad_scale=1.0, tokens=1)
            crowd.emit(done.kind, logged=True, **done.data())
        assert (await incident(crowd, state))["text"] == "Training went on. Nothing was lost."


async def test_viewers_hear_of_a_slow_orchestrator_and_its_answer_counts():
    crowd, answer = Crowd(http_silence_s=0.01), asyncio.Future()
    crowd.releases = lambda: answer
    async with watched(crowd) as state:
        assert await state() == {"keyed": True, "away": "No orchestrator answers: it takes long"}
        answer.set_result(())
        await state(lambda found: "machines" in found and "away" not in found)


async def test_the_loss_of_a_contributor_is_shown_and_that_of_an_idle_machine_is_only_an_event():
    async with watched(crowd := Crowd()) as state:
        crowd.emit("pnode_gone", session="", peer=peer(0), reason="it left", contributed=False)
        assert not (await state(lambda found: found["events"]))["incidents"]
        crowd.contributes = True
        await state(lambda found: "computes gradients for 'tiny'" in found["machines"][peer(1)]["doing"])
        crowd.gone = {1}
        await state(lambda found: found["machines"][peer(1)]["state"] == "gone")
        crowd.emit("pnode_gone", session="", peer=peer(1), reason="it was silent", contributed=True)
        assert (await incident(crowd, state))["text"] == "Others compute its microbatches. Nothing was lost."


async def test_the_loss_of_a_contributor_is_shown_to_a_viewer_who_comes_later():
    crowd = Crowd()
    crowd.gone = {1}
    crowd.emit("pnode_gone", session="", peer=peer(1), reason="it was silent", contributed=True)
    async with watched(crowd) as state:
        assert (await incident(crowd, state))["name"] == "machine-1"


async def test_a_viewer_who_comes_after_the_end_sees_all_evaluations_and_no_machine_at_work():
    crowd = Crowd()
    results = [e.Evaluated(step=step, loss=100.0 - step, rows=8) for step in range(1, 23)]
    crowd.train(22)
    crowd.state, crowd.evaluations = "finished", results
    async with watched(crowd) as state:
        found = await state(lambda found: True)
        assert len(found["sessions"][SESSION]["losses"]) == 22, "already in the first state"
        assert found["sessions"][SESSION]["validations"] == {str(one.step): one.loss for one in results}
        assert (found["sessions"][SESSION]["working"], found["totals"]["working"]) == (0, 0)
        crowd.state, crowd.gone = "running", {2}
        assert (await state(lambda found: found["totals"]["working"]))["sessions"][SESSION]["working"] == 2


async def curves_after(crowd, state, steps):
    crowd.train(steps)
    crowd.emit("session_forbidden", reason=(mark := f"mark {crowd.step}"))
    found = await state(
        lambda found: mark in json.dumps(found["events"]) and str(crowd.step) in found["sessions"][SESSION]["losses"]
    )
    return found["sessions"][SESSION]


async def test_a_viewer_who_comes_later_sees_learning_rates_speeds_and_where_a_machine_was_lost():
    crowd = Crowd()
    crowd.train(2)
    crowd.emit("pnode_gone", session="", peer=peer(0), reason="it was idle", contributed=False)
    crowd.emit("pnode_gone", session="", peer=peer(2), reason="it worked for another session", contributed=True)
    crowd.tell(LOST)
    crowd._begun += 1.5  # The recovery delays the next step.
    async with watched(crowd) as state:
        session = await curves_after(crowd, state, 2)
        assert session["learning_rates"] == {"1": 1.0, "2": 0.5, "3": 0.33333, "4": 0.25}
        assert session["speeds"] == {"2": 2000.0, "3": 500.0, "4": 2000.0}
        assert session["lost"] == [{"step": 2, "peer": peer(1), "name": "machine-1"}]


async def test_a_lost_updater_is_marked_once_and_only_the_newest_losses_are_kept():
    crowd = Crowd(pnodes=LOST_MACHINES + 1)
    crowd.use_data_parallelism()
    async with watched(crowd) as state:
        crowd.train(3)
        crowd.emit("pnode_gone", session="", peer=peer(0), reason="it was silent", contributed=True)
        crowd.train(1)
        crowd.emit("updater_lost", lost=peer(0), by=peer(1), reason="it was silent")
        assert [(one["step"], one["name"]) for one in (await curves_after(crowd, state, 1))["lost"]] == [
            (3, "machine-0")
        ]
        for number in range(1, LOST_MACHINES + 1):
            crowd.emit("pnode_gone", session="", peer=peer(number), reason="it was silent", contributed=True)
        assert [one["step"] for one in (await curves_after(crowd, state, 1))["lost"]] == [5] * LOST_MACHINES


async def test_the_speed_of_a_session_of_another_orchestrator_is_known_only_for_steps_seen_live():
    crowd = Crowd()
    crowd.owner = peer(101)
    crowd.train(3)
    async with watched(crowd) as state:
        session = await curves_after(crowd, state, 3)
        assert (len(session["learning_rates"]), session["speeds"]) == (6, {"5": 2000.0, "6": 2000.0})


async def test_whole_replicas_of_one_model_are_not_taken_for_stages():
    crowd = Crowd(pnodes=4)
    for number, (serving, speed) in enumerate((("whole", 9.0), ("whole", 8.0), ("split", 7.0), ("split", 0.0))):
        crowd.servings[number] = (m.ServingState(serving=serving, name="big", state="ready", tokens_per_s=speed),)
    async with watched(crowd) as state:
        assert (await state())["split_replicas"] == [{"name": "big", "machines": [peer(2), peer(3)]}]


class TwoOrchestrators(Crowd):
    """``logs``: the event log of each; ``asked_now``: the one that answers. The second one owns the session."""

    def __init__(self):
        super().__init__(event_log_entries=4)
        self.logs, self.asked_now = ([], []), 0

    def record(self, number, unix_s, reason):
        log, data = self.logs[number], json.dumps({"reason": reason})
        log.append(m.EventRecord(sequence=len(log) + 1, unix_s=unix_s, kind="session_forbidden", session="", data=data))
        return log[-1]

    async def status(self):
        return replace(await super().status(), descriptor=descriptor(100 + self.asked_now))

    async def find(self, session):
        return replace(await super().find(session), owner=peer(101))

    async def stream(self, message, watched=False):
        if isinstance(message, m.FollowEvents):  # It ends, so each round asks again.
            for record in self.logs[self.asked_now][message.after :]:
                yield record
        else:
            while True:
                yield await self.steps.get()


async def test_no_event_is_shown_twice_when_the_gateway_changes_between_orchestrators():
    crowd = TwoOrchestrators()

    async def reasons_after(number, unix_s, reason):
        crowd.asked_now = number
        crowd.record(number, unix_s, reason)
        events = (await state(lambda found: reason in json.dumps(found["events"])))["events"]
        return [one["text"].rpartition(" ")[2] for one in sorted(events.values(), key=lambda one: one["unix_s"])]

    async with watched(crowd) as state:
        crowd.record(0, 10.0, "same")
        crowd.record(0, 11.0, "same")
        crowd.record(1, 11.5, "same")  # The second orchestrator's report of the same thing.
        await reasons_after(0, 20.0, "first")
        crowd.steps.put_nowait(crowd.record(1, 30.0, "streamed"))  # It comes with the session's stream, and in the log.
        await state(lambda found: "streamed" in json.dumps(found["events"]))
        await reasons_after(1, 40.0, "second")
        await reasons_after(1, 50.0, "third")
        shown = await reasons_after(0, 60.0, "returned")
    assert shown == ["same", "same", "first", "streamed", "second", "third", "returned"]


async def test_a_session_that_waits_is_a_problem_with_the_names_of_machines():
    crowd = Crowd()
    crowd.state, crowd.reason = "waiting", f"PNode {peer(2)[:8]} has too little memory"
    async with watched(crowd) as state:
        assert (await state())["problems"] == ["tiny waits: PNode machine-2 has too little memory"]


async def test_nothing_is_asked_or_kept_when_nobody_looks(monkeypatch):
    monkeypatch.setattr(watch, "LINGER_ROUNDS", 1)
    async with watch.DashboardFeed(Crowd()) as watching:
        for _ in range(2):
            async with aclosing(watching.states(keyed=True)) as states:
                assert (await anext(states))["sessions"]
            await watching._watching
            assert (watching._streams, watching._view.runs) == ({}, {})


async def test_without_a_key_there_are_only_totals_and_nothing_can_be_changed():
    crowd, key = Crowd(dashboard_viewers=1), {"Authorization": "Bearer key"}
    async with served(crowd, Access(keys=("key",))) as address, aiohttp.ClientSession(address) as client:
        for path in (f"/api/v1/sessions/{SESSION}/model", "/api/v1/datasets", "/api/v1/datasets/d/samples"):
            assert await status(client.get(path)) == 401
        assert await status(client.post("/v1/completions", json={})) == 401
        assert await status(client.post("/api/v1/state", json={})) == 405
        assert await status(client.get("/api/v1/state", headers={"Authorization": "Bearer other"})) == 401
        reader, writer = await asyncio.open_connection("127.0.0.1", address.rpartition(":")[2])
        writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\n\r\n")
        assert b"200" in await reader.readline(), "nobody waits for the body of a visitor"
        writer.close()
        async with client.get("/") as first:
            assert "default-src 'self'" in first.headers["Content-Security-Policy"]
        async with client.get("/api/v1/events") as stream:
            first = json.loads((await stream.content.readline()).removeprefix(b"data: "))
            assert (set(first), first["totals"]["machines"]) == ({"keyed", "totals", "unix_s"}, 3)
            assert await status(client.get("/api/v1/events")) == 429
            async with client.get("/api/v1/events", headers=key) as keyed:
                assert b"machine-2" in await keyed.content.readline()
            crowd.away = True
            while b"away" not in (line := await stream.content.readline()):
                pass
            assert b"secret" not in line


def test_a_curve_has_few_points_that_are_means():
    curve = Curve(10)
    for step in range(1, 1001):
        curve.add(step, 2.0 * step)
    assert 5 <= len(curve.points()) <= 10
    assert all(value == pytest.approx(2 * int(step), abs=1) for step, value in curve.points().items())


def test_a_curve_has_no_point_that_json_lacks():
    curve = Curve(10)
    for step, loss in enumerate((float("nan"), sys.float_info.max, 2.0), 1):
        curve.add(step, loss)
    assert curve.points() == {"3": 2.0}


def test_too_many_evaluations_are_thinned_out_whatever_their_order():
    forward, backward = SparseCurve(10), SparseCurve(10)
    for step in range(1, 101):
        forward.add(7 * step, float(step))
        for _ in range(2):
            backward.add(7 * (101 - step), 101.0 - step)
    assert forward.points() == backward.points()
    assert 5 <= len(forward.points()) <= 10
    assert forward.points()["700"] == 100.0


def test_a_patch_has_only_what_has_changed():
    old, new = {"a": {"b": 1, "c": 2, "d": [1]}, "e": 1}, {"a": {"b": 1, "d": [2], "f": {}}, "e": 1}
    assert patch(old, new) == {"a": {"c": None, "d": [2], "f": {}}}


def test_the_libraries_are_the_pinned_ones():
    folder = STATIC / "vendor"
    pinned = {name: sha256 for sha256, name in map(str.split, (folder / "SHA256SUMS").read_text().splitlines())}
    files = (path for path in folder.iterdir() if path.suffix in (".js", ".css"))
    assert {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in files} == pinned
