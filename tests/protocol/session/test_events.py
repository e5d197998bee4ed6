"""How events look in a notebook."""

from __future__ import annotations

from dataclasses import fields
from typing import Any

import pytest

from dcnr.protocol.session.events import KINDS, CheckpointCommitted, Placed, SessionEvent, StepDone

PEER = "0123456789abcdef" * 2


def test_a_representation_has_rounded_numbers_and_short_ids() -> None:
    step = StepDone(step=12, loss=2.314159265, learning_rate=0.003, grad_scale=1.0, tokens=4096)
    assert repr(step) == "StepDone(step=12, loss=2.3142, learning_rate=0.003, grad_scale=1, tokens=4096)"
    commit = CheckpointCommitted(step=20, manifest=PEER * 2, index=7, size_bytes=123)
    assert repr(commit) == "CheckpointCommitted(step=20, manifest='01234567', index=7, size_bytes=123)"
    vnodes = {f"block_{number}": PEER for number in range(26)}
    placed = Placed(index=2, base_step=0, window=4, vnodes=vnodes, why={"head": "half the work"}, numeric_class="")
    assert repr(placed) == "Placed(index=2, base_step=0, window=4, vnodes=<26 entries>, why={head: 'half the work'})"


@pytest.mark.parametrize("kind", KINDS.values(), ids=lambda kind: kind.__name__)
def test_every_event_is_short_and_complete_as_data(kind: type[SessionEvent]) -> None:
    examples: dict[str, Any] = {"str": PEER, "int": 7, "float": 1 / 3, "bool": True}
    many = {"tuple": (PEER,) * 99, "Mapping": dict.fromkeys(map(str, range(99)), PEER)}
    values = {
        entry.name: next(value for name, value in (examples | many).items() if str(entry.type).startswith(name))
        for entry in fields(kind)
    }
    event = kind(**values)
    assert len(repr(event)) < 130
    assert event.data() == values
    assert event == kind(**values)
