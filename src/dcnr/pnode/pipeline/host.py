"""The host of pipeline-parallel training, which also runs evaluations, forward passes and audits. It connects a stage's components."""

from __future__ import annotations

from dataclasses import replace

from dcnr.community.trust.receipts import directed_edges
from dcnr.ids import PeerId, VNodeId
from dcnr.pnode.audit.anomalies import AnomalyDetector
from dcnr.pnode.audit.evidence import EvidenceUploader
from dcnr.pnode.audit.tolerance_check import TensorComparer
from dcnr.pnode.hosting.host import Host
from dcnr.pnode.hosting.loading import StateLoader
from dcnr.pnode.hosting.snapshots import SnapshotWriter
from dcnr.pnode.pipeline.inputs import InputFetcher
from dcnr.pnode.pipeline.optimizer_step import OptimizerStep
from dcnr.pnode.pipeline.stage import StageScheduler
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Handle, Settle


class PipelineHost(Host):
    """A pipeline stage. It loads the states of its VNodes when the first microbatch or frame arrives."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.comparisons = TensorComparer(self)
        watched = directed_edges(self.me, self.all_segments)[0] if self.receipts.wanted and not self.auditing else ()
        self.anomalies = AnomalyDetector(self, watched, self.recipe.microbatches)
        self.snapshots = SnapshotWriter(self, self.receipts)
        self.loading = StateLoader(self, self.receipts, self._loaded)
        self.evidence = EvidenceUploader(self, self.snapshots)
        self.optimizer_step = OptimizerStep(
            self, self.receipts, self.snapshots, self.anomalies, lambda: self.scheduler.run_possible()
        )
        self.scheduler: StageScheduler = StageScheduler(
            self, self.outbox, self.optimizer_step, self.receipts, self.anomalies, self.evidence, self.comparisons
        )
        self.inputs = InputFetcher(self, self.scheduler, self.loading.begin)
        self._transferring = self.loading, self.inputs, self.comparisons, self.evidence, self.snapshots

    def _loaded(self, vnode: VNodeId) -> None:
        self.snapshots.loaded(vnode)
        self.scheduler.run_possible()

    def inherit(self, older: Host) -> None:
        super().inherit(older)
        if isinstance(older, PipelineHost):
            self.anomalies.inherit(older.anomalies, self.tickets.base_step)

    def frame_status(self, peer: PeerId, frame: m.TensorFrame) -> tuple[m.FrameStatus, str]:
        status, reason = self.scheduler.status(frame)
        if status is m.FrameStatus.ACCEPTED and (sender := self.scheduler.sender(frame)) != peer:
            # A twin may have taken the place of a lost PNode, which is not yet known here.
            return m.FrameStatus.NO_TICKET, f"{sender} hosts the other end of edge {frame.edge}"
        return status, reason

    def frame(self, frame: m.TensorFrame) -> None:
        self.loading.begin()
        self.scheduler.arrived(frame.edge, frame.direction, frame.step, frame.microbatch, frame.tensor)

    def duplicate_frame(self, peer: PeerId, frame: m.TensorFrame) -> None:
        if self.scheduler.diverges(frame):
            edge = self.model.definition.edges[frame.edge]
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
                self.optimizer_step.close(message)
            case m.Committed(step=step):
                self.optimizer_step.committed(step)

    def _plan_snapshot(self, message: m.SnapshotAt) -> str:
        return (self.evidence if self.auditing else self.snapshots).plan(message)

    def _owner_changed(self, message: m.Adopt) -> None:
        super()._owner_changed(message)
        self.inputs.adopted()

    def _adoption_answer(self) -> m.Adopted:
        last, scales = self.inputs.last_opened, tuple(sorted(self.optimizer_step.scales.items()))
        return replace(super()._adoption_answer(), open_microbatches=(last,) if last[0] else (), scales=scales)

    def retire(self) -> None:
        super().retire()
        self.evidence.end()
        if self.tickets.compared:
            self.out.append(Settle(session=self.session))

    def _clear(self) -> list[Handle]:
        return super()._clear() + self.scheduler.clear() + self.outbox.clear() + self.comparisons.clear()
