"""Hosts that cannot reach each other, PNodes that flap, and what a session that waits lets go of."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from dcnr.base.limits import Limits
from dcnr.cli.planning.forecast import placement_problem
from dcnr.client.description import describe
from dcnr.ids import Incarnation, PeerId, SessionId
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.templates import mlp
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.placement.cost import need_of
from dcnr.orchestrator.placement.planner import Planner
from dcnr.orchestrator.placement.problem import Placement, Problem, candidate, training_problem
from dcnr.orchestrator.placement.search import solve
from dcnr.pnode.audit.misbehavior_names import MISLABELLED
from dcnr.protocol.machine import Instant, ObjectRefused, Plan, Planned, StoreSpace
from dcnr.protocol.machine.flow import Flows
from dcnr.protocol.messages import FollowSession, Heartbeat, ReadSession, SessionList, SessionQuery, TicketAnswer
from dcnr.protocol.session.events import parse
from dcnr.protocol.session.log import Author, Entry
from tests.orchestrator.test_orchestrator import asked
from tests.pnode.ballast import Ballast
from tests.scenarios.stage import Stage, halves

VNODES = analyse(mlp(4, [4], 4).definition()).vnodes
"""Of a stage's network."""
RECIPE = Recipe(steps=6, batch_size=1, microbatches=1, checkpoint_every=0)
PROBLEM = training_problem(analyse(mlp(4, [4], 4).definition()), RECIPE, (), window_extra=1)


def placements(stage: Stage) -> list[set[str]]:
    """Of every entry that places: its PNodes."""
    names = {str(process.peer): process.name for process in stage.pnodes}
    found = []
    for data in stage.entries():
        entry = Entry.from_bytes(data)
        if entry.kind.value in ("Place", "Rollback", "Move"):
            found.append({names[spot[0]] for spot in entry.body["folded"]["placement"].values()})
    return found


def test_hosts_that_cannot_reach_each_other_are_parted_and_the_session_ends_while_they_cannot() -> None:
    stage = Stage(pnodes=2, recipe=RECIPE)
    stage.run_until("orchestrator tells: step_done step=2")
    stage.world.checker.causes += 1
    stage.world.network.cut(stage.pnodes[0], stage.pnodes[1])
    stage.run_to_end()
    assert stage.client.ended == "finished"
    assert any("parted" in line for line in stage.lines)
    before, after = placements(stage)
    assert before == {"pnode-1", "pnode-2"}
    assert len(after) == 1


def test_a_short_cut_between_hosts_parts_nobody() -> None:
    stage = Stage(pnodes=2, recipe=RECIPE)
    stage.run_until("orchestrator tells: step_done step=2")
    stage.world.network.cut(stage.pnodes[0], stage.pnodes[1])
    stage.run_for(stage.limits.pair_patience_s / 2)
    stage.world.network.heal(stage.pnodes[0], stage.pnodes[1])
    stage.run_to_end()
    assert stage.client.ended == "finished"
    assert placements(stage) == [{"pnode-1", "pnode-2"}]


def test_a_last_state_that_cannot_be_stored_is_asked_for_ever_more_rarely_and_told_of_more_rarely_still() -> None:
    """Its PNode's disk stays full for two minutes; then it has room, and the session ends."""
    stage = Stage(pnodes=1, recipe=RECIPE)
    stage.run_until("orchestrator tells: step_done step=6")
    at_us, (pnode,) = stage.world.now_us, stage.pnodes
    pnode.full = True
    stage.run_for(130.0)
    asked = [line for line in stage.lines if "orchestrator -> pnode-1: SnapshotAt" in line and "step=6" in line]
    told = [line for line in stage.lines if line.startswith("orchestrator tells: checkpoint_abandoned")]
    # After 2, 4, 8, 16 and 32 seconds and every minute from then on.
    assert len(asked) == 7
    assert 3 <= len(told) <= 3 + len(VNODES) - 1, "a reason names the VNode, and any may be the first"
    pnode.full = False
    stage.run_to_end()
    assert stage.client.ended == "finished"
    assert stage.world.now_us - at_us < 1e6 * (130.0 + stage.limits.checkpoint_retry_most_s + 5.0)


