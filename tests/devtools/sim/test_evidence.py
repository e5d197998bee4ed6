"""The evidence against simulated PNodes that lie, collected while the store, the links and the PNodes fail."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from dcnr.community.trust.evidence import PREFIX, VerifiedEvidence, exhibit_key, open_sealed
from dcnr.devtools.sim import run_seed
from dcnr.devtools.sim.community import verify
from dcnr.devtools.sim.scenario import Scenario
from dcnr.devtools.sim.store import Store
from dcnr.orchestrator.audit.auditors import Auditors
from tests.devtools.sim.test_twins import twice

pytestmark = pytest.mark.trial


def audited(plan: Scenario) -> Scenario:
    """Five PNodes of one class with room for everything, so that somebody can audit, and take the place of the liar."""
    speeds = (*plan.speeds, *(1.0,) * 5)
    return replace(plan, community=True, pnodes=5, speeds=speeds, classes=1, memory_share=0.0)


@pytest.fixture
def stores(monkeypatch: pytest.MonkeyPatch) -> list[Store]:
    """Those of the simulated worlds."""
    found: list[Store] = []
    make = Store.__init__

    def made(store: Store, *given: Any, **named: Any) -> None:
        make(store, *given, **named)
        found.append(store)

    monkeypatch.setattr(Store, "__init__", made)
    monkeypatch.setattr(Auditors, "is_trusted", lambda self, peer: True)
    monkeypatch.setattr(Auditors, "rate", lambda self, peer: 1.0)
    return found


def evidence(store: Store) -> list[VerifiedEvidence]:
    """Everything that is complete. Raises if a signature is wrong."""
    found = []
    for key, data in store.objects.items():
        if key.startswith(PREFIX) and key.endswith(".json"):
            opened = open_sealed(data, verify)
            if not opened.evidence.stored:
                assert opened.evidence.objects, "the auditor has stored what had entered the step"
            assert all(exhibit_key(opened.id, sha256) in store.objects for sha256 in opened.evidence.objects)
            found.append(opened)
    assert not [key for key in store.objects if key.startswith("sessions/audit-")]
    return found


@pytest.mark.parametrize(
    ("change", "kind", "liar"), [(audited, "scaled", 0), (audited, "corrupt", 0), (twice, "frozen", 2)]
)
def test_whoever_lies_leaves_complete_evidence(
    stores: list[Store], change: Callable[[Scenario], Scenario], kind: str, liar: int
) -> None:
    """One seed after the other, until there is some."""
    found = 0
    for seed in range(4, 14):
        outcome = run_seed(seed, change=lambda plan: replace(change(plan), liars=((liar, kind),)))
        assert outcome.violation == ""
        accused = {opened.evidence.claim.peer for opened in evidence(stores[-1])}
        assert len(accused) <= 1, f"seed {seed} has one liar"
        found += len(accused)
        if found:
            break
    assert found > 0


def test_an_honest_network_has_no_evidence(stores: list[Store]) -> None:
    for seed in range(2):
        assert run_seed(seed, change=audited).violation == ""
        assert evidence(stores[-1]) == []
