"""A PNode notices that another one sends nothing but zeros, and says so."""

from __future__ import annotations

import json

import numpy as np
import pytest

import dcnr
from dcnr.community.trust.bounds import FIRST_STEPS
from tests.e2e.processes import Processes, wait_for_nodes
from tests.e2e.test_misbehaving import ROOM, found_community, processes, trusted_invite

__all__ = ["processes"]

pytestmark = pytest.mark.trial


@pytest.mark.timeout(200)
def test_zeros_of_a_liar_raise_suspicion(processes: Processes) -> None:
    address, _ = found_community(processes, "--test")
    joined = ("pnode", "--listen", "127.0.0.1:0", "--bootstrap", trusted_invite(address), "--memory", ROOM)
    honest = processes.start("honest", *joined)
    liar = processes.start("liar", *joined, "--misbehave", "zero")
    tokens = np.random.default_rng(0).integers(0, 64, size=(200, 17))
    data = {"tokens": tokens[:, :-1].astype(np.int64), "targets": tokens[:, 1:].astype(np.int64)}
    model = dcnr.templates.gpt(layers=2, dim=16, heads=2, vocab=64, context=16)
    with dcnr.connect(address) as client:
        wait_for_nodes(client, 2)
        run = client.train(model, data=data, steps=FIRST_STEPS + 2, batch_size=8, microbatches=2)
        assert [event.kind for event in run][-1] == "finished"
        found = [json.loads(event.data) for event in client.events() if event.kind == "suspected"]
    reasons = {(event["by"], event["peer"]): event["reason"] for event in found}
    assert reasons[honest.peer, liar.peer] == "nothing but zeros for 16 steps"
