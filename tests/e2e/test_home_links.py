"""``--links home`` on real processes, beside the last release. ``python -m tests.e2e.slow_uplinks`` measures its speed."""

import numpy as np
import pytest

import dcnr
from dcnr.errors import NoCapacity, NotInThisVersion
from dcnr.verification.session import collect, recompute
from tests.e2e.processes import Processes, wait_for_nodes

pytestmark = pytest.mark.trial
LAST_RELEASE = "f53f83f5"


@pytest.fixture
def start(tmp_path):
    processes = Processes(tmp_path)
    yield processes.start_role
    processes.end()


def train(net, **options):
    tokens = np.random.default_rng(0).integers(0, 64, size=(200, 17))
    model = dcnr.templates.gpt(layers=1, dim=32, heads=2, vocab=64, context=16)
    return net.train(model, {"tokens": tokens[:, :-1], "targets": tokens[:, 1:]}, links="home", **options)


def test_an_older_pnode_is_left_out_with_the_reason_and_the_session_verifies(start, tmp_path):
    address = start("orchestrator", "--store", str(tmp_path / "store")).address
    old, remarks = start("pnode", "--bootstrap", address, release=LAST_RELEASE), []
    with dcnr.connect(address) as net:
        wait_for_nodes(net, 1)
        with pytest.raises(NoCapacity, match=r"1 PNode is too old .*home-links.*, or train with --links fast"):
            train(net, steps=6)
        start("pnode", "--bootstrap", address)
        wait_for_nodes(net, 2)
        run = train(net, steps=100_000, checkpoint_every=3, told=remarks.append)
        next(event for event in run if event.kind == "checkpoint_committed")
        (left_out,) = (node for node in net.nodes() if node.descriptor.peer == old.peer)
        assert [state.state for state in left_out.contributions] == [
            "its version is too old for this session: upgrade DCNR"
        ]
        run.suspend()
        assert recompute(net.address, collect(net, run)).equal
    assert any("costs AdamW many more steps" in remark for remark in remarks)


def test_an_older_orchestrator_is_named(start, tmp_path):
    address = start("orchestrator", "--store", str(tmp_path / "store"), release=LAST_RELEASE).address
    with dcnr.connect(address) as net, pytest.raises(NotInThisVersion, match="orchestrator is too old for links home"):
        train(net, steps=6)
