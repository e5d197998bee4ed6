"""What hosts find unusual about each other makes audits more frequent, and does nothing else."""

from __future__ import annotations

from typing import Any

import pytest

from dcnr.community.trust.ledger import SettledWork
from dcnr.ids import Instance, PeerId, SessionId
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Emit, Instant, Received
from dcnr.protocol.messages import Direction
from tests.orchestrator.test_charter import Community

EDGE = 1
"""From the first half of the network to the second one."""


def passed(peer: PeerId, interval: int) -> SettledWork:
    return SettledWork(
        peer=peer,
        session=SessionId("x" * 32),
        instance=Instance(2),
        first=interval,
        last=interval,
        flops=9,
        result="passed",
    )


class Suspicious(Community):
    """Both PNodes have passed so many audits that few others follow."""

    def __init__(self) -> None:
        super().__init__(steps=3000, compute_s=0.05)
        self.run_until("orchestrator tells: step_done step=3")
        machine: Any = self.orchestrator.machine
        self.ledger = machine._community.ledger
        self.ledger.settle([passed(peer, n) for n in range(1, 60) for peer in self.peers])
        self.run_till(lambda: self.rates() == [0.02, 0.02])

    @property
    def peers(self) -> list[PeerId]:
        return [process.peer for process in self.pnodes]

    def rates(self) -> list[float]:
        return [self.ledger.rate(peer, trusted=False) for peer in self.peers]

    def hear(self, process: Any, **changed: Any) -> list[dict[str, Any]]:
        """Data of the events that follow from what a PNode says."""
        machine: Any = self.orchestrator.machine
        values = {
            "session": self.session,
            "instance": self.checkers.state.instance,
            "step": 3,
            "edge": EDGE,
            "direction": Direction.FORWARD,
            "reason": "norm 9, expected 1 to 2",
        }
        message = m.Unusual(**(values | changed))
        event = Received(peer=process.peer, incarnation=process.incarnation, message=message)
        effects = machine.handle(Instant(self.world.local_s(self.orchestrator)), event)
        return [dict(e.data) for e in effects if isinstance(e, Emit) and e.kind == "suspected"]


@pytest.mark.trial
def test_both_ends_are_audited_more_often_once_in_an_interval() -> None:
    stage = Suspicious()
    sender, receiver = stage.pnodes
    (event,) = stage.hear(receiver)
    assert (event["peer"], event["by"], event["edge"]) == (sender.peer, receiver.peer, EDGE)
    assert event["reason"] == "norm 9, expected 1 to 2"
    assert stage.rates() == [1.0, 1.0]
    assert stage.hear(receiver) == []
    since = len(stage.lines)
    stage.run_till(lambda: any("Marked" in line for line in stage.lines[since:]))
    assert len(stage.hear(receiver)) == 1


def test_nobody_can_complain_about_what_it_has_not_received() -> None:
    stage = Suspicious()
    sender, receiver = stage.pnodes
    backward = {"direction": Direction.BACKWARD}
    for wrong in ({"instance": Instance(1)}, {"edge": 0}, {"edge": 99}, {"edge": -1}, backward):
        assert stage.hear(receiver, **wrong) == []
    assert stage.hear(sender) == []
    assert stage.rates() == [0.02, 0.02]
