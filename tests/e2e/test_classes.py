"""A PNode of which no other has the same numeric class and room for its part is audited by one that rounds differently."""

from __future__ import annotations

import json
import re

import numpy as np
import pytest

import dcnr
from tests.compute.test_environment import portable_machine
from tests.e2e.processes import Processes, wait_for_nodes
from tests.e2e.test_misbehaving import ROOM, found_community, processes

__all__ = ["processes"]


@pytest.mark.trial
@portable_machine
@pytest.mark.timeout(300)
def test_an_auditor_with_other_kernels_finds_small_differences_alone(processes: Processes) -> None:
    address, invite = found_community(processes, "--test")
    joined = ("pnode", "--listen", "127.0.0.1:0", "--bootstrap", invite, "--memory", ROOM)
    for number in range(2):
        processes.start(f"portable-{number}", *joined, "--portable")
    other = processes.start("other", *joined)
    tokens = np.random.default_rng(0).integers(0, 64, size=(200, 17))
    data = {"tokens": tokens[:, :-1].astype(np.int64), "targets": tokens[:, 1:].astype(np.int64)}
    # Too large for one PNode, whatever their speeds: only what is sent can be compared.
    model = dcnr.templates.gpt(layers=2, dim=16, heads=2, vocab=64, context=16)
    with dcnr.connect(address) as client:
        wait_for_nodes(client, 3)
        run = client.train(
            model, data=data, steps=6, batch_size=8, microbatches=2, exact="portable", checkpoint_every=3
        )
        assert [event.kind for event in run][-1] == "finished"
        audits = [json.loads(event.data) for event in client.events() if event.kind == "audited"]
    consistent = [audit for audit in audits if audit["result"] == "consistent"]
    assert consistent, audits
    assert {tuple(audit["auditors"]) for audit in consistent} == {(other.peer,)}
    shares = [float(re.findall(r"is (\S+) times the tolerance", audit["reason"])[0]) for audit in consistent]
    assert 0 < max(shares) < 1
    assert not [audit for audit in audits if audit["result"] == "failed"]
