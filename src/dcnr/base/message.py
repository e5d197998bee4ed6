"""The base class of all messages, and signed statements."""

from __future__ import annotations

from dataclasses import dataclass


class Message:
    """Base of everything that is sent between processes."""

    __slots__ = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Signed(Message):
    """A statement with an Ed25519 signature of its author. :mod:`dcnr.community.membership.identity` makes and checks them."""

    body: bytes
    key: bytes
    """The author's public key, 32 bytes."""
    signature: bytes
