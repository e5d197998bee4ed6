"""The invariants of a store and its mirror, which is continued as the new store when the first is lost."""

from __future__ import annotations

from collections.abc import Mapping
from functools import reduce
from typing import Any

from dcnr.devtools.sim.checkers import WorldChecker
from dcnr.devtools.sim.compute import Oracle
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.store import Store
from dcnr.devtools.sim.timeline import Timeline
from dcnr.devtools.sim.violation import Violation
from dcnr.ids import SessionId, sha256_of
from dcnr.protocol.machine import Effect, Event, StoreCreate
from dcnr.protocol.session.checkpoint import CheckpointManifest
from dcnr.protocol.session.lineage import SUPERSEDED
from dcnr.protocol.session.log import (
    Base,
    Entry,
    Kind,
    SessionState,
    apply_entry,
    log_key,
    manifest_key,
    object_key,
    record_key,
)
from dcnr.protocol.session.release import shared_key
from dcnr.runtime.store.replication.markers import BEGUN


def _entries(objects: Mapping[str, bytes], session: SessionId) -> list[Entry]:
    entries: list[Entry] = []
    while (data := objects.get(log_key(session, len(entries) + 1))) is not None:
        entries.append(Entry.from_bytes(data))
    return entries


def _session_state(entries: list[Entry]) -> SessionState:
    return reduce(apply_entry, entries, SessionState())


def _commit(entry: Entry) -> Base:
    return Base(step=entry.body["step"], manifest=entry.body["manifest"])


def _states(objects: Mapping[str, bytes], session: SessionId, commit: Base) -> set[str]:
    """Return the keys of a committed checkpoint's state objects; empty if its manifest is missing."""
    assert commit.manifest is not None
    data = objects.get(manifest_key(session, commit.manifest))
    return (
        set()
        if data is None
        else {object_key(session, s.sha256) for s in CheckpointManifest.from_bytes(data).states.values()}
    )


def _complete(objects: Mapping[str, bytes], session: SessionId, commit: Base, also: str = "") -> bool:
    states = _states(objects, session, commit)
    return bool(states) and all(key == also or key in objects or shared_key(key) in objects for key in states)


