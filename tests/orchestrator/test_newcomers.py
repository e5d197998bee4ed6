"""PNodes that have not passed enough audits hold a limited share of a session."""

from dataclasses import replace
from typing import Any

import pytest

from dcnr.community.trust.ledger import LedgerEntry, SettledWork
from dcnr.ids import Instance, SessionId
from dcnr.model.recipe.dataset import public_key
from tests.orchestrator.test_charter import CHARTER, Community
from tests.scenarios.stage import dataset


def with_a_newcomer(percent: int) -> Community:
    """The first PNode is trusted. The second one is new."""
    stage = Community(replace(CHARTER, limits={"unvetted": percent}), steps=3, client_at_s=6.0, certified=1)
    stage.world.store.objects[public_key(dataset(0).id)] = b""
    stage.run_for(5.0)
    return stage


def newcomers_room(stage: Community) -> int:
    stage.run_until("log 1: Acquire")
    stage.run_for(0.1)
    machine: Any = stage.orchestrator.machine
    (owner,) = machine._sessions.owners.values()
    return next(pnode.memory_bytes for pnode in owner.placing.problem().candidates if not pnode.trusted)


@pytest.mark.parametrize("percent", [0, 50])
def test_newcomers_hold_no_more_than_the_charter_allows(percent: int) -> None:
    assert newcomers_room(with_a_newcomer(percent)) == newcomers_room(with_a_newcomer(100)) * percent // 100


def test_a_pnode_that_has_passed_enough_audits_is_no_newcomer() -> None:
    stage = with_a_newcomer(0)
    machine: Any = stage.orchestrator.machine
    ledger = machine._community.ledger
    works = tuple(
        SettledWork(
            peer=process.peer, session=SessionId("x"), instance=Instance(2), first=n, last=n, flops=1, result="passed"
        )
        for process in stage.pnodes
        for n in range(1, 1 + stage.limits.audits_first)
    )
    ledger.add(LedgerEntry(community=machine._effects.community.id, number=1, unix_s=0, works=works))
    assert newcomers_room(stage) > newcomers_room(with_a_newcomer(100))
