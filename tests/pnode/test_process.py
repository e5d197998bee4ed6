"""The process for microbatches passes from one session to the next."""

import pytest

from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.data_parallel.group import MachineGroup
from dcnr.pnode.data_parallel.worker_process import ModelProcessManager
from dcnr.pnode.jobs import Ids
from dcnr.protocol.machine import Compute, Computed
from tests.pnode.test_group import OWN


@pytest.mark.parametrize(("session", "closed"), [("first", False), ("second", True)])
def test_no_microbatch_is_computed_with_the_model_of_another_session(session, closed):
    out = []
    processes = ModelProcessManager(1, MachineGroup(OWN), Ids(), out)
    microbatch = tasks.Microbatch(step=1, microbatch=0, columns=(), valid_targets=(1,))
    processes.submit(processes.begin("first", updates=False), microbatch, print)
    opening = tasks.Open(session=session, definition="", record="", step=0)
    processes.submit(processes.begin(session, updates=True), opening, print)
    assert [effect.what for effect in out] == [microbatch, tasks.Close() if closed else opening]
    if closed:
        processes.returned(Computed(task=out[-1].task, result=tasks.Closed()))
        assert out[2:] == [Compute(task=out[-1].task, worker=1, what=opening)]
