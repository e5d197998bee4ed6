"""Signed statements, and the id that follows from a key.

Every home has an Ed25519 key. A signature covers the purpose of a statement, so that a statement of one kind is never taken for
another. Verifying is passed in, because this package has no cryptography of its own.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from dcnr.ids import PeerId, is_hexadecimal, sha256_of
from dcnr.protocol.messages.base import Signed

Verify = Callable[[bytes, bytes, bytes], bool]
"""Function that checks an Ed25519 signature, given (public key, signature, data)."""

PEER_CHARACTERS = 40
"""Length of a peer id that is derived from a key: 160 bits."""
_RANDOM_CHARACTERS = 32
"""Length of the random peer ids of the first release."""


class Signer(Protocol):
    """A private key. Ed25519 signatures are deterministic, so pure state machines may sign."""

    @property
    def key(self) -> bytes:
        """The public key, 32 bytes."""
        ...

    def sign(self, data: bytes) -> bytes: ...


def peer_of(key: bytes) -> PeerId:
    """The id of the peer with this public key."""
    return PeerId(sha256_of(b"dcnr peer\0" + key)[:PEER_CHARACTERS])


def is_peer_id(text: str) -> bool:
    """Whether a text has the form of a peer id."""
    return is_hexadecimal(text, PEER_CHARACTERS) or is_hexadecimal(text, _RANDOM_CHARACTERS)


def may_have(peer: PeerId, key: bytes) -> bool:
    """Whether a peer with this id can have this key. A random id of the first release can have any; it is bound to the key with
    which it is first seen."""
    return peer == peer_of(key) or is_hexadecimal(peer, _RANDOM_CHARACTERS)


def sign(signer: Signer, purpose: str, body: bytes) -> Signed:
    return Signed(body=body, key=signer.key, signature=signer.sign(_signed_bytes(purpose, body)))


def is_signed(signed: Signed, purpose: str, verify: Verify) -> bool:
    """Whether the author has signed this body for this purpose."""
    return verify(signed.key, signed.signature, _signed_bytes(purpose, signed.body))


def _signed_bytes(purpose: str, body: bytes) -> bytes:
    return f"dcnr {purpose}\0".encode() + body
