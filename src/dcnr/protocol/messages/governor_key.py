"""The messages with which a governor's private key moves from a server to the founder's own machine."""

from __future__ import annotations

from dataclasses import dataclass, field

from dcnr.ids import PeerId
from dcnr.protocol.messages.base import CallerKey, CallerPeer, Message


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchGovernorKey(Message):
    """Asks for the key that the server's user has offered to the calling machine. Answered by a :class:`GovernorKey`."""

    machine: CallerPeer = PeerId("")


@dataclass(frozen=True, slots=True, kw_only=True)
class GovernorKey(Message):
    seed: bytes = field(default=b"", repr=False)
    """The private key; empty = the server has none for this machine."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseGovernorKey(Message):
    """Says that the caller has a backup of its key, so that a server deletes its own copy. Answered by :class:`GovernorKeyReleased`."""

    witness: str
    """The name of a file that exists beside the caller's key during the call. A server that has it too has no copy, but the same file."""
    by: CallerKey = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class GovernorKeyReleased(Message):
    deleted: bool = False
