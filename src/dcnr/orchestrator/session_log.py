"""A session's write-ahead log: reading it from the newest entry with the complete state, and appending to it.

The log ends where the first entry is missing, whatever ``log/HEAD`` says. An owner appends one entry at a time and waits for its outcome;
it steps down when another owner has written an entry.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from dcnr.errors import ProtocolError
from dcnr.ids import Epoch, LogIndex, SessionId
from dcnr.orchestrator.effects import Effects
from dcnr.protocol.machine import StoreHint
from dcnr.protocol.machine.flow import Asked, NoAnswer
from dcnr.protocol.session.audit_facts import AuditFacts
from dcnr.protocol.session.log import FOLDED, Entry, Kind, SessionState, apply_entry, head_key, log_key

Body = Callable[[LogIndex], Mapping[str, Any]]
"""Builds a log entry's body when its turn comes, because only then its index and the state before it are known."""
_HEAD_DIGITS = 20
"""Digits in the name of a log entry; a longer ``log/HEAD`` is invalid."""


async def read_entries(effects: Effects, id: SessionId, first: int) -> list[bytes]:
    """Read the stored entries from ``first`` up to the first missing one."""
    stored: list[bytes] = []
    while (data := await effects.read(log_key(id, first + len(stored)))) is not None:
        stored.append(data)
    return stored


def replay(entries: list[bytes]) -> SessionState:
    """Replays log entries into a session state. Raises :class:`ProtocolError` if one is invalid or does not fit those before it."""
    state = SessionState()
    for entry in entries:
        state = apply_entry(state, Entry.from_bytes(entry))
    return state


async def read_state(effects: Effects, id: SessionId) -> SessionState:
    """Reads a session's state: from ``log/HEAD`` back to an entry with the complete state, then forward. A missing, stale or wrong
    ``log/HEAD`` only costs time, because all entries are then read. Raises :class:`ProtocolError`."""
    head = await effects.read(head_key(id))
    first = int(head) if head is not None and len(head) <= _HEAD_DIGITS and head.isdigit() else 1
    while first > 1:
        try:
            entry = Entry.from_bytes(await effects.read(log_key(id, first)) or b"")
        except ProtocolError:
            first = 1
            break
        if entry.index == first and entry.kind in FOLDED:
            break
        first = first - 1 if entry.index == first else 1
    return replay(await read_entries(effects, id, max(first, 1)))


@dataclass(slots=True, kw_only=True)
class _PendingAppend:
    kind: Kind
    body: Body
    then: Callable[[LogIndex | None], None]
    """Callback with the entry's index, or with ``None`` if another orchestrator owns the log."""


