"""Bootstrap sources for a peer that has lost its community: the peers that it remembers, and for an orchestrator also the store.

A PNode always tries its configured addresses too (:mod:`dcnr.pnode.links`): from an option, a configuration file, an invite, or the LAN. A
single peer is found by :mod:`dcnr.community.membership.lookup`. None of this is trusted: whoever answers has to prove its membership.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol

from dcnr.ids import PeerId
from dcnr.model.graph import json_bytes

REMEMBERED = "peers.json"
"""File in the home with the peers to dial after a restart."""
REMEMBERED_MOST = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class DialTarget:
    """A peer to dial; without ``peer``, whichever orchestrator answers."""

    peer: PeerId = PeerId("")
    role: str = "orchestrator"
    addresses: tuple[str, ...]


class PeerSource(Protocol):
    """A source of peers to dial. It is polled as long as the community is out of reach."""

    def candidates(self) -> Sequence[DialTarget]: ...


class RememberedPeers:
    """The peers that were known before the last restart, read from :data:`REMEMBERED`. Damaged data counts as none."""

    def __init__(self, data: bytes | None) -> None:
        self._candidates: tuple[DialTarget, ...] = ()
        try:
            entries = json.loads(data or b"[]")
            self._candidates = tuple(
                DialTarget(
                    peer=PeerId(str(entry["peer"])),
                    role=str(entry["role"]),
                    addresses=tuple(map(str, entry["addresses"])),
                )
                for entry in entries[:REMEMBERED_MOST]
            )
        except (ValueError, TypeError, KeyError, RecursionError):
            return

    def candidates(self) -> Sequence[DialTarget]:
        return self._candidates


def remembered_bytes(candidates: Iterable[DialTarget]) -> bytes:
    return json_bytes([{"peer": c.peer, "role": c.role, "addresses": list(c.addresses)} for c in candidates])
