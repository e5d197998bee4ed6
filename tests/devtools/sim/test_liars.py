"""PNodes that misbehave on purpose against twins and audits, with all faults of the seeds."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from dcnr.devtools.sim import run_seed
from dcnr.devtools.sim.checkers import WorldChecker
from dcnr.devtools.sim.misbehaving import MisbehavingExecutor
from dcnr.devtools.sim.scenario import Scenario
from dcnr.devtools.sim.worker import Executor, KernelError
from dcnr.ids import AUDIT
from dcnr.pnode.audit.misbehaving import KINDS
from dcnr.pnode.audit.misbehavior_names import BOASTING, INFERENCE_KINDS
from dcnr.pnode.audit.receipts import Receipts
from dcnr.pnode.hosting.assignment import Sign
from dcnr.pnode.pnode import PNodeMachine
from dcnr.pnode.tasks import Forward, Task
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Event, Instant, Received, Send

pytestmark = pytest.mark.trial


CONSTANT = ("nan", "scaled", "flipped", "frozen", "copied")
"""Kinds that give a wrong result in every step. Here, `zero` would be the same as `scaled`, and `stale` as `copied`."""


def lying(kind: str, seed: int, redundancy: int = 1) -> Callable[[Scenario], Scenario]:
    """One of six PNodes of one class lies. An operator of the community certifies four of the others."""

    def change(plan: Scenario) -> Scenario:
        return replace(
            plan,
            community=True,
            liars=((seed % 2, kind),),
            trusted=4,
            recipe=replace(plan.recipe, redundancy=redundancy),
            second=None,
            pnodes=6,
            speeds=(*plan.speeds, *(1.0,) * 6)[:6],
            classes=1,
            memory_share=0.0,
            scatter=True,
        )

    return change


@pytest.mark.parametrize(
    "kind", [kind for kind in KINDS if kind not in ("zero", "stale", "colluding", *INFERENCE_KINDS)]
)
def test_one_liar_changes_no_bit_of_a_session_with_twins(kind: str) -> None:
    outcome = run_seed(48, change=lying(kind, 48, redundancy=2))
    assert (outcome.violation, outcome.stats["wrong_at_end"]) == ("", 0)


@pytest.mark.parametrize("kind", CONSTANT)
def test_audits_find_a_constant_liar_and_undo_what_it_did(kind: str) -> None:
    outcome = run_seed(54, change=lambda plan: replace(lying(kind, 54)(plan), faults=(), auditors_only=True))
    assert (outcome.violation, outcome.stats["wrong_at_end"], len(outcome.stats["quarantined"])) == ("", 0, 1)


@pytest.mark.parametrize(("kind", "seed"), [("scaled", 13), ("scaled", 15), ("corrupt", 7)])
def test_what_a_liar_did_is_undone_amid_faults(kind: str, seed: int) -> None:
    """Seed 13: the liar gets its first work near the end. Seed 15: the owner dies while it corrects the session. Seed 7: the liar stores
    wrong states of a VNode that is never trained."""
    outcome = run_seed(seed, change=lying(kind, seed))
    assert (outcome.violation, outcome.stats["wrong_at_end"]) == ("", 0)


def test_a_pnode_that_always_fails_cannot_end_a_session(monkeypatch: pytest.MonkeyPatch) -> None:
    failed = []

    def fail(executor: MisbehavingExecutor, task: Task) -> Any:
        if isinstance(task, Forward) and task.training:
            failed.append(task.step)
            raise KernelError("no memory")
        return Executor.execute(executor, task)

    monkeypatch.setattr(MisbehavingExecutor, "execute", fail)
    outcome = run_seed(48, change=lying("zero", 48))
    assert (outcome.violation, outcome.stats["ended"]) == ("", "finished")
    assert failed, "the liar took part"


def test_a_wrong_state_is_found_although_it_is_stored_before_its_receipt_arrives(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """All PNodes send the receipts of a kept state when they are told that it is kept."""
    handle, late = PNodeMachine.handle, dict[PNodeMachine, list[Effect]]()

    def handled(machine: PNodeMachine, now: Instant, event: Event) -> list[Effect]:
        effects = handle(machine, now, event)
        of_sessions = [e for e in effects if isinstance(e, Send) and isinstance(e.message, m.Receipt)]
        held = [e for e in of_sessions if not e.message.session.startswith(AUDIT)]
        found = [effect for effect in effects if effect not in held]
        if isinstance(event, Received) and isinstance(event.message, m.Committed | m.Marked):
            found += late.pop(machine, [])
        late.setdefault(machine, []).extend(held)
        return found

    monkeypatch.setattr(PNodeMachine, "handle", handled)
    outcome = run_seed(4, change=lying("corrupt", 4))
    assert (outcome.violation, outcome.stats["wrong_at_end"]) == ("", 0)
    assert outcome.stats["quarantined"]


def not_utf8(sign: Sign, purpose: str, data: bytes) -> m.Signed:
    return sign(purpose, b"\xff")


def other_states_with_another_key(sign: Sign, purpose: str, data: bytes) -> m.Signed:
    return replace(sign(purpose, data.replace(b'"states":{', b'"states":{"x":"",', 1)), signature=b"")


def one_changed(plan: Scenario, redundancy: int) -> Scenario:
    """Six honest PNodes, of which the test changes the first host."""
    return replace(lying("zero", 9, redundancy)(plan), liars=((5, BOASTING),))


@pytest.mark.parametrize("redundancy", [1, 2])
@pytest.mark.parametrize("lie", [not_utf8, other_states_with_another_key])
def test_nonsense_in_receipts_stops_no_session(monkeypatch: pytest.MonkeyPatch, lie: Any, redundancy: int) -> None:
    make, liars, quarantined = Receipts.__init__, set[str](), set[str]()

    def made(receipts: Receipts, host: Any, sign: Any) -> None:
        if not liars:
            liars.add(host.me)
        lies = sign is not None and host.me in liars and not host.temporary
        make(receipts, host, partial(lie, sign) if lies else sign)

    monkeypatch.setattr(Receipts, "__init__", made)
    monkeypatch.setattr(WorldChecker, "_quarantined", lambda watch, peer, reason: quarantined.add(peer))
    outcome = run_seed(9, change=lambda plan: one_changed(plan, redundancy))
    assert (outcome.violation, outcome.stats["wrong_at_end"]) == ("", 0)
    assert quarantined <= liars


def one_by_one(event: Event) -> Event:
    """A ticket for a host that sends each report alone, so that a test can change it."""
    if isinstance(event, Received) and isinstance(event.message, m.Tickets):
        return replace(event, message=replace(event.message, batched=False))
    return event


def lies(machine: PNodeMachine, message: Any, liars: set[str]) -> bool:
    """Whether the sender of a message is the liar: the first host that is no twin, because nobody reads what twins report."""
    if not liars and not machine._hosts[message.session].tickets.held_back:
        liars.add(machine.peer)
    return machine.peer in liars


def changed(host: Any, message: m.Message) -> list[m.Message]:
    """What a liar sends in place of a message."""
    if isinstance(message, m.Stored):
        return [message, *(replace(message, vnode=v) for v in host.model.vnodes if v not in host.states)]
    if isinstance(message, m.StepSummaries):
        return [replace(message, summaries=tuple(replace(each, grad_sq=1e9) for each in message.summaries))]
    if isinstance(message, m.Done):
        return [replace(message, segment=number) for number in (-1 - message.segment, 99, message.segment)]
    if isinstance(message, m.Loss):
        return [replace(message, loss=0.1)]
    return [message]


@pytest.mark.parametrize("redundancy", [1, 2])
@pytest.mark.parametrize("kind", [m.Stored, m.StepSummaries, m.Done, m.Loss])
def test_false_reports_change_no_bit(monkeypatch: pytest.MonkeyPatch, kind: type[m.Message], redundancy: int) -> None:
    """A host says that its state is that of other VNodes, that its gradients are so large that all others are clipped, that it has
    finished what is not its own, or that its losses are small."""
    handle, liars = PNodeMachine.handle, set[str]()

    def handled(machine: PNodeMachine, now: Instant, event: Event) -> list[Effect]:
        found: list[Effect] = []
        for effect in handle(machine, now, one_by_one(event)):
            if isinstance(effect, Send) and isinstance(effect.message, kind) and lies(machine, effect.message, liars):
                host = machine._hosts[effect.message.session]  # type: ignore[attr-defined]
                found += [replace(effect, message=message) for message in changed(host, effect.message)]
            else:
                found.append(effect)
        return found

    def clipped(plan: Scenario) -> Scenario:
        plan = one_changed(plan, redundancy)
        return replace(plan, recipe=replace(plan.recipe, clip_norm=1.0, clip_scope="network"))

    monkeypatch.setattr(PNodeMachine, "handle", handled)
    monkeypatch.setattr(WorldChecker, "_quarantined", lambda watch, peer, reason: None)
    outcome = run_seed(9, change=clipped)
    assert liars
    assert (outcome.violation, outcome.stats["wrong_at_end"]) == ("", 0)
    assert kind is not m.Loss or outcome.stats["corrections"], "the steps are computed again, and their losses told"


def diverged(message: m.Message) -> m.Message:
    """What a liar reports although all its numbers are finite."""
    if isinstance(message, m.Loss):
        return replace(message, loss=math.nan)
    if isinstance(message, m.StepSummaries):
        return replace(message, summaries=tuple(replace(each, finite=False) for each in message.summaries))
    assert isinstance(message, m.Updated)
    return replace(message, not_finite=message.vnodes)


@pytest.mark.parametrize("redundancy", [1, 2])
@pytest.mark.parametrize("kind", [m.Loss, m.StepSummaries, m.Updated])
def test_nobody_ends_a_session_by_reporting_nan(
    monkeypatch: pytest.MonkeyPatch, kind: type[m.Message], redundancy: int
) -> None:
    handle, liars = PNodeMachine.handle, set[str]()

    def handled(machine: PNodeMachine, now: Instant, event: Event) -> list[Effect]:
        found: list[Effect] = []
        for effect in handle(machine, now, one_by_one(event)):
            if isinstance(effect, Send) and isinstance(effect.message, kind) and lies(machine, effect.message, liars):
                effect = replace(effect, message=diverged(effect.message))
            found.append(effect)
        return found

    def clipped(plan: Scenario) -> Scenario:
        plan = one_changed(plan, redundancy)
        return replace(plan, recipe=replace(plan.recipe, clip_norm=1.0, clip_scope="network"))

    monkeypatch.setattr(PNodeMachine, "handle", handled)
    outcome = run_seed(9, change=clipped)
    assert liars
    assert (outcome.violation, outcome.stats["ended"], outcome.stats["wrong_at_end"]) == ("", "finished", 0)


@pytest.mark.parametrize(("seed", "redundancy"), [(7, 1), (6, 2)])
def test_a_session_that_diverges_fails_when_others_have_computed_the_same(seed: int, redundancy: int) -> None:
    def change(plan: Scenario) -> Scenario:
        return replace(lying("zero", seed, redundancy)(plan), liars=(), not_finite=True)

    outcome = run_seed(seed, change=change)
    assert (outcome.violation, outcome.stats["ended"], outcome.stats["quarantined"]) == ("", "failed", {})
    assert "its loss, gradients or weights are not finite (NaN or infinity)" in outcome.stats["reason"]


def test_an_interval_with_more_tensors_than_hosts_keep_is_not_audited() -> None:
    """An honest host could not show how it had computed it, and would be quarantined."""

    def audits(retained_bytes: int) -> bool:
        def change(plan: Scenario) -> Scenario:
            return replace(one_changed(plan, 1), limits=replace(plan.limits, retained_bytes=retained_bytes))

        return any("message=Feed(" in line for line in run_seed(9, trace=True, change=change).trace)

    assert audits(1 << 30)
    assert not audits(1 << 3)
