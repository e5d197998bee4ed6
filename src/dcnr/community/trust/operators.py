"""Who is trusted: the certificates by which the operators of a community vouch for PNodes.

The charter names the *operators*. Each certifies PNodes for a limited time: one of them, or all that join by an invite. A PNode
without a valid certificate is *untrusted*. Trust decides how often results are checked and which PNodes are preferred, never
whether a result is right.

Of an operator's certificates for the same subject, only the one with the highest serial number counts. So a new one renews or
revokes the one before, and nobody can bring back an old one.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from dataclasses import asdict, dataclass

from dcnr.base.json_documents import parsing
from dcnr.errors import ProtocolError, Refused
from dcnr.model.graph import json_bytes

CERTIFICATE = "certificate"
"""Signature purpose (domain separator) of an :class:`OperatorCertificate`."""
CERTIFICATE_BYTES = 512
"""Size limit of an operator's certificate: twice what one needs."""
NUMBER_MOST = 2**53
"""Largest number in a certificate, so that JSON parsers that use doubles read it exactly."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorCertificate:
    """An operator's signed statement that a PNode, or every PNode of an invite, is trusted until a given time."""

    community: str
    subject: str
    """Id of the certified PNode, or of an invite, which covers all PNodes that joined with it."""
    serial: int
    """Serial number of the certificate, from 1 for each operator and subject. The highest one counts."""
    until_unix_s: int
    """Expiry time; 0 revokes the operator's earlier certificate. Only orchestrators compare it with a clock."""

    def to_bytes(self) -> bytes:
        """Returns the canonical bytes that the operator signs."""
        return json_bytes(asdict(self))


def read_certificate(body: bytes) -> OperatorCertificate:
    """Parses a certificate. Raises :class:`ProtocolError` if it is malformed or too large."""
    if len(body) > CERTIFICATE_BYTES:
        raise ProtocolError(f"a certificate may have at most {CERTIFICATE_BYTES} bytes, found {len(body)}")
    with parsing("certificate"):
        value = json.loads(body)
        community, subject = value["community"], value["subject"]
        serial, until_unix_s = value["serial"], value["until_unix_s"]
    if not (isinstance(community, str) and isinstance(subject, str)):
        raise ProtocolError("malformed certificate: community and subject are texts")
    if not all(type(number) is int and 0 <= number <= NUMBER_MOST for number in (serial, until_unix_s)):
        raise ProtocolError("malformed certificate: serial and until_unix_s are integers from 0 to 2^53")
    return OperatorCertificate(community=community, subject=subject, serial=serial, until_unix_s=until_unix_s)


def check_operator(key: str, operators: Collection[str]) -> None:
    """Raises :class:`Refused` for a key that is not among the charter's ``operators``."""
    if key not in operators:
        raise Refused(
            f"only operators of the community decide whom it trusts, and your key is not one of them: {key}. A governor adds it with "
            f"`dcnr charter propose --add-operator {key}`"
        )


class Certificates:
    """The newest certificate of each operator for each subject. Signatures were checked before."""

    def __init__(self) -> None:
        self._by_subject: dict[str, dict[str, OperatorCertificate]] = {}
        """Newest certificate by subject and then by operator, in the order of the operators' first certificates."""

    def __iter__(self) -> Iterator[tuple[str, OperatorCertificate]]:
        """Yields each certificate with the key of its operator."""
        for certificates in self._by_subject.values():
            yield from certificates.items()

    def newest(self, operator: str, subject: str) -> OperatorCertificate | None:
        return self._by_subject.get(subject, {}).get(operator)

    def add(self, operator: str, certificate: OperatorCertificate) -> bool:
        """Stores a certificate if its serial number is higher than the known one, and returns whether it was."""
        known = self.newest(operator, certificate.subject)
        if known is not None and known.serial >= certificate.serial:
            return False
        self._by_subject.setdefault(certificate.subject, {})[operator] = certificate
        return True

    def operator_of(self, peer: str, invite: str, operators: Collection[str], now_unix_s: float) -> str:
        """The key of the operator who certifies a PNode that has joined by an invite; '' = it is untrusted.

        ``operators``: those of the charter. A certificate for the PNode itself comes before one for its invite, and an operator can
        revoke its trust in a single PNode of an invite. Of several operators, the one that was first counts.
        """
        covering = self._covering(peer, invite, operators)
        return next((operator for operator, certificate in covering if certificate.until_unix_s > now_unix_s), "")

    def last_to_expire(self, peer: str, invite: str, operators: Collection[str]) -> OperatorCertificate | None:
        """The certificate with which the trust in a PNode ends or has ended; ``None`` if it has none, or all are revoked."""
        certificates = [certificate for _, certificate in self._covering(peer, invite, operators)]
        return max(certificates, key=lambda certificate: certificate.until_unix_s, default=None)

    def _covering(
        self, peer: str, invite: str, operators: Collection[str]
    ) -> Iterator[tuple[str, OperatorCertificate]]:
        """Yields the unrevoked certificates for a PNode and then for its invite, also expired ones, with their operators."""
        own = self._by_subject.get(peer, {})
        revoked = {operator for operator, certificate in own.items() if not certificate.until_unix_s}
        for by_operator in (own, self._by_subject.get(invite, {})):
            for operator, certificate in by_operator.items():
                if operator in operators and operator not in revoked and certificate.until_unix_s:
                    yield operator, certificate

    def next_end_unix_s(self, now_unix_s: float) -> float:
        """Returns the time at which the next certificate expires, or infinity if none will."""
        ends = (certificate.until_unix_s for _, certificate in self if certificate.until_unix_s > now_unix_s)
        return min(ends, default=float("inf"))
