"""The streamed output of an inference request, as clients and the gateway see it."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import PeerId
from dcnr.model.requests import Answered

DECODING = -1
"""The ``queue_place`` of a request that has left the queue, in the keepalives that stand for tokens which are held back."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenChunk(Answered):
    """The next tokens of a completion, and who generated them. An empty chunk is a keepalive."""

    fingerprint: str
    """Identifies the weights and the PNode's serving class, which together determine the tokens."""
    peer: PeerId = PeerId("")
    """The PNode that generated this chunk; '' = several together."""
    certified: bool = True
    """Whether all PNodes that computed this chunk are trusted, that is, certified by an operator."""
    later_stages: tuple[PeerId, ...] = ()
    """The PNodes after ``peer``, if the model is split."""

    @property
    def untrusted_peer(self) -> str:
        """The PNode's id if it is untrusted, else ''."""
        return "" if self.certified else self.peer

    stranger = untrusted_peer  # The released name.
