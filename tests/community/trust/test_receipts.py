"""What hosts sign, what follows from several receipts, and what follows from computing steps again."""

import hashlib
import re
from collections.abc import Sequence
from dataclasses import replace
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.community.membership.identity import peer_of, sign
from dcnr.community.trust.draws import Draw, commitment
from dcnr.community.trust.intervals import IntervalReceipts, contradictions, first_difference
from dcnr.community.trust.receipts import RECEIPT, StepReceipt
from dcnr.community.trust.verdict import FAILED, PASSED, WITHHELD, AuditorOutcome, verdict
from dcnr.errors import ProtocolError
from dcnr.ids import Incarnation, Instance, PeerId, SessionId, Sha256, VNodeId
from dcnr.pnode.audit.receipts import Receipts
from dcnr.protocol.machine import Handle, TensorRef
from dcnr.protocol.messages import CostTargets
from dcnr.protocol.messages.base import Signed
from dcnr.protocol.messages.frames import Direction
from dcnr.runtime.driver.keys import PrivateKey, verify

KEY = PrivateKey(bytes(range(32)))
ME = PeerId(peer_of(KEY.key))
START = Incarnation(boot=3, nonce="n")
SESSION = SessionId("session")
FORWARD, BACKWARD = (0, Direction.FORWARD), (0, Direction.BACKWARD)


def sha(text: str) -> Sha256:
    return Sha256(hashlib.sha256(text.encode()).hexdigest())


def recorder(states, microbatches: int, base_step: int):
    """The receipts of a host with one segment, and a function that returns what it has signed so far."""
    host = SimpleNamespace(
        session=SESSION, stored_in=SESSION, me=ME, owner="owner", incarnation=START, instance=Instance(2), segments=[0],
        numeric_class="class", temporary=True, out=[], recipe=SimpleNamespace(microbatches=microbatches),
        tickets=SimpleNamespace(base_step=base_step, record=b"record"),
        states={v: SimpleNamespace(updates=bool(given), ref=SimpleNamespace(sha256=given)) for v, given in states.items()},
    )  # fmt: skip
    receipts = Receipts(host, lambda purpose, body: sign(KEY, purpose, body))
    return receipts, lambda: [StepReceipt.from_bytes(effect.message.receipt.body) for effect in host.out]


def tensor(text: str) -> TensorRef:
    return TensorRef(handle=Handle(1), shape=(1,), dtype="float32", digest=sha(text))


def claims(steps: int = 3, weights: str = "") -> list[StepReceipt]:
    """Of two microbatches each."""
    receipts, found = recorder({"a": sha("state 4"), "frozen": ""}, microbatches=2, base_step=4)
    for step in range(5, 5 + steps):
        for microbatch in (1, 0):
            opened = SimpleNamespace(
                step=step, microbatch=microbatch, valid_targets=[CostTargets(vnode="cost", count=8)]
            )
            receipts.opened(opened, {"x": tensor(f"rows {step} {microbatch}")})
            receipts.received(FORWARD, step, microbatch, tensor(f"in {step} {microbatch}"))
            receipts.sent(BACKWARD, step, microbatch, tensor(f"out {step} {microbatch}"))
            receipts.closed(step)
        receipts.sign_complete()
        assert len(found()) == step - 5
        receipts.loaded(VNodeId("frozen"), sha("frozen"))
        receipts.updated(step, 0.5, [(VNodeId("a"), sha(f"state {step}{weights}"))], ())
    return found()


def signed(found: Sequence[StepReceipt], key: PrivateKey = KEY) -> tuple[Signed, ...]:
    return tuple(sign(key, RECEIPT, claim.to_bytes()) for claim in found)


def interval(receipts: Sequence[Signed]) -> IntervalReceipts:
    return IntervalReceipts(session=SESSION, instance=Instance(2), first=5, last=7, receipts={ME: receipts})


def test_an_account_has_everything_that_entered_and_left_in_the_order_of_microbatches() -> None:
    first, second, _ = claims()
    assert first.received == {FORWARD: (sha("in 5 0"), sha("in 5 1"))}
    assert first.sent == {BACKWARD: (sha("out 5 0"), sha("out 5 1"))}
    assert first.states == {"a": sha("state 5")}
    assert second.after == {"a": sha("state 6"), "frozen": sha("frozen")}
    assert first.rows == {"x": (sha("rows 5 0"), sha("rows 5 1"))}
    assert first.valid_targets == {"cost": 8}
    # Later steps read what the one before has signed, and what never changes.
    assert (first.given, second.given) == ({"a": sha("state 4"), "frozen": ""}, {"frozen": ""})
    assert (first.previous, second.previous) == ("", first.id)
    assert StepReceipt.from_bytes(first.to_bytes()) == first


def test_steps_that_end_early_wait_for_those_before_them() -> None:
    receipts, found = recorder({}, microbatches=1, base_step=0)
    receipts.closed(2)
    receipts.sign_complete()
    assert not found()
    receipts.closed(1)
    receipts.sign_complete()
    assert [claim.step for claim in found()] == [1, 2]


@given(st.binary(max_size=300))
def test_bytes_that_are_no_account_are_refused(data: bytes) -> None:
    with pytest.raises(ProtocolError):
        StepReceipt.from_bytes(data)


