"""``--links home`` on real processes, beside the oldest supported version. ``python -m tests.e2e.slow_uplinks`` measures its speed."""

import numpy as np
import pytest

import dcnr
from dcnr.cli.verification.session import collect, recompute
from tests.e2e.processes import Processes, wait_for_nodes
from tests.waiting import until

pytestmark = pytest.mark.trial


@pytest.fixture
def start(tmp_path):
    processes = Processes(tmp_path)
    yield processes.start_role
    processes.end()


def train(net, **options):
    tokens = np.random.default_rng(0).integers(0, 64, size=(200, 17))
    model = dcnr.templates.gpt(layers=1, dim=32, heads=2, vocab=64, context=16)
    return net.train(model, {"tokens": tokens[:, :-1], "targets": tokens[:, 1:]}, links="home", **options)


def test_a_session_with_an_old_pnode_verifies(start, tmp_path):
    address, remarks = start("orchestrator", "--store", str(tmp_path / "store")).address, []
    for old in (True, False):
        start("pnode", "--bootstrap", address, old=old)
    with dcnr.connect(address) as net:
        wait_for_nodes(net, 2)
        run = train(net, steps=100_000, checkpoint_every=3, told=remarks.append)
        next(event for event in run if event.kind == "checkpoint_committed")
        until(lambda: all(node.computed_flops for node in net.nodes()))
        run.suspend()
        assert recompute(net.address, collect(net, run)).equal
    assert any("costs AdamW many more steps" in remark for remark in remarks)
