"""Where a peer looks for its community when it has lost it: at the peers that it remembers, and an orchestrator also in the store.

A PNode always tries the addresses that it was given, too (:mod:`dcnr.pnode.links`): by an option, a configuration file, an invite, or
an answer on the local network. The addresses of a single peer are found by a search (:mod:`dcnr.membership.lookup`). Nothing of this
is trusted: whoever answers has to prove that it belongs to the community.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol

from dcnr.ids import PeerId
from dcnr.model.graph import json_bytes

REMEMBERED = "peers.json"
"""Key in the home."""
REMEMBERED_MOST = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """A peer to dial; without ``peer``, whichever orchestrator answers."""

    peer: PeerId = PeerId("")
    role: str = "orchestrator"
    addresses: tuple[str, ...]


class Source(Protocol):
    """Finds peers of the community in some way. It is asked again and again, as long as the community is out of reach."""

    def candidates(self) -> Sequence[Candidate]: ...


class Remembered:
    """The peers that this one knew before its last end: the content of :data:`REMEMBERED`. Damaged data counts as none."""

    def __init__(self, data: bytes | None) -> None:
        self._candidates: tuple[Candidate, ...] = ()
        try:
            entries = json.loads(data or b"[]")
            self._candidates = tuple(
                Candidate(
                    peer=PeerId(str(entry["peer"])),
                    role=str(entry["role"]),
                    addresses=tuple(map(str, entry["addresses"])),
                )
                for entry in entries[:REMEMBERED_MOST]
            )
        except (ValueError, TypeError, KeyError, RecursionError):
            return

    def candidates(self) -> Sequence[Candidate]:
        return self._candidates


def remembered_bytes(candidates: Iterable[Candidate]) -> bytes:
    return json_bytes([{"peer": c.peer, "role": c.role, "addresses": list(c.addresses)} for c in candidates])
