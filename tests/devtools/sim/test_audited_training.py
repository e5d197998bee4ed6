"""Verdicts outlive their owner, and untrusted PNodes never train without a trusted auditor."""

from dataclasses import replace

import pytest

from dcnr.community.membership.roster import Roster
from dcnr.devtools.sim import run_seed
from dcnr.devtools.sim.client import TrainingClient
from dcnr.devtools.sim.run import ScenarioWorld
from dcnr.devtools.sim.scenario import Only
from dcnr.orchestrator.audit.data_parallel import step_audit
from dcnr.orchestrator.audit.pipeline.audits import Audits
from dcnr.orchestrator.audit.pipeline.intervals import KEPT_INTERVALS
from dcnr.orchestrator.session import placing
from dcnr.orchestrator.unchecked_weights import UncheckedWeights
from dcnr.protocol import messages as m
from dcnr.protocol.machine.flow import NoAnswer
from dcnr.protocol.session.audit_facts import AuditFacts, within
from tests.devtools.sim import occasions
from tests.devtools.sim.test_untrusted import events, finished

__all__ = ["events"]

pytestmark = pytest.mark.trial

STRATEGIES = pytest.mark.parametrize(
    "strategy", [occasions.calm, occasions.contributing], ids=["pipeline", "data-parallel"]
)
NIGHT_US = 20 * occasions.SECOND_US
LIAR = ((0, "scaled"),)


def club(strategy, *faults, steps=6, pnodes=2, **changes):
    """The last PNode is trusted."""

    def change(plan):
        plan = strategy(plan, *faults, pnodes=pnodes, **{"community": True, "trusted": 1, "scatter": True, **changes})
        return replace(plan, recipe=replace(plan.recipe, steps=steps, checkpoint_every=2, eval_every=0, delay=0))

    return change


def reasons(events, kind):
    return " ".join(data["reason"] for found, data in events if found == kind)


@STRATEGIES
@pytest.mark.usefixtures("busy_auditors")
def test_no_wrong_step_stays_if_the_owner_dies_after_the_verdict_and_the_liar_leaves(strategy):
    faults = occasions.fault("orchestrator", "verdict", 1), occasions.fault("crash", "verdict", 1, duration_us=NIGHT_US)
    passed = 20 if strategy is occasions.contributing else 0
    stats = finished(club(strategy, *faults, liars=LIAR, liars_passed=passed))
    assert stats["wrong"]
    assert (stats["acquires"], stats["unchecked"]) == (2, [()])


def test_a_session_that_is_stopped_after_a_verdict_rolls_back_when_it_resumes(monkeypatch):
    settle = Audits._settle
    monkeypatch.setattr(
        Audits, "_settle", lambda audits, interval, works: settle(audits, replace(interval, wrong=None), works)
    )
    stop = occasions.fault("stop_resume", "verdict", 1)
    assert finished(club(occasions.calm, stop, steps=12, liars=LIAR))["wrong"]


@STRATEGIES
def test_training_waits_while_the_trusted_pnode_is_off_and_then_goes_on(events, strategy):
    night = occasions.fault("crash", "step", 3, first=1, duration_us=NIGHT_US)
    assert finished(club(strategy, night))["unchecked"] == [()]
    assert "no trusted PNode is available: switch one on" in reasons(events, "waiting")


def test_a_new_owner_that_adopts_no_hosts_still_doubts_their_earlier_steps(monkeypatch):
    began, first_placements = Audits.began, {}

    def watched(audits, start, taken_over=()):
        began(audits, start, taken_over=taken_over)
        first_placements.setdefault(audits, (bool(taken_over), set(audits._findings.unproven.values())))

    monkeypatch.setattr(Audits, "began", watched)
    finished(club(occasions.calm, occasions.fault("orchestrator", "step", 11), steps=12))
    assert list(first_placements.values()) == [(False, set()), (False, {1})]


def test_a_host_that_was_trusted_when_it_was_placed_leaves_unchecked_steps(monkeypatch):
    monkeypatch.setattr(placing, "trusts", lambda effects, node: True)
    monkeypatch.setattr(Audits, "_record_coverage", lambda audits, interval: None)  # As if every audit was cut off.
    (((_, last),),) = finished(club(occasions.calm))["unchecked"]
    assert last == 6


