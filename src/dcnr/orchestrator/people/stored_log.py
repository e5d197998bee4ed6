"""Keeps a state machine of :mod:`dcnr.community.people` in step with its log in the store, and appends its decisions.

A snapshot is a cache of a replay. Its first line has format, position, witnesses and the unlabeled entries, and the others have the state's rows.
*Witnesses* are the hashes of the newest and of the damaged entries. The log has others if it was replaced, cut short or repaired since.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any

from dcnr.community.people import labels
from dcnr.community.people.actions import Decision, outcome_of
from dcnr.community.people.log import SNAPSHOT_FORMAT, SNAPSHOTS, Entry, LogState
from dcnr.errors import Unavailable
from dcnr.ids import sha256_of
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.labels import discard_label, read_label, store_label
from dcnr.orchestrator.shared_log import SharedLog
from dcnr.protocol.machine import StoreCreate, StoreCreated, StoreDelete
from dcnr.protocol.machine.flow import Asked, Flow

_WAITING_MOST = 256
"""Most requests that wait for one log. At 100 ms per append to an S3 store, the last one just meets its deadline."""
_UNLOCKED_READS = 8
"""New entries that a request reads by itself. Beyond them, one request replays the log for all."""
_SNAPSHOT_ENTRIES = 1000
"""Entries between two snapshots, which a start replays at most: half a second."""
_LINE_ROWS = 2000
"""Rows in one line of a snapshot, which take some 10 ms to encode."""
_LINE_PAUSE_S = 0.001
"""Pause after each line of a snapshot, in which the state machine handles other events."""
_NONCE_DIGITS = 8
"""Random digits in a snapshot's key, so that two writers of the same state use different keys."""


async def concurrently[T](effects: Effects, work: Callable[[str], Flow[T]], keys: Sequence[str]) -> list[T]:
    """Runs ``work`` for each store key, ``log_reads`` at a time, and returns the results in order."""
    results: dict[str, T] = {}
    left = iter(keys)

    async def worker() -> None:
        for key in left:
            results[key] = await work(key)

    await effects.flows.together(worker() for _ in range(min(effects.limits.log_reads, len(keys))))
    return [results[key] for key in keys]


