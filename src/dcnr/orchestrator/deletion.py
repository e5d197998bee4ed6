"""Removes deleted sessions from the store. Their logs stay, with ``Delete`` as a tombstone: other orchestrators may read on from any part
of a log, and where an entry was missing, they could create it again and continue the session."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from dcnr.errors import ProtocolError
from dcnr.ids import SessionId
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.session_log import read_state
from dcnr.protocol.machine import StoreDelete
from dcnr.protocol.session.log import log_prefix


async def remove(effects: Effects, session: SessionId) -> None:
    """Delete everything of the session except its log."""
    while keys := _rest(await effects.listed(f"sessions/{session}/"), session):
        effects.out.append(StoreDelete(keys=keys))
        await effects.pause(effects.limits.store_retry_s)


def _rest(keys: Collection[str], session: SessionId) -> tuple[str, ...]:
    return tuple(sorted(key for key in keys if not key.startswith(log_prefix(session))))


async def continue_removal(effects: Effects, session: SessionId, keys: Collection[str]) -> None:
    """Finishes an interrupted removal, given the keys of a session without a record. Unless its log says deleted, the session is left
    alone: it may be about to be created, or its record may be lost."""
    with suppress(ProtocolError):
        if 0 < len(_rest(keys, session)) < len(keys) and (await read_state(effects, session)).status == "deleted":
            await remove(effects, session)