class SessionLog:
    """The log of one session, as its owner writes it. ``superseded`` is called with the reason when another one owns it."""

    def __init__(
        self, *, effects: Effects, id: SessionId, state: SessionState, superseded: Callable[[str], None]
    ) -> None:
        self.state = state
        """The session state after all known log entries."""
        self.acquired = b""
        """The newest ``Acquire`` of this owner, as stored: it proves a new epoch to the hosts."""
        self.effects = effects
        self.id = id
        self._superseded = superseded
        self._queue: deque[_PendingAppend] = deque()
        self.appending = False
        """Whether the outcome of an append is still unknown."""
        self.closed = False
        """Whether another orchestrator owns the log, so that nothing is written here any more, not even pending entries."""
        self._waiting: list[Callable[[None], None]] = []
        """Callbacks that wait for the outcome of the current append."""

    def outcome(self) -> Asked[None]:
        """Wait until the outcome of the current append is known and applied."""
        return Asked(self._waiting.append)

    async def written(self, kind: Kind, body: Body) -> LogIndex:
        """Queues a log entry, and returns its index when it is durable and applied. Only an owner's entries are valid, so the session is
        acquired first if needed. Raises :class:`~dcnr.protocol.machine.flow.NoAnswer`, without appending, if another orchestrator owns the log."""

        def ask(then: Callable[[LogIndex | None], None]) -> None:
            self._queue.append(_PendingAppend(kind=kind, body=body, then=then))
            self._next()

        index: LogIndex | None = None if self.closed else await Asked(ask)
        if index is None:
            raise NoAnswer
        return index

    async def update_audits(self, change: Callable[[AuditFacts], AuditFacts]) -> None:
        """Logs a change of the audit facts. The entry is a ``Drop`` of no checkpoint."""
        await self.written(Kind.DROP, lambda index: {"step": 0, "audits": change(self.state.audits).to_json()})

    async def acquire(self) -> LogIndex:
        """Appends ``Acquire``, whose index is the new epoch. If this orchestrator is the owner already, that only raises the epoch."""
        return await self.written(Kind.ACQUIRE, self._acquire_body)

    def _acquire_body(self, index: LogIndex) -> Mapping[str, Any]:
        """The body of an ``Acquire`` entry: the complete session state."""
        return {"folded": self.state.to_json()}

    def _next(self) -> None:
        if self._queue and not self.appending:
            self.appending = True
            self.effects.flows.start(self._write())

    async def _write(self) -> None:
        """Write the oldest entry of the queue."""
        if self._queue[0].kind is not Kind.ACQUIRE and self.state.owner not in (None, self.effects.author):
            self._queue.appendleft(_PendingAppend(kind=Kind.ACQUIRE, body=self._acquire_body, then=lambda index: None))
        append = self._queue[0]
        index = LogIndex(self.state.last + 1)
        entry = self.effects.signed(
            Entry(
                index=index,
                kind=append.kind,
                author=self.effects.author,
                epoch=Epoch(index) if append.kind is Kind.ACQUIRE else self.state.epoch,
                nonce=self.effects.nonce(),
                body=append.body(index),
                session=self.id,
            )
        )
        stored = await self.effects.write(log_key(self.id, index), entry.to_bytes())
        self.appending = False
        if stored is None or _is_own(stored, entry):
            self._queue.popleft()
            self.state = apply_entry(self.state, entry)
            if entry.kind is Kind.ACQUIRE:
                self.acquired = entry.to_bytes()
            self.effects.out.append(StoreHint(key=head_key(self.id), data=str(index).encode()))
            append.then(index)
            self._next()
        else:
            self._lost_race(stored, append)
        waiting, self._waiting = self._waiting, []
        for then in waiting:
            then(None)

    def _lost_race(self, stored: bytes, append: _PendingAppend) -> None:
        """Handles a lost race for a log index. Before our first ``Acquire``, the winner may be a late entry of our own previous process:
        continue reading. Otherwise the owner is alive, or there is a newer one: step down."""
        ours = self.state.owner == self.effects.author
        try:
            entry = Entry.from_bytes(stored)
            self.state = apply_entry(self.state, entry)
        except ProtocolError as error:
            self._step_down(f"log entry {self.state.last + 1} cannot be read: {error}")
            return
        if append.kind is Kind.ACQUIRE and not ours and entry.author.peer == self.effects.author.peer:
            self._next()
        else:
            self._step_down(f"orchestrator {entry.author.peer} has written log entry {entry.index}")

    async def find_successor(self) -> None:
        """Checks for a newer owner: reads the next log entry, and steps down if it exists."""
        if self.appending or self.closed:
            return  # The current append will find it.
        stored = await self.effects.read(log_key(self.id, self.state.last + 1))
        if stored is None or self.appending or self.closed:
            return
        try:
            entry = Entry.from_bytes(stored)
        except ProtocolError as error:
            self._step_down(f"log entry {self.state.last + 1} cannot be read: {error}")
            return
        if entry.index == self.state.last + 1 and entry.author != self.effects.author:
            self._step_down(f"orchestrator {entry.author.peer} has written log entry {entry.index}")

    def retire(self) -> None:
        """Closes the log and fails all queued appends. No append may be in progress."""
        self.closed = True
        queue, self._queue = self._queue, deque()
        for append in queue:
            append.then(None)

    def _step_down(self, reason: str) -> None:
        self.closed = True
        self._superseded(reason)
        self.retire()  # Requests of clients that wait for an entry look for the new owner, so it must be known by then.


def _is_own(stored: bytes, entry: Entry) -> bool:
    """Whether the stored bytes are our own entry, from an earlier attempt whose outcome was unknown."""
    try:
        return Entry.from_bytes(stored).nonce == entry.nonce
    except ProtocolError:
        return False
