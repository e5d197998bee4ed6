"""A liar that the only trusted PNode contradicts in training is distrusted, also by an orchestrator that has restarted since."""

from dataclasses import replace

import pytest

from dcnr.orchestrator.audit.pipeline.audits import Audits
from dcnr.orchestrator.community.ledger import StoredLedger
from tests.devtools.sim import occasions
from tests.devtools.sim.test_untrusted import events, finished

__all__ = ["events"]

pytestmark = pytest.mark.trial


@pytest.mark.parametrize("strategy", [occasions.calm, occasions.contributing], ids=["pipeline", "data-parallel"])
def test_the_session_does_not_use_the_liar_again_after_a_restart(events, strategy):
    def change(plan):
        restart = occasions.fault("orchestrator", "step", 8)
        plan = strategy(plan, restart, pnodes=2, community=True, trusted=1, scatter=True, liars=((0, "scaled"),))
        return replace(plan, recipe=replace(plan.recipe, steps=20, checkpoint_every=2, delay=0))

    assert not finished(change)["quarantined"]
    _, after_restart = (number for number, (kind, _) in enumerate(events) if kind == "distrusted")
    liar = events[after_restart][1]["peer"]
    assert not [data for kind, data in events[after_restart:] if kind == "audited" and data["peer"] == liar]
    assert {data["peer"] for kind, data in events if kind == "audit_undecided"} == {liar}


@pytest.mark.parametrize("ledger_delay_s", [0.0, 3.0])
def test_a_restart_between_the_verdict_and_the_rollback_does_not_keep_the_liar(events, monkeypatch, ledger_delay_s):
    settle, synchronize, owners = Audits._settle, StoredLedger._synchronize, []

    def settle_unless_first_owner(audits, *args):
        owners.append(audits)
        if audits is not owners[0]:
            settle(audits, *args)

    async def synchronize_late(ledger):
        await ledger._effects.pause(ledger_delay_s)
        await synchronize(ledger)

    monkeypatch.setattr(Audits, "_settle", settle_unless_first_owner)
    monkeypatch.setattr(StoredLedger, "_synchronize", synchronize_late)

    def change(plan):
        restart = occasions.fault("orchestrator", "step", 5, delay_us=5 * occasions.SECOND_US)
        plan = occasions.calm(plan, restart, pnodes=2, community=True, trusted=1, scatter=True, liars=((0, "scaled"),))
        return replace(plan, recipe=replace(plan.recipe, steps=20, checkpoint_every=4, delay=0))

    finished(change)
    kinds = [kind for kind, _ in events]
    assert kinds.count("distrusted") == 2
    assert "adopted" not in kinds