class MirrorChecker(WorldChecker):
    """Checks a run with a store and its ``mirror``, where a session can have two logs. Methods raise :class:`Violation`."""

    def __init__(self, world: Timeline, store: Store, mirror: Store, oracle: Oracle, **others: Any) -> None:
        super().__init__(world, store, oracles=(oracle,), **others)
        self._mirror = mirror
        self._oracle = oracle
        self.written: dict[str, bytes] = {}
        """Every session object that was ever written to the first store."""
        self.forbidden: set[tuple[str, int]] = set()
        """Orchestrator starts (name, restart counter) that must not write, because they can learn that the mirror has replaced their store."""
        self.floor = 0
        """Step of the mirror's newest complete checkpoint when the store was lost. The session must not continue from an older one."""
        self.began_at: int | None = None
        """The checkpoint step from which the session was continued on the mirror, after the loss of its store."""

    @property
    def _lost_ids(self) -> set[str]:
        return {key.split("/")[1] for key in self.written}

    def created(self, key: str, data: bytes) -> None:
        self.written[key] = data
        self._logged(key, data)

    def _logged(self, key: str, data: bytes) -> None:
        if key.startswith("sessions/") and "/log/" in key:  # Clients compare indexes with the length of this list.
            self.sessions[0].log.append(Entry.from_bytes(data))

    def effect(self, process: Process, effect: Effect) -> None:
        if isinstance(effect, StoreCreate):
            if (process.name, process.life) in self.forbidden and effect.key != SUPERSEDED:
                raise Violation("OneHistory", f"{effect.key} is written to the store that was continued elsewhere")
            if (
                process.name == "heir"
                and effect.key.startswith("sessions/")
                and effect.key.split("/")[1] in self._lost_ids
            ):
                raise Violation("NewIds", f"{effect.key} is written under an id of the lost store")

    def copied(self, key: str, data: bytes) -> None:
        """Check MirrorOrder: a log entry is copied after its predecessor, and after all objects it refers to that the store still has."""
        objects = self._mirror.objects
        if not key.startswith("sessions/") or "/log/" not in key:
            return
        self._logged(key, data)
        session, entry = SessionId(key.split("/")[1]), Entry.from_bytes(data)
        if BEGUN in objects:
            if entry.nonce == "continued":
                if session in self._lost_ids:
                    raise Violation("NewIds", f"{key} continues a log of the lost store")
                self.began_at = apply_entry(SessionState(), entry).newest().step
                if self.began_at < self.floor:
                    raise Violation("MirrorOrder", f"it continues from step {self.began_at}, not {self.floor}")
            return
        if record_key(session) not in objects or (entry.index > 1 and log_key(session, entry.index - 1) not in objects):
            raise Violation("MirrorOrder", f"{key} is copied before its record, or before the entry in front of it")
        kept = _session_state(_entries(self.written, session)).commits
        if entry.kind is Kind.COMMIT and _commit(entry) in kept and not _complete(objects, session, _commit(entry)):
            raise Violation("MirrorOrder", f"Commit({entry.body['step']}) is copied before its objects")

    def pruned(self, key: str) -> None:
        """Check MirrorKeeps: the mirror only deletes a checkpoint when two newer ones are complete."""
        if BEGUN not in self._mirror.objects and "/objects/" in key:
            session = SessionId(key.split("/")[1])
            for commit in self._commits(session, also=key)[-2:]:
                if key in _states(self._mirror.objects, session, commit):
                    raise Violation("MirrorKeeps", f"the checkpoint of step {commit.step} is deleted from the mirror")

    def _commits(self, session: SessionId, also: str = "") -> list[Base]:
        """Return the session's committed checkpoints that are complete in the mirror and were not invalidated."""
        entries = _entries(self._mirror.objects, session)
        invalid = {entry.body["step"] for entry in entries if entry.kind is Kind.INVALIDATE}
        commits = (_commit(entry) for entry in entries if entry.kind is Kind.COMMIT)
        return [c for c in commits if c.step not in invalid and _complete(self._mirror.objects, session, c, also)]

    def lost(self) -> None:
        """Record the newest checkpoint that the mirror has at the moment when the first store is lost."""
        invalidated = any(entry.kind is Kind.INVALIDATE for entry in self.sessions[0].log)
        steps = (commit.step for session in self._lost_ids for commit in self._commits(SessionId(session)))
        self.floor = 0 if invalidated else max(steps, default=0)

    def finished(self) -> None:
        """Check that the continued store has exactly one session, whose last checkpoint equals the oracle's."""
        objects = self._mirror.objects
        sessions = {SessionId(key.split("/")[1]) for key in objects if key.endswith("/record.json")}
        own = sorted(sessions - self._lost_ids)
        if len(own) != 1:
            raise Violation("NewIds", f"the continued store has the sessions {own}")
        commit, oracle = _session_state(_entries(objects, own[0])).newest(), self._oracle
        if commit.step != oracle.recipe.steps or not _complete(objects, own[0], commit):
            raise Violation("CheckpointAtomic", f"the continued session ends with the commit of step {commit.step}")
        for vnode in oracle.kernels.stateful:
            expected = sha256_of(oracle.stored(vnode, commit.step).to_bytes())
            if not any(expected in key for key in _states(objects, own[0], commit)):
                raise Violation("Oracle", f"the last state of {vnode} is not the oracle's")

    # These checks assume one log per session, so they are disabled.

    def notify_entry(self, key: str, notify: Any) -> None: ...

    def deleted(self, key: str) -> None: ...

    def event(self, process: Process, event: Event) -> None: ...

    def updated(self, session: SessionId, step: int) -> None: ...
