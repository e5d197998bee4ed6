"""The streamed output of an inference request, as clients and the gateway see it."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import PeerId
from dcnr.inference_types import Answered


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenChunk(Answered):
    """The next tokens of a completion, and who generated them. An empty chunk is a keepalive."""

    fingerprint: str
    """Identifies the weights and the PNode's serving class, which together determine the tokens."""
    peer: PeerId = PeerId("")
    """The PNode that generated this chunk; '' = several together."""
    certified: bool = True
    """Whether that PNode is trusted, that is, certified by an operator. A share of the responses of others is audited."""

    @property
    def untrusted_peer(self) -> str:
        """The PNode's id if it is untrusted, else ''."""
        return "" if self.certified else self.peer

    stranger = untrusted_peer  # The released name.
