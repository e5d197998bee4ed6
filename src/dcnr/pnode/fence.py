"""Fencing: a PNode records the highest epoch that it has accepted for each session, and refuses commands of older epochs."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection
from dataclasses import dataclass

from dcnr.ids import Epoch, PeerId, SessionId
from dcnr.model.graph import json_bytes
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Persist, Send
from dcnr.protocol.machine.flow import Asked

FENCE = "fence.json"
"""File in the home that holds the fence."""


@dataclass(slots=True, kw_only=True)
class FenceEntry:
    """The newest accepted epoch of a session, its owner, and the instance of the newest ticket."""

    epoch: Epoch
    owner: PeerId
    instance: int
    key: str = ""
    """Key of the orchestrator that has signed the epoch's ``Acquire`` entry; '' outside a community."""


class Fence:
    """The highest accepted epoch of each session, written ahead of its effects to survive a restart. ``stored`` is the file's content."""

    def __init__(self, stored: bytes | None, out: list[Effect]) -> None:
        self._out = out
        self._entries = {
            SessionId(session): FenceEntry(epoch=Epoch(epoch), owner=PeerId(owner), instance=instance, key="".join(key))
            for session, (epoch, owner, instance, *key) in (json.loads(stored) if stored is not None else {}).items()
        }
        self._persisting: list[Callable[[str | None], None]] | None = None
        self._persist_next: list[Callable[[str | None], None]] = []

    def get(self, session: SessionId) -> FenceEntry | None:
        return self._entries.get(session)

    def raise_to(self, session: SessionId, epoch: Epoch, owner: PeerId, instance: int, key: str) -> Asked[str | None]:
        """Records a session's new epoch and writes the fence file, one write at a time. The result is ``None``, or why it failed."""
        self._entries[session] = FenceEntry(epoch=epoch, owner=owner, instance=instance, key=key)
        return Asked(self._written)

    def _written(self, then: Callable[[str | None], None]) -> None:
        self._persist_next.append(then)
        if self._persisting is None:
            self._persist()

    def _persist(self) -> None:
        self._persisting, self._persist_next = self._persist_next, []
        data = json_bytes(
            {s: [e.epoch, e.owner, e.instance, *([e.key] if e.key else [])] for s, e in self._entries.items()}
        )
        self._out.append(Persist(key=FENCE, data=data))

    def void(self, keys: Collection[str]) -> list[SessionId]:
        """Forgets the epochs signed by orchestrators that have left the charter (``keys`` remain). Returns the affected sessions."""
        void = [session for session, entry in self._entries.items() if entry.key and entry.key not in keys]
        for session in void:
            del self._entries[session]
        if void and self._persisting is None:
            self._persist()
        return void

    def persisted(self, reason: str | None) -> None:
        """Resumes those who wait for the running write of the fence file. ``reason`` says why it failed; ``None`` = it succeeded."""
        waiting, self._persisting = self._persisting or [], None
        if self._persist_next:
            self._persist()
        for then in waiting:
            then(reason)

    def is_stale(self, session: SessionId, epoch: Epoch) -> bool:
        fence = self._entries.get(session)
        return fence is not None and epoch < fence.epoch

    def refuses(self, peer: PeerId, session: SessionId, epoch: Epoch) -> bool:
        """Returns whether a command's epoch is stale, and if so tells its sender the current epoch."""
        if not self.is_stale(session, epoch):
            return False
        fence = self._entries[session]
        message = m.StaleEpoch(session=session, current=fence.epoch, owner=fence.owner)
        self._out.append(Send(peer=peer, message=message))
        return True
