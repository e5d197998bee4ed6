"""Commit-reveal lottery that selects hosts for audits, by a secret to which the orchestrator committed before it saw the receipts.

Each draw reveals the secret of the previous commitment, and commits to the next one. So nobody, the orchestrator included, can choose who
is audited after seeing what was computed, and everybody can check the choice later.
"""

from __future__ import annotations

import hashlib
import json
from dataclasses import dataclass

from dcnr.base.json_documents import parsing
from dcnr.errors import ProtocolError
from dcnr.ids import PeerId, Sha256, sha256_of
from dcnr.model.graph import json_bytes

DRAW = "draw"
"""Signature purpose (domain separator) of a :class:`Draw`."""


def commitment(secret: str) -> Sha256:
    return sha256_of(secret.encode())


@dataclass(frozen=True, slots=True, kw_only=True)
class Draw:
    """One round of the audit lottery. ``interval``: id of the stored receipts; empty for an orchestrator's first commitment."""

    interval: Sha256
    secret: str
    next: Sha256
    """The commitment to the secret of the next draw."""

    def to_bytes(self) -> bytes:
        return json_bytes({"interval": self.interval, "secret": self.secret, "next": self.next})

    @staticmethod
    def from_bytes(data: bytes) -> Draw:
        """Parses a draw. Raises :class:`ProtocolError` if it is malformed."""
        with parsing("draw"):
            value = json.loads(data)
            interval, secret, following = value["interval"], value["secret"], value["next"]
        if not all(isinstance(text, str) for text in (interval, secret, following)):
            raise ProtocolError("malformed draw: its parts are texts")
        return Draw(interval=Sha256(interval), secret=secret, next=Sha256(following))

    def share(self, peer: PeerId, purpose: str = "") -> float:
        """Returns an unpredictable number in [0, 1) for a host, which is audited if the number is below its audit rate."""
        word = hashlib.sha256(f"{self.secret}/{self.interval}/{peer}/{purpose}".encode()).digest()
        return int.from_bytes(word[:8], "big") / 2**64
