"""The streamed output of an inference request, as clients and the gateway see it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from dcnr.ids import PeerId
from dcnr.inference_types import Answered

EndDetector = Callable[[], Callable[[int], bool]]
"""Creates a function that gets each token of a completion from the first one on, and returns whether no more are needed."""
DECODING = -1
"""The ``queue_place`` of a request that has left the queue, in the keepalives that stand for tokens which are held back."""


@dataclass(slots=True, eq=False)
class Check:
    """The state of the audit of an untrusted replica's tokens. The client updates it when the verdict arrives."""

    result: str
    """``pending``, and then ``checked``, ``wrong`` or ``unchecked``."""
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenChunk(Answered):
    """The next tokens of a completion, and who generated them. An empty chunk is a keepalive."""

    fingerprint: str
    """Identifies the weights and the PNode's serving class, which together determine the tokens."""
    peer: PeerId = PeerId("")
    """The PNode that generated this chunk; '' = several together."""
    certified: bool = True
    """Whether all PNodes that computed this chunk are trusted, that is, certified by an operator."""
    check: Check | None = field(default=None, compare=False)
    """The audit of this chunk's tokens; ``None`` = it has no tokens of an untrusted PNode."""
    later_stages: tuple[PeerId, ...] = ()
    """The PNodes after ``peer``, if the model is split."""

    @property
    def untrusted_peer(self) -> str:
        """The PNode's id if it is untrusted, else ''."""
        return "" if self.certified else self.peer

    stranger = untrusted_peer  # The released name.
