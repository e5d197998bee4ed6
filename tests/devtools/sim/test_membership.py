"""Whole communities in virtual time, run by the gossip of real peers."""

from __future__ import annotations

import hashlib
import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.base.limits import LIMITS
from dcnr.devtools.sim.membership import GossipPeer, SimulatedCommunity
from dcnr.devtools.sim.wire import FRAMING_BYTES, wire_bytes
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.runtime.driver.keys import PrivateKey, verify
from dcnr.runtime.transport.grpc.link import control_frame

pytestmark = pytest.mark.trial


PEERS = int(os.environ.get("SIM_PEERS", "500"))
ROUNDS_S = 10 * LIMITS.gossip_interval_s
"""Within this time everybody has to be known."""
SETTLED_S = 30.0
"""After this time, a new peer has asked for all others that it needs."""
MOST_BYTES_PER_S = 4000


def grown(pnodes: int, *, orchestrators: int, seed: int, loss: float, hostile: int = 0) -> SimulatedCommunity:
    """A community that has started within 15 s, and has come to rest."""
    community = SimulatedCommunity(orchestrators=orchestrators, seed=seed, loss=loss)
    for number in range(pnodes):
        community.after(15 * community.random.random(), lambda bad=number < hostile: community.start(hostile=bad))
    community.run(15 + SETTLED_S)
    return community


def strangers(community: SimulatedCommunity) -> set[PeerId]:
    """Peers that an orchestrator counts as alive, and that never existed."""
    counted = {record.peer for peer in community.orchestrators for record in peer.gossip.living()}
    return counted - set(community.peers)


@pytest.mark.timeout(1200)
def test_all_peers_are_known_whatever_happens() -> None:
    """Every fourth message is lost, 30 % of the PNodes are replaced in an hour, some lie, and the network falls apart for a while."""
    community = grown(PEERS - 5, orchestrators=5, seed=1, loss=0.25, hostile=PEERS // 50)
    begun, sent = community.now, {peer.id: peer.sent_bytes for peer in community.living()}
    community.churn(0.3, until=begun + 240)
    community.run(10)
    assert community.known_share(older_s=ROUNDS_S) >= 0.99
    sides = {peer.id: number % 2 for number, peer in enumerate(community.peers.values())}
    community.split(lambda peer: sides[peer.id])
    community.run(70)
    assert community.known_share(older_s=ROUNDS_S) < 0.99, "the sides have not noticed that they were apart"
    community.split(lambda peer: 0)
    community.run(ROUNDS_S)
    assert community.known_share(older_s=ROUNDS_S) >= 0.99
    community.run(150)  # What the reunion costs is part of the average.
    assert community.known_share(older_s=ROUNDS_S) >= 0.99
    assert community.revived == 0
    assert not strangers(community)
    assert community.mistakes <= 5
    took_s = community.now - begun
    stayed = [peer for peer in community.living(older_s=took_s) if peer.id in sent]
    assert max((peer.sent_bytes - sent[peer.id]) / took_s for peer in stayed) <= MOST_BYTES_PER_S


def test_the_community_survives_its_bootstrap_nodes_and_every_restart() -> None:
    """With real keys. The orchestrators of the invite are gone for good, and everybody else moves to another address."""
    community = SimulatedCommunity(
        orchestrators=3,
        seed=2,
        loss=0.05,
        new_key=lambda seed: PrivateKey(hashlib.sha256(seed).digest()),
        verify=verify,
    )
    for _ in range(40):
        community.after(10 * community.random.random(), community.start)
    community.run(10 + LIMITS.gossip_interval_s * 40)  # Long enough that everybody has stored whom it knows.
    for orchestrator in community.orchestrators[:2]:
        community.kill(orchestrator)
    for peer in community.living():
        community.kill(peer)
        community.run(1)
        community.restart(peer)
        community.run(2)
    community.run(ROUNDS_S)
    assert len(community.living()) == 41
    assert community.known_share(older_s=0) == 1
    assert neighbourhood(community.living()[0]) == {peer.id for peer in community.living() if not peer.orchestrates}


def neighbourhood(peer: GossipPeer) -> set[PeerId]:
    """The PNodes that can be reached over links between PNodes."""
    found, new = set(), [peer]
    while new:
        for other in new.pop().links.values():
            if other.id not in found and not other.orchestrates:
                found.add(other.id)
                new.append(other)
    return found


def test_a_peer_is_found_by_its_id_without_orchestrators() -> None:
    community = grown(150, orchestrators=1, seed=3, loss=0.0)
    community.kill(community.orchestrators[0])
    seeker, *others = community.living()
    unknown = [peer for peer in others if seeker.gossip.view.get(peer.id) is None and peer.id not in seeker.links]
    assert len(unknown) > 80
    for first in range(0, 12, 3):
        for peer in unknown[first : first + 3]:
            seeker.gossip.seek(peer.id)
        community.run(ROUNDS_S)
        assert all(peer.id in seeker.links for peer in unknown[first : first + 3])


RECORDS = st.builds(
    m.AgedRecord,
    record=st.builds(m.Signed, body=st.binary(max_size=300), key=st.binary(max_size=32), signature=st.binary()),
    age_s=st.integers(0, 2**40),
)
VERSIONS = st.builds(
    m.PeerVersion,
    peer=st.text(st.characters(exclude_categories=("Cs",)), max_size=40),
    boot=st.integers(0, 2**62),
    nonce=st.text("0123456789abcdef"),
    sequence=st.integers(0, 2**62),
    gone=st.booleans(),
)
MESSAGES = (
    st.builds(m.PeerRecords, records=st.lists(RECORDS, max_size=3).map(tuple), pass_on=st.booleans())
    | st.builds(m.PeerVersions, versions=st.lists(VERSIONS, max_size=3).map(tuple), after=st.integers(0, 2**62))
    | st.builds(m.Probe, peer=st.just("ab" * 20), addresses=st.lists(st.just("10.0.0.1:1"), max_size=3).map(tuple))
    | st.just(m.ProbeAnswer())
)


@given(MESSAGES)
def test_the_simulator_knows_the_size_of_messages(message: m.Message) -> None:
    assert wire_bytes(message) == len(control_frame(message)) + FRAMING_BYTES
