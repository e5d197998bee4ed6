"""Training on an int8 base in a PNode's state machine: its memory beside evaluations and replicas, its loading, and failing kernels."""

from __future__ import annotations

import hashlib
import itertools
import json
from dataclasses import replace
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.membership.roster import Node, Roster
from dcnr.compute.formats.importing import read_definition
from dcnr.ids import SERVING, Epoch, Instance
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.int8_base import INT8_CLASS, NO_KERNELS
from dcnr.model.int8_memory import SECOND_WORKER_BYTES, packed_bytes
from dcnr.model.kv_cache_support import matrices_of
from dcnr.model.lora import LoRA, as_unmerged
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.shared_base import packed_digest
from dcnr.model.tensor_types import with_tensor_types
from dcnr.model.weight_formats import WEIGHT_FORMATS
from dcnr.orchestrator.inference.replica_placement import ReplicaNeeds
from dcnr.pnode import tasks
from dcnr.pnode.data_parallel.group import MachineGroup
from dcnr.pnode.data_parallel.worker_process import INT8_WORKER
from dcnr.protocol import messages as m
from dcnr.protocol.machine import (
    CachesResized,
    Compute,
    Computed,
    ComputeFailed,
    Download,
    Emit,
    Kept,
    Member,
    MemoryOffered,
    Obtain,
    Persist,
    Persisted,
    ResizeCaches,
    Serve,
    Served,
    StopServing,
    WorkerActive,
)
from tests.pnode.lab import ME, ORCHESTRATOR, SESSION, Lab
from tests.records import RECORD

GIB = 1 << 30
RECIPE = Recipe(steps=3, batch_size=8, microbatches=8, gradient_bits=8, lora=LoRA(base_precision="int8"))
FIELDS = "model_type num_hidden_layers hidden_size num_attention_heads num_key_value_heads head_dim intermediate_size vocab_size"
SHAPES = {
    "tiny": ("llama", 2, 64, 2, 2, 32, 128, 100),
    "SmolLM2-1.7B": ("llama", 24, 2048, 32, 32, 64, 8192, 49152),
    "Qwen3-4B": ("qwen3", 36, 2560, 32, 8, 128, 9728, 151936),
}


@cache
class Model:
    """The messages with which a PNode is asked to train, evaluate and serve a model on sequences of 1,024 tokens."""

    def __init__(self, name: str, tensor_type: str = "") -> None:
        config = dict(zip(FIELDS.split(), SHAPES[name], strict=True))
        with TemporaryDirectory() as folder:
            more = {"tie_word_embeddings": True, "max_position_embeddings": 8192}
            Path(folder, "config.json").write_text(json.dumps(config | more))
            written = analyse(read_definition(Path(folder), context=1024))
        if tensor_type:
            matrices = {v: itertools.chain(*matrices_of(info)) for v, info in written.vnodes.items() if info.parameters}
            types = {vnode: dict.fromkeys(names, tensor_type) for vnode, names in matrices.items()}
            written = analyse(with_tensor_types(written.definition, types))
        network = self.network = rewritten(written, (*TRAINING, *RECIPE.rewrites))
        record = replace(RECORD, network=written.id, recipe=RECIPE, rewrites=network.rewrites).to_bytes()
        definition = canonical_json(written.definition)
        refs = {
            vnode: m.StateRef(vnode=vnode, sha256=hashlib.sha256(vnode.encode()).hexdigest(), size_bytes=1, token="")
            for vnode, info in network.vnodes.items()
            if info.parameters
        }
        frozen = tuple(ref for vnode, ref in refs.items() if vnode in network.frozen)
        common = {"session": SESSION, "epoch": Epoch(1), "owner": ORCHESTRATOR, "instance": Instance(2)}
        common |= {"definition": definition, "record": record}
        self.stage = m.Tickets(
            **common,
            network=written.id,
            placement=tuple(m.Location(vnode=vnode, peer=ME) for vnode in network.vnodes),
            neighbours=(),
            window=1,
            base_step=0,
            states=tuple(ref if ref in frozen else replace(ref, sha256="") for ref in refs.values()),
            rows=1,
        )
        self.updater = replace(self.stage, contributed=True, numeric_class=INT8_CLASS)
        self.evaluation = replace(
            self.stage, session=f"{SERVING}1", serving=True, trained=SESSION, window=2, time_to_live_s=60.0
        )
        self.contributor = m.Contribute(**common, updates=False, token="", frozen=frozen, numeric_class=INT8_CLASS)
        self.base = m.ServeModel(
            serving="base",
            token="t",
            definition=definition,
            rewrites=("tied_head",),
            session=SESSION,
            states=frozen,
            precision="gguf" if tensor_type else "int8",
            time_to_live_s=600.0,
            context=8192,
        )
        rewrites = (*self.base.rewrites, RECIPE.lora.rewrite)
        self.adapter = replace(self.base, serving="adapter", states=tuple(refs.values()), rewrites=rewrites)


