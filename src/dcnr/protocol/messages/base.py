"""What all messages build on: the classes of :mod:`dcnr.base.message`, the types of fields with the caller's identity, and the error response."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from dcnr.base.message import Message as Message
from dcnr.base.message import Signed as Signed
from dcnr.base.privacy import Privacy as Privacy
from dcnr.base.privacy import Reader as Reader
from dcnr.ids import PeerId

# The server overwrites a request's fields of these types with what the caller has proven (runtime/transport/grpc/stamping.py).
CallerKey = Annotated[str, "caller's key"]
"""The caller's public key; '' = the call is local, or there is no community."""
CallerPeer = Annotated[PeerId, "caller's peer"]
"""The caller's peer id. Without a community, it stays what the caller claims."""
ForwardedPeer = Annotated[str, "caller's or forwarded peer"]
"""Like :data:`CallerPeer`, but a standby may name the peer whose request it forwards."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusal(Message):
    """Error response to a request. ``kind`` names the error class that the client raises."""

    kind: str
    reason: str
    reason_code: str = ""


CallerReader = Annotated[Reader | None, "caller's or forwarded standing"]
"""The caller's standing, or that of the machine whose request a standby forwards; ``None`` = there is no community."""
