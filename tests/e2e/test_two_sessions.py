"""Two sessions want PNodes that have room for one: the older one first, the other waits, says why, and goes on."""

from __future__ import annotations

from pathlib import Path

import pytest

import dcnr
from dcnr.protocol.session.events import Finished, Placed, Waiting
from dcnr.runtime.local.supervisor import LocalNetwork, OrchestratorSetup
from tests.e2e.following import ENDLESS, Following
from tests.e2e.processes import wait_for_nodes
from tests.e2e.test_exact import assert_equals_oracle, text_like_columns, train
from tests.waiting import until

pytestmark = pytest.mark.trial


SHORT = 2
ROOM = 5 << 20
"""On each of two PNodes: both hold one session (6.5 MiB) and not two."""


@pytest.mark.parametrize("orchestrators", [1, 2])
@pytest.mark.timeout(300)
def test_the_older_one_trains_and_the_other_waits_for_its_end(tmp_path: Path, orchestrators: int) -> None:
    columns = text_like_columns()
    with (
        LocalNetwork(
            tmp_path, 2, 1, memory_bytes=ROOM, orchestrator_setup=OrchestratorSetup(count=orchestrators)
        ) as local,
        dcnr.connect(local.orchestrators[0].address) as client,
        dcnr.connect(local.orchestrators[-1].address) as other,
    ):
        wait_for_nodes(other, 2)
        older = train(client, columns, ENDLESS)
        training = Following(older)
        training.until_step(1)
        # An orchestrator that has not heard of that yet would be refused by the PNodes, and not ask them again for half a minute.
        until(lambda: all(node.memory_free_bytes < ROOM for node in other.nodes()))
        younger = train(other, columns, SHORT)
        waiting = Following(younger)
        held_by = f"held by session {older.id}" if orchestrators == 1 else "held by sessions of other orchestrators"
        waiting.until(Waiting, lambda event: held_by in event.reason)
        training.until_further_step()
        assert younger.info().step == 0
        stored = training.suspend()
        waiting.until(Placed)
        waiting.until(Finished)
        assert_equals_oracle(older, columns, stored)
        assert_equals_oracle(younger, columns, SHORT)