def refusal(lab, message):
    """Delivers a ticket or the order for a replica, and returns why it is refused."""
    lab.deliver(message)
    for _ in lab.take(Persist):
        lab.do(Persisted(key="fence.json"))
    if isinstance(message, m.ServeModel):
        return lab.heartbeat().servings[-1].reason
    answers = [answer.reason for answer in lab.sent(m.TicketAnswer)]
    return "".join(answers + [answer.refusal for answer in lab.sent(m.Contribution)])


@pytest.mark.trial
@pytest.mark.parametrize(
    ("name", "gib", "order"),
    [
        ("SmolLM2-1.7B", 4, "base updater evaluation"),
        ("SmolLM2-1.7B", 4, "updater base evaluation"),
        ("SmolLM2-1.7B", 4, "base contributor"),
        ("SmolLM2-1.7B", 6, "adapter updater evaluation"),
        ("Qwen3-4B", 7, "updater evaluation"),
    ],
)
def test_training_evaluation_and_serving_fit_a_laptop(name, gib, order):
    lab, model = Lab(memory_bytes=gib * GIB).link(), Model(name)
    assert [refusal(lab, getattr(model, work)) for work in order.split()] == [""] * len(order.split())
    assert lab.machine._memory.free_bytes() >= 0


def test_current_a_candidate_their_auditor_and_training_count_the_base_once():
    lab, model = Lab(memory_bytes=2 * GIB).link(), Model("tiny")
    candidate = replace(model.adapter, rewrites=as_unmerged(model.adapter.rewrites))
    auditor = replace(candidate, serving="audit-adapter", audits="adapter")
    assert not any(
        refusal(lab, work) for work in (model.updater, candidate, auditor, replace(model.base, current=True))
    )
    current, beside, training = lab.heartbeat().budget
    assert (current.priority, current.shared_bytes, training.shared_bytes) == (
        "current",
        0,
        packed_bytes(model.network),
    )
    end_training(lab)
    lab.do(Served(serving="base", state="ended"), Served(serving="adapter", state="ended"))
    (alone,) = lab.heartbeat().budget
    assert 0 < alone.least_bytes - beside.least_bytes < packed_bytes(model.network), "it needs a block of its own now"


def test_a_lowered_limit_shrinks_the_caches_before_the_pnode_has_to_rest():
    lab = Lab(memory_bytes=2 * GIB).link()
    assert not refusal(lab, Model("tiny").base)
    settle(lab)
    (replica,) = lab.heartbeat().budget
    lab.do(MemoryOffered(memory_bytes=replica.least_bytes))
    assert (lab.machine.activity().exceeded, settle(lab).parser_bytes) == ("", 0)


def test_an_adapter_release_has_a_packed_file_of_its_own():
    lab, model = Lab(memory_bytes=4 * GIB).link(), Model("SmolLM2-1.7B")
    assert not refusal(lab, model.adapter)
    assert not lab.heartbeat().packed, "orchestrators would take its file for the base's"
    assert "are free" in refusal(lab, model.updater)
    assert not lab.take(ResizeCaches), "a refused ticket leaves the replica alone"


def test_a_replica_stays_ready_with_a_smaller_cache_and_orchestrators_count_as_the_pnode_does():
    lab, model = Lab(memory_bytes=4 * GIB).link(), Model("SmolLM2-1.7B")
    assert not refusal(lab, model.base)
    lab.do(Served(serving="base", state="ready"))
    (before,) = lab.take(Serve)

    def offered(session, reserved):
        heartbeat = lab.heartbeat()
        capabilities = lab.machine._hosts.capabilities
        node = Node(descriptor=None, capabilities=capabilities, pulse=None, reserved=reserved, packed=heartbeat.packed)
        node.servings, node.foreign_bytes = heartbeat.servings, heartbeat.servings[0].reserved_bytes
        return Roster.__new__(Roster).free_bytes(node, session, model.network)

    room = offered(SESSION, {})
    assert not refusal(lab, model.updater)
    reserved = lab.heartbeat().progress[0].reserved_bytes
    assert reserved < room == offered(SESSION, {SESSION: reserved})
    assert offered(None, {SESSION: reserved}) == room - reserved + packed_bytes(model.network)
    (after,) = lab.take(ResizeCaches)
    assert after.cache_bytes < before.cache_bytes <= before.most_cache_bytes
    assert (lab.heartbeat().servings[0].state, lab.heartbeat().servings[0].context) == ("ready", after.context)
    assert after.context >= 1024
    assert not lab.take((StopServing, Serve))


