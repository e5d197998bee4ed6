"""How sums reach the updaters through adders, and how weights are passed on, while PNodes are lost and transfers fail."""

from __future__ import annotations

import hashlib
import random
from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.ids import Epoch, Incarnation, PeerId, SessionId, Sha256
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import mlp
from dcnr.orchestrator.data_parallel.broadcast import WeightBroadcast
from dcnr.orchestrator.data_parallel.collectives import Collectives
from dcnr.orchestrator.data_parallel.reduction import TreeReduction
from dcnr.orchestrator.data_parallel.transfers import OrderTimeouts, TransferOrders
from dcnr.protocol import messages as m
from dcnr.protocol.ranges import joined
from dcnr.protocol.session.log import SessionState, Spot

SESSION, EPOCH = SessionId("s"), Epoch(1)


def named(*what):
    return m.Slice(sha256=Sha256(hashlib.sha256(repr(what).encode()).hexdigest()), size_bytes=1)


class Network:
    """PNodes that do their orders one at a time, in a random order. The first two update."""

    def __init__(self, count, seed=0):
        self.random = random.Random(seed)
        self.homes = {PeerId(f"p{number}"): set() for number in range(count)}
        self.now = 0.0
        self.orders = TransferOrders(
            lambda peer: m.Neighbour(peer=peer, incarnation=Incarnation(boot=1, nonce=""), addresses=()),
            lambda: self.now,
            OrderTimeouts(send_s=100.0, get_s=10.0, add_s=1.0),
            self,
        )
        self.open = {}
        self.sent, self.received = Counter(), Counter()
        self.timers, self.voided, self.cut = [], [], []
        self.stores, self.has_relay = None, False
        self.full = set()
        self.hidden = set()
        """Those behind routers."""
        self.fails = lambda source, target: False

    def updaters(self):
        return [peer for peer in ("p0", "p1") if peer in self.homes]

    def storing(self):
        return self.stores

    def reachable(self, peer):
        return peer not in self.hidden

    def relayed(self, peer):
        return self.has_relay and peer in self.hidden

    def reducers(self):
        return [peer for peer in self.homes if self.reachable(peer)]

    def is_full(self, peer):
        return peer in self.full

    def grant(self, sender, step, what, to):
        return f"{what.sha256} to {to}"

    def void(self, microbatches):
        self.voided.append(microbatches)

    def leave_out(self, peer, reason):
        self.cut.append(peer)

    def doubt(self, peer):
        pass

    def later(self, then):
        self.timers.append(then)

    def run_one(self, part):
        """False = nothing is left to do."""
        part.advance()
        for peer, message in self.orders.messages(SESSION, EPOCH):
            self.open[peer] = [(kind, each) for kind in ("send", "get", "add") for each in getattr(message, kind)]
            self.homes.get(peer, set()).difference_update(message.unused)
        busy = [peer for peer, orders in self.open.items() if orders and peer in self.homes]
        if not busy:
            timers, self.timers = self.timers, []
            for then in timers:
                then()
            return bool(timers)
        peer = self.random.choice(busy)
        kind, order = self.open[peer].pop(self.random.randrange(len(self.open[peer])))
        if kind == "add":
            assert {each.sha256 for each in order.summands} <= self.homes[peer]
            total = named(order.summands[0].slice, joined(each.microbatches for each in order.summands))
            self.homes[peer].add(total.sha256)
            outcome = m.Outcome(number=order.number, total=(total,))
        else:
            source, target = (peer, order.peer.peer) if kind == "send" else (order.peer.peer, peer)
            assert self.reachable(order.peer.peer) or self.relayed(order.peer.peer)
            outcome = m.Outcome(number=order.number, failure=self.transfer(source, target, order.object.sha256))
        self.orders.handle(peer, m.Exchanged(session=SESSION, epoch=EPOCH, outcomes=(outcome,)))
        return True

    def transfer(self, source, target, sha256):
        if not {source, target} <= self.homes.keys() or self.fails(source, target):
            return "no connection"
        assert sha256 in self.homes[source]
        self.homes[target].add(sha256)
        self.sent[source] += 1
        self.received[target] += 1
        return ""


# --- sums ---------------------------------------------------------------------------------------------------