def test_a_suspension_waits_for_the_audit_of_its_checkpoint(events):
    """Nothing moves, because a session whose new tickets a failing disk has refused waits, and is then suspended at once."""

    def change(plan):
        plan = club(occasions.calm, occasions.fault("stop_resume", "step", 2), steps=8)(plan)
        return replace(plan, limits=replace(plan.limits, rebalance_every_s=occasions.NEVER_S))

    assert finished(change)["unchecked"] == [()]
    assert reasons(events, "suspended")
    assert not reasons(events, "corrected")


def test_a_release_waits_for_the_audit_of_its_checkpoint(events, monkeypatch):
    checked = []

    def promote(client, action):
        if any(kind == "checkpoint_committed" for kind, _ in events):
            client._call(m.PromoteSession(session=client._session, step=2, release="v1"), lambda reply: None)
        else:
            client._world.after(50_000, lambda: promote(client, action))

    def check(weights, name, steps):
        checked.append(steps)
        raise NoAnswer  # Simulated checkpoints have no weights to copy.

    monkeypatch.setattr(TrainingClient, "control", promote)
    monkeypatch.setattr(UncheckedWeights, "check", check)
    finished(club(occasions.calm, occasions.fault("stop", "step", 3), steps=4))
    assert checked[0] == []


def test_a_pipeline_with_too_much_traffic_for_audits_is_not_placed_on_untrusted_pnodes(events):
    def change(plan):
        plan = club(occasions.calm, steps=2)(plan)
        return replace(plan, limits=replace(plan.limits, retained_bytes=4))

    assert finished(change)["unchecked"] == [()]
    assert not reasons(events, "corrected")


def with_trusted(monkeypatch, **capabilities):
    """Changes what the second PNode offers."""
    spawn = ScenarioWorld.spawn

    def changed(world, role, address, offered, *more, **options):
        if role == "pnode" and address.startswith("127.0.0.2:"):
            offered = replace(offered, **capabilities)
        return spawn(world, role, address, offered, *more, **options)

    monkeypatch.setattr(ScenarioWorld, "spawn", changed)


def test_steps_with_open_audits_are_computed_again_if_the_auditor_goes_off(events, monkeypatch):
    with_trusted(monkeypatch, often_away=True)  # So it hosts nothing.
    night = occasions.fault("crash", "step", 3, first=1, duration_us=NIGHT_US)
    assert finished(club(occasions.calm, night, scatter=False))["unchecked"] == [()]
    assert "no trusted PNode could audit" in reasons(events, "corrected")
    assert "switch one on" in reasons(events, "waiting")


@pytest.mark.parametrize(
    ("offer", "remedy"), [({}, "raise its --memory"), ({"numeric_class": "other"}, "another numeric class")]
)
def test_a_trusted_pnode_that_cannot_audit_is_named_with_the_remedy(events, monkeypatch, offer, remedy):
    with_trusted(monkeypatch, memory_bytes=100, **offer)
    capable = occasions.fault("join", "time", 5 * occasions.SECOND_US, first=2)
    finished(club(occasions.calm, capable, steps=2, pnodes=3, trusted=2, scatter=False))
    assert remedy in reasons(events, "waiting")


def test_the_only_trusted_contributor_audits_a_newcomer_in_both_steps_however_long_it_takes(events, monkeypatch):
    monkeypatch.setattr(step_audit, "with_pauses", lambda effects, peer, patience_s: 0.0)
    finished(club(occasions.contributing, steps=2))
    assert {(data["first"], data["result"]) for kind, data in events if kind == "audited"} == {
        (1, "passed"),
        (2, "passed"),
    }


@STRATEGIES
def test_a_distrusted_pnode_audits_nothing(events, monkeypatch, strategy):
    monkeypatch.setattr(Roster, "distrusted_s", lambda nodes, peer: 0.0 if nodes[peer].operator else 60.0)
    finished(club(strategy, steps=2, pnodes=4))
    assert len({tuple(data["auditors"]) for kind, data in events if kind == "audited" and data["auditors"]}) == 1


