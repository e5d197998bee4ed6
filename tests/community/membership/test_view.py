from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.base.limits import LIMITS
from dcnr.community.membership.identity import RECORD, PeerRecord, sign
from dcnr.community.membership.view import View, ViewEntry, network_of, place_of
from dcnr.devtools.sim.membership import CheapKey, founded, verify_cheaply
from dcnr.errors import ProtocolError
from dcnr.ids import Incarnation, PeerId, Sha256
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant

KEY = CheapKey(b"")
COMMUNITY = founded([KEY], verify_cheaply)
NOW = Instant(10_000.0)


def view(most: int = 1000) -> View:
    return View(me=PeerId("0" * 32), community=COMMUNITY, most=most, limits=LIMITS)


def known(peer: str, *, address: str = "192.0.2.1:1", age_s: float = 0.0, sequence: int = 1) -> ViewEntry:
    """Ids of the first release, which do not follow from the key."""
    record = PeerRecord(
        peer=PeerId(peer),
        incarnation=Incarnation(boot=1, nonce=""),
        sequence=sequence,
        role="pnode",
        addresses=(address,),
        certificate=Sha256(""),
        community=COMMUNITY.id,
        version_min=1,
        version_max=1,
    )
    signed = sign(KEY, RECORD, record.to_bytes())
    return ViewEntry(signed=signed, record=record, place=place_of(peer), born=Instant(NOW - age_s))


IDS = st.text("0123456789abcdef", min_size=32, max_size=32) | st.integers(0, 300).map(lambda n: f"{n:032x}")


@pytest.mark.trial
@given(st.lists(IDS, unique=True, max_size=60), IDS, st.integers(1, 8), st.integers(2, 5))
def test_the_closest_peers_are_found(peers: list[str], target: str, count: int, part: int) -> None:
    full = view()
    for peer in peers:
        full.put(known(peer), direct=True)
    fitting = [peer for peer in peers if place_of(peer) % part]
    found = full.closest(place_of(target), count, lambda k: k.place % part != 0)
    expected = sorted(fitting, key=lambda peer: place_of(peer) ^ place_of(target))[:count]
    assert [k.record.peer for k in found] == expected


def test_many_peers_of_one_network_do_not_push_out_others() -> None:
    full, draw = view(most=64), random.Random(1)
    honest = [f"{draw.getrandbits(128):032x}" for _ in range(30)]
    for number, peer in enumerate(honest):
        full.put(known(peer, address=f"10.0.{number}.1:1", age_s=600.0), direct=False)
    for _ in range(500):
        full.put(known(f"{draw.getrandbits(128):032x}", address="198.51.100.7:1"), direct=False)
    assert len(full) == 64
    assert sum(full.get(PeerId(peer)) is not None for peer in honest) >= 28


def test_a_full_view_has_peers_at_all_distances() -> None:
    full, draw = view(most=64), random.Random(1)
    for number in range(1000):
        address = f"10.{number >> 8}.{number & 255}.1:1"
        full.put(known(f"{draw.getrandbits(128):032x}", address=address), direct=False)
    distances = [k.place.bit_length() for k in full]
    assert max(map(distances.count, distances)) <= 10
    assert len(set(distances)) >= 8


def test_changes_are_counted_in_order() -> None:
    full = view()
    for number in range(5):
        full.put(known(f"{number:032x}"), direct=True)
    first = full.get(PeerId("0" * 32))
    assert first is not None
    full.mark_dead(NOW, first)
    assert [k.place for k in full.changed_after(2, 10)] == [2, 3, 4, 0]
    assert [k.place for k in full.changed_after(2, 2)] == [2, 3]
    assert full.changed_after(full.changes, 10) == []


def test_old_records_are_forgotten_and_dead_ones_later() -> None:
    full = view()
    lifetime_s = LIMITS.record_lifetime_s
    for number, age_s in enumerate((lifetime_s - 1, lifetime_s + 1, lifetime_s + 1, lifetime_s + 1)):
        full.put(known(f"{number:032x}", age_s=age_s), direct=True)
    dead = full.get(PeerId(f"{1:032x}"))
    assert dead is not None
    full.mark_dead(NOW, dead)
    full.sweep(NOW, keep=lambda peer: peer == f"{2:032x}")
    assert sorted(k.place for k in full) == [0, 1, 2]
    full.sweep(Instant(NOW + 0.11 * lifetime_s), keep=lambda peer: False)
    assert not list(full)


def test_an_invalid_record_is_refused() -> None:
    good = m.AgedRecord(record=known("ab" * 16).signed, age_s=5)
    assert view().read(NOW, good).age_s(NOW) == 5
    with pytest.raises(ProtocolError, match="from the future"):
        view().read(NOW, m.AgedRecord(record=good.record, age_s=-1))
    with pytest.raises(ProtocolError, match="hexadecimal characters"):
        place_of("x" * 32)
    with pytest.raises(ProtocolError, match="too many or too long addresses"):
        view().read(NOW, m.AgedRecord(record=known("ab" * 16, address="a" * 301).signed, age_s=5))


@pytest.mark.parametrize(
    ("address", "network"),
    [
        ("192.0.2.7:50051", "c00002"),
        ("[2001:db8:1:2::3]:50051", "20010db80001"),
        ("pnode.example:50051", "pnode.example"),
        ("near/192.0.2.7/192.168.1.5:50051", "c00002"),
        ("relay/192.0.2.7:50051/" + "ab" * 20, "relay/192.0.2.7:50051/" + "ab" * 20),
    ],
)
def test_peers_in_one_network_are_recognised(address: str, network: str) -> None:
    assert network_of((address,)) == network
