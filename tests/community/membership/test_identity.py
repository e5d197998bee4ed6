import hashlib
import json
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.community.membership.identity import RECORD, PeerRecord, is_signed, may_have, peer_of, read_record, sign
from dcnr.errors import ProtocolError
from dcnr.ids import Incarnation, PeerId, Sha256
from dcnr.protocol.messages.base import Signed
from dcnr.runtime.driver.keys import PrivateKey, verify

pytestmark = pytest.mark.portable


KEY = PrivateKey(bytes(32))
OTHER = PrivateKey(bytes(31) + b"1")
RECORD_OF_KEY = PeerRecord(
    peer=peer_of(KEY.key),
    incarnation=Incarnation(boot=3, nonce="ab"),
    sequence=7,
    role="pnode",
    addresses=("192.0.2.1:50051", "[2001:db8::1]:50051"),
    certificate=Sha256(hashlib.sha256(b"certificate").hexdigest()),
    community="c" * 64,
    version_min=1,
    version_max=2,
)


def test_a_record_comes_back_as_it_was_signed() -> None:
    assert read_record(sign(KEY, RECORD, RECORD_OF_KEY.to_bytes()), verify) == RECORD_OF_KEY


def test_the_newest_start_wins_then_the_newest_record() -> None:
    later = replace(RECORD_OF_KEY, incarnation=Incarnation(boot=4, nonce="aa"), sequence=0)
    assert later.age_order > replace(RECORD_OF_KEY, sequence=8).age_order > RECORD_OF_KEY.age_order


def test_a_record_with_the_key_of_another_peer_is_refused() -> None:
    with pytest.raises(ProtocolError, match="has the key of peer"):
        read_record(sign(OTHER, RECORD, RECORD_OF_KEY.to_bytes()), verify)


def test_an_id_of_the_first_release_can_have_any_key() -> None:
    assert may_have(PeerId("0" * 32), KEY.key)


@pytest.mark.parametrize("text", ["", "0" * 40, "0" * 31, "A" * 32, "../" * 10 + "ab", "0" * 32 + "\n"])
def test_other_texts_are_nobodys_id(text: str) -> None:
    """Ids are names of objects in the store, and the empty one stands for commands on the orchestrator's machine."""
    assert not may_have(PeerId(text), KEY.key)


def test_a_signature_for_another_purpose_does_not_count() -> None:
    signed = sign(KEY, "admission", RECORD_OF_KEY.to_bytes())
    assert is_signed(signed, "admission", verify)
    with pytest.raises(ProtocolError, match="signature"):
        read_record(signed, verify)


@given(st.integers(0, 8 * 1000), st.sampled_from(["body", "key", "signature"]))
def test_one_flipped_bit_is_noticed(bit: int, part: str) -> None:
    signed = sign(KEY, RECORD, RECORD_OF_KEY.to_bytes())
    data = bytearray(getattr(signed, part))
    data[bit // 8 % len(data)] ^= 1 << bit % 8
    with pytest.raises(ProtocolError):
        read_record(replace(signed, **{part: bytes(data)}), verify)


_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=6,
)


@pytest.mark.trial
@given(st.binary(max_size=200) | _JSON.map(lambda value: json.dumps(value).encode()))
def test_any_other_bytes_are_refused(body: bytes) -> None:
    with pytest.raises(ProtocolError):
        read_record(sign(KEY, RECORD, body), verify)


@given(st.sampled_from(sorted(json.loads(RECORD_OF_KEY.to_bytes()))), _JSON)
def test_a_record_with_a_wrong_part_is_refused_or_read_as_it_is(part: str, value: object) -> None:
    changed = json.dumps(json.loads(RECORD_OF_KEY.to_bytes()) | {part: value}).encode()
    try:
        found = read_record(sign(KEY, RECORD, changed), verify)
    except ProtocolError:
        return
    assert json.loads(found.to_bytes())[part] == value


def test_a_huge_record_is_refused_before_it_is_read() -> None:
    with pytest.raises(ProtocolError, match="at most 4096 bytes"):
        read_record(Signed(body=bytes(5000), key=KEY.key, signature=b""), verify)