class Step:
    """Each PNode has computed the microbatch with its number."""

    def __init__(self, network, slices, limits=LIMITS, senders=0):
        self.network, self.slices, self.count = network, slices, len(network.homes)
        self.adding = TreeReduction(
            network, network.orders, limits, number=1, shards=slices, senders=senders or self.count
        )
        for number, peer in enumerate(network.homes):
            self.write(peer, ((number, number),))

    def write(self, peer, microbatches):
        slices = [named(slice, microbatches) for slice in range(self.slices)]
        self.network.homes[peer] |= {each.sha256 for each in slices}
        self.adding.take(peer, microbatches, slices)

    def lose(self, peer):
        del self.network.homes[peer]
        self.adding.lost(peer)

    def run(self, trouble=lambda: None):
        """Until the updaters have each microbatch once in each slice."""
        network = self.network
        for _ in range(100_000):
            trouble()
            self.adding.advance()
            while network.voided:
                self.write(network.random.choice(list(network.homes)), network.voided.pop())
            self.adding.complete()
            if (summands := self.adding.summands()) is not None:
                break
            assert network.run_one(self.adding) or network.voided, "nothing happens any more"
        for slice in range(self.slices):
            here = [each for each in summands if each.slice == slice]
            assert joined(each.microbatches for each in here) == ((0, self.count - 1),)
            assert all(each.sha256 == named(slice, each.microbatches).sha256 for each in here)
            assert all(each.sha256 in network.homes[peer] for each in here for peer in network.updaters())


@pytest.mark.trial
def test_everybody_sends_one_sum_and_receives_about_one() -> None:
    network = Network(100)
    Step(network, 32).run()
    assert max(network.sent.values()) <= 32 + 4
    assert network.received["p0"] == network.received["p1"] == 32
    assert max(network.received.values()) <= 2 * 32


def test_a_few_contributors_send_straight_to_the_updaters() -> None:
    network = Network(3)
    Step(network, 4).run()
    assert network.received == {"p0": 8, "p1": 8}


def test_senders_are_not_blamed_for_reducers_without_room() -> None:
    network = Network(12)
    network.full = {f"p{number}" for number in range(3, 12)}
    network.fails = lambda source, target: target in network.full and network.received[target] > 0
    Step(network, 12).run()
    assert network.cut == []


def test_an_order_to_send_carries_its_grant() -> None:
    network, shard = Network(3), named()
    network.orders.send("p0", 1, shard, "p1", print)
    messages = dict(network.orders.messages(SESSION, EPOCH))
    assert [order.grant for order in messages["p0"].send] == [f"{shard.sha256} to p1"]


@pytest.mark.parametrize("seed", range(60))
def test_sums_arrive_whoever_is_lost_when(seed: int) -> None:
    network = Network(3 + seed % 9, seed)
    network.hidden = {peer for peer in list(network.homes)[2:] if network.random.random() < 0.3}
    network.fails = lambda source, target: network.random.random() < 0.05
    step = Step(network, 3, replace(LIMITS, reducer_fan_in=2 + seed % 3))

    def trouble():
        if len(network.homes) > 1 and network.random.random() < 0.05:
            step.lose(network.random.choice(list(network.homes)[1:]))

    step.run(trouble)


def test_an_adder_that_is_lost_after_half_its_slices_costs_only_its_own_microbatches() -> None:
    """The others only send again what it had."""
    network = Network(8)
    step = Step(network, 6)
    network.fails = lambda source, target: target == "p5" and network.received["p5"] >= 4
    while network.sent["p5"] < 5 or network.received["p5"] < 4:
        assert network.run_one(step.adding)
    step.lose("p5")
    step.adding.advance()
    # Only the slice that it was to add itself is gone.
    assert network.voided == [((5, 5),)]
    step.run()


def test_an_adder_that_nobody_reaches_is_replaced() -> None:
    network = Network(8)
    network.fails = lambda source, target: target == "p4"
    Step(network, 6).run()
    assert not network.cut


def test_nobody_is_blamed_for_many_adders_that_nobody_reaches() -> None:
    network = Network(14)
    network.fails = lambda source, target: target in ("p2", "p3", "p4", "p5", "p6", "p7")
    step = Step(network, 12)
    step.run()
    assert not network.cut


def test_nobody_is_blamed_for_an_updater_that_nobody_reaches() -> None:
    """It is that one which lacks something, so it is replaced."""
    network = Network(3)
    network.fails = lambda source, target: target == "p1"
    step = Step(network, 1)
    for _ in range(200):
        network.run_one(step.adding)
    assert (network.cut, step.adding.lacking("p0"), step.adding.lacking("p1")) == ([], 0, 2)


@pytest.mark.trial
def test_more_senders_than_expected_get_adders() -> None:
    network = Network(100)
    Step(network, 32, senders=1).run()
    assert network.received["p0"] <= 7 * 32
    assert max(network.sent.values()) <= 3 * 32


def test_a_contributor_that_reaches_nobody_is_named() -> None:
    network = Network(8)
    network.fails = lambda source, target: source == "p4"
    step = Step(network, 6)
    while not network.cut:
        assert network.run_one(step.adding)
    assert set(network.cut) == {"p4"}


def test_a_contributor_that_never_says_that_it_has_sent_is_named_and_no_adder_is_blamed() -> None:
    network = Network(8)
    step = Step(network, 2)
    silent = network.homes.pop("p4")
    while network.open.get("p4") is None or any(orders for peer, orders in network.open.items() if peer != "p4"):
        network.run_one(step.adding)
    network.homes["p4"], network.now = silent, 100.0
    network.orders.give_up()
    assert set(network.cut) == {"p4"}


