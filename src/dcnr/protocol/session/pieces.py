"""Pieces: the byte ranges in which the weights of releases are downloaded, their keys at a data service or a PNode, and their tokens."""

from __future__ import annotations

import re
from dataclasses import dataclass

from dcnr.ids import Sha256
from dcnr.protocol.session import tokens

_PUBLIC = "/public"
_KEY = re.compile(r"releases/pieces/([0-9a-f]{64})/([0-9]{1,15})-([0-9]{1,15})")
"""A piece's key. Offset and size have so few digits that their sum is a valid position in a file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Piece:
    """``size_bytes`` bytes from ``offset`` of the weights object with the hash ``sha256``."""

    sha256: Sha256
    offset: int
    size_bytes: int

    @property
    def key(self) -> str:
        return f"releases/pieces/{self.sha256}/{self.offset}-{self.size_bytes}"

    @property
    def end(self) -> int:
        return self.offset + self.size_bytes


def piece_in(key: str) -> Piece | None:
    """Returns the piece that a key names; ``None`` for a key of another kind."""
    match = _KEY.fullmatch(key)
    return Piece(sha256=Sha256(match[1]), offset=int(match[2]), size_bytes=int(match[3])) if match else None


def cut(sha256: Sha256, size_bytes: int, piece_bytes: int) -> list[Piece]:
    """Cuts an object into pieces of ``piece_bytes``. The last one may be shorter."""
    starts = range(0, size_bytes, piece_bytes)
    return [Piece(sha256=sha256, offset=start, size_bytes=min(piece_bytes, size_bytes - start)) for start in starts]


def piece_token(secret: bytes, sha256: Sha256, *, public: bool = False) -> str:
    """Returns the token for the pieces of one object at the PNode with this secret. It is valid until that PNode restarts.
    ``public``: every admitted machine may use it, and not only trusted ones."""
    return tokens.mint(secret, f"pieces/{sha256}{_PUBLIC if public else ''}", 0.0)


def is_public_token(token: str) -> bool:
    """Whether a :func:`piece_token` is for a public object."""
    return token.partition("|")[0].endswith(_PUBLIC)


def check_piece_token(secret: bytes, token: str, sha256: Sha256) -> None:
    """Raises :class:`~dcnr.errors.Refused` unless ``token`` is the :func:`piece_token` of this object."""
    tokens.check(secret, token, f"pieces/{sha256}", 0.0)
