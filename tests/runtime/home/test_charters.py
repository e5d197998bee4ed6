import json
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.community.trust.charter import Charters, id_of
from dcnr.errors import ProtocolError, Refused
from dcnr.runtime.driver.keys import PrivateKey
from dcnr.runtime.home.charter_files import add_signature, from_file, open_envelope, read_draft, seal, to_file
from tests.community.trust.test_charter import FIRST

KEYS = [PrivateKey(bytes(31) + bytes([number])) for number in range(3)]
PAYLOAD = b'{"a":1}'


def test_an_envelope_has_the_exact_payload_and_its_signers() -> None:
    assert open_envelope(seal(PAYLOAD)) == (PAYLOAD, frozenset())
    two = add_signature(seal(PAYLOAD, KEYS[1]), KEYS[0])
    assert open_envelope(two) == (PAYLOAD, {KEYS[0].key.hex(), KEYS[1].key.hex()})
    assert two == seal(PAYLOAD, KEYS[0], KEYS[1])


@given(st.integers(0))
def test_one_flipped_bit_is_noticed(bit: int) -> None:
    data = bytearray(seal(PAYLOAD, KEYS[0], KEYS[1]))
    data[bit // 8 % len(data)] ^= 1 << bit % 8
    with pytest.raises(ProtocolError):
        open_envelope(bytes(data))


_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.sampled_from(["payload", "payloadType", "signatures", "keyid", "sig"]), inner, max_size=5)
    ),
    max_leaves=8,
)


@pytest.mark.trial
@given(st.binary(max_size=200) | _JSON.map(lambda value: json.dumps(value).encode()))
def test_other_bytes_are_refused(data: bytes) -> None:
    with pytest.raises(ProtocolError):
        open_envelope(data)


@pytest.mark.trial
@given(st.sampled_from(["payload", "payloadType", "signatures", "more"]), _JSON)
def test_a_changed_part_is_refused(part: str, value: object) -> None:
    envelope = json.loads(seal(PAYLOAD, KEYS[0]))
    if envelope.get(part, "") != value and (part, value) != ("signatures", []):
        with pytest.raises(ProtocolError):
            open_envelope(json.dumps(envelope | {part: value}, sort_keys=True, separators=(",", ":")).encode())


def test_a_signature_cannot_carry_more() -> None:
    envelope = json.loads(seal(PAYLOAD, KEYS[0]))
    envelope["signatures"][0]["note"] = "x" * 1000
    with pytest.raises(ProtocolError, match="wrong form"):
        open_envelope(json.dumps(envelope, sort_keys=True, separators=(",", ":")).encode())


def test_many_signatures_are_refused_before_they_are_checked() -> None:
    envelope = json.loads(seal(PAYLOAD, KEYS[0]))
    envelope["signatures"] *= 1000
    with pytest.raises(ProtocolError, match="found 1000 signatures"):
        open_envelope(json.dumps(envelope).encode())


GOVERNED = replace(FIRST, keys=tuple(key.key.hex() for key in KEYS), producers=())
PROPOSED = replace(GOVERNED, version=2, open=True, previous=(id_of(GOVERNED.to_bytes()),))


def test_copies_with_different_signatures_are_combined() -> None:
    first, proposed = seal(GOVERNED.to_bytes(), KEYS[0], KEYS[1]), PROPOSED.to_bytes()
    one, other = (first, seal(proposed, KEYS[0])), (first, seal(proposed, KEYS[2]))
    draft = read_draft(one)
    assert draft.proposal is not None
    assert draft.proposal.lacks == f"1 more signature of any of {KEYS[1].key.hex()}, {KEYS[2].key.hex()}"
    assert draft.envelopes == one
    both = read_draft(one, other)
    assert both.proposal is None
    assert both.charters.current == both.newest.charter == PROPOSED
    assert read_draft(both.envelopes).envelopes == both.envelopes


def test_nothing_follows_a_version_without_enough_signatures() -> None:
    with pytest.raises(Refused, match="another version comes after it"):
        read_draft((seal(GOVERNED.to_bytes(), KEYS[0]), seal(PROPOSED.to_bytes(), KEYS[0], KEYS[1])))


def test_a_file_has_all_versions() -> None:
    envelopes = (seal(PAYLOAD, KEYS[0]), seal(b"{}"))
    assert from_file(to_file(envelopes)) == envelopes
    assert from_file(json.dumps(json.loads(to_file(envelopes)), indent=4).encode()) == envelopes, "after an editor"


@pytest.mark.trial
@given(st.binary(max_size=200) | _JSON.map(lambda value: json.dumps(value).encode()))
def test_any_file_is_read_or_refused(data: bytes) -> None:
    try:
        envelopes = from_file(data)
    except ProtocolError:
        return
    with pytest.raises(ProtocolError):
        Charters(id_of(FIRST.to_bytes()), open_envelope).offer(envelopes)
