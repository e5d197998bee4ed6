"""Contributors that no operator certifies: their sums are audited, and what they do wrong changes no bit of the result."""

from __future__ import annotations

import json
import math
from collections import Counter
from dataclasses import replace

import pytest

from dcnr.community.trust.ledger import Ledger
from dcnr.devtools.sim import Patch, data_parallel, run_seed
from dcnr.devtools.sim.compute import NAN
from dcnr.devtools.sim.world import World
from dcnr.orchestrator.audit.data_parallel import step_audit
from dcnr.orchestrator.audit.data_parallel.contributor_trust import ContributorTrust
from dcnr.orchestrator.data_parallel.step import DataParallelStep
from dcnr.orchestrator.effects import Effects
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.pnode import PNodeMachine
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Compute, Retain, Send
from tests.devtools.sim import occasions

pytestmark = pytest.mark.trial


STEPS = 4


def community(*liars, trusted=2, steps=STEPS, checkpoint_every=0, delay=0):
    def change(plan):
        plan = occasions.contributing(plan, pnodes=5, community=True, trusted=trusted, liars=tuple(enumerate(liars)))
        recipe = replace(plan.recipe, steps=steps, checkpoint_every=checkpoint_every, delay=delay)
        return replace(plan, recipe=recipe, limits=replace(plan.limits, summing_patience_s=10.0, ledger_interval_s=0.1))

    return change


@pytest.fixture
def events(monkeypatch):
    """Those of the orchestrator, as (kind, data)."""
    found, emit = [], Effects.emit

    def heard(effects, kind, session, data):
        found.append((kind, json.loads(json.dumps(data))))
        emit(effects, kind, session, data)

    monkeypatch.setattr(Effects, "emit", heard)
    return found


def results(events):
    return Counter(data["result"] for kind, data in events if kind == "audited")


def finished(change, seed=1):
    outcome = run_seed(seed, change=change)
    assert (outcome.violation, outcome.stats["ended"], outcome.stats["wrong_at_end"]) == ("", "finished", 0)
    return outcome.stats


def test_honest_strangers_pass_and_earn_credit(events, monkeypatch):
    flops, settle = Counter(), Ledger._settle
    monkeypatch.setattr(
        Ledger, "_settle", lambda *given: (flops.update({given[1].peer: given[1].flops}), settle(*given))
    )
    stats = finished(community())
    assert results(events).keys() == {"passed"}
    assert not stats["quarantined"]
    assert sum(count > 0 for count in flops.values()) == 5


@pytest.mark.parametrize("delay", [0, 1])
def test_the_first_wrong_sum_of_a_new_pnode_does_not_count(events, delay):
    stats = finished(community("scaled", delay=delay))
    assert results(events)["failed"] >= len(stats["quarantined"]) == 1
    assert (stats["wrong"], stats["rollbacks"]) == (0, 0)


def test_the_rows_of_all_microbatches_are_kept_because_an_audit_may_name_one_that_has_begun(monkeypatch):
    handle, computed, kept = PNodeMachine.handle, set(), set()

    def watched(machine, now, event):
        effects = list(handle(machine, now, event))
        for effect in effects:
            if isinstance(effect, Compute) and isinstance(effect.what, tasks.Microbatch):
                computed.update((machine.peer, column.digest) for column in effect.what.columns)
            elif isinstance(effect, Retain):
                kept.add((machine.peer, effect.tensor.digest))
        return effects

    monkeypatch.setattr(PNodeMachine, "handle", watched)
    finished(community(steps=1))
    assert kept == computed != set()


def test_evidence_against_two_liars_of_one_step_is_complete(events, monkeypatch):
    """Both have the same weights, whose uploaded copies are deleted when the first evidence is stored."""
    with_objects, pauses = step_audit.with_objects, iter((0.0, 5.0))

    async def slow(owner, *more):
        found = await with_objects(owner, *more)
        await owner.effects.pause(next(pauses, 0.0))
        return found

    monkeypatch.setattr(step_audit, "with_objects", slow)
    finished(community("scaled", "scaled", steps=2))
    assert results(events)["failed"] >= 2
    assert "evidence_incomplete" not in dict(events)


