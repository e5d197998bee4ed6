"""Peer-to-peer distribution of the weights of releases.

Objects are cut into *pieces*. An orchestrator tracks which PNode has which piece, and orders every download, with the hash that the bytes
must have.
"""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import PeerId, Sha256
from dcnr.protocol.messages.base import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class WantedObject(Message):
    """An object of weights that a PNode is waiting for."""

    sha256: Sha256
    offsets: tuple[int, ...] = ()
    """Byte offsets of the pieces that have already arrived."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CachedWeights(Message):
    """The content of a PNode's weight cache, and what it wants from this orchestrator. It replaces the previous message.

    It is sent on every new link, and after every change that does not follow from :class:`PieceFetched`.
    """

    secret: bytes
    """Key from which the orchestrator makes the tokens with which other PNodes read pieces here."""
    objects: tuple[Sha256, ...]
    wanted: tuple[WantedObject, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchPiece(Message):
    """An order to download one piece of an object. It replaces an earlier order for that piece, and ends in :class:`PieceFetched`."""

    sha256: Sha256
    offset: int
    size_bytes: int
    digest: Sha256
    """The sha256 of the piece."""
    source: PeerId = PeerId("")
    """The PNode that has the piece; '' = the orchestrator's data service."""
    addresses: tuple[str, ...] = ()
    token: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PieceFetched(Message):
    """The outcome of a :class:`FetchPiece`."""

    sha256: Sha256
    offset: int
    source: PeerId
    failure: str = ""
    """Why the download has failed; '' = the piece is verified, and others can read it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NotPassed(Message):
    """Names wanted objects that belong to no release, or that the store cannot read. The PNode asks the data service for them."""

    objects: tuple[Sha256, ...]
