"""Pieces: the byte ranges in which the weights of releases are downloaded, their keys at a data service or a PNode, and their tokens."""

from __future__ import annotations

import re
from dataclasses import dataclass

from dcnr.ids import Sha256
from dcnr.session import tokens

_KEY = re.compile(r"releases/pieces/([0-9a-f]{64})/([0-9]{1,15})-([0-9]{1,15})")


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
    return None if match is None else Piece(sha256=Sha256(match[1]), offset=int(match[2]), size_bytes=int(match[3]))


def cut(sha256: Sha256, size_bytes: int, piece_bytes: int) -> list[Piece]:
    """Cuts an object into pieces of ``piece_bytes``. The last one may be shorter."""
    starts = range(0, size_bytes, piece_bytes)
    return [Piece(sha256=sha256, offset=start, size_bytes=min(piece_bytes, size_bytes - start)) for start in starts]


def piece_token(secret: bytes, sha256: Sha256) -> str:
    """Returns the token for the pieces of one object at the PNode with this secret. It is valid until that PNode restarts."""
    return tokens.mint(secret, f"pieces/{sha256}", 0.0)


def check_piece_token(secret: bytes, token: str, sha256: Sha256) -> None:
    """Raises :class:`~dcnr.errors.Refused` unless ``token`` is the :func:`piece_token` of this object."""
    tokens.check(secret, token, f"pieces/{sha256}", 0.0)
