"""A PNode queues no more batches for a signing stage than an honest pipeline has in flight."""

from types import SimpleNamespace

from dcnr.base.limits import LIMITS
from dcnr.ids import Incarnation
from dcnr.pnode.workers.serving.processes import ServingProcesses
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Serve
from dcnr.runtime.driver import frames
from tests.blocking_calls import no_blocking_call_on_the_loop  # noqa: F401
from tests.gguf_releases import order


def test_a_flood_of_batches_is_dropped_until_the_stage_has_sent_one():
    hosts = (m.Neighbour(peer=name, incarnation=Incarnation(boot=1, nonce=""), addresses=()) for name in "abc")
    model = order({}, "one", parts=tuple(m.ModelPart(host=host, vnodes=()) for host in hosts), pipeline=b"signs")
    servings, queued = ServingProcesses(None, LIMITS, None), []
    links = SimpleNamespace(send=lambda peer, message: None)
    servings.serve(Serve(model=model, peer="o", cache_bytes=0, part=1), None, links, lambda event: None).close()
    replica = servings._running["one"]
    replica.process = SimpleNamespace(replicas={0: replica}, send=lambda *frame: queued.append(frame))
    replica.report({})
    for expected in (6, 7):
        for _ in range(20):
            servings.pass_stage_data("a", m.PartData(serving="one", part=1, data=b""))
        assert len(queued) == expected
        replica.receive(frames.PART, 2, b"")
