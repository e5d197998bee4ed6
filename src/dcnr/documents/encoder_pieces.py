"""The stored form of the encoder's file: content-addressed pieces, and a manifest that lists their hashes.

The manifest is stored like a piece, and its hash is the encoder's id. So each piece can be verified as it arrives.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import BinaryIO

from dcnr.errors import InvalidData
from dcnr.ids import is_sha256, sha256_of

ENCODERS = "releases/encoders/"
"""Key prefix of the pieces. Older mirrors and standbys copy it too, and do not let a removal wait for it."""
DELETED_ENCODERS = "releases/deleted-encoders/"
"""Key prefix of the tombstones by which mirrors delete pieces. Each is a JSON list of their keys."""
PIECE_BYTES = 128 << 10
"""Size of each piece but the last. At 1 Mbit/s, other calls on the connection wait a second behind one."""
DEFAULT_FIRST_PIECE = "9331f54a5effb0e750cd07fc83b5ecc5b592820ec4da4aaed85973168b2fce29"
SMALL_FIRST_PIECE = "200285b119360109f4432244d00242ed5f7cafccdefa8df101011f0d23347efc"
"""Hashes of the first pieces of the default encoder and the small one. A store does not record where its encoder is from, and the id
depends on the version of Zstandard."""


def piece_key(sha256: str) -> str:
    """Returns the store key of a piece or manifest. Raises :class:`InvalidData`."""
    if not is_sha256(sha256):
        raise InvalidData("expected the sha256 of a piece of an encoder")
    return f"{ENCODERS}{sha256}.bin"


def pieces_of(file: BinaryIO) -> Iterator[bytes]:
    file.seek(0)
    while piece := file.read(PIECE_BYTES):
        yield piece


def manifest_of(file: BinaryIO) -> bytes:
    return "\n".join(map(sha256_of, pieces_of(file))).encode()


def hashes_in(manifest: bytes) -> list[str]:
    return manifest.decode(errors="replace").split("\n")