class StoredLog[S: LogState]:
    """A state machine with its log. Nothing is read before the first request, so a network without people pays nothing."""

    def __init__(self, effects: Effects, state: S) -> None:
        self.state = state
        self._effects = effects
        self._log = SharedLog(effects, state.key, self._take)
        self._locked = False
        """Whether a request is appending or replaying. Others wait, because they would only lose races against it."""
        self._waiting: deque[Callable[[None], None]] = deque()
        self._prefix, self._snapshot_at = f"{SNAPSHOTS}{state.folder}/", 0
        self._newest: deque[tuple[int, str]] = deque(maxlen=effects.limits.log_reads)
        self._damaged: list[tuple[int, str]] = []
        self._saving = self._encoding = False
        self.on_entry: Callable[[], None] = lambda: None
        """Called after each entry that is applied to the state."""
        self.unlabeled: dict[str, list[int]] = {}
        """Numbers of the entries in which older versions have written personal texts, by the ids of :func:`~.labels.unlabeled`."""

    async def fresh(self) -> S:
        """Returns the state after all entries that the store has. Only a long replay waits for an append, which a full store stalls."""
        for _ in range(_UNLOCKED_READS):
            number = self._log.known + 1
            data = await self._effects.read(self.state.key(number))
            if data is None and len(self.state.unread) <= _UNLOCKED_READS:
                await self._read_labels()
                return self.state
            if data is None or self._encoding:
                break
            self._log.apply(number, data)
        return await self.commit(lambda state: None)

    async def try_fresh(self) -> None:
        """Like :meth:`fresh`, but gives up if too many requests wait for the log, because those read it too."""
        with suppress(Unavailable):
            await self.fresh()

    async def commit(self, decide: Callable[[S], Entry | None]) -> S:
        """Appends the entry that ``decide`` returns, if any, and decides again if another orchestrator was faster. Raises its errors.
        A personal text in the entry is stored as a label."""
        await self.act(decide)
        return self.state

    async def act(self, decide: Callable[[S], Decision]) -> dict[str, Any]:
        """Like :meth:`commit`, for a person's action. Returns the :func:`~dcnr.community.people.actions.outcome_of` the decision that has counted."""
        await self._lock()
        try:
            await self._catch_up()
            while isinstance(decision := decide(self.state), dict) and not await self._append(decision):
                await self._catch_up()
            await self._read_labels()
        finally:
            self._unlock()
        return outcome_of(decision)

    async def _append(self, entry: Entry) -> bool:
        """Returns whether the entry directly follows the state from which it was decided. Otherwise it is not logged."""
        self.state.check(entry)
        if not labels.text_in(entry):
            return await self._log.append(json_bytes(entry))
        decided_at = self._log.known
        entry = await store_label(self._effects, entry)
        if self._log.known == decided_at and await self._log.append(json_bytes(entry)):
            return True
        await discard_label(self._effects, entry["label"])
        return False

    async def _read_labels(self) -> None:
        """Gives the state the texts that it lacks. A missing one is tried again with the next request, because a mirror may get it later."""
        state, texts = self.state, dict[str, str]()
        while wanted := [label for label in state.unread.values() if label not in texts]:
            read = await concurrently(self._effects, partial(read_label, self._effects), wanted)
            texts.update(zip(wanted, read, strict=True))
        if found := {id: texts[label] for id, label in state.unread.items() if texts[label]}:
            state.reveal(found)

    def _unlock(self) -> None:
        self._locked = bool(self._waiting)
        if self._waiting:
            self._waiting.popleft()(None)

    async def _lock(self) -> None:
        if len(self._waiting) >= _WAITING_MOST:
            raise Unavailable(f"{_WAITING_MOST} requests wait for the store already: try again later")
        if self._locked:
            await Asked[None](self._waiting.append)
        self._locked = True

    async def _catch_up(self) -> None:
        """Applies the new entries. The more there were, the further it reads ahead."""
        ahead = 1
        while True:
            if ahead == _UNLOCKED_READS and self._log.known < _SNAPSHOT_ENTRIES:
                await self._load()
            numbers = range(self._log.known + 1, self._log.known + 1 + ahead)
            entries = await concurrently(self._effects, self._effects.read, [self.state.key(n) for n in numbers])
            for number, data in zip(numbers, entries, strict=True):
                if data is None:
                    await self._read_labels()
                    return
                self._log.apply(number, data)
            ahead = min(2 * ahead, 8 * self._effects.limits.log_reads)

    def _take(self, data: bytes) -> None:
        self._newest.append((self._log.known, sha256_of(data)))
        if not self.state.take(data):
            self._damaged.append(self._newest[-1])
        for id in labels.unlabeled(data):
            self.unlabeled.setdefault(id, []).append(self._log.known)
        self.on_entry()
        self._save_if_due()

    def _save_if_due(self) -> None:
        is_outdated = 0 < self._snapshot_at < self.state.erased_at
        if (is_outdated or self._log.known >= self._snapshot_at + _SNAPSHOT_ENTRIES) and not self._saving:
            self._saving = True
            self._effects.flows.start(self._save())

    async def _save(self) -> None:
        """Writes a snapshot in one attempt. It replaces those listed before it began, so two writers never delete each other's."""
        effects, state, previous_at = self._effects, self.state, self._snapshot_at
        older = await effects.listed(self._prefix)
        with suppress(Unavailable):
            await self._lock()
            self._encoding, self._snapshot_at, rows = True, state.position, state.rows()
            lines = [json_bytes([SNAPSHOT_FORMAT, state.position, list(self._newest), self._damaged, self.unlabeled])]
            while some := list(islice(rows, _LINE_ROWS)):
                # The keys are not sorted, because their order is part of the state.
                lines.append(json.dumps(some, separators=(",", ":")).encode())
                await effects.pause(_LINE_PAUSE_S)
            self._encoding = False
            self._unlock()
            data = b"\n".join(lines)
            key = f"{self._prefix}{self._snapshot_at:020d}-{effects.draw_key()[:_NONCE_DIGITS]}-{sha256_of(data)}.jsonl"
            if isinstance(await effects.asked(lambda id: StoreCreate(id=id, key=key, data=data)), StoreCreated):
                effects.out.append(StoreDelete(keys=older))
        self._saving = False
        if self._snapshot_at > previous_at:  # An erasure may have come while it was written.
            self._save_if_due()

    async def _load(self) -> None:
        """Skips to the newest snapshot that is intact, has this version's format, and agrees with the log on the entries whose hashes it lists."""
        for key in reversed(await self._effects.listed(self._prefix)):
            body = await self._effects.read(key) or b""
            if not key.endswith(f"-{sha256_of(body)}.jsonl") or not body.startswith(b"[%d," % SNAPSHOT_FORMAT):
                continue
            lines, state = map(json.loads, body.splitlines()), type(self.state)()
            _, state.position, newest, damaged, unlabeled = next(lines)
            witnesses = {state.key(number): sha256 for number, sha256 in (*newest, *damaged)}
            entries = await concurrently(self._effects, self._effects.read, list(witnesses))
            if [None if data is None else sha256_of(data) for data in entries] != list(witnesses.values()):
                continue
            for rows in lines:
                for row in rows:
                    state.restore(row)
                await self._effects.pause(_LINE_PAUSE_S)
            if state.position > self._log.known:
                vars(self.state).update(vars(state))  # In place, because running requests refer to the state.
                self._log.known = self._snapshot_at = state.position
                self._newest.extend(newest)
                self._damaged, self.unlabeled = damaged, unlabeled
            return
