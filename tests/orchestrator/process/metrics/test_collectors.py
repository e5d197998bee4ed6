"""What the metrics say about events and states, without a network."""

import shutil
import threading
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from dcnr.orchestrator.overview import Overview
from dcnr.orchestrator.process import metrics as orchestrator
from dcnr.orchestrator.process.event_counters import EventCounters
from dcnr.pnode.activity import Activity
from dcnr.pnode.process.metrics import PNodeMetrics
from dcnr.protocol import messages as m
from dcnr.protocol.messages.inference import auditor_id
from dcnr.protocol.session import events as e
from dcnr.protocol.session.notices import NOTICES
from dcnr.runtime.home.home_space import HomeSpace
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.transport.grpc.link import BandwidthLimits
from tests.orchestrator.process.metrics.scraping import values


def steps(session, first, last):
    done = (e.StepDone(step=n, loss=1.0, learning_rate=0.1, grad_scale=1.0, tokens=10) for n in range(first, last + 1))
    return [(event.kind, session, event.data()) for event in done]


def counted(*events):
    """The counters that are not 0 after ``events``."""
    passed = []
    counters = EventCounters(SimpleNamespace(emit=lambda *event: passed.append(event)))
    before = values(counters.registry.collect())
    for kind, session, data in events:
        assert kind in e.KINDS or not NOTICES[kind].problem(data), "an orchestrator emits no such event"
        counters.emit(kind, session, data)
    after = values(counters.registry.collect())
    assert passed == list(events)
    assert after.keys() == before.keys(), "every series exists from the start"
    return {name: value for name, value in after.items() if value != before[name]}


def test_a_new_owner_does_not_count_the_steps_that_it_adopts():
    takeover = ("taking_over", "a", {"silent": "o"}), ("adopted", "a", {"step": 7, "hosts": 2, "instance": 2})
    assert counted(*takeover, *steps("a", 6, 9), *steps("b", 1, 1)) == {
        "dcnr_training_steps_total": 3,
        "dcnr_training_tokens_total": 30,
        ("dcnr_recoveries_total", "takeover"): 1,
    }


def test_recoveries_and_audits_are_counted_by_kind():
    of_session = (
        e.RecoveryPhase(phase="detected", ms=1500.0),
        e.Replaying(first=6, last=8),
        e.RecoveryPhase(phase="regained", ms=500.0),
        e.Corrected(peer="p", step=3, first=1, reason=""),
    )
    assert counted(
        *((event.kind, "a", event.data()) for event in of_session),
        ("updater_lost", "a", {"lost": "p", "by": "q", "reason": ""}),
        ("twin_replaced", "a", {"lost": "p", "by": "q"}),
        ("pnode_gone", None, {"peer": "p", "reason": "", "contributed": True}),
        ("pnode_gone", None, {"peer": "q", "reason": "", "contributed": False}),
        ("audited", "a", {"peer": "p", "first": 1, "last": 5, "result": "failed"}),
        ("answer_audited", None, {"peer": "p", "model": "m", "result": "passed"}),
    ) == {
        ("dcnr_recoveries_total", "rollback"): 1,
        ("dcnr_recoveries_total", "failover"): 2,
        ("dcnr_recoveries_total", "reassignment"): 1,
        ("dcnr_recoveries_total", "correction"): 1,
        "dcnr_recovery_seconds_total": 2,
        "dcnr_training_steps_rolled_back_total": 3,
        ("dcnr_audits_total", "training", "failed"): 1,
        ("dcnr_audits_total", "inference", "passed"): 1,
    }


def idle_orchestrator(store=None, mirror=None):
    overview = Overview(states=(), active=(), store_full=False, store_stalled=True, unaudited_models=2)
    machine = SimpleNamespace(
        pnodes=tuple, domains=tuple, trust_expiries=dict, charter_expiry=lambda: None, overview=lambda: overview
    )
    return orchestrator.OrchestratorMetrics(machine, None, store, mirror)


async def test_a_disk_that_hangs_neither_stops_scrapes_nor_collects_threads(tmp_path, monkeypatch):
    calls, back, usage = [], threading.Event(), shutil.disk_usage(tmp_path)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: (calls.append(path), back.wait(), usage)[-1])
    store = FolderStore.__new__(FolderStore)
    store.root = tmp_path
    metrics = idle_orchestrator(store)
    try:
        monkeypatch.setattr(orchestrator, "_DISK_PATIENCE_S", 0.01)
        for _ in range(3):
            found = values(await metrics.collect())
            assert found["dcnr_store_stalled"] == 1
            assert "dcnr_store_disk_free_bytes" not in found
    finally:
        back.set()
    monkeypatch.setattr(orchestrator, "_DISK_PATIENCE_S", 60)
    assert values(await metrics.collect())["dcnr_store_disk_free_bytes"] == usage.free
    assert len(calls) <= 2


async def test_a_mirror_that_was_never_complete_lags_since_the_start(monkeypatch):
    state, clock = m.MirrorState(url="", behind_s=-1.0, problem="", copied_bytes=0), iter((50.0, 1050.0))
    monkeypatch.setattr(orchestrator, "time", SimpleNamespace(monotonic=lambda: next(clock)))
    metrics = idle_orchestrator(mirror=SimpleNamespace(state=lambda: state))
    assert values(await metrics.collect())["dcnr_mirror_lag_seconds"] == 1000
    state = replace(state, behind_s=3.0)
    assert values(await metrics.collect())["dcnr_mirror_lag_seconds"] == 3


@pytest.mark.parametrize(
    ("changes", "state"),
    [
        ({}, "waiting"),
        ({"contributes": {"s": "model"}}, "working"),
        ({"paused": True}, "paused"),
        ({"orchestrators": (), "hosted": {"s": ("model", 3)}}, "disconnected"),
        ({"quarantine": m.Quarantined(reason="wrong", seconds=60.0)}, "quarantined"),
        ({"distrust": m.Quarantined(reason="differs", seconds=60.0, only_inference=True)}, "distrusted"),
    ],
)
async def test_a_pnode_is_in_one_state(changes, state):
    idle = Activity(orchestrators=("h:1",), away="", paused=False, drained=False, departing=False, hosted={})
    metrics = PNodeMetrics(activity=lambda: replace(idle, **changes), pace=BandwidthLimits(), space=HomeSpace(Path()))
    found = values(await metrics.collect())
    assert [key for key, value in found.items() if key[0] == "dcnr_pnode_state" and value] == [
        ("dcnr_pnode_state", state)
    ]


async def test_unaudited_models_are_counted_and_an_auditor_is_no_replica():
    assert values(await idle_orchestrator().collect())["dcnr_models_unaudited"] == 2
    servings = (m.ServingState(serving=auditor_id("model"), state="ready", open=3),)
    activity = Activity(
        orchestrators=(), away="", paused=False, drained=False, departing=False, hosted={}, servings=servings
    )
    found = values(
        await PNodeMetrics(activity=lambda: activity, pace=BandwidthLimits(), space=HomeSpace(Path())).collect()
    )
    assert [found[f"dcnr_pnode_{name}"] for name in ("auditors", "replicas", "requests_open")] == [1, 0, 0]
