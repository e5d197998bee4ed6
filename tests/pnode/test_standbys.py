"""What a PNode does for a standby, and that the store's orchestrator comes first."""

from dataclasses import replace

import pytest

from dcnr.community.membership.community import COMMUNITY, recall
from dcnr.community.membership.identity import peer_of
from dcnr.ids import Epoch, Incarnation, Instance, SessionId
from dcnr.protocol import messages as m
from dcnr.protocol.machine import LinkDown, LinkUp, Persist, Received, Serve, Served, StopServing
from dcnr.runtime.driver.keys import PrivateKey
from tests.pnode.lab import ADDRESS, ORCHESTRATOR, OTHER, Lab, tickets
from tests.pnode.test_authority import acquired, hosts, refused
from tests.pnode.test_servings import MODEL, READY, states
from tests.runtime.transport.community import CHARTER, community

KEY = PrivateKey(b"s" * 32).key
STANDBY, START = peer_of(KEY), Incarnation(boot=1, nonce="s")


@pytest.fixture
def known():
    return community(replace(CHARTER, standbys=(KEY.hex(),)))


def linked(known, memory_bytes=1 << 30):
    lab = Lab(community=known, memory_bytes=memory_bytes).link()
    lab.deliver(m.Orchestrators(addresses=(), standbys=("a-standby:1", "relay/r/behind-a-nat")))
    lab.do(LinkUp(peer=STANDBY, incarnation=START, role="orchestrator", address="a-standby:1"))
    return lab.without_passing()


def from_standby(lab, message):
    lab.do(Received(peer=STANDBY, incarnation=START, message=message))


def test_a_standby_places_replicas_and_commands_nothing_else(known):
    lab = linked(known)
    from_standby(lab, MODEL)
    assert len(lab.take(Serve)) == 1
    forward = replace(tickets(), session=SessionId("serve-1"), serving=True, epoch=Epoch(0), instance=Instance(0))
    for command in (replace(tickets(), authority=acquired(1)), forward, m.Drain(on=True)):
        from_standby(lab, command)
    assert refused(lab) == ["it is a standby, which may only serve models"] * 3
    assert not hosts(lab)


def test_the_stale_news_of_a_standby_lift_no_exclusion(known):
    lab, news = linked(known), m.CommunityNews(charters=(), blocked=(), revoked=("invite",))
    lab.deliver(m.CommunityNews(charters=(), blocked=(OTHER,), revoked=()))
    from_standby(lab, news)
    assert (known.blocked, known.revoked) == ({OTHER}, set())
    lab.do(LinkDown(peer=ORCHESTRATOR, reason="it sleeps"))
    from_standby(lab, news)
    assert (known.blocked, known.revoked) == ({OTHER}, {"invite"})


def test_commands_on_this_machine_try_the_store_first_and_no_relay(known):
    lab = linked(known)
    lab.do(LinkDown(peer=ORCHESTRATOR, reason="it sleeps"))
    from_standby(lab, m.CommunityNews(charters=(), blocked=(), revoked=()))
    saved = [each.data for each in lab.take(Persist) if each.key == COMMUNITY]
    assert recall(saved[-1]).addresses == (ADDRESS, "a-standby:1")


@pytest.mark.parametrize("shared", [False, True])
def test_the_stores_orchestrator_gets_the_memory_of_a_replica_that_only_a_standby_needs(known, shared):
    probe = linked(known)
    probe.deliver(MODEL)
    state, newer = states(probe)["one"], replace(MODEL, serving="two")
    lab = linked(known, memory_bytes=(state.reserved_bytes - state.spare_bytes) * 3 // 2)
    from_standby(lab, MODEL)
    lab.do(READY)
    if shared:
        lab.deliver(MODEL)
    assert states(lab)["one"].preemptible != shared
    lab.deliver(newer)
    assert [stop.serving for stop in lab.take(StopServing)] == ["one"] * (not shared)
    if shared:
        assert states(lab)["two"].state == "failed"
        return
    lab.do(Served(serving="one", state="ended"))
    from_standby(lab, MODEL)
    lab.deliver(newer)
    assert {serving: state.state for serving, state in states(lab).items()} == {"two": "loading"}