def confirm(lab, resize):
    lab.do(CachesResized(serving=resize.serving, size_bytes=resize.cache_bytes + resize.parser_bytes))


@pytest.mark.parametrize("end", ["confirmed", "crashed"])
@pytest.mark.parametrize("work", ["stage", "updater", "evaluation", "contributor", "adapter"])
def test_work_begins_only_when_a_kv_cache_has_returned_its_memory(work, end):
    model, alone = Model("tiny"), Lab(memory_bytes=2 * GIB).link()
    order = replace(model.contributor, frozen=()) if work == "contributor" else getattr(model, work)
    assert not any(refusal(alone, each) for each in (model.base, order))
    lab = Lab(memory_bytes=sum(grant.least_bytes for grant in alone.heartbeat().budget) + (1 << 20)).link()
    assert not refusal(lab, model.base)
    before = settle(lab)

    def has_begun():
        others = [serve for serve in lab.take(Serve) if serve.model.serving != "base"]
        return bool(others or lab.sent(m.TicketAnswer) or lab.sent(m.Contribution))

    for _ in range(2):  # The orchestrator repeats its order.
        lab.deliver(order)
        lab.do(*(Persisted(key="fence.json") for _ in lab.take(Persist)))
    (resize,) = lab.take(ResizeCaches)
    confirm(lab, replace(resize, cache_bytes=before.cache_bytes, parser_bytes=before.parser_bytes))
    assert (has_begun(), lab.machine._memory.activation_bytes()) == (False, 0)
    if end == "confirmed":
        confirm(lab, resize)
    else:
        lab.do(Served(serving="base", state="failed", reason="killed"))
    assert has_begun()


def while_shrinking(seconds):
    """Returns a PNode whose evaluation has waited this long for the KV cache of its replica, and the order to shrink that."""
    model, alone = Model("tiny"), Lab(memory_bytes=2 * GIB).link()
    order = replace(model.evaluation, time_to_live_s=LIMITS.serving_ttl_s)
    assert not any(refusal(alone, each) for each in (model.base, order))
    lab = Lab(memory_bytes=sum(grant.least_bytes for grant in alone.heartbeat().budget) + (1 << 20)).link()
    assert not refusal(lab, model.base)
    settle(lab)
    lab.deliver(order)
    (resize,) = lab.take(ResizeCaches)
    for _ in range(int(seconds / 2)):
        lab.wait(2)
        lab.deliver(model.base)
    assert not lab.sent(m.TicketAnswer)
    return lab, resize


def test_an_evaluation_does_not_expire_while_it_waits_for_memory():
    lab, resize = while_shrinking(2 * LIMITS.serving_ttl_s)
    assert not lab.take(StopServing)
    confirm(lab, resize)
    assert [answer.reason for answer in lab.sent(m.TicketAnswer)] == [""]


def test_a_replica_that_does_not_shrink_is_ended_for_the_work_that_waits():
    lab, _ = while_shrinking(LIMITS.response_finish_s + 4)
    assert lab.take(StopServing) == [StopServing(serving="base", patience_s=0.0)]
    lab.do(Served(serving="base", state="ended"))
    assert [answer.reason for answer in lab.sent(m.TicketAnswer)] == [""]


def settle(lab):
    """Lets the replica of the base finish its start or resize. Returns the newest order with its sizes, if there is a new one."""
    orders = lab.take((Serve, ResizeCaches))
    lab.do(Served(serving="base", state="ready"))
    for order in orders:
        if isinstance(order, ResizeCaches):
            confirm(lab, order)
    assert not lab.take(StopServing)
    return next(reversed(orders), None)


def resize_within(lab, seconds, *orders):
    for _ in range(int(seconds)):
        lab.wait(1)
        for order in orders:
            lab.deliver(order)
    return settle(lab)


def end_training(lab):
    lab.machine._hosts.drop(lab.machine._hosts[SESSION])
    lab.work()


