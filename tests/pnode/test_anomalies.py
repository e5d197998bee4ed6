"""A PNode of a community watches what it receives, also from whoever takes the place of another one."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.community.trust.bounds import FIRST_STEPS, UNUSUAL_STEPS
from dcnr.ids import Epoch
from dcnr.protocol import messages as m
from dcnr.protocol.messages import Direction
from tests.pnode.lab import EDGE, SESSION, Lab, tickets

KEPT = FIRST_STEPS + 2


def member(receipts: bool = True) -> Lab:
    """A PNode that has trained up to a kept state."""
    lab = Lab(signs=True).link()
    lab.accept(replace(tickets(steps=100), receipts=receipts))
    for step in range(1, KEPT + 1):
        if step == KEPT:
            lab.deliver(m.SnapshotAt(session=SESSION, epoch=Epoch(1), step=KEPT, token="t"))
        lab.train(step)
    return lab


@pytest.mark.parametrize(
    "returned", [0, 1, 2], ids=["at once", "after a return to the kept state", "after two of them"]
)
def test_every_change_is_reported(returned: int) -> None:
    lab = member()
    for instance in range(2, 2 + returned):
        lab.norm = 100.0
        lab.train(KEPT + 1, instance)  # Its results do not count any more.
        lab.accept(replace(tickets(steps=100, instance=instance + 1, base_step=KEPT), receipts=True))
    lab.norm = 2.0
    for step in range(KEPT + 1, KEPT + UNUSUAL_STEPS):
        lab.train(step, instance=2 + returned)
    assert lab.sent(m.Unusual) == []
    lab.train(KEPT + UNUSUAL_STEPS, instance=2 + returned)
    (message,) = lab.sent(m.Unusual)
    assert (message.instance, message.step) == (2 + returned, KEPT + UNUSUAL_STEPS)
    assert (message.edge, message.direction) == (EDGE, Direction.FORWARD)
    assert message.reason == "norm 2, expected 0.98 to 1.03"


def test_a_return_to_another_step_begins_with_new_bounds() -> None:
    lab = member()
    lab.accept(replace(tickets(steps=100, instance=3, base_step=KEPT - 1), receipts=True))
    lab.norm = 2.0
    for step in range(KEPT, KEPT + 2 * UNUSUAL_STEPS):
        lab.train(step, instance=3)
    assert lab.sent(m.Unusual) == []


def test_without_receipts_nothing_is_measured() -> None:
    lab = member(receipts=False)
    lab.norm = 2.0
    for step in range(KEPT + 1, KEPT + 2 * UNUSUAL_STEPS):
        lab.train(step)
    assert lab.sent(m.Unusual) == []
