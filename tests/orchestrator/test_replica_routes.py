"""Replicas on PNodes that clients cannot reach, or that were away."""

from dataclasses import replace

import pytest

from dcnr.community.trust.readers import PUBLIC_DATA
from dcnr.community.trust.signatures import peer_of
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import memory
from dcnr.model.templates import gpt
from tests.orchestrator.test_replicas import LIMITS, Bench
from tests.runtime.transport.community import CHARTER, community

PRODUCER = peer_of(bytes.fromhex(CHARTER.producers[0]))


def test_a_replica_without_a_route_is_not_ready_and_is_replaced_if_that_lasts() -> None:
    bench = Bench()
    first = bench.join("a", 9.0)
    bench.join("b", 1.0)
    bench.follow()
    bench.report(first)
    node = bench.effects.nodes[first]
    node.descriptor, node.moved_at = replace(node.descriptor, addresses=()), bench.effects.now
    bench.wait(LIMITS.relay_silence_s / 2)
    assert (bench.ready(), bench.serving()) == ([], ["a"])
    assert "clients cannot reach its PNode" in bench.told[1].reason
    bench.wait(LIMITS.relay_silence_s)
    assert bench.serving() == ["a", "b"]


def test_a_clients_report_is_shown_for_a_while_and_only_for_a_pnode_with_the_model() -> None:
    bench = Bench()
    first, second = bench.join("a", 9.0), bench.join("b", 1.0)
    bench.follow()
    bench.report(first)
    nodes = bench.effects.nodes
    bench.follow(2, unreachable=(first,))
    assert not nodes.route_problem(nodes[first]), "it has only just connected"
    bench.wait(LIMITS.red_most_s)
    bench.follow(3, avoid=(first,))
    assert not nodes.route_problem(nodes[first]), "it was reached, and its response was refused"
    bench.follow(4, unreachable=(first, second))
    assert [bool(nodes.route_problem(nodes[peer])) for peer in (first, second)] == [True, False]
    bench.wait(LIMITS.serving_retry_s + 1)
    assert not nodes.route_problem(nodes[first])


@pytest.mark.parametrize(("reporter", "is_believed"), [("", True), (PRODUCER, True), ("member", False)])
def test_a_member_can_neither_mark_a_pnode_unreachable_nor_claim_a_load(reporter, is_believed) -> None:
    bench = Bench(community=community())
    first, *_ = (bench.join(name, operator="o") for name in "abcd")
    bench.follow()
    bench.wait(LIMITS.red_most_s, lambda: bench.report(first))
    bench.follow(2, unreachable=(first,), load=10**9, reporter=reporter)
    assert bool(bench.effects.nodes.route_problem(bench.effects.nodes[first])) == is_believed
    bench.wait(LIMITS.serving_ttl_s, lambda: [bench.report(peer) for peer in bench.serving()])
    assert (len(bench.serving()) == 4) == is_believed


def test_the_queue_that_an_untrusted_pnode_claims_does_not_occupy_all_others() -> None:
    bench = Bench(community=community())
    bench.join("laptop", operator="o")
    liar, *_ = (bench.join(name) for name in "abcdefg")
    bench.follow(privacies=(PUBLIC_DATA,))
    bench.follow(2, load=2 * LIMITS.max_num_seqs, privacies=(PUBLIC_DATA,))

    def report(waiting: int) -> None:
        for peer in bench.serving():
            bench.report(peer, slots=LIMITS.max_num_seqs, waiting=waiting if peer == liar else 0)

    bench.wait(LIMITS.serving_retry_s, lambda: report(0))
    assert liar in bench.serving()
    bench.models.gone(2)
    bench.wait(LIMITS.serving_retry_s, lambda: report(10**6))
    assert len(bench.serving()) <= 3


def test_a_stage_whose_pnode_was_away_is_ended_for_its_successor() -> None:
    network = analyse(gpt(layers=4, dim=8, heads=2, vocab=90, context=40).definition())
    bench, whole = Bench(network=network), memory(network, "int8", LIMITS)
    peers = [bench.join(name, memory_bytes=whole.fixed + whole.least - 1) for name in "ab"]
    bench.follow()
    for peer in peers:
        bench.report(peer)
    node = bench.effects.nodes[peers[0]]
    [orphan] = node.servings
    node.linked, node.foreign_bytes = False, whole.fixed
    bench.look()
    node.linked = True
    bench.wait(LIMITS.heartbeat_interval_s)
    assert orphan.serving not in bench.asked[peers[0]]
    node.foreign_bytes = 0
    bench.wait(LIMITS.heartbeat_interval_s)
    assert bench.serving() == peers
