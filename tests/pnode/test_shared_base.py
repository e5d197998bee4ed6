"""The memory of replicas that share a GGUF base, in a PNode's state machine."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dcnr.base.limits import LIMITS
from dcnr.model.inference_memory import memory
from dcnr.model.lora import LoRA
from dcnr.model.memory_budget import Demand, Priority
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.shared_base import adapter_bytes
from dcnr.protocol import messages as m
from dcnr.protocol.machine import CachesResized, Permit, ResizeCaches, Serve, Served, StopServing
from tests.gguf_releases import BASE, WRITTEN, order
from tests.pnode.lab import Lab
from tests.pnode.test_int8_base import GIB, Model, refusal
from tests.pnode.test_servings import ACTIONS, Processes, states

ORDERS = {name: order({}, name, lora) for name, lora in (("base", None), ("a", LoRA(8)), ("b", LoRA(64, targets="q")))}
BYTES = {name: adapter_bytes(rewritten(WRITTEN, message.rewrites)) for name, message in ORDERS.items()}
MEMORY = int(3.5 * GIB)
"""Too little for two copies of SmolLM2-1.7B in Q4_K beside training."""
NEEDS = memory(rewritten(WRITTEN, SERVING), "gguf", LIMITS)


def used(lab):
    reported = sum(state.reserved_bytes for state in states(lab).values())
    assert reported == lab.machine._memory.limit_bytes - lab.machine._memory.free_bytes()
    return reported


def test_a_base_is_reserved_once_for_as_long_as_any_of_its_replicas_runs():
    lab = Lab(memory_bytes=400 << 20).link()
    lab.deliver(ORDERS["a"])
    process_bytes = used(lab) - BYTES["a"]
    lab.deliver(ORDERS["base"])
    lab.deliver(ORDERS["b"])
    assert BYTES["b"] == 4 * 2 * 64 * (64 + 64)
    assert used(lab) == process_bytes + BYTES["a"] + BYTES["b"]
    ((base, _, _),) = {(serve.base, serve.cache_bytes, serve.context) for serve in lab.take(Serve)}
    assert {state.base for state in states(lab).values()} == {base} != {""}
    assert {permit.serving: permit.tokens for permit in lab.take(Permit)} == {name: (f"for {name}",) for name in ORDERS}
    # The same objects in other places are another base.
    one, other, *_ = (vnode for vnode in BASE if "norm" in vnode)
    swapped = BASE | {one: BASE[other], other: BASE[one]}
    assert "are free" in refusal(lab, order({}, "other", base=swapped))
    for name, left in (("a", process_bytes + BYTES["b"]), ("base", process_bytes + BYTES["b"]), ("b", 0)):
        lab.deliver(m.EndServing(serving=name))
        assert [stop.serving for stop in lab.take(StopServing)] == [name]
        lab.do(Served(serving=name, state="ended"))
        assert used(lab) == left


def test_an_adapter_takes_its_memory_from_the_kv_cache_only_if_none_is_free():
    lab = Lab(memory_bytes=NEEDS.fixed + NEEDS.least + BYTES["b"] + 1000).link()
    lab.deliver(ORDERS["base"])
    (before,) = lab.take(Serve)
    assert not refusal(lab, ORDERS["b"])
    (resize,), (joining,) = lab.take(ResizeCaches), lab.take(Serve)
    assert resize.cache_bytes == joining.cache_bytes < before.cache_bytes
    assert used(lab) <= lab.machine._memory.limit_bytes
    assert "are free" in refusal(lab, ORDERS["a"])
    assert not lab.take((StopServing, ResizeCaches))


@pytest.mark.trial
@pytest.mark.parametrize("works", ["adapter updater evaluation base", "updater adapter base evaluation"])
def test_training_shares_the_packed_file_of_an_adapter_release(works):
    lab, model = Lab(memory_bytes=MEMORY).link(), Model("SmolLM2-1.7B", "Q4_K")
    assert [refusal(lab, getattr(model, work)) for work in works.split()] == [""] * 4
    assert lab.machine._memory.free_bytes() >= 0
    (packed,) = lab.heartbeat().packed
    reported = sum(each.reserved_bytes for each in (*lab.heartbeat().servings, *lab.heartbeat().progress))
    # An evaluation reports the file too.
    assert reported - packed.size_bytes == pytest.approx(MEMORY - lab.machine._memory.free_bytes(), rel=0.001)


class Shared(Processes):
    def settle(self):
        for resize in self.lab.take(ResizeCaches):
            self.lab.do(CachesResized(serving=resize.serving, size_bytes=resize.cache_bytes + resize.parser_bytes))
        super().settle()

    def act(self, action, name):
        if action == "serve":
            self.lab.deliver(replace(ORDERS[name], context=50_000))
        elif action == "shrink":
            memory = self.lab.machine._memory
            work = Demand(name="", priority=Priority.TRAINING, least_bytes=memory.free_bytes() + (1 << 20))
            memory.apply(memory.plan("work", work))
            self.lab.wait(0.1)
        super().act("" if action == "serve" else action, name)
        assert len({state.context for state in states(self.lab).values() if state.base}) <= 1
        used(self.lab)


@pytest.mark.trial
@settings(max_examples=15, deadline=None)
@given(st.lists(st.tuples(st.sampled_from([*ACTIONS, "serve", "shrink"]), st.sampled_from([*ORDERS])), max_size=25))
def test_whatever_happens_memory_and_replicas_agree(actions):
    processes = Shared()
    for action, name in (*actions, *[("wait", "a")] * 3, *(("ended", name) for name in ORDERS)):
        processes.act(action, name)
    assert not processes.running
    assert not states(processes.lab)
