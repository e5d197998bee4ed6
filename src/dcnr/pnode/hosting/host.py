"""Hosts one session's VNodes on this PNode, from the first frame to the update and the snapshot.

A host is created by a ticket and dropped by the next one. Its parts do the work; this module connects them, and gives each the answers to
its transfers.
"""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, PeerId, VNodeId
from dcnr.machine import Downloaded, Fetched, Kept, Release, Send, TransferFailed, Uploaded
from dcnr.pnode.audit.anomalies import Watch
from dcnr.pnode.audit.evidence import Exhibits
from dcnr.pnode.audit.receipts import Receipts
from dcnr.pnode.audit.tolerance_check import Comparisons
from dcnr.pnode.data_parallel.updater import ModelLoading, ModelSnapshots, Updating
from dcnr.pnode.data_parallel.worker_process import Processes
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.pnode.hosting.loading import Loading
from dcnr.pnode.hosting.snapshots import Snapshots
from dcnr.pnode.pipeline.inputs import Inputs
from dcnr.pnode.pipeline.optimizer_step import Updates
from dcnr.pnode.pipeline.outbox import Outbox
from dcnr.pnode.pipeline.stage import Pipeline
from dcnr.protocol import messages as m
from dcnr.trust.receipts import ways


@dataclass(eq=False, kw_only=True)
class Host(Assignment):
    """See the module's docstring."""

    processes: Processes | None = None
    """Needed if the ticket says that others contribute."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.accepted = False
        self.fence_written = False
        self.dropped = False
        self.reserved_bytes = 0
        self.tasks_done = 0
        self.last_turn = 0
        self.receipts = Receipts(self, self.sign if self.tickets.receipts else None)
        self.comparisons = Comparisons(self)
        watched = ways(self.me, self.all_segments)[0] if self.receipts.wanted and not self.auditing else ()
        self.watch = Watch(self, watched, self.recipe.microbatches)
        self.outbox = Outbox(self)
        self.updating: Updating | None = None
        """Instead of the pipeline, if others compute the microbatches."""
        if self.tickets.contributed:
            assert self.processes is not None
            self.snapshots: Snapshots = (snapshots := ModelSnapshots(self, self.receipts))
            self.updating = updating = Updating(self, self.processes, snapshots)
            self.loading: Loading = ModelLoading(self, self.receipts, updating.open)
        else:
            self.snapshots = Snapshots(self, self.receipts)
            self.loading = Loading(self, self.receipts, self._loaded)
        self.exhibits = Exhibits(self, self.snapshots)
        self.updates = Updates(self, self.receipts, self.snapshots, self.watch, lambda: self.pipeline.run_possible())
        self.pipeline = Pipeline(
            self,
            outbox=self.outbox,
            updates=self.updates,
            receipts=self.receipts,
            watch=self.watch,
            exhibits=self.exhibits,
            comparisons=self.comparisons,
        )
        self.inputs = Inputs(self, self.pipeline, self.loading.begin)
        self._transferring = self.loading, self.inputs, self.comparisons, self.exhibits, self.snapshots

    def _loaded(self, vnode: VNodeId) -> None:
        self.snapshots.loaded(vnode)
        self.pipeline.run_possible()

    def inherit(self, older: Host) -> None:
        """Take over what an older placement here still has to do for others."""
        self.snapshots.inherit(older.snapshots)
        self.receipts.inherit(older.receipts, self.tickets.base_step)
        self.watch.inherit(older.watch, self.tickets.base_step)

    def begin(self) -> None:
        """The ticket is accepted. Who computes microbatches loads the states with the first of them."""
        self.accepted = True
        if self.updating is not None:
            self.updating.begin()
            self.loading.begin()

    # --- messages -------------------------------------------------------------------------------------------

    def frame(self, frame: m.TensorFrame) -> None:
        """Accept a frame and take over the reference to its tensor."""
        self.loading.begin()
        self.pipeline.arrived(frame.edge, frame.direction, frame.step, frame.microbatch, frame.tensor)

    def obey(self, peer: PeerId, message: m.Message) -> None:
        """A command of the owner."""
        match message:
            case m.OpenMicrobatch():
                self.inputs.open(message)
            case m.Feed():
                self.inputs.feed(message)
            case m.Compare():
                self.comparisons.compare(message)
            case m.Gather():
                if self.updating is not None:
                    self.updating.gather(message)
            case m.StepClose():
                self.updates.close(message)
            case m.Replaced(lost=lost, by=by):
                self.outbox.replaced(lost, by)
                if by == self.me:
                    self.link_up(peer)  # The owner has ignored the reports of a twin.
            case m.SnapshotAt():
                reason = (self.exhibits if self.auditing else self.snapshots).plan(message)
                answer = m.SnapshotAnswer(
                    session=self.session, epoch=self.epoch, step=message.step, accepted=not reason, reason=reason
                )
                self.out.append(Send(peer=peer, message=answer))
            case m.Settled(step=step):
                self.receipts.settled(step)
                self.snapshots.settled(step)
            case m.Marked(step=step):
                self.snapshots.marked(step)
            case m.Committed(step=step):
                self.snapshots.committed(step)
                self.reports.committed(step)
                self.updates.committed(step)
            case m.Abandoned(step=step):
                self.snapshots.abandoned(step)
            case _:
                raise AssertionError(f"{type(message).__name__} is no command")

    def link_up(self, peer: PeerId) -> None:
        """Repeat messages that an older link may have lost."""
        if peer == self.owner:
            self.reports.repeat()
            self.receipts.repeat()
            self.snapshots.repeat_stored()
        self.outbox.link_up(peer)

    def adopt(self, epoch: Epoch, owner: PeerId, token: str, *, batched: bool) -> None:
        """Accept ``owner`` and send it the state of this host. If it asks again, only repeat the answer."""
        if epoch != self.epoch:
            self.epoch, self.owner = epoch, owner
            self.snapshots.adopted()
            self.reports.adopted(batched=batched)
            self.loading.adopted(token)
            self.inputs.adopted()
            if self.updating is not None:
                self.updating.adopted()
        self.reports.repeat_losses()
        self.link_up(owner)
        last_opened = self.inputs.last_opened
        answer = m.Adopted(
            session=self.session,
            epoch=epoch,
            instance=self.instance,
            versions=tuple((v, s.version) for v, s in self.states.items() if s.updates),
            open_microbatches=(last_opened,) if last_opened[0] else (),
            snapshot_at=self.snapshots.newest_step(),
            kept_from=self.reports.kept_from(),
            scales=tuple(sorted(self.updates.scales.items())),
        )
        self.out.append(Send(peer=owner, message=answer))

    # --- transfers ------------------------------------------------------------------------------------------

    def owns(self, id: int) -> bool:
        """Whether a transfer belongs to this host."""
        return any(part.owns(id) for part in self._transferring)

    def transferred(self, event: Downloaded | Fetched | Kept | Uploaded | TransferFailed) -> None:
        """The answer to a transfer of this host."""
        id = event.id
        match event:
            case Downloaded():
                self.loading.downloaded(id, event.handle, event.local)
            case Fetched(tensors=tensors):
                (self.comparisons if self.comparisons.owns(id) else self.inputs).fetched(id, tensors)
            case Kept():
                if isinstance(self.loading, ModelLoading):
                    self.loading.obtained(id)
                else:
                    self.snapshots.kept(id, event.sha256, event.size_bytes)
            case Uploaded():
                (self.exhibits if self.exhibits.owns(id) else self.snapshots).uploaded(id)
            case TransferFailed(reason=reason):
                next(part for part in self._transferring if part.owns(id)).transfer_failed(id, reason)

    # --- the end --------------------------------------------------------------------------------------------

    def retire(self) -> None:
        """Start nothing new. Handles are kept until running tasks have ended."""
        self.dropped = True
        self.flows.stop()
        if self.updating is not None:
            self.updating.end()

    def release(self) -> None:
        """Release all handles. No task of this host may be running."""
        handles = [s.handle for s in self.states.values() if s.handle is not None]
        for part in (self.loading, self.pipeline, self.outbox, self.comparisons):
            handles += part.clear()
        self.states = {}
        if handles:
            self.out.append(Release(handles=tuple(handles)))