@pytest.mark.parametrize(
    ("kind", "reason"), [("corrupt", "not what was signed"), ("mislabelled", "its sum does not arrive")]
)
def test_who_does_not_send_what_it_has_signed_is_left_out_and_soon_not_asked_again(events, kind, reason):
    stats = finished(community(kind))
    reasons = [data["reason"] for kind, data in events if kind == "contributor_left_out"]
    assert len(reasons) == 2
    assert all(reason in each for each in reasons)
    assert stats["rollbacks"] == 0


def test_a_right_hash_with_a_wrong_sum_would_count_if_adders_did_not_compare_them():
    module, old = "dcnr.orchestrator.data_parallel.step", "written.shards, signed.receipt.digests)"
    planted = Patch(module=module, old=old, new="written.shards)")
    assert run_seed(1, change=community("corrupt", steps=1), patches=(planted,)).stats["wrong_at_end"]


def test_strangers_that_report_nan_cannot_end_a_session():
    assert finished(community("nan", "nan"))["rollbacks"] == 0


@pytest.fixture
def rarely_audited(monkeypatch, busy_auditors):
    """Only in the last step, and when the session asks for it."""
    monkeypatch.setattr(Ledger, "rate", lambda ledger, peer, trusted: 0.0)


@pytest.mark.usefixtures("rarely_audited")
def test_what_a_liar_has_added_without_an_audit_is_computed_again(events):
    stats = finished(community("scaled", checkpoint_every=1))
    assert stats["wrong"]
    (corrected,) = (data for kind, data in events if kind == "corrected")
    assert (corrected["step"], corrected["unproven"]) == (STEPS, 0)


@pytest.mark.usefixtures("busy_auditors")
def test_strangers_that_confirm_each_others_lies_prove_nothing(monkeypatch):
    """The liar is convicted in the last step, and the session returns to before its first one. There are so many microbatches that
    everybody has a part in that step."""
    counted = ContributorTrust.counted
    monkeypatch.setattr(Ledger, "rate", lambda ledger, peer, trusted: 0.0)

    def confirmed(strangers, step, microbatches, passed):
        everybody = [peer for peer in microbatches if strangers.is_untrusted(peer)]
        counted(strangers, step, microbatches, dict.fromkeys(everybody, everybody) | dict(passed))

    monkeypatch.setattr(ContributorTrust, "counted", confirmed)

    def change(plan):
        plan = community("scaled")(plan)
        return replace(plan, recipe=replace(plan.recipe, microbatches=24, batch_size=24))

    stats = finished(change)
    assert stats["wrong"]
    assert (len(stats["quarantined"]), stats["corrections"]) == (1, 1)


@pytest.mark.usefixtures("rarely_audited")
def test_a_sum_that_spoils_the_weights_cannot_end_a_session(events, monkeypatch):
    """It has passed as finite. The steps are computed again with audits, which find the liar."""
    compute = data_parallel.ModelExecutor._compute

    def hiding(executor, oracle, task):
        done = compute(executor, oracle, task)
        lies = any(NAN in value for value in executor._steps[task.step].waiting[task.microbatch].values())
        return replace(done, finite=True) if lies and executor._misbehave else done

    monkeypatch.setattr(data_parallel.ModelExecutor, "_compute", hiding)
    assert len(finished(community("nan"))["quarantined"]) == 1
    assert any("not finite" in data["reason"] for kind, data in events if kind == "corrected")


def test_without_a_second_auditor_nobody_is_accused(events):
    def alone(plan):
        return replace(community("scaled", trusted=1)(plan), pnodes=2, speeds=(1.0, 1.0))

    stats = finished(alone)
    assert (results(events), stats["quarantined"], stats["wrong"]) == ({"unaudited": 1}, {}, 0)