@pytest.mark.trial
@pytest.mark.parametrize("order", ["base updater", "updater base"])
@pytest.mark.parametrize("gib", [4.4, 5, 5.5, 6, 6.5, 7])
def test_a_full_kv_cache_training_and_evaluation_leave_room_for_the_pnode_itself(gib, order):
    lab, model = Lab(memory_bytes=int(gib * GIB)).link(), Model("SmolLM2-1.7B")
    assert not any(refusal(lab, getattr(model, work)) for work in order.split())
    settle(lab)
    assert not refusal(lab, model.evaluation)
    assert not lab.take(ResizeCaches), "the cache shrinks only once"
    assert lab.machine._memory.free_bytes() >= LIMITS.pnode_overhead_bytes + SECOND_WORKER_BYTES - (20 << 20)


@pytest.mark.trial
@pytest.mark.parametrize("gib", [4, 4.25, 4.5, 4.75, 5])
def test_a_contributor_leaves_room_for_the_pnode_itself_and_keeps_the_memory_of_the_kv_cache(gib):
    lab, model = Lab(memory_bytes=int(gib * GIB)).link(), Model("SmolLM2-1.7B")
    assert not any(refusal(lab, work) for work in (model.base, model.contributor))
    settle(lab)
    assert lab.machine._memory.free_bytes() >= LIMITS.pnode_overhead_bytes
    assert not resize_within(lab, LIMITS.kv_cache_restore_s + 5, model.base, model.contributor)


@pytest.mark.trial
@pytest.mark.parametrize("order", ["base updater", "updater base"])
def test_a_replica_gets_its_kv_cache_back_after_training(order):
    lab, alone = (Lab(memory_bytes=4 * GIB).link() for _ in range(2))
    model, delay_s = Model("SmolLM2-1.7B"), LIMITS.kv_cache_restore_s
    assert not any(refusal(lab, getattr(model, work)) for work in order.split())
    assert not refusal(alone, model.base)
    full = settle(alone)
    assert settle(lab).cache_bytes < full.cache_bytes
    assert not resize_within(lab, delay_s + 5, model.base)
    end_training(lab)
    assert not resize_within(lab, delay_s - 5, model.base)
    lab.do(Served(serving="base", state="ready", open=1))
    restored = resize_within(lab, 10, model.base)
    assert (restored.cache_bytes, restored.context) == (full.cache_bytes, full.context)
    assert not resize_within(lab, delay_s + 5, model.base)


@pytest.mark.trial
def test_a_replica_waits_for_its_kv_cache_while_another_has_the_memory():
    lab, model = Lab(memory_bytes=int(5.25 * GIB)).link(), Model("SmolLM2-1.7B")
    assert not any(refusal(lab, work) for work in (model.base, model.updater))
    settle(lab)
    end_training(lab)
    assert not refusal(lab, model.adapter)
    small = settle(lab)
    assert lab.take(Serve)
    assert not resize_within(lab, LIMITS.kv_cache_restore_s + 5, model.base, model.adapter)
    lab.do(Served(serving="adapter", state="ended"))
    assert resize_within(lab, 1, model.base).cache_bytes > small.cache_bytes


@pytest.mark.parametrize(("first", "shares"), [("base", False), ("updater", True)])
def test_a_new_replica_counts_on_the_packed_file_of_training_but_not_on_that_of_another_version(first, shares):
    lab, model = Lab(memory_bytes=4 * GIB).link(), Model("SmolLM2-1.7B")
    assert not refusal(lab, getattr(model, first))
    heartbeat = lab.heartbeat()
    node = SimpleNamespace(servings=heartbeat.servings, packed=heartbeat.packed)
    spare_bytes = sum(state.spare_bytes for state in node.servings)
    need = ReplicaNeeds(
        serving="another",
        model="",
        size_bytes=0,
        flops=0,
        format=WEIGHT_FORMATS["int8"],
        node_types=frozenset(),
        memory=None,
        base="base",
        packed=packed_digest([state.sha256 for state in model.base.states]),
        network=model.network.id,
    )
    nodes = SimpleNamespace(free_bytes=lambda node, session: 0, transient_bytes=lambda node: 0)
    full = SimpleNamespace(nodes=nodes, may_preempt=lambda replica: False)
    assert need.free_on(node, full) == spare_bytes + shares * packed_bytes(model.network)
    assert replace(need, packed="other weights").free_on(node, full) == spare_bytes


def downloaded(lab):
    """Completes the downloads into the weight cache."""
    assert not lab.take(Download), "no frozen object is read into memory"
    for each in lab.take(Obtain):
        assert each.cached
        lab.do(Kept(id=each.id, sha256=each.sha256, size_bytes=1, path=f"cache/{each.sha256}"))


