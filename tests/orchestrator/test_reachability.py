"""What an orchestrator does with the ways on which its PNodes are reached."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.client.dashboard.machines import state_of
from dcnr.community.membership.reachability import relayed_address
from dcnr.devtools.sim.process import Process
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Pause, Received, RelayChanged
from tests.orchestrator.test_orchestrator import asked
from tests.orchestrator.test_peer_snapshots import OFTEN, bases, marked, told
from tests.scenarios.stage import Stage

pytestmark = pytest.mark.trial


class Watched(Stage):
    def __init__(self, pnodes: int, **options) -> None:
        recipe = Recipe(steps=400, batch_size=1, microbatches=1, checkpoint_every=0)
        super().__init__(pnodes=pnodes, recipe=recipe, **options)

    @property
    def told(self) -> list[tuple[str, m.NewAddresses]]:
        """Who was told of new addresses."""
        return [(peer, message) for _, peer, message in self.sent if isinstance(message, m.NewAddresses)]

    def register(self, process: Process, *addresses: str, relay: bool = False) -> None:
        descriptor = replace(process.descriptor, addresses=addresses, relay=relay)
        (reply,) = asked(self, m.Register(descriptor=descriptor, capabilities=process.capabilities))
        assert isinstance(reply, m.Registered)


def test_hosts_of_a_session_hear_where_the_others_are_and_again_if_they_miss_it() -> None:
    stage = Watched(2)
    stage.run_until("orchestrator tells: step_done step=3")
    first, second = stage.pnodes
    stage.register(first, first.address)
    assert not stage.told, "nothing is new"
    stage.register(first, "relay/r:1/a")
    news = second.peer, m.NewAddresses(peer=first.peer, addresses=("relay/r:1/a",))
    assert stage.told == [news]
    beat = next(sent for sender, _, sent in reversed(stage.sent) if sender is second and isinstance(sent, m.Heartbeat))
    complaint = replace(beat, unreachable=(first.peer,), reasons=("no answer",))
    incarnation = second.descriptor.incarnation
    stage.world.deliver(stage.orchestrator, Received(peer=second.peer, incarnation=incarnation, message=complaint))
    assert stage.told == [news, news]


def test_a_pnode_is_only_green_while_it_has_a_route_and_the_relay_knows_better_than_its_announcement() -> None:
    stage = Watched(1)
    stage.run_until("orchestrator tells: step_done step=3")
    [pnode], at_home = stage.pnodes, "near/198.51.100.2/192.168.7.2:50051"

    def shown():
        [info] = asked(stage, m.ListNodes())[0].nodes
        return info.colour, state_of(info), info.descriptor.addresses

    stage.register(pnode, at_home)
    assert shown() == ("yellow", "unreachable", (at_home,))
    stage.world.deliver(stage.orchestrator, RelayChanged(peer=pnode.peer, is_attached=True))
    relayed = "green", "working", (at_home, relayed_address(stage.orchestrator.peer, pnode.peer))
    assert shown() == relayed
    stage.register(pnode, at_home)
    assert shown() == relayed
    stage.world.deliver(stage.orchestrator, RelayChanged(peer=pnode.peer, is_attached=False))
    assert shown() == ("yellow", "unreachable", (at_home,))
    stage.register(pnode, *relayed[-1])
    assert shown() == ("yellow", "unreachable", (at_home,))


def test_a_host_that_is_between_two_routes_is_not_blamed_for_the_states_that_it_keeps() -> None:
    stage = Watched(2, limits=OFTEN)
    marked(stage, 3)
    lost, survivor = stage.pnodes
    stage.kill(lost)
    stage.register(survivor)
    stage.run_until("orchestrator tells: step_done step=100")
    assert not told(stage, "ticket_refused")
    (base,) = bases(stage)
    assert base >= 3


def test_a_drain_that_a_broken_link_has_lost_is_repeated() -> None:
    stage = Watched(2)
    stage.run_until("orchestrator tells: step_done step=3")
    pnode = stage.pnodes[0]
    for on in (True, False):
        stage.world.request(stage.orchestrator, m.DrainNode(peer=pnode.peer, on=on), lambda reply, last: None)
        stage.run_till(lambda on=on: stage.sent[-1][2] == m.Drain(on=on))
        for link in list(stage.world.network.links()):
            stage.world.network.break_link(link, "it breaks")
        stage.run_for(3.0)
        assert pnode.machine.activity().drained == on


def test_a_paused_pnode_is_not_flooded_with_its_drain() -> None:
    stage = Watched(2)
    stage.run_until("orchestrator tells: step_done step=3")
    pnode = stage.pnodes[0]
    stage.world.deliver(pnode, Pause(on=True))
    stage.world.request(stage.orchestrator, m.DrainNode(peer=pnode.peer, on=True), lambda reply, last: None)
    stage.run_for(3 * stage.limits.heartbeat_interval_s)
    assert 1 <= sum(isinstance(message, m.Drain) for _, _, message in stage.sent) <= 4


def test_a_session_outlasts_an_orchestrator_that_was_frozen_for_longer_than_a_read_is_retried() -> None:
    stage = Watched(1)
    stage.run_until("orchestrator tells: step_done step=3")
    [pnode], world = stage.pnodes, stage.world
    [link] = world.network.links()
    world.checker.causes += 1
    world.network.break_link(link, "it was silent")
    stage.run_until("pnode-1 tells: joined")
    state = stage.checkers.state
    failure = m.TaskFailed(
        session=stage.session,
        instance=state.instance,
        vnode=next(iter(state.placement)),
        step=4,
        microbatch=0,
        cause="data",
        reason="no orchestrator answers",
    )
    stage.run_for(0.1)
    report = Received(peer=pnode.peer, incarnation=pnode.descriptor.incarnation, message=failure)
    world.deliver(stage.orchestrator, report)
    stage.run_until("orchestrator tells: step_done step=100")


def test_only_relays_that_are_reached_directly_are_named() -> None:
    stage = Watched(3)
    stage.run_until("orchestrator tells: step_done step=3")
    machine = stage.orchestrators[0].machine
    assert machine.relays() == ()
    volunteer, hidden, other = stage.pnodes
    stage.register(volunteer, "near/s/a:1", "v:1", relay=True)
    stage.register(hidden, "near/s/a:1", "relay/v:1/h", relay=True)
    stage.register(other, "o:1")
    assert machine.relays() == ("v:1",)
