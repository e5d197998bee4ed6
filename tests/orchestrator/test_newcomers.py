"""PNodes that have not passed enough audits hold a limited share of a session."""

from dataclasses import replace
from typing import Any

import pytest

from dcnr.ids import Instance, SessionId
from dcnr.trust.ledger import LedgerEntry, SettledWork
from tests.orchestrator.test_charter import Community
from tests.transport.community import CHARTER


@pytest.mark.parametrize(("percent", "starts"), [(0, False), (400, True)])
def test_newcomers_hold_no_more_than_the_charter_allows(percent: int, starts: bool) -> None:
    stage = Community(replace(CHARTER, limits={"unvetted": percent}), steps=3)
    stage.run_for(8.0)
    assert any("step_done" in line for line in stage.lines) == starts


def test_a_pnode_that_has_passed_enough_audits_is_no_newcomer() -> None:
    stage = Community(replace(CHARTER, limits={"unvetted": 0}), steps=3)
    stage.run_for(5.0)
    machine: Any = stage.orchestrator.machine
    ledger = machine._ledger
    works = tuple(
        SettledWork(
            peer=process.peer, session=SessionId("x"), instance=Instance(2), first=n, last=n, flops=1, result="passed"
        )
        for process in stage.pnodes
        for n in range(1, 1 + stage.limits.audits_first)
    )
    ledger.add(LedgerEntry(community=machine._effects.community.id, number=1, unix_s=0, works=works))
    machine._sessions.place_if_waiting()
    stage.run_for(8.0)
    assert any("step_done" in line for line in stage.lines)
