"""The context length of replicas, which follows from the model's positions and each PNode's memory; and replicas for batch jobs."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.compute.formats.decoder import build
from dcnr.ids import PeerId
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.inference_memory import memory, state_slots
from dcnr.model.kv_cache_support import serving_bytes
from dcnr.model.positions import with_context
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.templates import llama
from dcnr.protocol.machine import Serve
from tests.compute.formats.tiny_models import spec_of
from tests.orchestrator.test_replicas import LIMITS, Bench
from tests.pnode.lab import Lab
from tests.pnode.test_servings import MODEL, states

POSITIONS = 131_072
_LONG = analyse(llama(layers=4, dim=8, heads=2, vocab=90, context=POSITIONS).definition())
NETWORK = analyse(with_context(_LONG, 128).definition)
NEEDS = memory(NETWORK, "int8", LIMITS)
LEAST = NEEDS.fixed + NEEDS.least


def contexts(bench: Bench) -> dict[str, int]:
    return {replica.peer: replica.context for replica in bench.told[1].replicas}


def test_a_pnode_serves_as_much_of_the_context_as_its_memory_allows() -> None:
    def admitted(memory_bytes: int, context: int = POSITIONS) -> int:
        lab = Lab(memory_bytes=memory_bytes).link()
        lab.deliver(replace(MODEL, definition=canonical_json(NETWORK.definition), context=context, precision="int8"))
        (serve,), state = lab.take(Serve), states(lab)["one"]
        assert serve.context == state.context
        assert 2 * state.context * NEEDS.cache.position <= serve.cache_bytes < state.reserved_bytes <= memory_bytes
        return state.context

    assert admitted(LEAST) == 128
    # Half of the least and of half of the rest, in pages.
    assert admitted(LEAST + 20_000 * NEEDS.cache.position) == 5120
    assert admitted(1 << 30) == POSITIONS
    assert admitted(1 << 30, context=0) == 128


def test_a_longer_context_counts_before_speed_and_is_replaced_at_once() -> None:
    bench = Bench(network=NETWORK)
    small = bench.join("small", 50.0, memory_bytes=LEAST)
    large, other = bench.join("large", 2.0), bench.join("other", 1.0)
    bench.follow()
    assert contexts(bench) == {"large": POSITIONS}
    assert bench.told[1].context == 128, "older clients ask any replica for that much"
    bench.report(large, context=POSITIONS, waiting=1)
    bench.report(large, context=POSITIONS)
    bench.report(small)
    assert contexts(bench) == {"large": POSITIONS, "small": 128}
    bench.lose(large)
    assert contexts(bench) == {"small": 128, other: POSITIONS}


def test_a_pnode_with_a_much_longer_context_gets_a_replica_and_keeps_it() -> None:
    bench = Bench(network=NETWORK)
    small = bench.join("small", 50.0, memory_bytes=LEAST)
    bench.follow()
    bench.report(small, context=128)
    large = bench.join("large", 1.0, memory_bytes=LEAST + 5000 * NEEDS.cache.position)
    bench.wait(LIMITS.rebalance_every_s + 2)
    bench.report(large, context=10**9)
    bench.wait(2 * LIMITS.serving_ttl_s)
    assert contexts(bench) == {"small": 128, "large": POSITIONS}
    assert not [event for event in bench.events if event.kind == "replica_ended"]


def test_a_split_model_has_the_context_that_all_its_stages_allow() -> None:
    def split() -> int:
        network = analyse(
            with_context(analyse(llama(layers=4, dim=256, heads=2, vocab=90, context=4096).definition()), 16).definition
        )
        bench, whole = Bench(network=network), memory(network, "int8", LIMITS)
        size = whole.fixed + whole.least - 1
        bench.join("a", memory_bytes=size)
        bench.join("b", memory_bytes=size)
        bench.follow()
        (context,) = contexts(bench).values()
        for peer in "ab":
            (order,) = bench.asked[PeerId(peer)].values()
            lab = Lab(memory_bytes=size).link()
            own = [
                replace(part.host, peer=lab.machine.peer) if part.host.peer == peer else part.host
                for part in order.parts
            ]
            lab.deliver(replace(order, parts=tuple(replace(p, host=h) for p, h in zip(order.parts, own, strict=True))))
            (serve,) = lab.take(Serve)
            assert serve.context == context
        return context

    assert 64 < split() < 4096


def test_a_batch_job_gets_every_pnode_with_room_and_frees_them_at_its_end() -> None:
    bench = Bench(network=NETWORK)
    peers = [bench.join(name) for name in "abcdef"]
    bench.join("small", memory_bytes=1 << 20)
    bench.follow(replicas=100)
    assert len(bench.serving()) == 4, "the others would only share the uplink"
    assert {order.threads for asked in bench.asked.values() for order in asked.values()} == {1}, "as they offer"
    for peer in peers:
        bench.report(peer)
    bench.wait(2 * LIMITS.serving_ttl_s)
    assert bench.ready() == peers
    bench.models.gone(1)
    bench.settle()
    assert bench.serving() == []
    bench.follow(2, replicas=2)
    assert len(bench.serving()) == 2


QWEN = analyse(build(spec_of("qwen3.5", hidden_size=2048, intermediate_size=8192), "qwen", 64).definition())


def test_state_per_sequence_is_part_of_the_cache_that_training_can_take_back() -> None:
    needs = memory(rewritten(QWEN, SERVING), "int8", LIMITS)
    assert needs.fixed == LIMITS.serving_overhead_bytes + serving_bytes(rewritten(QWEN, SERVING), "int8")[0]
    for memory_bytes, slots in ((needs.fixed + needs.least, 5), (1 << 30, 40)):
        lab = Lab(memory_bytes=memory_bytes).link()
        lab.deliver(replace(MODEL, definition=canonical_json(QWEN.definition), context=512, precision="int8"))
        (serve,), state = lab.take(Serve), states(lab)["one"]
        assert state_slots(needs.cache.tokens(serve.cache_bytes)) == slots
        assert state.spare_bytes >= (slots - 5) * needs.cache.sequence
        assert serve.cache_bytes + needs.fixed <= state.reserved_bytes <= memory_bytes


@pytest.mark.trial
def test_the_stages_of_a_model_with_state_get_the_slots_for_which_all_have_memory() -> None:
    network, slots = rewritten(QWEN, SERVING), []
    whole = memory(network, "int8", LIMITS)
    largest = whole.fixed + whole.least - 1
    for size in range(largest, LIMITS.serving_overhead_bytes, -(1 << 20)):
        bench = Bench(network=QWEN)
        peers = [bench.join(name, memory_bytes=size) for name in "ab"]
        bench.follow()
        if not contexts(bench):
            break
        orders = [order for peer in peers for order in bench.asked[peer].values()]
        (positions,) = {order.positions for order in orders}
        for part in orders[0].parts:
            stage = memory(network, "int8", LIMITS, part.vnodes, positions)
            assert stage.fixed + stage.least <= size
        slots.append(state_slots(positions))
    assert slots == sorted(slots, reverse=True)
    assert slots[0] == 40
    assert 6 <= slots[-1] < 12
