"""With tight memory, all work that fits alone finishes, and bugs in the budget and the turns break that."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterable
from dataclasses import replace

import pytest

from dcnr.cli.planning.recommended import FOR_COMMUNITIES, unquantized
from dcnr.devtools.sim.violation import Violation
from dcnr.model import memory_budget
from dcnr.model.lora import INT8, LoRA
from dcnr.orchestrator.audit.responses.auditor_set import AuditorSet
from dcnr.orchestrator.inference.claims import TrainingClaims
from dcnr.orchestrator.inference.turns import Turns
from tests.devtools.sim.test_split_liars import Edit, plant
from tests.devtools.sim.tight_memory.plan import LORA, Plan, draw_plan
from tests.devtools.sim.tight_memory.scenario import Run
from tests.week.sizes import LONGEST_EXAMPLE_TOKENS, PROPOSED, PROPOSED_MEMORY_MIB

pytestmark = pytest.mark.trial

PLANTED: dict[str, tuple[int, str, Edit]] = {
    "caches do not shrink": (
        85,
        "WithinLimit",
        (memory_budget._caches, " and sum(demand.held) <= unreserved_bytes", ""),
    ),
    "a requested model never yields": (107, "Finishes", (Turns._make_room, "is_over or ", "")),
    "a session yields without progress": (
        274,
        "Finishes",
        (Turns._interrupt, "max(turn.steps.setdefault(owner.id, owner.done_step()), base_step + 1)", "0"),
    ),
    "no promise": (107, "Finishes", (Turns.advance, "!= nodes.promised, promised", "!= nodes.promised, {}")),
    "an auditor gets no turn": (106, "Answers", (AuditorSet._yielding_bytes, "return size_bytes", "return 0")),
    "a session does not claim its auditor's memory": (
        77,
        "Finishes",
        (TrainingClaims._claim_training, " | auditors.needs(answer, larger)", ""),
    ),
}
"""For each bug, a seed that finds it, the invariant that breaks, and its edit of a function's source."""


def run(seeds: Iterable[int]) -> Counter[str]:
    counts = Counter[str]()
    for seed in seeds:
        try:
            counts += Run(seed).run()
        except Violation as violation:
            violation.add_note(f"python -m tests.devtools.sim.tight_memory {seed}..{seed} --trace")
            raise
    return counts


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(sorted({10, 58, 62, 83, 100, 124, 158, *(seed for seed, _, _ in PLANTED.values())}), id="few"),
        *(pytest.param(range(first, first + 50), marks=pytest.mark.trial(long=True)) for first in range(0, 200, 50)),
    ],
    ids=str,
)
@pytest.mark.timeout(600)  # 50 seeds take 70 s of a slow core, which they share with other trials.
def test_all_work_finishes_in_turns(seeds: Iterable[int]) -> None:
    counts = run(seeds)
    assert counts.keys() >= {"turn_over", "model_yielded", "ballots", "audits", "requests to a split"}


@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_in_the_division_of_memory_is_found(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    seed, invariant, edit = PLANTED[bug]
    plant([edit], monkeypatch)
    with pytest.raises(Violation, match=f"{invariant}: "):
        run([seed])


def test_a_session_yields_only_when_its_newest_checkpoint_is_audited(monkeypatch: pytest.MonkeyPatch) -> None:
    """In this plan, a pipeline with an untrusted stage takes turns with a model, and its audits lag behind its checkpoints."""
    plan = draw_plan(random.Random(13))
    assert Run(0, plan).run()["turn_over"]
    plant([(Turns._interrupt, "owner.audits.is_settling(ENDLESS)", "False")], monkeypatch)
    with pytest.raises(Violation, match="KeepsSteps: "):
        Run(0, plan).run()


def test_the_proposed_laptop_serves_audits_votes_and_trains_without_turns() -> None:
    """The volunteer's responses exceed the context that the laptop has beside training, so they need a streaming auditor."""
    adapter = LoRA(base_precision=INT8)
    plan = Plan(
        base=unquantized(FOR_COMMUNITIES[PROPOSED]),
        adapter=adapter,
        context=LONGEST_EXAMPLE_TOKENS,
        question_tokens=LONGEST_EXAMPLE_TOKENS + 500,
        replicas=2,
        memory_bytes=(PROPOSED_MEMORY_MIB << 20, 12 << 30),
        trusted=1,
        all_fits=True,
        same_base=True,
        asks_large=False,
        pause_s=20.0,
        ballots=1,
        promotes=False,
        recipes=(replace(LORA, lora=adapter, steps=2),),
        step_s=100.0,
        faults=0,
    )
    simulation = Run(0, plan)
    assert simulation.run().keys() >= {"audits", "ballots", "sessions"}
    assert any("auditor of" in line and "training of" in line for line in simulation.lines)
