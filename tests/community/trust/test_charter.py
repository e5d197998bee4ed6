"""The rules for new versions, with envelopes that only list their signers: {"charter": ..., "signers": [...]}."""

import json
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.community.trust.charter import (
    CHAIN_BYTES,
    ENVELOPE_BYTES,
    Charter,
    Charters,
    OpenedEnvelope,
    id_of,
    read_charter,
)
from dcnr.errors import ProtocolError, Refused, Unavailable


def key(letter: str) -> str:
    return letter * 64


A, B, C, D = map(key, "abcd")
FIRST = Charter(
    name="example",
    keys=(A, B, C),
    threshold=2,
    orchestrators=(),
    producers=(A,),
    datasets=(),
)
COMMUNITY = id_of(FIRST.to_bytes())


def signed(charter: Charter, *signers: str) -> bytes:
    return json.dumps([charter.to_bytes().decode(), sorted(signers or (A, B))]).encode()


def opened(envelope: bytes) -> OpenedEnvelope:
    charter, signers = json.loads(envelope)
    return charter.encode(), frozenset(signers)


def after(*previous: Charter, **changes: object) -> Charter:
    names = tuple(id_of(one.to_bytes()) for one in previous)
    return replace(previous[0], version=1 + max(p.version for p in previous), previous=names, **changes)  # type: ignore[arg-type]


def charters(*envelopes: bytes) -> Charters:
    found = Charters(COMMUNITY, opened)
    found.offer(envelopes)
    return found


SECOND = after(FIRST, name="second")
OTHER = after(FIRST, name="other")


def test_nothing_applies_before_the_first_charter_is_known() -> None:
    with pytest.raises(Unavailable, match=COMMUNITY):
        _ = Charters(COMMUNITY, opened).current


def test_versions_follow_each_other_and_repetitions_change_nothing() -> None:
    known = charters(signed(FIRST))
    assert known.current == FIRST
    assert known.offer([signed(FIRST), signed(SECOND)])
    assert known.current == SECOND
    assert not known.offer([signed(FIRST), signed(SECOND)])
    assert not known.offer([signed(SECOND, B, C)]), "the same version with signatures of other governors"
    assert known.envelopes == (signed(FIRST), signed(SECOND))


def test_another_community_is_refused() -> None:
    with pytest.raises(Refused, match=f"expected {COMMUNITY}"):
        charters(signed(replace(FIRST, name="another")))


def test_a_gap_is_refused() -> None:
    known = charters(signed(FIRST))
    with pytest.raises(
        ProtocolError,
        match="version 3 of the charter follows a version that is missing: the newest known one is version 1",
    ):
        known.offer([signed(after(SECOND))])
    with pytest.raises(ProtocolError, match="wrong number: expected 2"):
        known.offer([signed(replace(SECOND, version=3))])


def test_a_version_needs_the_signatures_of_the_old_keys_and_of_its_own() -> None:
    known = charters(signed(FIRST))
    new = after(FIRST, keys=(C, D), threshold=2)
    with pytest.raises(Refused, match=f"needs 1 more signature of any of {A}, {B} and 1 more signature of {D}"):
        known.offer([signed(new, C)])
    with pytest.raises(Refused, match=f"needs 1 more signature of any of {A}, {B}$"):
        known.offer([signed(new, C, D)])
    assert known.offer([signed(new, B, C, D)])


def test_a_signature_of_somebody_else_is_refused() -> None:
    with pytest.raises(Refused, match=f"signed by {D}, which is not a key of a governor"):
        charters(signed(FIRST, A, B, D))


def test_all_is_refused_if_one_is_wrong() -> None:
    known = charters(signed(FIRST))
    with pytest.raises(Refused):
        known.offer([signed(SECOND), signed(after(SECOND), A)])
    assert known.current == FIRST


def test_a_fork_freezes_adoption_and_names_both_versions() -> None:
    known = charters(signed(FIRST), signed(SECOND))
    assert known.offer([signed(OTHER)])
    assert known.current == SECOND
    assert id_of(SECOND.to_bytes()) in known.frozen
    assert id_of(OTHER.to_bytes()) in known.frozen
    assert not known.offer([signed(after(SECOND))])
    assert known.current == SECOND


