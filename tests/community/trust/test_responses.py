"""What PNodes sign about answers, and the evidence of a wrong one."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from typing import Any

import pytest

from dcnr.community.membership.identity import peer_of, sign
from dcnr.community.trust.evidence import from_file, seal, to_file
from dcnr.community.trust.responses import ANSWER, ResponseReceipt, WrongResponse, served_id
from dcnr.errors import ProtocolError
from dcnr.ids import PeerId, Sha256, VNodeId
from dcnr.model.requests import Sampling
from dcnr.protocol.messages.base import Signed
from dcnr.runtime.driver.keys import PrivateKey, verify

LIAR, AUDITOR, ORCHESTRATOR = (PrivateKey(letter * 32) for letter in (b"a", b"b", b"o"))
DEFINITION, WEIGHTS = b"{}", b"weights"
STATES = {VNodeId("v"): Sha256(hashlib.sha256(WEIGHTS).hexdigest())}
ANSWERED = ResponseReceipt(
    peer=peer_of(LIAR.key),
    serving=served_id(hashlib.sha256(DEFINITION).hexdigest(), (), STATES, "fp16"),
    serving_class="c",
    vocabulary=0,
    prompt=(1, 2, 3),
    given=1,
    sampling=Sampling(temperature=0.7, seed=2**40),
    tokens=(4, 5, 6),
)
COMPUTED = replace(ANSWERED, peer=peer_of(AUDITOR.key), tokens=(4, 7, 6), audit=ANSWERED.id)


def signed(receipt: ResponseReceipt, key: PrivateKey) -> Signed:
    return sign(key, ANSWER, receipt.to_bytes())


EVIDENCE = WrongResponse(
    receipt=signed(ANSWERED, LIAR),
    auditors=(signed(COMPUTED, AUDITOR),),
    definition=DEFINITION,
    rewrites=(),
    precision="fp16",
    states=STATES,
    objects=tuple(STATES.values()),
)


def test_receipts_and_evidence_are_read_as_they_were_written() -> None:
    assert ResponseReceipt.from_bytes(ANSWERED.to_bytes()) == ANSWERED
    assert b"min_tokens" not in ANSWERED.to_bytes(), "version 0.2.0 refuses receipts with other fields"
    opened, objects = from_file(to_file(seal(EVIDENCE, ORCHESTRATOR), [WEIGHTS]), verify)
    assert (opened.evidence, opened.collector) == (EVIDENCE, peer_of(ORCHESTRATOR.key))
    assert list(objects.values()) == [WEIGHTS]


@pytest.mark.parametrize(
    ("changed", "reason"),
    [
        ({"receipt": signed(replace(ANSWERED, tokens=(9, 9, 9)), AUDITOR)}, "has not signed"),
        ({"receipt": signed(replace(ANSWERED, peer=PeerId("b" * 40)), LIAR)}, "has not signed"),
        ({"receipt": signed(replace(ANSWERED, audit=Sha256("e" * 64)), LIAR)}, "that of an audit"),
        ({"auditors": (signed(replace(COMPUTED, audit=Sha256("e" * 64)), AUDITOR),)}, "belongs to something else"),
        ({"auditors": (signed(replace(COMPUTED, tokens=ANSWERED.tokens), AUDITOR),)}, "does not contradict"),
        ({"auditors": (signed(replace(COMPUTED, tokens=(9,)), AUDITOR),)}, "does not contradict"),
        ({"states": {VNodeId("v"): Sha256("0" * 64)}}, "not those with which"),
        ({"definition": b"[]"}, "not those with which"),
        ({"precision": "float32"}, "not those with which"),
        ({"source": "another release"}, "not those with which"),
        ({"objects": (Sha256("0" * 64),)}, "are not the weights"),
    ],
)
def test_forged_evidence_is_refused(changed: dict[str, Any], reason: str) -> None:
    with pytest.raises(ProtocolError, match=reason):
        from_file(to_file(seal(replace(EVIDENCE, **changed), ORCHESTRATOR), []), verify)


@pytest.mark.parametrize(
    "body", [b"", b"{}", b"[1]", ANSWERED.to_bytes() + b" ", ANSWERED.to_bytes().replace(b"0.7", b"[]")]
)
def test_malformed_receipts_are_refused(body: bytes) -> None:
    with pytest.raises(ProtocolError, match="malformed receipt"):
        ResponseReceipt.from_bytes(body)
