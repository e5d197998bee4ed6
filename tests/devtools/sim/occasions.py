"""Scenarios in which a race is likely. Each takes the network and the recipe of a seed, and only the faults that the race needs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from dcnr.devtools.sim.scenario import Scenario, ScenarioFault, data_parallel, with_liar
from dcnr.model.lora import INT8, LoRA
from dcnr.model.templates import mlp

Occasion = Callable[[Scenario], Scenario]
SECOND_US = 1_000_000
NEVER_S = 1e9
QUICK_US = (200, 2_000)
SLOW_US = (20_000, 200_000)


def any_seed(plan: Scenario) -> Scenario:
    """The seed as it is, but a session that stands still is noticed sooner, and nobody asks a model."""
    return replace(plan, limits=replace(plan.limits, transfer_timeout_s=20.0, recover_wait_s=5.0), questions=0)


def fault(kind: str, trigger: str, when: int, **changes: Any) -> ScenarioFault:
    """At an orchestrator, it strikes the owner."""
    usual = ScenarioFault(
        kind=kind, trigger=trigger, when=when, delay_us=0, first=0, second=1, duration_us=100_000, coin=False
    )
    return replace(usual, **changes)


def calm(plan: Scenario, *faults: ScenarioFault, pnodes: int = 3, orchestrators: int = 1, **changes: Any) -> Scenario:
    """One session on equal PNodes with plenty of memory, where nothing else goes wrong."""
    plan = replace(
        any_seed(plan),
        pnodes=pnodes,
        speeds=(1.0,) * pnodes,
        classes=1,
        orchestrators=orchestrators,
        unix_s=(1.8e9,) * orchestrators,
        clocks_ppm=(),
        memory_share=0.0,
        latency_us=QUICK_US,
        compute_us=SLOW_US,
        keep_us=(500, 30_000),
        not_finite=False,
        community=False,
        second=None,
        breaks_us=(),
        faults=faults,
    )
    plan = replace(plan, **changes)
    return _on_float32(plan) if "definition" in changes else plan


def _on_float32(plan: Scenario) -> Scenario:
    """Drops the int8 base of a seed, which only its own language model can have."""
    lora = plan.recipe.lora
    if lora is None or lora.base_precision != INT8:
        return plan
    return replace(plan, recipe=replace(plan.recipe, lora=LoRA(rank=lora.rank)))


def _recipe(plan: Scenario, steps: int, **changes: Any) -> Any:
    return replace(plan.recipe, steps=steps, **{"checkpoint_every": 0, "eval_every": 0, **changes})


def _limits(plan: Scenario, **changes: Any) -> Any:
    """Marks as often as possible, commits only where the recipe asks for them."""
    marks = {"peer_snapshot_least_s": 0.02, "peer_snapshot_cost_factor": 0.0, "commit_least_s": NEVER_S}
    return replace(any_seed(plan).limits, **{**marks, **changes})


def _evaluations(plan: Scenario, depth: int, microbatches: int, **changes: Any) -> Scenario:
    """40 rows are evaluated one by one by a chain of hosts, after the only step."""
    recipe = _recipe(
        plan, 1, batch_size=microbatches, microbatches=microbatches, eval_every=1, eval_top_k=0, columns=()
    )
    return calm(
        plan,
        definition=mlp(4, [4] * depth, 4).definition(),
        context=0,
        scatter=True,
        recipe=replace(recipe, eval_batches=40 // microbatches),
        compute_us=QUICK_US,
        **changes,
    )


def rows_come_late(plan: Scenario) -> Scenario:
    """Some rows of an evaluation come after those of many later microbatches."""
    return _evaluations(plan, 3, 4, pnodes=2, store_delay_us=(200, SECOND_US))


def reports_are_lost(plan: Scenario) -> Scenario:
    """Links break while reports of all microbatches of the window are on their way."""
    breaks_us = tuple(range(900_000, 20 * SECOND_US, 400_000))
    return _evaluations(plan, 6, 4, pnodes=4, latency_us=(5_000, 40_000), breaks_us=breaks_us)


def undisturbed(plan: Scenario) -> Scenario:
    return calm(plan, pnodes=1, recipe=_recipe(plan, 2), compute_us=QUICK_US)


def owner_dies(plan: Scenario) -> Scenario:
    return calm(
        plan,
        fault("orchestrator", "step", 3, duration_us=8 * SECOND_US),
        orchestrators=2,
        recipe=_recipe(plan, 6),
        latency_us=(1_000, 20_000),
        compute_us=QUICK_US,
    )


def sessions_wait(plan: Scenario) -> Scenario:
    """There is memory for one of two sessions, and for none of them while a PNode is away."""
    recipe = _recipe(plan, 4)
    return calm(
        plan,
        fault("crash", "step", 2, duration_us=3 * SECOND_US),
        pnodes=2,
        recipe=recipe,
        second=replace(recipe, seed=recipe.seed + 1),
        memory_share=1.2,
        scatter=False,
        compute_us=QUICK_US,
    )


def frames_are_repeated(plan: Scenario) -> Scenario:
    breaks_us = tuple(range(900_000, 9 * SECOND_US, 250_000))
    return calm(plan, scatter=True, latency_us=(100, 50_000), compute_us=QUICK_US, breaks_us=breaks_us)


def frames_outlive_their_placement(plan: Scenario) -> Scenario:
    """A computation fails while many frames are on their way between two hosts. If these are far from each other and near to the
    owner, they have their new tickets before the frames arrive."""
    return calm(
        plan,
        fault("compute", "step", 1, delay_us=SECOND_US, first=plan.recipe.seed),
        definition=mlp(4, [4] * 9, 4).definition(),
        context=0,
        pnodes=2,
        scatter=True,
        recipe=_recipe(plan, 2, batch_size=8, microbatches=8, eval_top_k=0, columns=()),
        latency_us=(500, 400_000),
        compute_us=QUICK_US,
        store_delay_us=QUICK_US,
    )


def last_commit_is_damaged(plan: Scenario) -> Scenario:
    """A host dies right after the last commit, and a damaged state is found when the commit is a base already."""
    return calm(
        plan,
        fault("damage", "entry", 3, first=plan.recipe.seed),
        fault("crash", "entry", 3, first=plan.recipe.seed, duration_us=8 * SECOND_US),
        recipe=_recipe(plan, 3),
        compute_us=QUICK_US,
        store_quirks=replace(plan.store_quirks, failure_share=0.4),
    )


def many_states_in_a_flaky_store(plan: Scenario) -> Scenario:
    return calm(
        plan,
        definition=mlp(4, [4] * 9, 4).definition(),
        context=0,
        recipe=_recipe(plan, 2, eval_top_k=0, columns=()),
        compute_us=QUICK_US,
        store_quirks=replace(plan.store_quirks, failure_share=0.3),
    )


def owner_dies_in_a_rollback(plan: Scenario) -> Scenario:
    """Hosts have tickets for the states of a commit and have not begun to load them."""
    return calm(
        plan,
        fault("crash", "step", 4),
        fault("orchestrator", "rollback", 1, delay_us=5_000 + plan.recipe.seed % 8 * 6_000, duration_us=12 * SECOND_US),
        orchestrators=2,
        scatter=True,
        recipe=_recipe(plan, 6, checkpoint_every=1),
        limits=_limits(plan, commit_least_s=0.1, peer_snapshot_least_s=NEVER_S),
    )


def owner_dies_after_a_move(plan: Scenario) -> Scenario:
    """Hosts have yet to load states that others keep since the move, when the mark is abandoned that these were to take next."""
    return calm(
        plan,
        fault("drain", "step", 2, duration_us=30 * SECOND_US, first=plan.recipe.seed),
        fault("orchestrator", "entry", 3, delay_us=60_000 + plan.recipe.seed % 16 * 20_000, duration_us=12 * SECOND_US),
        pnodes=4,
        orchestrators=2,
        scatter=True,
        recipe=_recipe(plan, 14),
        limits=_limits(plan, rebalance_every_s=0.5),
        latency_us=(20_000, 60_000),
    )


def owner_loses_the_store(plan: Scenario) -> Scenario:
    """It still reaches its hosts, and learns that it was succeeded when it completes an entry of the log. Then it reads the session
    again from a slow store, while links break."""
    return calm(
        plan,
        fault("cut_store", "step", 3, delay_us=plan.recipe.seed % 10 * 100_000, duration_us=9 * SECOND_US),
        pnodes=2,
        orchestrators=2,
        recipe=_recipe(plan, 12, batch_size=1, microbatches=1, checkpoint_every=2),
        limits=_limits(plan, commit_least_s=0.1, peer_snapshot_least_s=NEVER_S),
        compute_us=(20_000, 60_000),
        store_delay_us=(100_000, 250_000),
        breaks_us=tuple(range(10 * SECOND_US, 18 * SECOND_US, 30_000)),
    )


def owner_is_asked_without_the_store(plan: Scenario) -> Scenario:
    """It cannot write that the session stops, and is succeeded meanwhile."""
    plan = owner_loses_the_store(plan)
    return replace(plan, faults=(*plan.faults, fault("stop", "step", 3, delay_us=1_200_000, second=0)))


def host_dies_while_a_resume_is_written(plan: Scenario) -> Scenario:
    return calm(
        plan,
        fault("stop_resume", "step", 2, second=0),
        fault("crash", "step", 2, duration_us=8 * SECOND_US, coin=True),
        fault("read_only", "entry", 3, duration_us=8 * SECOND_US),
        recipe=_recipe(plan, 6),
        limits=_limits(plan),
    )


def host_dies_with_little_memory(plan: Scenario) -> Scenario:
    return calm(plan, fault("crash", "step", 2), pnodes=2, memory_share=1.2, scatter=False)


def states_are_written_slowly(plan: Scenario) -> Scenario:
    """A state is still being written when the next one is asked for."""
    return calm(
        plan,
        fault("crash", "step", 8),
        recipe=_recipe(plan, 12, checkpoint_every=3),
        limits=_limits(plan),
        compute_us=QUICK_US,
        keep_us=(100_000, 500_000),
    )


def marks_are_frequent(plan: Scenario) -> Scenario:
    return calm(plan, recipe=_recipe(plan, 14), limits=_limits(plan), scatter=False)


def lists_are_late(plan: Scenario) -> Scenario:
    """An orchestrator dies when it has created a network, and the client asks another one for a session."""
    return calm(
        plan,
        fault("orchestrator", "time", SECOND_US + plan.recipe.seed % 8 * 100_000, duration_us=5 * SECOND_US),
        orchestrators=2,
        latency_us=(200_000, 400_000),
        store_quirks=replace(plan.store_quirks, list_lag_us=4 * SECOND_US),
    )


def answers_are_lost(plan: Scenario) -> Scenario:
    """PNodes that answer questions, or their processes, are killed between two tokens."""
    faults = (
        fault("answering", "token", 1 + (plan.recipe.seed + 13 * number) % 70, second=number, duration_us=SECOND_US)
        for number in range(4)
    )
    return calm(plan, *faults, questions=9, recipe=_recipe(plan, 1))


def clocks_differ(plan: Scenario) -> Scenario:
    """The owner, whose clock is ahead, dies, and another orchestrator is asked to stop the session."""
    return calm(
        plan,
        fault("orchestrator", "step", 2, duration_us=8 * SECOND_US),
        fault("stop", "step", 2, delay_us=500_000),
        orchestrators=2,
        unix_s=(1.8e9 + 1e6, 1.8e9),
    )


def contributing(plan: Scenario, *faults: ScenarioFault, pnodes: int = 6, **changes: Any) -> Scenario:
    """A session with contributors and a small model, whose sums go through trees of adders."""
    plan = calm(plan, *faults, pnodes=pnodes, definition=mlp(4, [4], 4).definition(), context=0, released=False)
    recipe = replace(plan.recipe, steps=4, microbatches=3, batch_size=3, checkpoint_every=0, eval_every=0)
    plan = data_parallel(replace(plan, recipe=replace(recipe, eval_top_k=0, columns=()), **changes))
    limits = replace(plan.limits, shard_values=16, direct_senders_most=0, reducer_fan_in=3, summing_patience_s=NEVER_S)
    return replace(plan, limits=limits)


def contributors_are_lost(plan: Scenario) -> Scenario:
    """While sums travel."""
    delays = (300_000 + (plan.recipe.seed + 7 * step) % 10 * 100_000 for step in (2, 3))
    lost = (
        fault("crash", "step", step, first=plan.recipe.seed + step, delay_us=delay, duration_us=20 * SECOND_US)
        for step, delay in zip((2, 3), delays, strict=True)
    )
    return contributing(plan, *lost, latency_us=(20_000, 80_000))


def updaters_are_lost(plan: Scenario) -> Scenario:
    """One of the two, about when they update."""
    lost = fault("updater", "step", 2, second=plan.recipe.seed, delay_us=2_500_000 + plan.recipe.seed % 8 * 100_000)
    lost = replace(lost, duration_us=10 * SECOND_US)
    return contributing(plan, lost, pnodes=3, latency_us=(80_000, 100_000), compute_us=QUICK_US)


def steps_overlap(plan: Scenario) -> Scenario:
    """With a delay, and sums that have to be sent again."""
    plan = contributors_are_lost(plan)
    return replace(plan, recipe=replace(plan.recipe, delay=1))


def host_dies_before_its_audit(plan: Scenario) -> Scenario:
    """A dead host cannot show its work, so the session returns to the mark before the interval that is being audited."""
    return calm(
        plan,
        fault("crash", "step", 7, delay_us=plan.recipe.seed % 8 * 50_000, duration_us=8 * SECOND_US),
        community=True,
        trusted=2,
        scatter=True,
        recipe=_recipe(plan, 9),
        limits=_limits(plan),
    )


def a_guest_and_a_member(plan: Scenario, *faults: ScenarioFault, **changes: Any) -> Scenario:
    """The first PNode is a guest's, the next two are members', and the last one is trusted. States are kept as often as possible."""
    community = {"pnodes": 4, "community": True, "guests": 1, "trusted": 1, "scatter": True}
    return calm(plan, *faults, **{**community, "recipe": _recipe(plan, 8), "limits": _limits(plan), **changes})


def a_guest_among_contributors(plan: Scenario, *faults: ScenarioFault, **changes: Any) -> Scenario:
    return data_parallel(a_guest_and_a_member(plan, *faults, **changes))


def a_contributor_is_removed(plan: Scenario) -> Scenario:
    return a_guest_among_contributors(plan, fault("remove", "step", 2, first=1))


def failing_host_is_needed(plan: Scenario) -> Scenario:
    """In a community, a step is not finite, and the session needs the memory of every PNode."""
    return calm(plan, community=True, not_finite=True, memory_share=1.2, scatter=False, pnodes=2, compute_us=QUICK_US)


def only_replica_dies_silently(plan: Scenario) -> Scenario:
    """The power fails, so the orchestrator lists the PNode as ready for seconds while its client is refused."""
    lost = fault("answering", "token", 2, coin=True, duration_us=8 * SECOND_US)
    return calm(plan, lost, pnodes=1, questions=9, recipe=_recipe(plan, 1), limits=_limits(plan, redial_most_s=0.1))


def updaters_are_lost_in_turn(plan: Scenario) -> Scenario:
    """The second loss is that of the updater from which the new one has got its state."""
    losses = (
        fault("updater", "step", step, second=plan.recipe.seed + step, duration_us=30 * SECOND_US) for step in (1, 10)
    )
    plan = contributing(plan, *losses, pnodes=3)
    limits = replace(plan.limits, rebalance_every_s=0.5)
    return replace(plan, recipe=replace(plan.recipe, steps=12), limits=limits)


def owner_dies_after_a_verdict(plan: Scenario) -> Scenario:
    """The liar has passed so many audits that some of its wrong sums count before it is caught."""
    return replace(with_liar(contributing(plan, pnodes=2)), liars_passed=20)


def owners_die_while_sums_travel(plan: Scenario) -> Scenario:
    """Each leaves sums at updaters and adders, whose names the next owner does not know."""
    delay_us = 200_000 + plan.recipe.seed % 10 * 100_000
    deaths = (fault("orchestrator", "step", step, delay_us=delay_us, duration_us=SECOND_US) for step in (2, 4, 6, 8))
    plan = contributing(plan, *deaths, pnodes=3, latency_us=(20_000, 80_000))
    return replace(plan, recipe=replace(plan.recipe, steps=10, delay=1))


def links_break_while_sums_travel(plan: Scenario) -> Scenario:
    breaks_us = tuple(range(SECOND_US, 12 * SECOND_US, 370_000))
    plan = contributing(plan, pnodes=3, latency_us=(20_000, 60_000), compute_us=QUICK_US, breaks_us=breaks_us)
    return replace(plan, recipe=replace(plan.recipe, steps=16, delay=1))


def updater_leaves_after_a_takeover(plan: Scenario) -> Scenario:
    """The only updater, which is also a contributor, leaves. The PNode that takes its place joins late."""
    plan = contributing(
        plan,
        fault("join", "step", 3, first=1),
        fault("orchestrator", "step", 2),
        fault("leave", "step", 5, duration_us=SECOND_US),
        pnodes=2,
    )
    return replace(plan, recipe=replace(plan.recipe, steps=20), limits=replace(plan.limits, rebalance_every_s=NEVER_S))


def owner_dies_before_a_failure_is_logged(plan: Scenario) -> Scenario:
    """The weights are not finite after some step, and the store refuses the rollback."""
    faults = (
        fault("read_only", "step", 1, duration_us=8 * SECOND_US),
        fault("orchestrator", "step", 1, delay_us=7 * SECOND_US, duration_us=2 * SECOND_US),
    )
    return contributing(plan, *faults, pnodes=2, not_finite=True, compute_us=QUICK_US)


def questions_beside_a_guest(plan: Scenario) -> Scenario:
    """The only trusted PNode has a queue, and a replica is killed."""
    killed = fault("answering", "token", 5, duration_us=20 * SECOND_US)
    return a_guest_and_a_member(plan, killed, questions=30)


def _with_twins(plan: Scenario, *faults: ScenarioFault, **changes: Any) -> Scenario:
    """Trusted PNodes, of which two compute each stage. Peer snapshots are frequent, and the only checkpoint is the last."""
    recipe = _recipe(plan, 10, redundancy=2, gradient_bits=0, delay=0)
    community = {"pnodes": 4, "community": True, "trusted": 4, "scatter": False}
    return calm(plan, *faults, recipe=recipe, limits=_limits(plan), **community, **changes)


def owner_of_twins_dies(plan: Scenario) -> Scenario:
    """The audits have settled steps whose reports the hosts still repeat to the next owner."""
    return _with_twins(plan, fault("orchestrator", "step", 6))


def links_of_twins_break(plan: Scenario) -> Scenario:
    return _with_twins(plan, breaks_us=tuple(range(SECOND_US, 12 * SECOND_US, 370_000)))
