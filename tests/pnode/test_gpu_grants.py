"""When a PNode lets a serving process use its GPU, with the model and the memory that ``dcnr init`` proposes."""

from dataclasses import replace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.cli.planning.recommended import FOR_DOCUMENTS_CONFIG, unquantized
from dcnr.ids import Instance
from dcnr.model.graph import canonical_json
from dcnr.protocol import messages as m
from dcnr.protocol.machine import GrantGpu, MemoryOffered, Serve, Served
from tests.pnode.lab import Lab, tickets
from tests.pnode.test_servings import MODEL as TINY
from tests.pnode.test_servings import READY, states

MIB, GIB = 1 << 20, 1 << 30
MODEL = replace(
    TINY,
    definition=canonical_json(unquantized(FOR_DOCUMENTS_CONFIG).definition),
    precision="int8",
    context=65536,
    current=True,
    gpu=True,
    time_to_live_s=3600.0,
)
MAC = m.ServingGpu(name="Apple M4", memory_bytes=9 * GIB, unified=True, gflops=3000.0)
CARD = m.ServingGpu(name="RTX 3070", memory_bytes=6 * GIB, gflops=20000.0)


def serving(gpu, memory_bytes=5120 * MIB, model=MODEL, **options):
    lab = Lab(memory_bytes=memory_bytes, serving_gpu=gpu, **options).link()
    start(lab, model)
    return lab


def start(lab, model):
    lab.deliver(model)
    assert not [effect for effect in lab.out if isinstance(effect, GrantGpu) and effect.serving == model.serving]
    lab.do(replace(READY, serving=model.serving))


def granted(lab, serving="one"):
    return [effect.grant for effect in lab.take(GrantGpu) if effect.serving == serving][-1]


@pytest.mark.parametrize("gpu", [None, m.ServingGpu(failure="no library")])
def test_without_a_working_gpu_nothing_changes(gpu):
    lab = serving(gpu, model=replace(TINY, gpu=True))
    assert not lab.take(Serve)[0].gpu
    assert not lab.take(GrantGpu)


def test_on_unified_memory_the_cpu_serves_during_training_and_the_gpu_returns():
    lab = serving(MAC)
    grant = granted(lab)
    assert grant.exclusive
    assert 3500 * MIB < grant.size_bytes < 5120 * MIB - LIMITS.serving_overhead_bytes
    assert states(lab)["one"].reserved_bytes == states(serving(None))["one"].reserved_bytes
    lab.wait(5)
    assert not lab.take(GrantGpu)

    ticket = tickets()
    lab.deliver(ticket)
    assert (grant := granted(lab)).size_bytes == 0
    assert "training, a vote" in grant.reason
    lab.deliver(m.Withdraw(session=ticket.session, epoch=ticket.epoch, before=Instance(100)))
    lab.wait(LIMITS.gpu_return_s - 5)
    assert not any(effect.grant.size_bytes for effect in lab.take(GrantGpu))
    lab.wait(10)
    assert granted(lab).exclusive


def test_the_cpu_serves_while_a_candidate_is_loaded():
    lab = serving(MAC)
    start(lab, replace(MODEL, serving="two", current=False))
    assert granted(lab).size_bytes == 0
    lab.deliver(m.EndServing(serving="two"))
    lab.do(Served(serving="two", state="ended"))
    lab.wait(LIMITS.gpu_return_s + 2)
    assert granted(lab).exclusive


def test_with_more_memory_both_copies_fit_and_the_budget_shows_the_gpus():
    lab = serving(MAC, 9 * GIB)
    grant = granted(lab)
    assert not grant.exclusive
    budget = lab.heartbeat().budget
    assert budget[-1].name == "tiny, whenever it is on the GPU"
    assert budget[-1].least_bytes > grant.size_bytes > 0
    assert sum(grant.least_bytes + grant.cache_bytes for grant in budget) <= 9 * GIB
    lab.do(MemoryOffered(memory_bytes=6 * GIB))  # The volunteer lowers the limit.
    assert granted(lab).exclusive


def test_a_discrete_gpu_serves_during_training_and_divides_its_limit():
    lab = serving(CARD, 12 * GIB)
    first = granted(lab)
    assert 0 < first.size_bytes <= CARD.memory_bytes
    assert not first.exclusive
    lab.deliver(tickets())
    assert not lab.take(GrantGpu)
    start(lab, replace(MODEL, serving="two", current=False, states=()))
    assert "--gpu-memory leaves" in granted(lab, "two").reason


def test_only_an_orchestrators_permission_turns_the_gpu_on_and_a_wrong_response_turns_it_off():
    lab = serving(CARD, model=replace(MODEL, gpu=False))
    assert "no orchestrator is new enough" in granted(lab).reason
    lab.deliver(MODEL)
    assert granted(lab).size_bytes
    lab.do(replace(READY, gpu=m.GpuState(status="its logits differ", faulty=True)))
    start(lab, replace(TINY, serving="two", gpu=True))
    grant = granted(lab, "two")
    assert (grant.reason, grant.faulty) == ("its logits differ", True)
