import pytest

from dcnr.protocol.ranges import joined, microbatches, ranges, union


def test_neighbours_become_one_pair_in_the_given_order():
    assert ranges([4, 5, 6, 0, 2, 3]) == ((4, 6), (0, 0), (2, 3))
    assert microbatches(((4, 6), (0, 0), (2, 3)), 7) == (4, 5, 6, 0, 2, 3)
    assert microbatches(ranges([]), 7) == ()


@pytest.mark.parametrize("pairs", [((0, 7),), ((-1, 0),), ((3, 2),), ((0, 1), (1, 2)), ((0, 2**62),)])
def test_what_no_peer_may_send_is_refused(pairs):
    assert microbatches(pairs, 7) is None


def test_a_union_merges_overlaps_and_a_join_keeps_them():
    assert union([(9, 9), (2, 3), (1, 5), (6, 7)]) == ((1, 7), (9, 9))
    assert joined([((4, 5),), ((0, 1), (2, 4))]) == ((0, 4), (4, 5))
