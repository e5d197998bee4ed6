"""The updater of data-parallel training: adds up the reduced gradients, runs the optimizer step, and publishes the weight update.

The model's states live in the worker process, which the updater shares with this PNode's contributor.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace

from dcnr.errors import Refused
from dcnr.ids import PeerId, Sha256, VNodeId
from dcnr.model.memory import contributor_bytes
from dcnr.pnode.audit.receipts import Receipts
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.data_parallel.exchange import as_shards, discard_received, release_shards
from dcnr.pnode.data_parallel.group import GroupPartition
from dcnr.pnode.data_parallel.worker_process import ModelProcess, ModelProcessManager
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.pnode.hosting.host import Host
from dcnr.pnode.hosting.loading import Files, StateLoader
from dcnr.pnode.hosting.snapshots import SnapshotWriter
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Admit, Delete, Handle, Kept, Obtain
from dcnr.protocol.ranges import microbatches


class UpdaterStateLoader(StateLoader):
    """Downloads all state objects into the home, for the worker process to load. ``open`` is called when they are there."""

    _download_effect = Obtain

    def __init__(self, host: Assignment, receipts: Receipts, open: Callable[[], None]) -> None:
        super().__init__(host, receipts, lambda vnode: None)
        self._missing = set(host.states)
        self._open = open

    def kept(self, event: Kept) -> None:
        self._arrived(self._downloads.pop(event.id))

    async def _create(self, vnode: VNodeId, source: Handle | None, files: Files = ()) -> None:
        self._arrived(vnode)

    def _arrived(self, vnode: VNodeId) -> None:
        self._missing.discard(vnode)
        if not self._missing:
            self._open()


class UpdaterSnapshots(SnapshotWriter):
    """Snapshots of an updater, whose state objects the worker process writes directly to the home."""

    process: ModelProcess

    def inherit(self, before: SnapshotWriter) -> None:
        super().inherit(before)
        self._delete_since(before.objects())

    def _uploads_most(self) -> float:
        """Returns the limit of concurrent uploads, which leaves uplink bandwidth for gradient shards."""
        return self._host.limits.sent_at_once

    async def _write(self, step: int, vnodes: list[VNodeId]) -> None:
        written: tasks.StatesWritten = await self.process.run(tasks.WriteStates(vnodes=tuple(vnodes)))
        for vnode, sha256, size_bytes in written.states:
            self._in_home(vnode, step, sha256, size_bytes)

    def _delete_since(self, before: Collection[Sha256]) -> None:
        """Deletes the snapshot objects in ``before`` that are no longer kept, by name, because the worker process may write new ones."""
        if unused := tuple(sorted(set(before) - self.objects())):
            self._host.out.append(Delete(session=self._host.session, objects=unused, own=True))


@dataclass(eq=False, kw_only=True)
class UpdaterHost(Host):
    """The host of data-parallel training: holds the whole model and its optimizer state, and runs the optimizer step."""

    processes: ModelProcessManager

    def __post_init__(self) -> None:
        other = self.processes.current
        if other is not None and other.updates and other.session != self.tickets.session:
            raise Refused(f"this machine updates the model of session {other.session[:12]} already")
        super().__post_init__()
        self.snapshots = self._snapshots = UpdaterSnapshots(self, self.receipts)
        self.loading = UpdaterStateLoader(self, self.receipts, lambda: self.flows.start(self._open()))
        self._transferring = self.loading, self.snapshots
        self._cut: GroupPartition | None = None
        """Partition of the model, if a group holds it."""
        self._process: ModelProcess | None = None
        self._shared = tasks.shared(self.session)
        self._request: m.Gather | None = None
        self._gathering = False
        self._published: dict[int, m.Published] = {}
        """The updater's reports of its last few weight versions, by step. Other PNodes may still download the shards that they name."""

    def needed_bytes(self) -> int:
        # An updater also computes microbatches, because there may be no other contributor.
        rows, delay = self.tickets.rows, self.recipe.delay
        return super().needed_bytes() + contributor_bytes(self.model, rows=rows, threads=1, delay=delay, updates=True)

    def open_passes(self) -> int:
        return 0  # Its contributor computes the microbatches.

    def fit(self, available_bytes: int) -> None:
        """Partitions the model over this PNode's group, if there is one and the model fits on it."""
        self._cut = self.processes.group.cut(self.model, self.recipe, available_bytes, updates=True)
        if self._cut is not None:
            self.reserved_bytes, self.packed = self._cut.own_bytes, None
            self.loading.whole_base = None  # The leader sends the weight files on.

    def begin(self) -> None:
        super().begin()
        process = self.processes.begin(
            self.session, updates=True, delay=self.recipe.delay, cut=self._cut, numeric_class=self.tickets.numeric_class
        )
        self._process = self._snapshots.process = process
        self._admit(self.tickets.shelf_token)
        self.loading.begin()

    def _admit(self, token: str) -> None:
        """Lets PNodes with this token upload gradient sums and read the published weights."""
        self.out.append(Admit(session=self._shared, token=token))

    def obey(self, peer: PeerId, message: m.Message) -> None:
        super().obey(peer, message)
        if isinstance(message, m.Gather):
            self.gather(message)

    def adopt(self, message: m.Adopt) -> None:
        super().adopt(message)
        self._admit(message.shelf_token)

    def _owner_changed(self, message: m.Adopt) -> None:
        super()._owner_changed(message)
        # A step that the previous owner ordered still needs its sums.
        if not self._gathering and self._request is None:
            self.out.append(discard_received(self.session))

    def replaced_by(self, ticket: m.Contribute) -> bool:
        return not ticket.updates and self.epoch <= ticket.epoch and self.instance <= ticket.instance

    def process_lost(self, process: object, reason: str, reason_code: str) -> None:
        if self._process is not None and process is self._process and not self.dropped:
            cause = {"member_lost": "member", "worker_hung": "hang"}.get(reason_code, "compute")
            self.fail(next(iter(self.states)), self._process.step + 1, 0, cause, reason or "its process has ended")

    async def _open(self) -> None:
        process, tickets = self._process, self.tickets
        assert process is not None
        states = tuple((v, state.ref.sha256) for v, state in self.states.items() if state.ref.sha256)
        opened: tasks.Opened = await process.change(
            tasks.Open(
                session=self.session,
                definition=tickets.definition.decode(),
                record=tickets.record.decode(),
                step=tickets.base_step,
                states=states,
                begin=tickets.base_step == 0,  # Its initial weights may be those of another session.
                updates=True,
            )
        )
        self.report(
            self.begins_after,
            m.Loaded(session=self.session, instance=self.instance, vnodes=tuple(self.states), local=len(states)),
        )
        step = tickets.base_step
        self._published[step] = replace(self._message(step, opened.version), earlier=opened.earlier)
        process.set_weights(opened.version, step, opened.earlier)
        for vnode, state in self.states.items():
            state.elsewhere = True
            self._snapshots.loaded(vnode)
        self._advance()

    def gather(self, message: m.Gather) -> None:
        """Takes the owner's order to run the optimizer step with the given gradient shards. A repeated order is answered again."""
        self._request = message
        self._advance()

    def _advance(self) -> None:
        process, request = self._process, self._request
        if process is None or not process.version or request is None or self._gathering:
            return
        self._request = None
        known = self._published.get(request.step)
        complete = known is not None and any(weights.complete for weights in known.weights)
        if known is not None and (complete or not request.complete or request.step != process.step):
            self.report(request.step, known)
        elif request.step in (process.step, process.step + 1):
            self._gathering = True
            self.flows.start(self._gather(process, request))

    async def _gather(self, process: ModelProcess, request: m.Gather) -> None:
        step = request.step
        published = await self._optimizer_step(process, request) if step > process.step else self._published[step]
        if request.complete and published.version:
            written: tasks.Sliced = await process.run(tasks.WriteWeights(slices=request.slices))
            weights = m.Weights(step=step, version=published.version, before="", slices=as_shards(written.slices))
            published = replace(published, weights=(*published.weights, weights))
        self._published[step] = published
        self.report(step, published)
        self._gathering = False
        self._advance()

    def _message(self, step: int, version: str) -> m.Published:
        return m.Published(session=self.session, instance=self.instance, step=step, version=version, weights=())

    async def _optimizer_step(self, process: ModelProcess, request: m.Gather) -> m.Published:
        step = request.step
        self._discard()
        for each in request.summands:
            numbers = microbatches(each.microbatches, self.recipe.microbatches) or ()
            await process.run(
                tasks.AddSum(
                    step=step, slice=each.slice, slices=request.slices, sha256=each.sha256, microbatches=numbers
                )
            )
        changing = [vnode for vnode, state in self.states.items() if state.updates]
        await self._snapshots.wait_for_copies(changing)
        done: tasks.ModelUpdated = await process.change(tasks.UpdateModel(step=step, slices=request.slices))
        for vnode in changing:
            self.states[vnode].version = step
        published = replace(
            self._message(step, ""),
            loss=request.loss,
            grad_scale=done.grad_scale,
            not_finite=done.not_finite,
            metrics=tuple(m.MetricValue(name=name, value=value) for name, value in done.metrics),
            update_s=done.seconds,
        )
        if done.not_finite:
            return published  # The owner decides, and nothing more is computed with these weights.
        weights = m.Weights(
            step=step, version=done.version, before=process.version, slices=as_shards(done.update.slices)
        )
        process.set_weights(done.version, step)
        self._snapshots.updated(step, changing)
        return replace(published, version=done.version, earlier=process.earlier, weights=(weights,))

    def _discard(self) -> None:
        """Deletes published weights that are too old. They are deleted by name, because gradient shards may be arriving."""
        old = [self._published.pop(step) for step in sorted(self._published)[: -self.limits.published_kept]]
        if unused := tuple(each.sha256 for one in old for weights in one.weights for each in weights.slices):
            self.out.append(Delete(session=self._shared, objects=unused))

    def retire(self) -> None:
        super().retire()
        if self._process is not None:
            self.out += release_shards(self.session)
            if self.processes.current is self._process:
                self.processes.end()