def test_a_stage_maps_its_base_and_a_later_replica_takes_back_the_memory_for_activations():
    lab, model = Lab(memory_bytes=2 * GIB).link(), Model("tiny")
    lab.accept(replace(model.stage, window=2))

    def forward(microbatch):
        (cost,) = model.network.definition.costs
        rows = m.RowsRef(dataset="d", split="train", context=0, rows=(0,), columns=("tokens",), token="")
        lab.deliver(
            m.OpenMicrobatch(
                **{name: getattr(model.stage, name) for name in ("session", "epoch", "instance")},
                step=1,
                microbatch=microbatch,
                rows=(replace(rows, columns=("tokens", cost.target)),),
                valid_targets=(m.CostTargets(vnode=cost.node_id, count=8),),
            )
        )
        downloaded(lab)
        return lab.work(columns=2)

    done = forward(0)
    loads = {task.vnode: task for task in done if isinstance(task, tasks.Load) and task.files}
    assert loads.keys() == model.network.frozen
    assert {load.files for load in loads.values()} == {next(iter(loads.values())).files}
    assert dict(next(iter(loads.values())).files) == {ref.vnode: f"cache/{ref.sha256}" for ref in model.base.states}
    free = lab.heartbeat().memory_free_bytes
    (first,) = (task for task in done if isinstance(task, tasks.Forward))
    headroom = free - 2 * first.spare_bytes
    assert 0 < headroom - LIMITS.pnode_overhead_bytes - SECOND_WORKER_BYTES < 10 << 20, (
        "two microbatches share the rest"
    )
    assert not refusal(lab, model.base)
    (second,) = (task for task in forward(1) if isinstance(task, tasks.Forward))
    assert second.spare_bytes == pytest.approx((lab.heartbeat().memory_free_bytes - headroom) / 2, abs=1)
    assert second.spare_bytes < first.spare_bytes


def test_packing_is_no_hang_although_other_loads_took_no_time():
    lab, model = Lab().link(), Model("tiny")
    lab.accept(model.stage)
    lab.machine._hosts[SESSION].loading.begin()
    lab.wait(1)
    lab.work()
    downloaded(lab)
    for _ in range(90):
        lab.wait(1)
        lab.do(WorkerActive())
    assert lab.heartbeat().progress[0].task_age_s < LIMITS.task_age_floor_s


def test_after_a_failed_known_answer_the_pnode_says_so_and_refuses_such_sessions():
    lab, model = Lab().link(), Model("tiny")
    lab.accept(model.updater)
    downloaded(lab)
    (opening,) = lab.take(Compute)
    assert opening.worker == INT8_WORKER
    lab.do(ComputeFailed(task=opening.task, reason=f"{NO_KERNELS}: another digest", reason_code="no_kernels"))
    assert [event.kind for event in lab.take(Emit)] == ["joined", "int8_withdrawn"]
    lab.do(Computed(task=lab.take(Compute)[0].task, result=None))
    assert NO_KERNELS in refusal(lab, replace(model.updater, instance=Instance(3)))


def test_a_group_uses_the_machines_that_compute_the_session_s_bits():
    own = m.Capabilities(
        cores=4, memory_bytes=GIB, architecture="", numeric_class="", class_facts=(), gflops=1.0, threads=4
    )
    group, machine = MachineGroup(own), Member(address="", memory_bytes=2 * GIB, threads=4, gflops=1.0)
    group.members = replace(machine, address="arm", same_class=False), replace(machine, address="old", int8_base=False)
    network = Model("SmolLM2-1.7B").network
    cut = group.cut(network, RECIPE, 2 * GIB, updates=False)
    assert ([share.address for share in cut.shares], [share.threads for share in cut.shares]) == (["", "arm"], [4, 4])
    assert 1 <= cut.window <= 3
    cut = group.cut(replace(Model("tiny").network, int8_base=False), RECIPE, GIB, updates=False)
    assert "arm" not in [share.address for share in cut.shares]


def test_a_group_divides_an_int8_base_by_the_speeds_of_the_native_kernels():
    own = m.Capabilities(
        cores=4, memory_bytes=GIB, architecture="", numeric_class="", class_facts=(), gflops=4.0, threads=4
    )
    group, network = MachineGroup(own), Model("SmolLM2-1.7B").network
    group.members = (Member(address="torch", memory_bytes=8 * GIB, threads=4, gflops=1.0, kernel_gflops=4.0),)
    leader, member = (len(share.vnodes) for share in group.cut(network, RECIPE, 8 * GIB, updates=False).shares)
    assert member == pytest.approx(leader, rel=0.3)
