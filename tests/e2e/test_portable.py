"""Sessions on PNodes with ``--portable``. The tests share the fork server of those."""

from __future__ import annotations

import json
import re
from pathlib import Path

import numpy as np
import pytest

import dcnr
from dcnr.cli.verification.session import collect, recompute
from dcnr.protocol.session.events import Finished, Placed, Waiting
from dcnr.runtime.local.supervisor import LocalNetwork, PNodeSetup
from tests.compute.training.test_environment import portable_machine
from tests.e2e.processes import Processes, wait_for_nodes
from tests.e2e.test_exact import small_gpt, text_like_columns
from tests.e2e.test_misbehaving import ROOM, found_community, processes, trusted_invite

__all__ = ["processes"]


@portable_machine
@pytest.mark.trial
def test_a_portable_session_uses_portable_pnodes_alone(tmp_path: Path) -> None:
    """A portable session waits for a portable PNode, uses no other, and has the bits of a recomputation."""
    with LocalNetwork(tmp_path, 1) as local, dcnr.connect(local.address) as net:
        run = net.train(small_gpt(), text_like_columns(), steps=6, checkpoint_every=3, exact="portable")
        events = iter(run)
        waiting = next(event for event in events if isinstance(event, Waiting))
        assert "--portable" in waiting.reason
        local.pnode_setup = PNodeSetup(portable=True)
        portable = local.start_pnode()
        placed = [event for event in events if isinstance(event, Placed)]
        assert {peer for event in placed for peer in event.vnodes.values()} == {portable.peer}
        evidence = collect(net, run)
        assert evidence.portable
        verdict = recompute(local.address, evidence)
        assert verdict.equal, verdict.differences
        # Who does not ask for it may use any PNode.
        assert isinstance(list(net.train(small_gpt(), text_like_columns(), steps=1))[-1], Finished)


@pytest.mark.trial
@portable_machine
@pytest.mark.timeout(300)
def test_an_auditor_with_other_kernels_finds_small_differences_alone(processes: Processes) -> None:
    """A PNode of which no other has the same numeric class and room for its part is audited by one that rounds differently."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(processes._spawner, "main", "dcnr.devtools.bench.audited")  # Trusted PNodes are rarely drawn.
        address, _ = found_community(processes, "--test")
    joined = ("pnode", "--listen", "127.0.0.1:0", "--bootstrap", trusted_invite(address), "--memory", ROOM)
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
