"""A portable session waits for a portable PNode, uses no other, and has the bits of a recomputation."""

from __future__ import annotations

from pathlib import Path

import pytest

import dcnr
from dcnr.runtime.supervisor import LocalNetwork
from dcnr.session.events import Finished, Placed, Waiting
from dcnr.verification.session import collect, recompute
from tests.compute.test_environment import portable_machine
from tests.e2e.test_exact import small_gpt, text_like_columns


@portable_machine
@pytest.mark.trial
def test_a_portable_session_uses_portable_pnodes_alone(tmp_path: Path) -> None:
    with LocalNetwork(tmp_path, 1) as local, dcnr.connect(local.address) as net:
        run = net.train(small_gpt(), text_like_columns(), steps=6, checkpoint_every=3, exact="portable")
        events = iter(run)
        waiting = next(event for event in events if isinstance(event, Waiting))
        assert "--portable" in waiting.reason
        local.portable = True
        portable = local.start_pnode()
        placed = [event for event in events if isinstance(event, Placed)]
        assert {peer for event in placed for peer in event.vnodes.values()} == {portable.peer}
        evidence = collect(net, run)
        assert evidence.portable
        verdict = recompute(local.address, evidence)
        assert verdict.equal, verdict.differences
        # Who does not ask for it may use any PNode.
        assert isinstance(list(net.train(small_gpt(), text_like_columns(), steps=1))[-1], Finished)
