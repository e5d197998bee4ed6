"""The host of pipeline-parallel training, which also runs evaluations, forward passes and audits. It connects a stage's components."""

from __future__ import annotations

from dataclasses import replace

from dcnr.ids import PeerId, VNodeId
from dcnr.machine import Handle, Settle
from dcnr.pnode.audit.anomalies import Watch
from dcnr.pnode.audit.evidence import Exhibits
from dcnr.pnode.audit.tolerance_check import Comparisons
from dcnr.pnode.hosting.host import Host
from dcnr.pnode.hosting.loading import Loading
from dcnr.pnode.hosting.snapshots import Snapshots
from dcnr.pnode.pipeline.inputs import Inputs
from dcnr.pnode.pipeline.optimizer_step import Updates
from dcnr.pnode.pipeline.stage import Pipeline
from dcnr.protocol import messages as m
from dcnr.trust.receipts import ways


class PipelineHost(Host):
    """A pipeline stage. It loads the states of its VNodes when the first microbatch or frame arrives."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.comparisons = Comparisons(self)
        watched = ways(self.me, self.all_segments)[0] if self.receipts.wanted and not self.auditing else ()
        self.watch = Watch(self, watched, self.recipe.microbatches)
        self.snapshots = Snapshots(self, self.receipts)
        self.loading = Loading(self, self.receipts, self._loaded)
        self.exhibits = Exhibits(self, self.snapshots)
        self.updates = Updates(self, self.receipts, self.snapshots, self.watch, lambda: self.pipeline.run_possible())
        self.pipeline: Pipeline = Pipeline(
            self, self.outbox, self.updates, self.receipts, self.watch, self.exhibits, self.comparisons
        )
        self.inputs = Inputs(self, self.pipeline, self.loading.begin)
        self._transferring = self.loading, self.inputs, self.comparisons, self.exhibits, self.snapshots

    def _loaded(self, vnode: VNodeId) -> None:
        self.snapshots.loaded(vnode)
        self.pipeline.run_possible()

    def inherit(self, older: Host) -> None:
        super().inherit(older)
        if isinstance(older, PipelineHost):
            self.watch.inherit(older.watch, self.tickets.base_step)

    def frame_status(self, peer: PeerId, frame: m.TensorFrame) -> tuple[m.FrameStatus, str]:
        status, reason = self.pipeline.status(frame)
        if status is m.FrameStatus.ACCEPTED and (sender := self.pipeline.sender(frame)) != peer:
            # A twin may have taken the place of a lost PNode, which is not yet known here.
            return m.FrameStatus.NO_TICKET, f"{sender} hosts the other end of edge {frame.edge}"
        return status, reason

    def frame(self, frame: m.TensorFrame) -> None:
        self.loading.begin()
        self.pipeline.arrived(frame.edge, frame.direction, frame.step, frame.microbatch, frame.tensor)

    def duplicate_frame(self, peer: PeerId, frame: m.TensorFrame) -> None:
        if self.pipeline.diverges(frame):
            edge = self.network.definition.edges[frame.edge]
            why = f"{peer} sent different bytes for edge {frame.edge} ({edge.source} to {edge.target}) the second time"
            self.fail(edge.source, frame.step, frame.microbatch, "divergence", why)

    def obey(self, peer: PeerId, message: m.Message) -> None:
        super().obey(peer, message)
        match message:
            case m.OpenMicrobatch():
                self.inputs.open(message)
            case m.Feed():
                self.inputs.feed(message)
            case m.Compare():
                self.comparisons.compare(message)
            case m.StepClose():
                self.updates.close(message)
            case m.Committed(step=step):
                self.updates.committed(step)

    def _plan_snapshot(self, message: m.SnapshotAt) -> str:
        return (self.exhibits if self.auditing else self.snapshots).plan(message)

    def _owner_changed(self, message: m.Adopt) -> None:
        super()._owner_changed(message)
        self.inputs.adopted()

    def _adoption_answer(self) -> m.Adopted:
        last, scales = self.inputs.last_opened, tuple(sorted(self.updates.scales.items()))
        return replace(super()._adoption_answer(), open_microbatches=(last,) if last[0] else (), scales=scales)

    def retire(self) -> None:
        super().retire()
        self.exhibits.end()
        if self.tickets.compared:
            self.out.append(Settle(session=self.session))

    def _clear(self) -> list[Handle]:
        return super()._clear() + self.pipeline.clear() + self.outbox.clear() + self.comparisons.clear()
