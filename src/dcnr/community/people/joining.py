"""Decisions about join links and the people who use them. Each returns an entry of the directory's log. A confirmation is an
ordinary ``add``.
"""

from __future__ import annotations

import unicodedata

from dcnr.community.people.directory import NAME_CHARACTERS, OWNER, PEOPLE_MOST, Directory, JoinLink, key_sha256
from dcnr.community.people.labels import placeholder
from dcnr.community.people.log import Entry
from dcnr.documents.language.folding import fold_case
from dcnr.errors import Refused, UnknownName, UsageError
from dcnr.ids import is_sha256

USES, DAYS = 50, 7.0
"""Default number of people who can join by a link, and of days for which it is valid."""
DAYS_MOST = 36500.0
DAY_S = 86400.0
SECRET_BYTES = 16
"""Length of a join link's secret. It is written in hex, because messengers take `_` and `-` for markup or punctuation."""

_ID_DIGITS = 12
_BLANKS = (0x20, 0x34F, 0x115F, 0x1160, 0x17B4, 0x17B5, 0x2800, 0xFFFC)
_VARIATION_SELECTORS = (*range(0x180B, 0x1810), *range(0xFE00, 0xFE10), *range(0xE0100, 0xE01F0))
_INVISIBLE = dict.fromkeys((*_BLANKS, *_VARIATION_SELECTORS))
"""The characters that count as printable and remain after normalization, but show nothing."""
_LOOKALIKES = str.maketrans("авекмнорстухіјѕαβεζηικμνορτυχ", "abekmhopctyxijsabezhikmnoptyx")
"""The Cyrillic and Greek letters whose capitals look like Latin ones."""
_PUNCTUATION = " .-'’·\N{KATAKANA MIDDLE DOT}\N{HEBREW PUNCTUATION GERESH}\N{TIBETAN MARK INTERSYLLABIC TSHEG}"
"""What a name may have besides letters, marks and digits. None of it means anything to a shell between double quotes."""
_CONFUSED = str.maketrans("iı10", "lllo", _PUNCTUATION)
"""Latin letters and digits that look alike in one of their cases."""


def link_id(secret_sha256: str) -> str:
    return secret_sha256[:_ID_DIGITS]


def unknown_link() -> Refused:
    return Refused("this join link is unknown: check that it is complete", reason_code="link_unknown")


def not_confirmed() -> Refused:
    return Refused(
        "you have joined by a link, and can use the community once an organizer has confirmed you",
        reason_code="unconfirmed",
    )


def _skeleton(name: str) -> str:
    """Returns what names that look alike have in common."""
    letters = unicodedata.normalize("NFD", fold_case(name).translate(_INVISIBLE))
    return letters.translate(_LOOKALIKES).translate(_CONFUSED)


def create(directory: Directory, secret_sha256: str, uses: int, valid_s: float, unix_s: float) -> Entry | None:
    if not is_sha256(secret_sha256):
        raise UsageError("expected the sha256 of a new secret")
    if not 0 < uses <= PEOPLE_MOST:
        raise UsageError(f"uses must be from 1 to {PEOPLE_MOST:,}, found {uses}", argument="uses")
    if not 0 < valid_s <= DAYS_MOST * DAY_S:
        raise UsageError(f"days must be above 0, up to {DAYS_MOST:,g}, found {valid_s / DAY_S:g}", argument="days")
    if (id := link_id(secret_sha256)) in directory.links:
        return None
    return {"do": "link", "link": id, "secret_sha256": secret_sha256, "uses": uses, "until_unix_s": unix_s + valid_s}


def find(directory: Directory, prefix: str) -> JoinLink:
    """Finds a link by the beginning of its id. Raises :class:`UnknownName`."""
    matches = [link for id, link in directory.links.items() if prefix and id.startswith(prefix)]
    if len(matches) != 1:
        count = "more than one" if matches else "no"
        raise UnknownName(f"there is {count} join link {prefix[:_ID_DIGITS]!r}: `dcnr people link list` shows all")
    return matches[0]


def admitting(directory: Directory, secret: str, unix_s: float) -> JoinLink:
    """Returns the link with this secret if one more person can join by it. Raises :class:`Refused`."""
    digest = key_sha256(secret)
    link = directory.links.get(link_id(digest))
    if link is None or link.secret_sha256 != digest:
        raise unknown_link()
    if link.revoked:
        raise Refused("this join link was revoked: ask for a new one", reason_code="link_revoked")
    if unix_s > link.until_unix_s:
        raise Refused("this join link has expired: ask for a new one", reason_code="link_expired")
    if len(directory.joined_by(link.id)) >= link.uses:
        raise Refused("this join link is used up: ask for a new one", reason_code="link_used_up")
    if len(directory.people) >= PEOPLE_MOST:
        raise Refused(f"a network has at most {PEOPLE_MOST:,} people", reason_code="community_full")
    return link


def join(directory: Directory, secret: str, name: str, key: str, unix_s: float) -> Entry | None:
    """Adds an unconfirmed person. A repetition with the same key has no effect, even if the link has ended since."""
    if directory.by_key(key) is not None:
        return None
    link, name = admitting(directory, secret, unix_s), " ".join(name.split())
    # A producer passes the name to commands, where a dash would make it an option, and `$(...)` another command.
    has_symbols = any(one not in _PUNCTUATION and unicodedata.category(one)[0] not in "LMN" for one in name)
    is_plain = len(name) <= NAME_CHARACTERS and not has_symbols and not name.startswith("-")
    skeleton = _skeleton(name) if is_plain else ""
    if not any(map(str.isalnum, skeleton)):
        raise UsageError(
            f"expected a name of up to {NAME_CHARACTERS} letters, digits, spaces, dots, apostrophes and dashes, with no dash in front",
            reason_code="name_invalid",
        )
    if skeleton == OWNER or any(_skeleton(one.name) == skeleton for one in directory.people.values()):
        raise UsageError("this name is taken, or looks like one that is: choose another", reason_code="name_taken")
    added = directory.add(name, key_sha256(key), unix_s)
    return added and added | {"do": "join", "link": link.id}


def confirm(directory: Directory, name: str) -> Entry | None:
    person = directory.find(name)
    return person.to_entry() | {"do": "add", "name": placeholder(person.id)} if person.unconfirmed else None


def revoke(directory: Directory, id: str, *, people: bool) -> Entry | None:
    """Ends a link, and with ``people`` removes its unconfirmed ones. Each confirmed one needs a ``remove``."""
    removed = [one.id for one in directory.people.values() if people and one.link == id and one.unconfirmed]
    entry = {"do": "revoke", "link": id, "people": removed, "corrections_stay": True}
    return entry if removed or not directory.links[id].revoked else None
