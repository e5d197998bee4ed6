"""Replays a session's log for replication: which checkpoints it references, and which of them may still be used."""

from __future__ import annotations

import copy

from dcnr.ids import SessionId, Sha256
from dcnr.protocol.session.checkpoint import CheckpointManifest
from dcnr.protocol.session.log import (
    PLACING,
    Base,
    Entry,
    Kind,
    SessionState,
    apply_entry,
    log_key,
    manifest_key,
    object_key,
)
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication.objects import read


class ReplayedLog:
    """A replayed session log, with its state and its valid checkpoints."""

    def __init__(self, session: SessionId) -> None:
        self.session = session
        self.state = SessionState()
        self.valid: tuple[Base, ...] = ()
        """The session's checkpoints that were committed and never invalidated, oldest first, also those that were dropped since."""

    @property
    def next_key(self) -> str:
        return log_key(self.session, self.state.last + 1)

    def fork(self) -> ReplayedLog:
        """Returns a copy that can be advanced independently."""
        return copy.copy(self)

    def take(self, data: bytes) -> Sha256 | None:
        """Apply a session's next log entry, and return the checkpoint manifest it names. Raises ``ProtocolError`` without a change."""
        entry, before = Entry.from_bytes(data), self.state
        self.state = apply_entry(before, entry)
        if entry.kind is Kind.COMMIT:
            self.valid += self.state.commits[-1:]
            return self.valid[-1].manifest
        if entry.kind is Kind.INVALIDATE:
            last = entry.body.get("after", float("inf"))
            self.valid = tuple(c for c in self.valid if c.step <= last and c.step != entry.body.get("step"))
        return self.state.base.manifest if entry.kind in PLACING else None

    async def read(self, store: Store) -> list[bytes]:
        """Read and apply the entries up to the first missing one, and return them. Raises :class:`~dcnr.errors.ProtocolError`."""
        entries = []
        while (data := await read(store, self.next_key)) is not None:
            self.take(data)
            entries.append(data)
        return entries


async def states(store: Store, session: SessionId, manifest: Sha256 | None) -> frozenset[str]:
    """Store keys of a checkpoint's VNode states. Raises :class:`~dcnr.errors.NotFound` and :class:`~dcnr.errors.ProtocolError`."""
    if manifest is None:
        return frozenset()
    parsed = CheckpointManifest.from_bytes(await store.get(manifest_key(session, manifest)), manifest)
    return frozenset(object_key(session, state.sha256) for state in parsed.states.values())