@pytest.mark.trial
@given(st.recursive(st.none() | st.integers() | st.text(max_size=5), lambda inner: st.lists(inner, max_size=3)))
def test_an_account_with_a_wrong_part_is_refused_or_stays_one(part: object) -> None:
    import json

    value = json.loads(claims(1)[0].to_bytes())
    for name in value:
        try:
            found = StepReceipt.from_bytes(json.dumps({**value, name: part}).encode())
        except ProtocolError:
            continue
        assert StepReceipt.from_bytes(found.to_bytes()) == found


def test_a_receipt_that_cannot_be_stored_is_refused() -> None:
    """A PNode may sign anything, and orchestrators store receipts."""
    body = claims(1)[0].to_bytes()
    for wrong in (
        body.decode().encode("utf-16"),
        body.replace(b'"numeric_class":"', b'"numeric_class":"\\ud800'),
        re.sub(rb'"grad_scale":[0-9.]+', b'"grad_scale":NaN', body),
    ):
        assert wrong != body
        with pytest.raises(ProtocolError, match="malformed receipt"):
            StepReceipt.from_bytes(wrong)


def test_one_signature_covers_all_steps() -> None:
    found = claims()
    receipts = signed(found)
    assert interval(receipts).claims(ME, START, verify) == found
    stranger = PrivateKey(bytes(32))
    for wrong, reason in (
        ((*receipts[:2], signed(found[2:], stranger)[0]), "wrong signature"),
        ((*receipts[:2], replace(receipts[2], signature=bytes(64))), "wrong signature"),
        ((signed([replace(found[0], grad_scale=1.0)])[0], *receipts[1:]), "does not follow"),
        ((receipts[0], receipts[2], receipts[2]), "in place of step 6"),
    ):
        with pytest.raises(ProtocolError, match=reason):
            interval(wrong).claims(ME, START, verify)
    with pytest.raises(ProtocolError, match="something else"):
        interval(receipts).claims(ME, Incarnation(boot=4, nonce="n"), verify)


def test_two_ends_of_a_link_that_differ_are_found() -> None:
    sender, receiver = PeerId("sender"), PeerId("receiver")
    sent, received = claims(1)[0], claims(1)[0]
    sent = replace(sent, sent={FORWARD: (sha("x"),)}, received={})
    received = replace(received, received={FORWARD: (sha("x"),)}, sent={})
    assert contradictions({sender: sent, receiver: received}) == []
    received = replace(received, received={FORWARD: (sha("y"),)})
    assert contradictions({sender: sent, receiver: received}) == [(sender, receiver, 0)]


def test_a_draw_follows_from_a_secret_that_was_fixed_before() -> None:
    before = Draw(interval=Sha256(""), secret="", next=commitment("secret"))
    draw = Draw(interval=sha("receipts"), secret="secret", next=commitment("next"))
    assert commitment(draw.secret) == before.next
    assert Draw.from_bytes(draw.to_bytes()) == draw
    shares = [draw.share(PeerId(str(number))) for number in range(2000)]
    assert 0.07 < sum(share < 0.1 for share in shares) / 2000 < 0.13
    with pytest.raises(ProtocolError):
        Draw.from_bytes(b'{"interval": 1}')


def outcome(auditor: str, weights: str = "", reason: str = "", withheld: bool = False) -> AuditorOutcome:
    found = () if reason else tuple(claims(2, weights))
    return AuditorOutcome(auditor=PeerId(auditor), claims=found, reason=reason, withheld=withheld)


@pytest.mark.parametrize(
    ("claimed", "outcomes", "expected"),
    [
        ("", [outcome("one")], PASSED),
        ("wrong", [outcome("one")], ""),
        ("wrong", [outcome("one"), outcome("trusted")], FAILED),
        ("wrong", [outcome("one"), outcome("two")], ""),
        ("wrong", [outcome("one"), outcome("two"), outcome("trusted")], FAILED),
        # A faulty or lying auditor accuses nobody.
        ("", [outcome("trusted", "other")], ""),
        ("", [outcome("trusted", "other"), outcome("one")], ""),
        ("", [outcome("trusted", "other"), outcome("one"), outcome("two")], PASSED),
        ("", [outcome("trusted", "other"), outcome("one", "another")], ""),
        ("", [outcome("one", reason="it is lost")], ""),
        ("", [outcome("one", reason="not stored", withheld=True)], ""),
        ("", [outcome(name, reason="not stored", withheld=True) for name in ("one", "two")], ""),
        ("", [outcome(name, reason="not stored", withheld=True) for name in ("one", "trusted")], WITHHELD),
    ],
)
def test_only_two_auditors_that_agree_can_accuse_and_one_must_be_trusted(
    claimed: str, outcomes: list[AuditorOutcome], expected: str
) -> None:
    assert verdict(claims(2, claimed), outcomes, lambda peer: peer == "trusted") == expected


def test_the_first_difference_counts() -> None:
    ours = claims()
    theirs = [ours[0], replace(ours[1], sent={}), ours[2]]
    assert first_difference(ours, theirs) == 6
    assert first_difference(ours, ours[:2]) == 0