def test_a_full_store_is_reported_once_until_it_accepts_objects_again() -> None:
    """Hosts repeat their uploads, and each attempt is refused."""
    stage = Stage(pnodes=1, recipe=RECIPE, limits=Limits(commit_least_s=1e9))
    stage.run_until("orchestrator tells: step_done step=2")
    session = stage.checkers.session
    assert session is not None

    def reason() -> str:
        replies: list[Any] = []
        stage.world.request(
            stage.orchestrator, SessionQuery(session=session), lambda reply, last: replies.append(reply)
        )
        stage.run_till(lambda: bool(replies), "an answer")
        found: str = replies[0].sessions[0].reason
        return found

    def told() -> int:
        return sum(line.startswith("orchestrator tells: store_full") for line in stage.lines)

    for reasons in (("it is full", "it is full"), ("",), ("it is full",)):
        for said in reasons:
            stage.world.deliver(stage.orchestrator, StoreSpace(session=session, reason=said))
        assert reason() == reasons[-1]
    assert told() == 2
    stage.world.deliver(stage.orchestrator, StoreSpace(session=SessionId("unknown"), reason="it is full"))
    stage.run_to_end()
    assert stage.client.ended == "finished"
    assert reason() == ""
    assert told() == 2


def test_a_pnode_whose_uploads_are_refused_is_left_out_and_the_session_says_so() -> None:
    """In a network without identities. Every checkpoint fails with it, also the last one."""
    recipe = Recipe(steps=12, batch_size=1, microbatches=1, checkpoint_every=4)
    stage = Stage(pnodes=3, recipe=recipe, limits=Limits(commit_least_s=1e9))
    stage.pnodes[0].misbehave = MISLABELLED
    stage.run_to_end()
    assert stage.client.ended == "finished"
    assert stage.world.checker.wrong == 0
    first, second = placements(stage)
    assert ("pnode-1" in first, "pnode-1" in second) == (True, False)
    assert [line for line in stage.lines if line.startswith("orchestrator tells: pnode_lost")]
    assert stage.client.events.count("pnode_lost") == 1


def test_one_refusal_between_two_checkpoints_leaves_nobody_out() -> None:
    recipe = Recipe(steps=12, batch_size=1, microbatches=1, checkpoint_every=4)
    stage = Stage(pnodes=3, recipe=recipe, limits=Limits(commit_least_s=1e9))
    for step in (2, 6):
        stage.run_until(f"orchestrator tells: step_done step={step}")
        refused = ObjectRefused(
            session=stage.session, peer=stage.pnodes[0].peer, reason="the hash of its bytes is wrong"
        )
        stage.world.deliver(stage.orchestrator, refused)
    stage.run_to_end()
    assert stage.client.ended == "finished"
    assert len(placements(stage)) == 1


def new_effects(limits: Limits | None = None) -> Effects:
    author = Author(peer=PeerId("me"), incarnation=Incarnation(boot=1, nonce="m"))
    return Effects(author=author, secret=b"0" * 32, limits=limits or Limits())


def test_waiting_sessions_are_placed_one_at_a_time_the_oldest_first() -> None:
    effects, turns = new_effects(), list[str]()
    planner = Planner(effects, None)

    async def wait(name: str, age: float, times: int = 1) -> None:
        for _ in range(times):
            await planner.placement((age, name), lambda: PROBLEM)
            turns.append(name)

    def answer() -> None:
        """The only plan that is being made."""
        (plan,) = [effect for effect in effects.out if isinstance(effect, Plan)]
        effects.out.clear()
        effects.answer(plan.id, Planned(id=plan.id, answer="no room"))

    effects.flows.start(wait("young", 3.0, times=2))
    effects.flows.start(wait("middle", 2.0))
    stopped = Flows()
    stopped.start(wait("stopped", 0.0))
    stopped.stop()
    effects.flows.start(wait("old", 1.0))
    for _ in range(4):
        answer()
    assert turns == ["young", "old", "middle", "young"]
    assert not effects.out
    effects.flows.start(wait("later", 4.0))
    answer()
    assert turns[-1] == "later"


def test_memory_of_a_session_that_was_taken_over_is_foreign_until_its_host_reports() -> None:
    stage = Stage(pnodes=1, recipe=RECIPE, orchestrators=1)
    stage.run_until("orchestrator tells: step_done step=2")
    effects, session = stage.orchestrator.machine._effects, stage.checkers.session
    (node,) = effects.nodes.values()
    reserved = node.reserved[session]
    free = effects.nodes.free_bytes(node, None)
    effects.nodes.cede(session)
    assert (node.reserved, node.foreign_bytes) == ({}, reserved)
    assert effects.nodes.free_bytes(node, None) == free


