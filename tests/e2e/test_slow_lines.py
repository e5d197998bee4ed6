"""Two PNodes, each behind a line of 1 Mbit/s that takes 50 ms each way."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

import dcnr
from dcnr.protocol.session.events import PNodeLost, RecoveryPhase, StepDone
from dcnr.runtime.local import switch
from dcnr.runtime.local.supervisor import FaultSetup, LocalNetwork
from tests.e2e.test_exact import assert_equals_oracle, text_like_columns

pytestmark = pytest.mark.trial


STEPS = 4


def test_training_over_slow_lines_gives_the_same_bits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(switch, "Switch", partial(switch.Switch, 125_000.0, 0.05))
    columns = text_like_columns()
    model = dcnr.templates.gpt(layers=2, dim=16, heads=2, vocab=64, context=16)
    # Neither PNode has room for all of it.
    with (
        LocalNetwork(tmp_path, 2, memory_bytes=720_000, fault_setup=FaultSetup(cuttable=True)) as network,
        dcnr.connect(network.address) as client,
    ):
        run = client.train(model, data=columns, steps=STEPS, batch_size=8, microbatches=2, seed=7)
        events = list(run)
        assert [event.step for event in events if isinstance(event, StepDone)] == list(range(1, STEPS + 1))
        assert not [event for event in events if isinstance(event, (PNodeLost, RecoveryPhase))]
        assert len({place.peer for place in run.info().placement}) == 2
        assert_equals_oracle(run, columns, STEPS, model)
