import random

from dcnr.community.membership.lookup import PATIENCE_ROUNDS, Lookup
from dcnr.ids import PeerId
from tests.community.membership.test_view import known


def test_a_search_asks_closer_and_closer_peers() -> None:
    draw = random.Random(1)
    peers = [known(f"{draw.getrandbits(128):032x}") for _ in range(500)]
    target = peers[0]
    peers.sort(key=lambda k: k.place ^ target.place)
    lookup, asked = Lookup(target.record.peer, peers[-3:]), 0
    while not lookup.found:
        for one in lookup.to_ask(0):
            asked += 1
            # Each knows three peers that are half as far away.
            half = peers.index(one) // 2
            lookup.answered(one.record.peer, peers[half : half + 3])
    assert lookup.found is target
    assert asked <= 30


def test_peers_that_do_not_answer_are_left_out() -> None:
    peers = [known(f"{number:032x}") for number in range(1, 20)]
    lookup = Lookup(PeerId("0" * 32), peers)
    first = lookup.to_ask(0)
    assert [k.place for k in first] == [1, 2, 3]
    lookup.answered(first[0].record.peer, [])
    assert [k.place for k in lookup.to_ask(1)] == [2, 3, 4]
    assert [k.place for k in lookup.to_ask(PATIENCE_ROUNDS)] == [4, 5, 6]


def test_a_search_ends_when_the_closest_have_answered() -> None:
    peers = [known(f"{number:032x}") for number in range(1, 20)]
    lookup, asked = Lookup(PeerId("0" * 32), peers), 0
    while to_ask := lookup.to_ask(0):
        for one in to_ask:
            asked += 1
            lookup.answered(one.record.peer, [])
    assert asked == 8
    assert lookup.found is None