def test_probation_begins_with_the_second_loss_doubles_and_is_forgotten() -> None:
    effects, peer, limits = new_effects(), PeerId("flapping"), Limits()

    def lasts_s() -> float:
        effects.nodes.lost(peer)
        began = effects.now
        while effects.nodes.on_probation(peer):
            effects.now = Instant(effects.now + 1.0)
        return effects.now - began

    assert [lasts_s() for _ in range(4)] == [0.0, 60.0, 120.0, 240.0]
    effects.now = Instant(effects.now + limits.probation_most_s)
    assert [lasts_s() for _ in range(2)] == [0.0, 60.0]


def test_probation_never_lasts_longer_than_its_bound() -> None:
    effects, peer = new_effects(Limits(probation_most_s=100.0)), PeerId("flapping")
    for _ in range(50):
        effects.nodes.lost(peer)
    effects.now = Instant(effects.now + 99.0)
    assert effects.nodes.on_probation(peer)
    effects.now = Instant(effects.now + 1.0)
    assert not effects.nodes.on_probation(peer)


def test_a_pnode_on_probation_gets_vnodes_only_where_there_is_no_other_place() -> None:
    stage = Stage(pnodes=3, recipe=Recipe(steps=40, batch_size=1, microbatches=1, checkpoint_every=0), compute_s=0.1)
    stage.run_until("orchestrator tells: step_done step=1")
    for _ in range(2):
        stage.kill(stage.pnodes[0])
        stage.run_until("orchestrator tells: pnode_gone")
        stage.start(stage.pnodes[0])
        stage.run_for(0.5)
    assert placements(stage)[-1] == {"pnode-2", "pnode-3"}
    stage.kill(stage.pnodes[2])
    stage.run_until("log 4: Rollback")
    assert placements(stage)[-1] == {"pnode-2"}  # The first one is here and was lost twice.
    stage.kill(stage.pnodes[1])
    stage.run_to_end()
    assert stage.client.ended == "finished"
    assert placements(stage)[-1] == {"pnode-1"}


def two_at_least(problem: Problem) -> Placement | str:
    return halves(problem) if len(problem.candidates) > 1 else "one PNode is too small for it"


def test_hosts_without_another_place_continue_as_soon_as_they_reach_each_other() -> None:
    stage = Stage(pnodes=2, recipe=RECIPE)
    stage.world.planner = two_at_least
    stage.run_until("orchestrator tells: step_done step=2")
    stage.world.network.cut(*stage.pnodes)
    stage.run_for(4 * stage.limits.pair_patience_s)
    stage.world.network.heal(*stage.pnodes)
    stage.run_for(2.0)
    assert stage.client.ended == "finished"
    assert placements(stage) == [{"pnode-1", "pnode-2"}]
    assert stage.lines.count("orchestrator tells: no_path") == 1


@pytest.mark.trial
def test_a_session_returns_to_hosts_that_were_cut_off_from_each_other_when_it_loses_its_other_place() -> None:
    stage = Stage(pnodes=3, recipe=Recipe(steps=400, batch_size=1, microbatches=1, checkpoint_every=0))
    stage.world.planner = two_at_least
    stage.run_until("orchestrator tells: step_done step=2")
    stage.world.checker.causes += 1
    first, second, third = stage.pnodes
    stage.world.network.cut(first, second)
    stage.run_till(lambda: len(placements(stage)) == 2, "another place")
    assert placements(stage)[-1] == {"pnode-2", "pnode-3"}
    stage.world.network.heal(first, second)
    stage.kill(third)
    stage.run_till(lambda: len(placements(stage)) == 3, "the place from before")
    assert placements(stage)[-1] == {"pnode-1", "pnode-2"}
    assert "orchestrator tells: waiting" not in stage.lines
    done = stage.client.seen
    stage.run_for(5.0)
    assert stage.client.seen > done


