"""Checkpoints and peer snapshots on a host: copies states after an optimizer step, writes them to the home, uploads and reports them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, replace
from math import inf

from dcnr.ids import Sha256, VNodeId
from dcnr.pnode import tasks
from dcnr.pnode.audit.receipts import Receipts
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.pnode.jobs import CONTROL
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Discard, Keep, Send, StopUpload, Upload
from dcnr.protocol.machine.flow import Asked


@dataclass(slots=True, kw_only=True)
class _PlannedSnapshot:
    step: int
    token: str
    waiting: set[VNodeId]
    holder: m.Neighbour | None
    """The replica holder of a peer snapshot; ``None`` = it is a checkpoint, which is uploaded to the store."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _SnapshotObject:
    """One VNode's state object that is being uploaded."""

    vnode: VNodeId
    step: int
    sha256: Sha256
    size_bytes: int
    token: str = ""


class SnapshotWriter:
    """Writes and uploads the snapshots of one host. At most one checkpoint and one peer snapshot are planned at a time.

    States are copied a few at a time (``Limits.copies_bytes``), the next ones when those are written. A state that an optimizer step would
    change is copied first. Copies are copy-on-write, and at most one set of them exists: while an older step's is being written, the next
    copy waits, and with it the optimizer step.
    """

    def __init__(self, host: Assignment, receipts: Receipts) -> None:
        base_step = host.tickets.base_step
        self.stored: dict[int, dict[VNodeId, m.Stored]] = {}
        """The host's reports that a snapshot's state is uploaded, by step and VNode. They are repeated until the owner answers."""
        self._host = host
        self._receipts = receipts
        self._plans: dict[int, _PlannedSnapshot] = {}
        self._copying: dict[int, int] = {}
        """Number of VNode states, by step, that are being copied for a snapshot or written to disk."""
        self._deferred: dict[int, list[VNodeId]] = {}
        """VNodes, by step, whose states are copied for a snapshot only when the earlier copies are on disk, to bound memory."""
        self._keeps: dict[int, tuple[VNodeId, int]] = {}
        self._uploads: dict[int, _SnapshotObject] = {}
        self._waiting_updates: list[Callable[[None], None]] = []
        self._kept = {base_step: {ref.sha256 for ref in host.tickets.states if ref.sha256}}
        """Hashes of the state objects to keep in the home, by step. Those that were loaded stay until a newer snapshot is complete."""
        self._committed = base_step
        self._peer_snapshot_step = base_step
        self._settled: float = base_step if receipts.wanted else inf
        """First step whose snapshot must stay in the home, because an auditor may start from it; inf = the session has no audits."""
        self._unsent: list[_SnapshotObject] = []
        """Snapshot objects whose upload waits for its turn or, after a change of the owner, until the new one requests the step."""

    def inherit(self, before: SnapshotWriter) -> None:
        """Takes over an earlier placement's snapshots that others may read: of the step that this one starts from, and for audits."""
        self._kept[self._committed] |= before._kept.get(self._committed, set())
        for step, states in before._kept.items():
            if before._settled <= step < self._committed:
                self._kept[step] = set(states)
                self._settled = min(self._settled, step)

    # --- commands -------------------------------------------------------------------------------------------

    def plan(self, message: m.SnapshotAt, *, base: bool = False) -> str:
        """Plans a snapshot after a step that is not yet open. Returns the reason of a refusal, or ''.

        ``base``: the step may also be the one from which the host starts, if nothing has been loaded yet.
        """
        states, step = self._host.states, message.step
        holder = message.guard[0] if message.guard else None
        known = self._plans.get(step)
        if known is not None:
            if known.holder is None and holder is None:  # The token is renewed, or is that of a new owner.
                known.token = message.token
                self._upload_next()
            return ""
        if step in self.stored:
            return ""
        if holder is not None and not holder.addresses:
            return f"PNode {holder.peer} has no address"
        first = step + 1 if base else step
        late = [v for v, s in states.items() if s.updates and s.version >= first]
        if late and step < self._host.recipe.steps:
            return f"VNode {late[0]} is already at version {states[late[0]].version}"
        for other in self._plans.values():
            if (other.holder is None) == (holder is None):
                return f"the snapshot of step {other.step} is not stored yet"
        # States that never change are in the store or follow from the seed, so another PNode need not keep them. For frozen
        # ones, a checkpoint names the objects of their release.
        waiting = {v for v, s in states.items() if holder is None or s.updates} - self._host.model.frozen
        if not waiting:
            return ""
        self._plans[step] = _PlannedSnapshot(step=step, token=message.token, waiting=waiting, holder=holder)
        for vnode, state in states.items():
            if not state.updates:
                self.loaded(vnode)
        if late:
            # The last state does not change any more, so it can be requested again after a failure.
            self._copy(step, late)
        return ""

    def committed(self, step: int) -> None:
        """Drops the plans and objects that the committed checkpoint of ``step`` makes obsolete."""
        for old in [s for s in self._plans if s <= step]:
            self._forget(old)
        self.stored = {s: v for s, v in self.stored.items() if s > step}
        self._committed = max(self._committed, step)
        self._discard()

    def peer_snapshot_complete(self, step: int) -> None:
        """Drops the plan and objects that the complete peer snapshot of ``step`` makes obsolete."""
        self._forget(step)
        self.stored.pop(step, None)
        self._peer_snapshot_step = max(self._peer_snapshot_step, step)
        self._discard()

    def settled(self, step: int) -> None:
        """Releases the objects that were kept for audits of the steps up to ``step``, which are finished or will not happen."""
        self._settled = max(self._settled, step)
        self._discard()

    def _discard(self) -> None:
        """Deletes all snapshots but the newest checkpoint (or the loaded one), the newest peer snapshot, unfinished and audited ones."""
        newest = min(max(self._committed, self._peer_snapshot_step), self._settled)
        before = self.objects()
        self._kept = {
            s: shas
            for s, shas in self._kept.items()
            if s >= newest or s == self._committed or s in self._plans or s in self.stored
        }
        self._delete_since(before)

    def objects(self) -> set[Sha256]:
        """Returns the hashes of all state objects that must stay in the home."""
        return {sha for shas in self._kept.values() for sha in shas}

    def _delete_since(self, before: Collection[Sha256]) -> None:
        """Deletes the snapshot objects that are no longer needed from the home. ``before`` are the hashes that were kept until now."""
        # An object that is being written has no name yet and could be deleted: leave this to the next call.
        if not self._keeps:
            self._host.out.append(Discard(session=self._host.session, keep=tuple(sorted(self.objects()))))

    def abandoned(self, step: int) -> None:
        self._forget(step)
        self.stored.pop(step, None)
        self._kept.pop(step, None)
        self._discard()  # It is not needed any more, and the disk may be full.

    def _forget(self, step: int) -> None:
        """Cancels a planned snapshot and its uploads, and resumes the optimizer steps that waited for it."""
        self._plans.pop(step, None)
        self._host.out.extend(
            StopUpload(id=id) for id, state_object in self._uploads.items() if state_object.step == step
        )
        self._unsent = [state_object for state_object in self._unsent if state_object.step != step]
        self._deferred.pop(step, None)
        self._continue_updates()

    def adopted(self) -> None:
        """Suspends checkpoint uploads until the new owner sends a token, and drops peer snapshots, of which it does not know."""
        for plan in list(self._plans.values()):
            if plan.holder is not None:
                self.abandoned(plan.step)
            else:
                plan.token = ""
                self._unsent += [
                    state_object for state_object in self._uploads.values() if state_object.step == plan.step
                ]
        self._uploads = {}

    def newest_step(self) -> int:
        """Returns the newest step with a planned or stored snapshot that the owner has not answered; 0 = there is none."""
        return max((0, *self.stored, *self._plans))

    def repeat_stored(self) -> None:
        for step in sorted(self.stored):
            for message in self.stored[step].values():
                self._host.out.append(Send(peer=self._host.owner, message=message))

    # --- changes of states ----------------------------------------------------------------------------------

    def loaded(self, vnode: VNodeId) -> None:
        """Copies a newly loaded state into the planned snapshots, if it is never updated or already at the planned step."""
        state = self._host.states[vnode]
        if not state.here:
            return
        for plan in list(self._plans.values()):
            if vnode in plan.waiting and (not state.updates or state.version == plan.step):
                self._copy(plan.step, [vnode])

    def updated(self, step: int, vnodes: list[VNodeId]) -> None:
        """Starts the planned snapshot of ``vnodes``, which have reached version ``step`` with finite weights."""
        if vnodes and step in self._plans:
            self._copy(step, vnodes)

    async def wait_for_copies(self, vnodes: Collection[VNodeId]) -> None:
        """Waits until pending snapshots have copied these states, or queued the copy, so that an optimizer step may change them."""
        while self.hold_back(vnodes):
            await Asked(self._waiting_updates.append)

    def _continue_updates(self) -> None:
        waiting, self._waiting_updates = self._waiting_updates, []
        for resume in waiting:
            resume(None)

    def hold_back(self, vnodes: Iterable[VNodeId]) -> bool:
        """Whether an optimizer step must wait, because the copy of one of these states waits for that of an older step.

        A copy that waits only for others of its own step is queued at once, and so runs before the later step's optimizer step.
        """
        changing = set(vnodes)
        for step, waiting in list(self._deferred.items()):
            now = [v for v in waiting if v in changing]
            if now and any(s != step for s in self._copying):
                return True
            if now:
                self._defer(step, [v for v in waiting if v not in changing])
                self._host.flows.start(self._copy_now(step, now))
        return False

    def _copy(self, step: int, vnodes: list[VNodeId]) -> None:
        """Copies these states for the snapshot of ``step``: up to ``copies_bytes`` now, the rest when the earlier copies are written."""
        self._plans[step].waiting.difference_update(vnodes)
        now, size = 0, 0
        if not self._copying:
            for vnode in vnodes:
                size += self._host.model.vnodes[vnode].parameter_bytes
                if now and size > self._host.limits.copies_bytes:
                    break
                now += 1
            self._host.flows.start(self._copy_now(step, vnodes[:now]))
        self._defer(step, [*self._deferred.get(step, ()), *vnodes[now:]])

    def _defer(self, step: int, vnodes: list[VNodeId]) -> None:
        """Sets the VNodes whose copies for the snapshot of ``step`` wait until the earlier copies are written."""
        if vnodes:
            self._deferred[step] = vnodes
        else:
            self._deferred.pop(step, None)

    async def _copy_now(self, step: int, vnodes: list[VNodeId]) -> None:
        self._copying[step] = self._copying.get(step, 0) + len(vnodes)
        await self._write(step, vnodes)

    async def _write(self, step: int, vnodes: list[VNodeId]) -> None:
        host = self._host
        result: tasks.SnapshotDone = await host.compute(
            CONTROL, step, host.recipe.microbatches + 1, vnodes[0], lambda: tasks.Snapshot(states=host.handles(vnodes))
        )
        for vnode, copy in result.copies:
            keep = host.ids.next()
            self._keeps[keep] = (vnode, step)
            host.out.append(Keep(id=keep, session=host.session, handle=copy))

    def _written(self, step: int) -> None:
        """Counts a snapshot's copy of a state as written or failed, and starts the deferred copies when none is left in memory."""
        self._copying[step] -= 1
        if self._copying[step] == 0:
            del self._copying[step]
        if self._deferred and not self._copying:
            deferred, self._deferred = self._deferred, {}
            for waiting, vnodes in deferred.items():
                self._copy(waiting, vnodes)
            self._continue_updates()

    # --- transfers ------------------------------------------------------------------------------------------

    def owns(self, id: int) -> bool:
        return id in self._keeps or id in self._uploads

    def kept(self, id: int, sha256: Sha256, size_bytes: int) -> None:
        self._in_home(*self._keeps.pop(id), sha256, size_bytes)

    def _in_home(self, vnode: VNodeId, step: int, sha256: Sha256, size_bytes: int) -> None:
        """Records that a state object is written to the home, and queues its upload."""
        self._kept.setdefault(step, set()).add(sha256)
        self._written(step)
        if step not in self._plans:
            return
        self._unsent.append(_SnapshotObject(vnode=vnode, step=step, sha256=sha256, size_bytes=size_bytes))
        self._upload_next()

    def _uploads_most(self) -> float:
        """Returns the limit of concurrent uploads. It is per snapshot, so that an unresponsive store cannot block a peer snapshot."""
        return inf

    def _upload_next(self) -> None:
        for state_object in list(self._unsent):
            running = sum(each.step == state_object.step for each in self._uploads.values())
            if (plan := self._plans.get(state_object.step)) and plan.token and running < self._uploads_most():
                self._unsent.remove(state_object)
                self._upload(state_object, plan)

    def _upload(self, state_object: _SnapshotObject, plan: _PlannedSnapshot) -> None:
        host = self._host
        upload = host.ids.next()
        self._uploads[upload] = replace(state_object, token=plan.token)
        host.out.append(
            Upload(
                id=upload,
                peer=host.owner if plan.holder is None else plan.holder.peer,
                session=host.session,
                sha256=state_object.sha256,
                size_bytes=state_object.size_bytes,
                token=plan.token,
                address="" if plan.holder is None else ",".join(plan.holder.addresses),
            )
        )

    def uploaded(self, id: int) -> None:
        host, state_object = self._host, self._uploads.pop(id)
        self._upload_next()
        if state_object.step not in self._plans:
            return
        message = m.Stored(
            session=host.session,
            instance=host.instance,
            step=state_object.step,
            vnode=state_object.vnode,
            sha256=state_object.sha256,
            size_bytes=state_object.size_bytes,
            statement=self._receipts.stored(state_object.step, state_object.vnode, state_object.sha256),
        )
        stored = self.stored.setdefault(state_object.step, {})
        stored[state_object.vnode] = message
        if host.auditing:  # An auditor that reports nothing for long is replaced.
            host.out.append(Send(peer=host.owner, message=message))
        elif not self._is_storing(state_object.step):
            # The owner needs all of them, and sent together they cost it less.
            host.out.extend(Send(peer=host.owner, message=each) for each in stored.values())

    def _is_storing(self, step: int) -> bool:
        """Whether the snapshot of ``step`` still has states to copy, write or upload."""
        ahead = bool(self._plans[step].waiting) or step in self._deferred or step in self._copying
        return ahead or any(state_object.step == step for state_object in (*self._uploads.values(), *self._unsent))

    def transfer_failed(self, id: int, reason: str, *, expired: bool = False) -> None:
        """Handles a failed write or upload. ``expired``: the upload was refused because its data token had expired."""
        host = self._host
        written = id in self._keeps
        if written:
            vnode, step = self._keeps.pop(id)
        else:
            state_object = self._uploads.pop(id)
            vnode, step = state_object.vnode, state_object.step
            if expired and (plan := self._plans.get(step)) is not None and plan.token != state_object.token:
                self._upload(state_object, plan)
                return
        if planned := step in self._plans:
            self._forget(step)
        if written:
            self._written(step)
        self._upload_next()
        if not planned:
            return
        self.stored.pop(step, None)  # An incomplete snapshot is useless.
        host.report(
            step, m.SnapshotFailed(session=host.session, instance=host.instance, step=step, reason=f"{vnode}: {reason}")
        )
