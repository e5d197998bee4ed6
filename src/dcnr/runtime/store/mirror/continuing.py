"""Promotes a mirror to a store ("continues" it). Each session gets a new id, and resumes from its newest complete checkpoint.

Every step is idempotent, after a crash or beside another orchestrator: the entry with which a session resumes is stored first, and decides
everything else.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime

from dcnr.errors import CorruptObject, NotFound, ProtocolError
from dcnr.ids import Epoch, Incarnation, LogIndex, PeerId, SessionId, Sha256
from dcnr.model.graph import json_bytes
from dcnr.protocol.session.lineage import Lineage
from dcnr.protocol.session.log import Author, Base, Entry, Kind, log_key, manifest_key, record_key
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import shared_key
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.mirror import checking
from dcnr.runtime.store.replication import layout, markers
from dcnr.runtime.store.replication.copying import CHECKPOINTS_KEPT
from dcnr.runtime.store.replication.logs import ReplayedLog, states
from dcnr.runtime.store.replication.objects import copy, exists, first, read


async def lineage_of(store: Store, peer: PeerId, tell: Callable[[str], None]) -> Lineage:
    """Returns the failover history of the store that orchestrator ``peer`` opens. A mirror is promoted first; ``tell`` gets the report."""
    lineage = Lineage(stores=await markers.stores_of(store))
    if not lineage.continued:
        return lineage
    if not await exists(store, markers.CONTINUED):
        try:
            await _continue(store, lineage, peer, tell)
        except NotFound:
            if not await exists(store, markers.CONTINUED):  # Else another orchestrator was faster, and has cleared up.
                raise
    former = tuple(map(SessionId, json.loads(await store.get(markers.CONTINUED))["former"]))
    stored = layout.sessions_in(await store.list("sessions/"))
    for session in former:
        for key in sorted(stored.get(session, ()), key=lambda key: (key != record_key(session), key)):
            await store.delete(key)
    return replace(lineage, former=former)


async def _continue(store: Store, lineage: Lineage, peer: PeerId, tell: Callable[[str], None]) -> None:
    await first(store, markers.BEGUN, b"{}")
    source = await markers.source_of(store)
    assert source is not None
    tell(f"continuing store {source.url} from its mirror {store.url}. {await _age(store)}")
    former = []
    for session in sorted(layout.sessions_in(await store.list("sessions/"))):
        try:
            data = await read(store, record_key(session))
            if data is not None and not lineage.owns(record := Record.from_bytes(data)):
                tell(await _continue_session(store, record, lineage.renamed(record), peer))
                former.append(session)
        except ProtocolError as error:
            tell(f"session {session[:12]} is missing: {error}")
    for finding in await checking.check(store, None, hashes=False, skip=former):
        tell(f"{finding.key} is {finding.problem}")
    await first(store, markers.CONTINUED, json_bytes({"former": former}))


async def _age(store: Store) -> str:
    stamp = await read(store, markers.COPIED) or b""
    what = "steps, sessions, datasets, releases, members, exclusions, charters, people, submissions and ballots"
    if not stamp.isdigit():
        return f"The copy was never complete, so any {what} may be missing"
    when = datetime.fromtimestamp(int(stamp), UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    return f"It has everything up to {when}. Later {what} may be missing"


async def _continue_session(store: Store, old: Record, new: Record, peer: PeerId) -> str:
    """Copy a session of a promoted mirror to its new id, and return a report. The old log is kept: it says who computed which steps."""
    log, entries, manifests = ReplayedLog(old.id), [], [None if old.init is None else old.init.manifest]
    with suppress(ProtocolError):  # It ends before a damaged entry.
        while (data := await read(store, log.next_key)) is not None:
            manifests.append(log.take(data))
            entries.append(data)
    closing_key = markers.closing_key(old.id)
    data = await read(store, closing_key)
    if data is None:
        data = await first(store, closing_key, _closing(log, await _commits(store, log, new.id), peer).to_bytes())
    closing = Entry.from_bytes(data)
    if len(entries) < closing.index - 1:
        raise NotFound(f"{log.next_key} is missing")
    if log.state.status == "deleted":
        return f"session {old.id[:12]} was deleted"
    await _checkpoint(store, old.id, new.id, manifests[0])
    for manifest in dict.fromkeys(filter(None, manifests)):
        with suppress(NotFound, CorruptObject):  # Only the losses of its steps are lost.
            await copy(store, manifest_key(old.id, manifest), store, manifest_key(new.id, manifest))
    for index, entry in enumerate((*entries[: closing.index - 1], data), 1):
        await first(store, log_key(new.id, index), entry)
    await first(store, record_key(new.id), new.to_bytes())
    continued = ReplayedLog(new.id)
    continued.take(data)
    step, name = continued.state.newest().step, f" ({old.name})" if old.name else ""
    where = f"with its checkpoint of step {step}" if step else "without a checkpoint"
    ends = ": later steps are computed again" if continued.state.status in ("new", "running") else ""
    return f"session {old.id[:12]}{name} is session {new.id[:12]} here, {continued.state.status}, {where}{ends}"


async def _commits(store: Store, log: ReplayedLog, new: SessionId) -> tuple[Base, ...]:
    """Copy a session's intact checkpoints to its new id after a store failover, and return them. Dropped ones fill up if too few are live."""
    commits: list[Base] = []
    for commit in reversed(log.valid):
        keep = commit in log.state.commits or len(commits) < CHECKPOINTS_KEPT
        older = not commits or commit.step < commits[0].step
        if keep and older and await _checkpoint(store, log.session, new, commit.manifest):
            commits.insert(0, commit)
    return tuple(commits)


async def _checkpoint(store: Store, old: SessionId, new: SessionId, manifest: Sha256 | None) -> bool:
    """Copy a checkpoint's VNode states to its session's new id after a store failover. Returns whether all exist and are undamaged."""
    try:
        keys = sorted(await states(store, old, manifest))
        own = [key for key in keys if await exists(store, key) or not await exists(store, shared_key(key))]
        for key in own:
            await store.size(key)
        for key in own:
            await copy(store, key, store, key.replace(old, new, 1))
    except (NotFound, CorruptObject, ProtocolError):
        return False
    return True


def _closing(log: ReplayedLog, commits: tuple[Base, ...], peer: PeerId) -> Entry:
    """Returns the ``Acquire`` entry with which a session resumes after a store failover. Its author is a past incarnation of this
    orchestrator, so that the session is placed anew, as after ``Resume``."""
    state = replace(log.state, commits=commits, keepers={}, failures=(), authority=(), since=Kind.RESUME.value)
    state = replace(state, base=state.newest())
    if state.validation.get("step", 0) > state.base.step:
        state = replace(state, validation={})
    if state.status == "finished" and state.base != log.state.newest():
        state = replace(state, status="suspended", reason="its last checkpoint was damaged in the mirror")
    index = LogIndex(state.last + 1)
    return Entry(
        index=index,
        kind=Kind.ACQUIRE,
        author=Author(peer=peer, incarnation=Incarnation(boot=0, nonce="mirror")),
        epoch=Epoch(index),
        nonce="continued",
        body={"folded": state.to_json()},
    )
