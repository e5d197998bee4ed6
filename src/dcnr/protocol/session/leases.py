"""The lease of an orchestrator as it is stored. :mod:`dcnr.orchestrator.ownership.leases` renews and watches it."""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from dcnr.ids import PeerId, SessionId
from dcnr.model.graph import json_bytes

PREFIX = "orchestrators/"
_RELEASED = "released"
"""Field of a lease by which an orchestrator that waits to migrate the store says that its earlier process has ended."""


def lease_key(peer: PeerId) -> str:
    return f"{PREFIX}{peer}/beat"


class StoredLease(NamedTuple):
    """The content of a lease. The defaults stand for one that is missing or invalid."""

    stamp: tuple[Any, ...] = ()
    addresses: tuple[str, ...] = ()
    sessions: tuple[SessionId, ...] = ()
    blind: bool = False
    """Whether no PNode is connected to the orchestrator."""
    duration_s: float = 0.0


def last_start(data: bytes) -> int:
    """The boot number of the orchestrator that wrote a stored lease; 0 = the lease is invalid."""
    stamp = parse_lease(data).stamp
    return int(stamp[0]) if stamp else 0


class HeldLease(NamedTuple):
    addresses: tuple[str, ...]
    duration_s: float


def held(data: bytes, least_s: float) -> HeldLease | None:
    """Returns a stored lease with a duration of at least ``least_s``; ``None`` = it is invalid or :func:`released`."""
    stored = parse_lease(data)
    if not stored.stamp or json.loads(data).get(_RELEASED):
        return None
    return HeldLease(stored.addresses, max(stored.duration_s, least_s))


def released(data: bytes) -> bytes:
    """Marks a stored lease as that of an orchestrator which has ended. Its next renewal drops the mark."""
    return json_bytes(json.loads(data) | {_RELEASED: True}) if parse_lease(data).stamp else data


def parse_lease(data: bytes | None) -> StoredLease:
    """Parses a stored lease. An invalid one counts as missing."""
    try:
        value = json.loads(data or b"")
        boot, nonce = value["incarnation"]
        return StoredLease(
            stamp=(int(boot), str(nonce), int(value["counter"])),
            addresses=tuple(str(address) for address in value["addresses"]),
            sessions=tuple(SessionId(str(session)) for session in value["sessions"]),
            blind=bool(value.get("blind")),
            duration_s=float(value.get("duration_s", 0.0)),
        )
    except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
        return StoredLease()
