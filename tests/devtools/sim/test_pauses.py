"""An announced pause is no fault, whatever it interrupts."""

from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dcnr.devtools.sim import run_seed
from dcnr.devtools.sim.store import DataService
from dcnr.devtools.sim.world import World
from dcnr.orchestrator.audit import auditors
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.audit.data_parallel.contributor_trust import ContributorTrust
from dcnr.orchestrator.audit.findings import AuditFindings
from dcnr.orchestrator.data_parallel.step import DataParallelStep
from dcnr.protocol.machine import Pause
from tests.devtools.sim.test_auditors import on_six_pnodes
from tests.devtools.sim.test_untrusted import community

pytestmark = pytest.mark.trial


def pause(world, process, seconds):
    world.checker.causes += 1
    world.after(0, lambda: world.deliver(process, Pause(on=True)))
    world.after(int(1e6 * seconds), lambda: world.deliver(process, Pause(on=False)))


@pytest.mark.parametrize("excuses", [auditors.EXCUSES_MOST, 0])
def test_steps_that_a_paused_host_cannot_show_are_recomputed_and_cost_it_nothing(monkeypatch, excuses):
    """The first host that is audited pauses, and its data are out of reach, as when a laptop's lid is closed."""
    fetch, settle, away, works, doubted = DataService.fetch_retained, Auditors.settle, [], [], []

    def asleep(data, process, effect):
        world = data._world
        keeper = next(each for each in world.processes if each.peer == effect.peer)
        if not away:
            away.append(keeper.peer)
            keeper.retained.clear()
            pause(world, keeper, 60)
        world.after(100_000, lambda: fetch(data, process, effect), process)

    def plan(plan):
        return replace(on_six_pnodes(plan), liars=())

    monkeypatch.setattr(auditors, "EXCUSES_MOST", excuses)
    monkeypatch.setattr(DataService, "fetch_retained", asleep)
    monkeypatch.setattr(AuditFindings, "doubt", lambda self, peer, about: doubted.append(peer))
    monkeypatch.setattr(Auditors, "settle", lambda self, given: (works.extend(given := [*given]), settle(self, given)))
    outcome = run_seed(4, change=plan)
    assert (outcome.violation, outcome.stats["ended"], outcome.stats["corrections"]) == ("", "finished", 1)
    first = next(work for work in works if work.peer == away[0])
    assert (first.result, first.flops > 0, doubted) == (
        ("unaudited", True, []) if excuses else ("withheld", False, away)
    )


@pytest.mark.parametrize("excuses", [auditors.EXCUSES_MOST, 0])
def test_contributors_that_pause_with_undelivered_sums_get_no_strike(monkeypatch, excuses):
    worlds, paused, struck = [], Counter(), set()
    init, take, doubt = World.__init__, DataParallelStep._take, ContributorTrust.doubt

    def taken(step, written, reduction):
        take(step, written, reduction)
        if step._trust.is_untrusted(written.peer) and not written.audit and paused[written.peer] < 2:
            paused[written.peer] += 1
            pause(worlds[-1], next(each for each in worlds[-1].processes if each.peer == written.peer), 0.2)

    monkeypatch.setattr(auditors, "EXCUSES_MOST", excuses)
    monkeypatch.setattr(World, "__init__", lambda self, *a, **k: (worlds.append(self), init(self, *a, **k))[1])
    monkeypatch.setattr(DataParallelStep, "_take", taken)
    monkeypatch.setattr(
        ContributorTrust, "doubt", lambda self, *a, **k: (doubt(self, *a, **k), struck.update(self._doubts))
    )
    outcome = run_seed(1, change=community(steps=8))
    assert (outcome.violation, outcome.stats["ended"], outcome.stats["wrong_at_end"]) == ("", "finished", 0)
    assert paused
    assert bool(struck) == (excuses == 0)


def test_a_host_whose_pauses_prevent_two_audits_is_avoided_and_its_unaudited_steps_are_recomputed():
    nodes = {peer: SimpleNamespace(available=True) for peer in ("host", "other")}
    auditors = SimpleNamespace(excuses=lambda peer: True, suspect=lambda peer: None)
    effects, access = SimpleNamespace(nodes=nodes), SimpleNamespace(admits=lambda peer: True)
    findings = AuditFindings(SimpleNamespace(effects=effects, auditors=auditors, excluded=set(), access=access))
    findings.unproven["host"] = 3
    for instance, unproven, excluded in ((1, 0, set()), (1, 0, set()), (2, 3, {"host"})):
        repeat = findings.paused(SimpleNamespace(instance=instance, first=9, base=None, results={}), "host")
        assert (repeat.unproven, findings.excluded) == (unproven, excluded)