def test_a_single_key_below_the_threshold_freezes_nothing() -> None:
    known = charters(signed(FIRST), signed(SECOND))
    with pytest.raises(Refused):
        known.offer([signed(OTHER, C)])
    assert not known.frozen
    # Its own governors sign, but not those of the version that it follows.
    with pytest.raises(Refused):
        known.offer([signed(after(FIRST, keys=(C,), threshold=1), C)])
    assert not known.frozen


@pytest.mark.parametrize("side", [SECOND, OTHER], ids=["one side", "the other side"])
def test_a_version_that_names_both_ends_a_fork_for_everybody(side: Charter) -> None:
    ahead = after(after(side))
    behind = charters(signed(FIRST), signed(side), signed(after(side)), signed(ahead))
    end = after(SECOND, OTHER, name="together")
    assert behind.offer([signed(one) for one in (FIRST, SECOND, OTHER, end)])
    assert behind.current == end
    assert not behind.frozen
    assert behind.envelopes == charters(signed(FIRST), signed(OTHER), signed(SECOND), signed(end)).envelopes
    assert not behind.offer([signed(after(side)), signed(ahead)]), "what followed a replaced version is void"


def test_the_keys_of_the_last_common_version_end_a_fork() -> None:
    one, other = after(FIRST, keys=(A,), threshold=1), after(FIRST, keys=(B,), threshold=1)
    known = charters(signed(FIRST), signed(one), signed(other))
    end = after(one, other)
    with pytest.raises(Refused, match=f"1 more signature of any of {B}, {C}"):
        known.offer([signed(end, A)])
    assert known.offer([signed(end, A, C)])


def test_versions_that_do_not_compete_cannot_be_named_together() -> None:
    third = after(SECOND)
    known = charters(signed(FIRST), signed(SECOND), signed(third))
    with pytest.raises(ProtocolError, match="do not compete"):
        known.offer([signed(after(third, SECOND))])


def test_a_third_version_must_be_named_too() -> None:
    third = after(FIRST, name="third")
    known = charters(signed(FIRST), signed(SECOND), signed(OTHER), signed(third))
    assert known.fork[0].charter == SECOND
    assert {version.charter.name for version in known.fork} == {"second", "other", "third"}
    known.offer([signed(after(SECOND, OTHER))])
    assert [version.charter for version in known.fork] == [after(SECOND, OTHER), third]
    known.offer([signed(after(after(SECOND, OTHER), third, name="all"))])
    assert (known.frozen, known.current.name) == ("", "all")


def test_a_community_never_becomes_a_test_network() -> None:
    with pytest.raises(Refused, match=r"follows version 1 \(\w+\), which does not: .* `dcnr charter new --test`"):
        charters(signed(FIRST)).offer([signed(after(FIRST, test=True))])
    first = replace(FIRST, test=True)
    still, ended = after(first, name="still"), after(first, test=False)
    known = Charters(id_of(first.to_bytes()), opened)
    known.offer([signed(first), signed(ended)])
    assert not known.current.test
    with pytest.raises(Refused, match="cannot become a test network"):
        known.offer([signed(after(ended, test=True))])
    known.offer([signed(still)])
    with pytest.raises(Refused, match="cannot become a test network"):
        known.offer([signed(after(still, ended))])
    assert known.offer([signed(after(ended, still))])


def test_a_published_charter_does_not_cause_a_fork() -> None:
    known = charters(signed(FIRST))
    assert known.following([signed(FIRST), signed(SECOND)]) == (signed(SECOND),)
    assert known.current == FIRST
    known.offer([signed(SECOND)])
    assert known.following([signed(FIRST), signed(SECOND)]) == ()
    with pytest.raises(Refused, match="but the community has version 2"):
        known.following([signed(FIRST), signed(OTHER)])
    with pytest.raises(Refused, match=r"the community has version 2 \(\w+\) already: propose the change again"):
        known.following([signed(FIRST)])
    known.offer([signed(OTHER)])
    with pytest.raises(Refused, match="compete"):
        known.following([signed(after(SECOND))])
    end = signed(after(SECOND, OTHER))
    assert known.following([signed(FIRST), signed(SECOND), signed(OTHER), end]) == (end,)


def test_large_charters_are_refused_before_they_are_opened() -> None:
    def never(envelope: bytes) -> OpenedEnvelope:
        raise AssertionError

    with pytest.raises(ProtocolError, match="a charter may have at most"):
        Charters(COMMUNITY, never).offer([bytes(ENVELOPE_BYTES + 1)])
    with pytest.raises(ProtocolError, match="the charters of a community may have at most"):
        Charters(COMMUNITY, never).offer([b""] * 3 + [bytes(CHAIN_BYTES + 1)])


