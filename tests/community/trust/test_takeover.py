"""The charter version of a takeover, and which stores it fences."""

from dataclasses import replace

import pytest

from dcnr.community.trust.charter import read_charter
from dcnr.community.trust.takeover import has_taken_over, replacement_of, takeover_charter
from dcnr.errors import ProtocolError
from tests.community.trust.test_charter import FIRST, after, charters, key, signed

FOUNDER, ONE, OTHER, THIRD = map(key, "f124")
WITH_STANDBYS = after(FIRST, orchestrators=(FOUNDER,), standbys=(ONE, OTHER))
BEFORE = signed(FIRST), signed(WITH_STANDBYS)


def takeover(standby, unix_s, *later):
    return signed(takeover_charter(charters(*BEFORE, *later), standby, unix_s))


def test_a_takeover_names_one_standby_and_fences_the_founder():
    known = charters(*BEFORE, takeover(ONE, 100))
    assert (known.current.orchestrators, known.current.standbys) == ((ONE,), (OTHER,))
    assert [has_taken_over(known, each) for each in (FOUNDER, ONE, OTHER)] == [False, True, False]
    assert [replacement_of(known, each) for each in (FOUNDER, ONE, OTHER)] == [known.newest, None, None]


def test_an_orchestrator_that_is_merely_removed_does_not_fence_the_store_that_it_shares():
    second = key("3")
    taken = takeover_charter(charters(*BEFORE), ONE, 100)
    added = after(taken, orchestrators=(ONE, second), takeover=0)
    known = charters(*BEFORE, signed(taken), signed(added), signed(after(added, orchestrators=(second,))))
    assert replacement_of(known, ONE) is None


@pytest.mark.parametrize("unix_s", [99, 100, 101])
def test_of_two_takeovers_exactly_one_goes_on(unix_s):
    one, other = takeover(ONE, 100), takeover(OTHER, unix_s)
    stopped = replacement_of(charters(*BEFORE, one, other), ONE), replacement_of(charters(*BEFORE, other, one), OTHER)
    assert stopped.count(None) == 1
    assert unix_s == 100 or (stopped[0] is None) == (unix_s > 100), "the earlier one"


@pytest.mark.parametrize(("unix_s", "survivor"), [(99, THIRD), (101, ONE), (300, ONE)])
@pytest.mark.parametrize("ending_unix_s", [0, 200], ids=["amendment", "takeover"])
def test_the_end_of_a_fork_does_not_change_whether_a_third_takeover_has_lost(unix_s, survivor, ending_unix_s):
    one, other, third = takeover(ONE, 100), takeover(OTHER, 102), takeover(THIRD, unix_s)
    ending = takeover(ONE, ending_unix_s, one, other)
    for later in ((), (ending,)):
        sides = {ONE: charters(*BEFORE, one, other, *later, third), THIRD: charters(*BEFORE, third, one, other, *later)}
        assert [own for own, known in sides.items() if not replacement_of(known, own)] == [survivor]


@pytest.mark.parametrize(("unix_s", "survivor"), [(0, THIRD), (200, ONE), (400, THIRD)])
def test_of_two_versions_that_end_the_same_fork_exactly_one_goes_on(unix_s, survivor):
    fork = takeover(ONE, 100), takeover(OTHER, 102)
    own, third = takeover(ONE, unix_s, *fork), takeover(THIRD, 300, *fork)
    sides = {ONE: charters(*BEFORE, *fork, own, third), THIRD: charters(*BEFORE, *fork, third, own)}
    assert [key for key, known in sides.items() if not replacement_of(known, key)] == [survivor]


def test_exactly_one_goes_on_if_a_standby_had_missed_a_version():
    missed = signed(after(WITH_STANDBYS, name="renamed"))
    one, other = takeover(ONE, 100, missed), takeover(OTHER, 200)
    sides = charters(*BEFORE, missed, one, other), charters(*BEFORE, other, missed, one)
    assert [replacement_of(sides[0], ONE), replacement_of(sides[1], OTHER)].count(None) == 1


def test_a_founder_that_has_changed_the_charter_meanwhile_is_fenced_too():
    own, taken = signed(after(WITH_STANDBYS, name="renamed")), takeover(ONE, 100)
    assert replacement_of(charters(*BEFORE, own, taken), FOUNDER) is not None
    assert replacement_of(charters(*BEFORE, taken, own), ONE) is None


def test_a_fork_without_a_takeover_fences_nobody():
    one, other = (signed(after(WITH_STANDBYS, name=name)) for name in "ab")
    assert [replacement_of(charters(*BEFORE, *order), FOUNDER) for order in ((one, other), (other, one))] == [
        None,
        None,
    ]


@pytest.mark.trial
def test_a_key_is_a_standbys_or_an_orchestrators():
    assert read_charter(WITH_STANDBYS.to_bytes()) == WITH_STANDBYS
    assert b"standby" not in FIRST.to_bytes()
    with pytest.raises(ProtocolError, match="both an orchestrator and a standby"):
        read_charter(replace(WITH_STANDBYS, orchestrators=(ONE,)).to_bytes())
