"""Placement and routing with a GPU: it gets the members' questions, unless they must be exact or its PNode is untrusted."""

import math
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dcnr.client.inference import Answers
from dcnr.community.trust.readers import PUBLIC_DATA
from dcnr.compute.completions.request import CompletionParams
from dcnr.orchestrator.inference.replica_placement import _gpu_speedup
from dcnr.protocol import messages as m
from tests.client.test_inference import PROMPT, QUICK, Network, replica
from tests.orchestrator.test_replicas import LIMITS, Bench
from tests.runtime.transport.community import community

CARD = m.ServingGpu(name="RTX 3070", memory_bytes=6 << 30, gflops=20000.0)
SERVING = m.GpuState(serving_class="gpu123", tokens_per_s=70.0, prefill_per_s=2400.0, speedup=9.0)


def test_a_trusted_gpu_is_tried_beside_a_faster_cpu_and_kept_by_its_measured_speed():
    bench = Bench(community=community())
    desktop = bench.join("desktop", 20.0, operator="o")
    bench.follow()
    bench.report(desktop, tokens_per_s=10.0)
    gamer = bench.join("gamer", 10.0, operator="o", serving_gpu=CARD, memory_bytes=300 << 20)
    bench.wait(LIMITS.rebalance_every_s)
    assert [message.gpu for peer in (desktop, gamer) for message in bench.asked[peer].values()] == [False, True]
    bench.report(gamer, tokens_per_s=5.0, gpu=SERVING)
    assert {told.peer: told.gpu for told in bench.told[1].replicas} == {desktop: None, gamer: SERVING}
    bench.join("server", 60.0, operator="o")
    bench.wait(2 * LIMITS.rebalance_every_s)
    assert bench.serving() == [desktop, gamer], "three times the desktop's speed is slower than the GPU"
    bench.report(gamer, tokens_per_s=5.0, gpu=m.GpuState(status="it has crashed", speedup=1.0))
    bench.wait(LIMITS.rebalance_every_s)
    assert "server" in bench.serving()


@pytest.mark.parametrize("faulty", [False, True])
def test_a_gpus_failure_expires_unless_its_logits_were_wrong(faulty):
    bench = Bench(community=community())
    gamer = bench.join("gamer", 10.0, operator="o", serving_gpu=CARD)
    bench.follow()
    bench.report(gamer, tokens_per_s=5.0, gpu=m.GpuState(speedup=1.0, faulty=faulty))
    node = bench.effects.nodes[gamer]
    (model,) = node.gpu_speedups
    need = SimpleNamespace(model=model, serving="it", size_bytes=1)
    node.servings = ()
    assert _gpu_speedup(need, node, bench.effects) == 1
    later = SimpleNamespace(now=bench.effects.now + LIMITS.gpu_retry_most_s)
    assert (_gpu_speedup(need, node, later) == 1) == faulty


def test_a_gpu_that_has_the_only_copy_of_one_model_promises_nothing_for_another():
    bench = Bench(community=community())
    mac = bench.join("mac", 10.0, operator="o", serving_gpu=replace(CARD, unified=True))
    bench.follow()
    other = SimpleNamespace(model="another", serving="other", size_bytes=1)
    bench.effects.nodes[mac].gpu_speedups["another"] = 3.0, math.inf
    for exclusive in (False, True):
        bench.report(mac, gpu=replace(SERVING, exclusive=exclusive))
        assert (_gpu_speedup(other, bench.effects.nodes[mac], bench.effects) == 1) == exclusive


def test_an_untrusted_pnode_gets_no_permission_and_its_claims_reach_no_client():
    bench = Bench(community=community())
    stranger = bench.join("stranger", serving_gpu=CARD)
    bench.follow(privacies=(PUBLIC_DATA,))
    bench.report(stranger, gpu=SERVING)
    assert [message.gpu for message in bench.asked[stranger].values()] == [False]
    assert [told.gpu for told in bench.told[1].replicas] == [None]


async def asked(network, batch_job=0, **changes):
    """Returns the PNode that gets a request, and whether that allows a GPU."""
    params = CompletionParams(**{"prompt": PROMPT, "max_tokens": 4, "sampling": m.Sampling(), "seed": None} | changes)
    async with network.client(QUICK) as client, Answers(client, "it", replicas=batch_job) as answers:
        async for _ in answers.generate(params):
            pass
    name, ask = network.questions[-1]
    return name, ask.gpu


@pytest.mark.parametrize(
    "exact",
    [{"seed": 0}, {"exact": True}, {"prompt_logprobs": True}, {"batch_job": 1}],
    ids=str,
)
async def test_only_requests_that_need_not_be_exact_go_by_the_gpus_speed(exact):
    network = Network(replica("desktop", tokens_per_s=20.0), replica("gamer", gpu=SERVING))
    assert await asked(network) == ("gamer", True)
    assert await asked(network, **exact) == ("desktop", False)
    assert await asked(Network(replica("gamer", gpu=SERVING)), **exact) == ("gamer", False)


async def test_an_exact_request_spares_a_gpu_that_it_would_stop_and_an_answer_follows_its_gate():
    mac = replica("mac", tokens_per_s=20.0, gpu=replace(SERVING, exclusive=True))
    network = Network(mac, replica("laptop"))
    assert await asked(network, seed=1) == ("laptop", False)
    assert await asked(network, follows="laptop") == ("laptop", False)
    assert await asked(network, follows="lost") == ("mac", True)