def test_a_verdict_on_discarded_steps_does_not_mark_those_that_replace_them():
    assert finished(club(occasions.calm, steps=10, liars=LIAR), seed=3)["unchecked"] == [()]


@STRATEGIES
@pytest.mark.parametrize("step", [3, 13])
def test_a_newcomer_is_not_blamed_for_the_steps_before_a_resumption(events, strategy, step):
    join = occasions.fault("join", "step", step, delay_us=NIGHT_US // 2)
    resume = occasions.fault("stop_resume", "step", step, duration_us=NIGHT_US)
    passed = 20 if strategy is occasions.contributing else 0
    stats = finished(club(strategy, join, resume, steps=18, liars=LIAR, liars_passed=passed))
    assert any(kind == "audited" and data["result"] != "passed" for kind, data in events)
    assert stats["unchecked"] == [()]
    assert all(data["first"] > step for kind, data in events if kind == "corrected")


def test_cut_off_audits_of_a_pipeline_do_not_stay_unsettled_in_data_parallel_training(monkeypatch):
    placed, facts = placing.placed, []

    def after_a_pipeline(state, **placement):
        state = placed(state, **placement)
        return replace(state, audits=AuditFacts(unsettled=within(((1, 2),), 1, state.base.step)))

    monkeypatch.setattr(placing, "placed", after_a_pipeline)
    monkeypatch.setattr(
        Audits, "end", lambda audits, end=Audits.end: (facts.append(audits._log.state.audits), end(audits))
    )
    finished(club(occasions.contributing, occasions.fault("stop_resume", "step", 3), steps=8))
    assert facts[-1] == AuditFacts(unchecked=((1, 2),))


def test_the_simulator_rejects_marks_on_the_steps_of_trusted_pnodes(monkeypatch):
    monkeypatch.setattr(AuditFacts, "doubtful", lambda facts, step: ((1, 2),))
    assert run_seed(1, change=club(occasions.calm, steps=2, trusted=2)).invariant == "NoInventedMark"


def test_the_simulator_rejects_a_wrong_step_outside_the_marks(monkeypatch):
    monkeypatch.setattr(AuditFacts, "doubtful", lambda facts, step: within(((6, 6),), 1, step))
    monkeypatch.setattr(AuditFacts, "suspects", lambda facts, peer: True)
    monkeypatch.setattr(Audits, "_drawn", lambda *given: [])
    assert run_seed(1, change=club(occasions.calm, liars=LIAR)).invariant == "NoWrongStep"


def test_a_session_fails_if_its_only_trusted_pnode_fails_twice():
    """The other PNode has room for it, but no auditor: it would wait, and meet the same failure every hour."""
    outcome = run_seed(1, change=club(occasions.calm, classes=2, not_finite=True))
    assert (outcome.violation, outcome.stats["ended"]) == ("", "failed")


def test_training_waits_for_lagging_audits(monkeypatch):
    """``Audits.lagging`` keeps the steps within the intervals whose tensors the hosts retain."""
    audit, done, queued = Audits._audit, Audits.done, []

    async def slowly(audits, *given):
        await audits._effects.pause(NIGHT_US / occasions.SECOND_US)
        await audit(audits, *given)

    def watched(audits, step, losses):
        queued.append(step - min((interval.base.step for interval in audits._intervals.unsettled()), default=step))
        done(audits, step, losses)

    monkeypatch.setattr(Audits, "_audit", slowly)
    monkeypatch.setattr(Audits, "done", watched)
    finished(club(occasions.calm, steps=14))
    assert max(queued) <= 2 * KEPT_INTERVALS


@pytest.mark.trial(long=True)
@pytest.mark.parametrize("only", ["liar=1", "liar=1,contributors=1"])
@pytest.mark.parametrize("seed", range(20))
def test_the_owner_dies_after_a_verdict_amid_other_faults(seed, only):
    assert run_seed(seed, change=Only.parse(only).of).violation == ""