# --- any history, any order --------------------------------------------------------------------------------


class History:
    """Versions that the governors have made, in an order in which they can be learnt."""

    def __init__(self) -> None:
        self.versions = [FIRST]

    def add(self, *previous: Charter) -> Charter:
        self.versions.append(after(*previous, name=f"number {len(self.versions)}"))
        return self.versions[-1]

    def sources(self, *wanted: Charter) -> list[Charter]:
        """These versions, and all to which they lead back."""
        names = {id_of(one.to_bytes()) for one in wanted}
        for one in reversed(self.versions):
            if id_of(one.to_bytes()) in names:
                names.update(one.previous)
        return [one for one in self.versions if id_of(one.to_bytes()) in names]


@st.composite
def histories(draw: st.DrawFn) -> History:
    history = History()
    for _ in range(draw(st.integers(1, 7))):
        known = charters(
            *map(signed, history.sources(*draw(st.lists(st.sampled_from(history.versions), max_size=3)), FIRST))
        )
        if known.fork and draw(st.booleans()):
            history.add(*(version.charter for version in known.fork))
        else:
            history.add(draw(st.sampled_from(history.versions)))
    return history


@pytest.mark.trial
@given(histories(), st.data())
def test_peers_agree_in_the_end_whatever_they_learn_first(history: History, data: st.DataObject) -> None:
    peers = [Charters(COMMUNITY, opened) for _ in range(3)]

    def learn(peer: Charters, *wanted: Charter) -> None:
        peer.offer([signed(one) for one in history.sources(*wanted)])
        stored = charters(*peer.envelopes)
        assert stored.current == peer.current, "a restarted peer has the same charter"
        assert (stored.envelopes, stored.frozen) == (peer.envelopes, peer.frozen)

    for peer in peers:
        learn(peer, FIRST)
        for one in data.draw(st.lists(st.sampled_from(history.versions), max_size=5)):
            learn(peer, one)
    for _ in range(4):
        for peer in peers:
            for other in peers:
                other.offer(peer.envelopes)
    assert len({bool(peer.frozen) for peer in peers}) == 1
    if not peers[0].frozen:
        assert len({peer.envelopes for peer in peers}) == 1
    else:
        # The governors end the fork that they see at one peer, until there is none.
        for _ in history.versions:
            if fork := peers[0].fork:
                end = history.add(*(version.charter for version in fork))
                for peer in peers:
                    peer.offer([*peers[0].envelopes, signed(end)])
        assert {peer.frozen for peer in peers} == {""}
        assert len({peer.envelopes for peer in peers}) == 1


# --- the decoder ---------------------------------------------------------------------------------------------

_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=5) | st.just(A),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=6,
)


@pytest.mark.trial
@given(st.binary(max_size=200) | _JSON.map(lambda value: json.dumps(value).encode()))
def test_other_bytes_are_no_charter(payload: bytes) -> None:
    with pytest.raises(ProtocolError, match="malformed charter"):
        read_charter(payload)


@given(st.sampled_from(sorted(json.loads(FIRST.to_bytes()))), _JSON)
def test_a_charter_with_a_wrong_part_is_refused_or_read_as_it_is(part: str, value: object) -> None:
    changed = json.dumps(json.loads(FIRST.to_bytes()) | {part: value}).encode()
    try:
        found = read_charter(changed)
    except ProtocolError:
        return
    assert json.loads(found.to_bytes())[part] == value


def test_fields_of_later_releases_are_ignored() -> None:
    assert read_charter(json.dumps(json.loads(FIRST.to_bytes()) | {"color": "red"}).encode()) == FIRST


def test_only_test_networks_say_whether_they_are() -> None:
    """All other charters keep the bytes, and so the ids, that they had before there was this part."""
    value = json.loads(FIRST.to_bytes())
    assert "test" not in value
    assert read_charter(json.dumps(value | {"test": True}).encode()) == replace(FIRST, test=True)
    assert read_charter(replace(FIRST, test=True).to_bytes()).test
    with pytest.raises(ProtocolError, match="test: expected true, or no such part, found False"):
        read_charter(json.dumps(value | {"test": False}).encode())


def test_a_missing_part_is_named() -> None:
    value = json.loads(FIRST.to_bytes())
    del value["threshold"]
    with pytest.raises(ProtocolError, match="threshold is missing"):
        read_charter(json.dumps(value).encode())
