"""What follows from the certificates of several operators."""

from __future__ import annotations

from itertools import permutations

import pytest

from dcnr.community.trust.operators import (
    CERTIFICATE_BYTES,
    Certificates,
    OperatorCertificate,
    check_operator,
    read_certificate,
)
from dcnr.errors import ProtocolError, Refused

ANN, BEN = "a" * 64, "b" * 64
OPERATORS = frozenset({ANN, BEN})
PEER, INVITE = "1" * 40, "2" * 12


def certificate(subject: str = PEER, serial: int = 1, until_unix_s: int = 100) -> OperatorCertificate:
    return OperatorCertificate(community="c" * 64, subject=subject, serial=serial, until_unix_s=until_unix_s)


def known(*certificates: tuple[str, OperatorCertificate]) -> Certificates:
    found = Certificates()
    for operator, one in certificates:
        found.add(operator, one)
    return found


def test_trust_ends_with_the_certificate_and_with_the_operators_place_in_the_charter() -> None:
    found = known((ANN, certificate()))
    assert found.operator_of(PEER, "", OPERATORS, 99.9) == ANN
    assert found.operator_of(PEER, "", OPERATORS, 100.0) == ""
    assert found.operator_of(PEER, "", {BEN}, 0.0) == ""
    assert found.operator_of("3" * 40, "", OPERATORS, 0.0) == ""
    assert (found.next_end_unix_s(99.0), found.next_end_unix_s(100.0)) == (100.0, float("inf"))


def test_the_newest_certificate_counts_in_whatever_order_they_arrive() -> None:
    first, revoked, renewed = certificate(), certificate(serial=2, until_unix_s=0), certificate(serial=3)
    for order in permutations((first, revoked, renewed)):
        assert known(*((ANN, one) for one in order)).operator_of(PEER, "", OPERATORS, 0.0) == ANN
    for order in permutations((first, revoked)):
        assert known(*((ANN, one) for one in order)).operator_of(PEER, "", OPERATORS, 0.0) == ""


def test_an_invite_counts_for_all_that_joined_by_it_but_for_those_whose_trust_was_revoked() -> None:
    found = known((ANN, certificate(INVITE)), (ANN, certificate("4" * 40, until_unix_s=0)))
    assert found.operator_of(PEER, INVITE, OPERATORS, 0.0) == ANN
    assert found.operator_of(PEER, "", OPERATORS, 0.0) == ""
    assert found.operator_of("4" * 40, INVITE, OPERATORS, 0.0) == ""
    found.add(ANN, certificate(until_unix_s=10))
    assert found.operator_of(PEER, INVITE, OPERATORS, 50.0) == ANN, "a certificate that has ended revokes nothing"


def test_the_first_certificate_counts_and_only_its_operator_revokes_it() -> None:
    found = known((ANN, certificate()), (BEN, certificate()), (BEN, certificate(INVITE)))
    assert found.operator_of(PEER, INVITE, OPERATORS, 0.0) == ANN
    found.add(ANN, certificate(serial=2))
    assert found.operator_of(PEER, INVITE, OPERATORS, 0.0) == ANN
    found.add(ANN, certificate(serial=3, until_unix_s=0))
    assert found.operator_of(PEER, INVITE, OPERATORS, 0.0) == BEN


def test_only_complete_certificates_are_read() -> None:
    body = certificate().to_bytes()
    assert read_certificate(body) == certificate()
    for wrong in (
        b"[]",
        b"{}",
        b"\xff",
        body.replace(b"100", b"1e2"),
        body.replace(b"100", b"-1"),
        body.replace(b"100", b"true"),
        body.replace(b"100", b"9007199254740993"),
        body.replace(b'"' + PEER.encode() + b'"', b"1"),
        body + b" " * CERTIFICATE_BYTES,
    ):
        with pytest.raises(ProtocolError, match="certificate"):
            read_certificate(wrong)


def test_the_refusal_names_the_command_that_admits_an_operator() -> None:
    check_operator(ANN, OPERATORS)
    with pytest.raises(Refused, match=f"dcnr charter propose --add-operator {ANN}"):
        check_operator(ANN, {BEN})