def test_an_audit_waits_for_a_second_auditor_that_lacks_the_weights(events, monkeypatch):
    speeds, since = DataParallelStep.speeds, {}

    def late(step):
        now = step._session.effects.now
        behind = now - since.setdefault(step, now) < 3.0
        return {peer: speed for peer, speed in speeds(step).items() if not (behind and step._trust.is_untrusted(peer))}

    monkeypatch.setattr(DataParallelStep, "speeds", late)
    stats = finished(lambda plan: replace(community("scaled", trusted=1, steps=1)(plan), pnodes=3, speeds=(1.0,) * 3))
    assert (len(stats["quarantined"]), results(events)["unaudited"]) == (1, 0)


def test_a_stranger_whose_process_hangs_does_not_hold_up_the_session(events, monkeypatch):
    run = World._run_model

    def hanging(world, process, task, what):
        if not (process.misbehave and isinstance(what, tasks.WriteSum)):
            run(world, process, task, what)

    monkeypatch.setattr(World, "_run_model", hanging)
    finished(community("boasting"))
    assert any("has not answered" in data["reason"] for kind, data in events if kind == "contributor_left_out")


def each_step(change):
    return lambda said: replace(said, steps=tuple(map(change, said.steps)))


def each_computed(**changes):
    return each_step(lambda said: replace(said, computed=tuple(replace(each, **changes) for each in said.computed)))


def each_sum(**changes):
    return each_step(lambda said: replace(said, sums=tuple(replace(each, **changes) for each in said.sums)))


REPORTS = {
    "a time that is no number": each_computed(seconds=math.nan),
    "an endless time": each_computed(seconds=math.inf),
    "other losses than it signs": each_computed(losses=(0.5,)),
    "a microbatch that there is not": each_computed(microbatch=-1),
    "the last number of a sum": each_sum(number=2**63 - 1),
    "no receipt": each_sum(receipt=()),
    "sums twice": each_step(lambda said: replace(said, sums=said.sums * 2, number=0)),
    "steps twice": lambda said: replace(said, steps=said.steps * 2),
    "that it has added nothing": each_step(lambda said: replace(said, sums=())),
}


@pytest.mark.parametrize("name", REPORTS)
def test_whatever_a_stranger_reports_changes_nothing(name, monkeypatch):
    handle, liars, changed = PNodeMachine.handle, [], []

    def lying(machine, now, event):
        for effect in handle(machine, now, event):
            if isinstance(effect, Send) and isinstance(effect.message, m.Contribution):
                liars.extend([machine] if not liars and not machine.activity().hosted else [])
                if machine in liars:
                    changed.append(REPORTS[name](effect.message) != effect.message)
                    effect = replace(effect, message=REPORTS[name](effect.message))
            yield effect

    monkeypatch.setattr(PNodeMachine, "handle", lambda *given: list(lying(*given)))
    stats = finished(community())
    assert (stats["rollbacks"], any(changed)) == (0, True)


def test_a_conviction_counts_if_the_session_is_placed_again_while_its_evidence_is_stored(events, monkeypatch):
    async def interrupted(owner, *more):
        owner.effects.after(0.1, owner.placing.roll_back)
        await owner.effects.pause(1000.0)

    monkeypatch.setattr(step_audit, "with_objects", interrupted)
    assert len(finished(community("scaled"))["quarantined"]) == 1
    assert results(events)["failed"] == 1


def test_steps_of_contributors_still_count_when_a_pipeline_follows(events):
    """The only PNode that may update is lost for good, so the session goes on as a pipeline, whose hosts give receipts."""

    def change(plan):
        plan = community(trusted=1, steps=6, checkpoint_every=2)(plan)
        return replace(plan, faults=(occasions.fault("updater", "step", 4, duration_us=200 * occasions.SECOND_US),))

    stats = finished(change)
    assert [data["base_step"] > 0 for kind, data in events if kind == "placed"] == [False, True]
    assert (stats["corrections"], "receipt_refused" in dict(events)) == (0, False)