def test_a_session_that_waits_holds_nothing_and_goes_on_when_it_can() -> None:
    stage = Stage(pnodes=2, recipe=RECIPE)
    stage.world.planner = two_at_least
    stage.run_until("orchestrator tells: step_done step=2")
    stage.kill(stage.pnodes[0])
    stage.run_until("orchestrator tells: waiting")
    stage.run_for(2.0)
    heartbeats = [
        message for process, _, message in stage.sent if process is stage.pnodes[1] and isinstance(message, Heartbeat)
    ]
    assert heartbeats[-1].memory_free_bytes == stage.pnodes[1].capabilities.memory_bytes
    assert stage.lines.count("orchestrator tells: waiting") == 1
    stage.start(stage.pnodes[0])
    stage.run_to_end()
    assert stage.client.ended == "finished"


def test_two_refusals_of_a_placement_say_how_much_memory_is_free() -> None:
    """The second one arrives when the session waits and has nothing reserved."""
    stage = Stage(pnodes=2, recipe=RECIPE)
    stage.world.planner = two_at_least
    stage.run_till(lambda: any(": Tickets " in line for line in stage.lines), "tickets")
    machine: Any = stage.orchestrator.machine
    (owner,) = machine._sessions.owners.values()
    needs = owner.placing.needs()
    stage.world.planner = lambda problem: "there is too little memory"
    for process in stage.pnodes:
        stage.world.pause(process)
    for process in stage.pnodes:
        owner.placing.ticket_answer(
            process.peer,
            TicketAnswer(
                session=owner.id, epoch=owner.epoch, instance=owner.state.instance, accepted=False, missing_bytes=10
            ),
        )
        stage.run_till(lambda: owner.phase == "waiting", "the session waits")
    free = {candidate.peer: candidate.memory_bytes for candidate in owner.placing.problem().candidates}
    assert free == {peer: size - 10 for peer, size in needs.items()}


def refusing(held_bytes: int) -> tuple[Stage, Any]:
    """A session whose only PNode has given away memory of which the orchestrator does not know, and the work that has it."""
    stage = Stage(pnodes=1, recipe=RECIPE, client_at_s=2.0)
    stage.world.planner = solve
    stage.world.checker.causes += 20  # Each refusal costs a placement.
    stage.run_for(1.0)
    return stage, Ballast(stage.pnodes[0].machine, held_bytes)


@pytest.mark.parametrize("held_s", [0.0, 3.0, 200.0])
def test_a_refused_session_goes_on_as_soon_as_the_memory_is_free(held_s: float) -> None:
    stage, ballast = refusing(1 << 30)
    stage.run_until("orchestrator tells: waiting")
    stage.run_for(held_s)
    assert stage.lines.count("orchestrator tells: ticket_refused") <= 1 + held_s / 15
    ballast.size_bytes = 0
    stage.run_for(3 * stage.limits.heartbeat_interval_s)
    assert "orchestrator tells: step_done step=1" in stage.lines


def test_memory_that_became_free_bit_by_bit_does_not_delay_the_session() -> None:
    stage, ballast = refusing(0)
    ballast.size_bytes = ballast.memory.free_bytes() - 10
    while stage.lines.count("orchestrator tells: ticket_refused") < 8:
        ballast.size_bytes -= 1
        stage.run_for(1.0)
    ballast.size_bytes = 0
    stage.run_for(3 * stage.limits.heartbeat_interval_s)
    assert "orchestrator tells: step_done step=1" in stage.lines


def test_a_pnode_that_refuses_although_it_reports_free_memory_is_asked_ever_more_rarely() -> None:
    stage, _ = refusing(0)
    stage.pnodes[0].machine._hosts._take_memory = lambda host: 10
    stage.run_for(120.0)
    assert 6 <= stage.lines.count("orchestrator tells: ticket_refused") <= 20
    assert [kind for kind in stage.client.events if kind in ("placed", "waiting")][-1] == "waiting"


@pytest.mark.trial
def test_a_query_that_waits_for_a_stalled_store_is_refused_with_that_reason() -> None:
    stage = Stage(pnodes=1, recipe=replace(RECIPE, steps=3000), compute_s=0.02)
    stage.run_until("orchestrator tells: step_done step=2")
    stage.slow_store(40.0)
    (refusal,) = stage.ask(ReadSession(session=stage.session), for_s=16.0)
    assert (refusal.kind, refusal.reason) == ("StoreUnavailable", "the store does not answer")


