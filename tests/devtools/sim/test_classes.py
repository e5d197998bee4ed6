"""Communities in which every PNode has a numeric class of its own, so that each is audited by PNodes that round differently."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import replace

import pytest

from dcnr.devtools.sim import run_seed
from dcnr.devtools.sim.scenario import Scenario
from dcnr.ids import PeerId
from dcnr.orchestrator.audit.auditors import Auditors

pytestmark = pytest.mark.trial


def unequal(*liars: tuple[int, str]) -> Callable[[Scenario], Scenario]:
    """Seven PNodes with room for twice their share."""
    return lambda plan: replace(
        plan,
        community=True,
        second=None,
        pnodes=7,
        classes=7,
        speeds=(*plan.speeds, *(1.0,) * 7),
        memory_share=2.0,
        scatter=False,
        liars=liars,
    )


@pytest.fixture
def results(results: Counter[str], monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """All intervals are audited, by operators whom everybody trusts."""

    def trusted(auditors: Auditors, peer: PeerId) -> bool:
        return True

    monkeypatch.setattr(Auditors, "is_trusted", trusted)
    monkeypatch.setattr(Auditors, "rate", lambda auditors, peer: 1.0)
    return results


def test_honest_pnodes_are_consistent_and_never_accused(results: Counter[str]) -> None:
    assert [run_seed(seed, change=unequal()).violation for seed in (0, 3, 4)] == [""] * 3
    assert results["consistent"] > 3
    assert not results.keys() & {"passed", "failed"}


def test_a_liar_is_found_by_auditors_of_other_classes(results: Counter[str]) -> None:
    found = run_seed(38, change=unequal((0, "scaled")))
    assert (found.violation, found.stats["ended"]) == ("", "finished")
    assert results["failed"] == 1
    assert found.stats["rollbacks"] > 0