def test_what_was_received_is_deleted_after_the_step() -> None:
    network = Network(8)
    step = Step(network, 2)
    step.run()
    step.adding.end()
    network.run_one(WeightBroadcast(network, network.orders, LIMITS))
    assert network.homes["p0"] == {named(slice, ((0, 0),)).sha256 for slice in range(2)}


# --- weights ------------------------------------------------------------------------------------------------


def spread(network, slices):
    passing = WeightBroadcast(network, network.orders, LIMITS)
    weights = m.Weights(step=1, version="b", before="a", slices=tuple(named(slice) for slice in range(slices)))
    for peer, home in network.homes.items():
        if peer in network.updaters():
            home |= {each.sha256 for each in weights.slices}
            passing.published(peer, weights)
        else:
            passing.want(peer, [weights])
    return passing


@pytest.mark.trial
def test_the_updaters_send_little_more_than_others() -> None:
    network = Network(100)
    passing = spread(network, 32)
    while network.run_one(passing):
        pass
    assert {len(home) for home in network.homes.values()} == {32}
    assert sum(network.sent.values()) == 98 * 32
    assert max(network.sent.values()) <= 2 * 32


@pytest.mark.parametrize(("hidden", "they_send"), [(3, False), (10, True)])
def test_pnodes_behind_relays_pass_weights_on_only_if_most_are(hidden, they_send) -> None:
    network = Network(10)
    network.has_relay = True
    network.hidden = set(list(network.homes)[-hidden:])
    passing = spread(network, 8)
    while network.run_one(passing):
        pass
    assert {len(home) for home in network.homes.values()} == {8}
    assert any(network.sent[peer] for peer in network.hidden - {*network.updaters()}) == they_send
    assert max(network.sent.values()) <= 2 * 8


def test_the_updater_that_stores_a_checkpoint_leaves_the_weights_to_the_other_one() -> None:
    network = Network(8)
    network.stores = "p0"
    passing = spread(network, 4)
    while network.run_one(passing):
        pass
    assert ({len(home) for home in network.homes.values()}, network.sent["p0"]) == ({4}, 0)


def test_the_updater_that_stores_a_checkpoint_sends_what_the_other_one_cannot() -> None:
    network = Network(8)
    network.stores, network.fails = "p0", lambda source, target: source == "p1"
    passing = spread(network, 4)
    while network.run_one(passing):
        pass
    assert {len(home) for home in network.homes.values()} == {4}


@pytest.mark.parametrize("seed", range(40))
def test_weights_arrive_whoever_is_lost_when(seed: int) -> None:
    network = Network(3 + seed % 9, seed)
    network.hidden = {peer for peer in list(network.homes)[2:] if network.random.random() < 0.3}
    network.fails = lambda source, target: network.random.random() < 0.1
    passing = spread(network, 4)
    while network.run_one(passing):
        if len(network.homes) > 1 and network.random.random() < 0.05:
            del network.homes[lost := network.random.choice(list(network.homes)[1:])]
            passing.lost(lost)
    assert {len(home) for home in network.homes.values()} == {4}


def test_weights_come_from_the_updater_that_can_be_reached() -> None:
    network = Network(3)
    network.fails = lambda source, target: source == "p0"
    passing = spread(network, 4)
    for _ in range(100):
        network.run_one(passing)
    assert len(network.homes["p2"]) == 4


def test_who_reaches_nobody_keeps_nobody_else_waiting() -> None:
    network = Network(6)
    network.fails = lambda source, target: target == "p3"
    passing = spread(network, 8)
    network.later = lambda then: None  # No time passes.
    while network.run_one(passing):
        pass
    assert {peer for peer, home in network.homes.items() if len(home) < 8} == {"p3"}


def test_nobody_stores_a_checkpoint_as_an_updater_once_a_pipeline_is_logged():
    """Weights may still be broadcast until the tickets of the pipeline are sent."""
    host = Spot(peer=PeerId("host"), incarnation=Incarnation(boot=1, nonce="n"), worker=0, numeric_class="")
    session = SimpleNamespace(
        effects=SimpleNamespace(limits=LIMITS, nodes=SimpleNamespace(neighbour=None)),
        model=analyse(mlp(4, [4], 4).definition()),
        recipe=Recipe(steps=9, gradient_bits=8),
        state=SessionState(placement={"linear_0": host}, data_parallel=True),
        steps=SimpleNamespace(next_step=6),
        checkpoints=SimpleNamespace(step_in_flight=3),
        commits=SimpleNamespace(owned=("linear_0", "output")),
    )
    collectives = Collectives(session, lambda peer: True, lambda: None)
    assert collectives.storing() == "host"
    session.state = replace(session.state, data_parallel=False)
    assert collectives.storing() is None