@pytest.mark.trial
@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("away", "the store does not answer (the store did not answer)"),
        ("read_only", "the store accepts no writes (it is read-only)"),
        ("hangs", "the store does not answer"),
    ],
)
def test_followers_learn_that_the_store_stalls_and_when_it_works_again(fault: str, reason: str) -> None:
    stage = Stage(pnodes=1, recipe=replace(RECIPE, steps=150, checkpoint_every=10), compute_s=0.02)

    def stall(on: bool) -> None:
        if fault == "hangs":
            stage.slow_store(7.0 if on else 0.002)
        else:
            setattr(stage.world.store, fault, on)

    def told() -> list[str]:
        return [kind for kind in stage.client.events if kind.startswith("store_")]

    stage.run_until("orchestrator tells: step_done step=2")
    stall(on=True)
    stage.run_for(4.0)
    assert (told(), reason_shown(stage)) == ([], "")
    stage.run_for(4.0 if fault == "hangs" else 20.0)
    assert told() == ["store_stalled"]
    late = stage.ask(FollowSession(session=stage.session, after_step=150), for_s=0.1)
    lines = [describe(parse(record.kind, record.data)) or "" for record in late]
    assert [line for line in lines if line.startswith(reason)]
    assert reason_shown(stage) == reason
    stall(on=False)
    stage.run_till(lambda: len(told()) == 2, "the end of the stall")
    assert reason_shown(stage) == ""
    stage.run_to_end()
    assert (stage.client.ended, told()) == ("finished", ["store_stalled", "store_recovered"])


def reason_shown(stage: Stage) -> str:
    """Why the session waits."""
    (listed,) = asked(stage, SessionQuery(session=stage.session))
    assert isinstance(listed, SessionList)
    return listed.sessions[0].reason


def test_a_pnode_that_lacks_a_feature_is_skipped_and_counted() -> None:
    recipe = replace(RECIPE, exact="portable")
    stage = Stage(pnodes=3, recipe=recipe)
    assert stage.pnodes[0].capabilities.features
    for old in stage.pnodes[:2]:
        old.capabilities = replace(old.capabilities, features=())
    stage.world.planner = solve
    stage.run_until("orchestrator tells: step_done step=2")
    assert placements(stage) == [{"pnode-3"}]
    stage.kill(stage.pnodes[2])
    stage.run_until("orchestrator tells: waiting")
    reason = "2 PNodes lack the portable kernels: add --portable to `dcnr pnode` or `dcnr join`"
    assert reason_shown(stage) == reason, "it is what `dcnr session list` and `dcnr explain` show"
    offers = (candidate(old.peer, old.capabilities, 1 << 30) for old in stage.pnodes[:2])
    network = analyse(mlp(4, [4], 4).definition())
    assert solve(placement_problem(network, rewritten(network, TRAINING), recipe, offers)) == reason, (
        "it is what `dcnr plan` says"
    )
    stage.start(stage.pnodes[2])
    stage.run_to_end()
    assert stage.client.ended == "finished"


def test_a_session_that_no_pnode_can_train_is_refused_with_that_reason() -> None:
    stage = Stage(pnodes=1, recipe=RECIPE)
    stage.pnodes[0].capabilities = replace(stage.pnodes[0].capabilities, node_types=("cube 1",))
    stage.world.planner = solve
    refusal = "client is refused CreateSession: NoCapacity: 1 PNode lacks this model's node types"
    stage.run_till(lambda: any(text.startswith(refusal) for _, _, text, _ in stage.world.lines), refusal)


def test_a_session_waits_for_memory_that_only_separate_weight_gradients_need() -> None:
    stage = Stage(pnodes=1, recipe=RECIPE)
    lean, wide = (
        need_of(replace(PROBLEM, weight_gradients=how), tuple(PROBLEM.model.vnodes), 1)
        for how in ("microbatch", "step")
    )
    assert lean < wide
    (pnode,) = stage.pnodes
    enough, pnode.capabilities = pnode.capabilities, replace(pnode.capabilities, memory_bytes=(lean + wide) // 2)
    stage.world.planner = solve
    stage.run_until("orchestrator tells: waiting")
    assert "--weight-gradients microbatch needs" in reason_shown(stage)
    stage.kill(pnode)
    pnode.capabilities = enough
    stage.start(pnode)
    stage.run_to_end()
    assert stage.client.ended == "finished"
