"""With tight memory, all work that fits alone finishes, and bugs in the budget and the turns break that."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

import pytest

from dcnr.devtools.sim.violation import Violation
from dcnr.model import memory_budget
from dcnr.orchestrator.inference.auditor_set import AuditorSet
from dcnr.orchestrator.inference.claims import TrainingClaims
from dcnr.orchestrator.inference.turns import Turns
from tests.sim.test_split_liars import Edit, plant
from tests.sim.tight_memory.scenario import Run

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
            violation.add_note(f"python -m tests.sim.tight_memory {seed}..{seed} --trace")
            raise
    return counts


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(sorted({58, 100, 124, *(seed for seed, _, _ in PLANTED.values())}), id="few"),
        *(pytest.param(range(first, first + 50), marks=pytest.mark.trial(long=True)) for first in range(0, 200, 50)),
    ],
    ids=str,
)
def test_all_work_finishes_in_turns(seeds: Iterable[int]) -> None:
    assert run(seeds).keys() >= {"turn_over", "model_yielded", "ballots", "audits", "requests to a split"}


@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_in_the_division_of_memory_is_found(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    seed, invariant, edit = PLANTED[bug]
    plant([edit], monkeypatch)
    with pytest.raises(Violation, match=f"{invariant}: "):
        run([seed])
