"""Display names of machines: the one that the owner has chosen, else the host name, or a generated one in a community, whose members need
not know each other. Names decide nothing: nobody verifies them, and two machines may have the same one."""

from __future__ import annotations

import hashlib
import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable

from dcnr.errors import UsageError
from dcnr.protocol.messages import NodeInfo

NAME_CHARACTERS = 24
FIRST = (
    "amber", "bold", "brave", "bright", "calm", "clear", "cool", "crisp", "early", "fair", "fast", "fine", "free", "fresh",
    "gentle", "glad", "golden", "grand", "green", "happy", "honest", "keen", "kind", "light", "lively", "lucky", "merry", "mild",
    "neat", "new", "noble", "proud", "quick", "quiet", "red", "royal", "silver", "sunny", "swift", "warm",
)  # fmt: skip
SECOND = (
    "badger", "bear", "beaver", "birch", "cedar", "crane", "deer", "dove", "eagle", "elm", "falcon", "fern", "finch", "fox",
    "hare", "heron", "horse", "lake", "lark", "maple", "moon", "oak", "otter", "owl", "panda", "pine", "plum", "raven", "river",
    "robin", "rose", "seal", "star", "stone", "swan", "tiger", "tulip", "walrus", "whale", "willow",
)  # fmt: skip
_ID = re.compile(r"[0-9a-f]{8,}")
_IN_TEXT = re.compile(r"`[^`]*`|\b[0-9a-f]{8,40}\b")
"""Matches PNode ids and their prefixes in a text, and quoted commands, which stay as they are."""


def invented(peer: str) -> str:
    """Returns a generated name of two words, derived from the peer id."""
    number = int.from_bytes(hashlib.sha256(peer.encode()).digest()[:8], "big")
    return f"{FIRST[number % len(FIRST)]}-{SECOND[number // len(FIRST) % len(SECOND)]}"


def check_machine_name(name: str) -> None:
    """Raises :class:`UsageError` for a name that others would not see as it is."""
    if name and name != readable(name):
        raise UsageError(
            f"name: found {name[: 2 * NAME_CHARACTERS]!r}, expected at most {NAME_CHARACTERS} printable characters that do not look like "
            "an id",
            argument="name",
        )


def readable(name: str) -> str:
    """Sanitize a name from another machine for display: printable and short. Empty if it looks like an id."""
    text = " ".join("".join(one if one.isprintable() else " " for one in name).split())[:NAME_CHARACTERS].rstrip()
    return "" if _ID.fullmatch(text) else text


def name_of(info: NodeInfo) -> str:
    """Returns the display name of a PNode."""
    community = info.untrusted or info.operator != ""
    chosen = info.capabilities.name or ("" if community else info.capabilities.hostname)
    return readable(chosen) or invented(info.descriptor.peer)


def names_by_id(nodes: Iterable[NodeInfo]) -> dict[str, str]:
    return {info.descriptor.peer: name_of(info) for info in nodes}


class Names:
    """Replaces PNode ids in texts by display names. An id prefix is appended to ambiguous names, and with ``ids`` to all."""

    def __init__(self, nodes: Iterable[NodeInfo] = (), *, ids: bool = False) -> None:
        self._names = names_by_id(nodes)
        self._counts = Counter(self._names.values())
        self._sorted = sorted(self._names)
        self._ids = ids

    def _with_prefix(self, peer: str) -> list[str]:
        """Returns up to two known ids with the prefix ``peer``."""
        at = bisect_left(self._sorted, peer)
        return [known for known in self._sorted[at : at + 2] if known.startswith(peer)]

    def of(self, peer: str) -> str:
        """Returns the display name for an id or id prefix; ``peer`` itself unless exactly one PNode matches."""
        matches = self._with_prefix(peer)
        if len(matches) != 1:
            return peer
        name = self._names[matches[0]]
        return f"{name} ({peer[:12]})" if self._ids or self._counts[name] > 1 else name

    def in_text(self, text: str) -> str:
        """Returns a message with the PNode ids in it replaced by display names, except within backquoted commands."""
        return _IN_TEXT.sub(lambda match: match[0] if match[0][0] == "`" else self.of(match[0]), text)

    def unknown_in(self, text: str) -> set[str]:
        """Returns the words of a text that look like ids, but match no known PNode."""
        ids = {one for one in _IN_TEXT.findall(text) if one[0] != "`"}
        return {one for one in ids if not self._with_prefix(one)}
