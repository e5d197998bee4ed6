"""Invites: the text by which others find and join a community.

``dcnr://COMMUNITY@HOST:PORT,HOST:PORT#JOINKEY-CHECK``. Without the part after ``#`` it only says where the community is, for its
members and for open communities. ``CHECK`` shows whether a character was changed or lost; it may be left out.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from dcnr.errors import UsageError
from dcnr.ids import is_hexadecimal, sha256_of

SCHEME = "dcnr://"
_ID_CHARACTERS = 64
_CHECK_CHARACTERS = 6
INVITE_ID_CHARACTERS = 12
SECRET_CHARACTERS = 32
"""Length of a join key, and of the secret that is stored with the invite for a copy."""
_QUOTES = "'\"‘’“”"
"""Quotes that may stay around an invite: cmd.exe passes single ones on, and no shell removes typographic ones."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Invite:
    community: str
    addresses: tuple[str, ...]
    """Addresses of the community's orchestrators, as ``HOST:PORT``."""
    join_key: str = ""

    def __str__(self) -> str:
        place = f"{SCHEME}{self.community}@{','.join(self.addresses)}"
        return f"{place}#{self.join_key}-{_check(place, self.join_key)}" if self.join_key else place

    @property
    def place(self) -> Invite:
        """This invite without its join key."""
        return replace(self, join_key="")


def _check(place: str, join_key: str) -> str:
    return sha256_of(f"{place}#{join_key}".encode())[:_CHECK_CHARACTERS]


def invite_id(join_key: str) -> str:
    """Returns the public id of an invite, a hash of its join key. It does not let anybody join."""
    return sha256_of(join_key.encode())[:INVITE_ID_CHARACTERS]


def copy_seed(join_key: str, secret: str) -> bytes:
    """Returns the private key of the copy that an invite grants. The store has only ``secret``, and the invite only ``join_key``."""
    return bytes.fromhex(sha256_of(f"dcnr copy {join_key} {secret}".encode()))


def is_invite(text: str) -> bool:
    return text.strip().lstrip(_QUOTES).lower().startswith(SCHEME)


def parse_invite(text: str) -> Invite:
    """Parse an invite, ignoring quotes around it, and spaces and line breaks that a mail program has inserted. Raises :class:`UsageError`."""
    whole = "".join(text.split()).strip(_QUOTES)
    if not is_invite(whole):
        raise UsageError(f"an invite begins with {SCHEME}, found {text[:40]!r}")
    place, _, fragment = whole[len(SCHEME) :].partition("#")
    community, at, where = place.rpartition("@")
    community = community.lower()
    addresses = tuple(address for address in where.rstrip("/").split(",") if address)
    if not at or not is_hexadecimal(community, _ID_CHARACTERS):
        raise UsageError(
            f"the invite is not complete: expected {SCHEME}, {_ID_CHARACTERS} hexadecimal characters, and @HOST:PORT. Copy it again"
        )
    for address in addresses:
        host, _, port = address.rpartition(":")
        if not host or not port.isdecimal() or not port.isascii() or not 0 < int(port) <= 65535:
            raise UsageError(f"the invite has the invalid address {address!r}, expected HOST:PORT. Copy it again")
    if not addresses:
        raise UsageError("the invite has no address: copy it again")
    join_key, dash, check = fragment.partition("-")
    invite = Invite(community=community, addresses=addresses, join_key=join_key)
    if dash and check != _check(str(invite.place), join_key):
        raise UsageError("a character of the invite was changed or lost: copy it again")
    return invite
