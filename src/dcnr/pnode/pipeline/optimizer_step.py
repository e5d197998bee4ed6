"""The optimizer step of a pipeline stage, with global gradient clipping."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from dcnr.ids import VNodeId
from dcnr.model.model import Segment
from dcnr.pnode import tasks
from dcnr.pnode.audit.anomalies import AnomalyDetector
from dcnr.pnode.audit.receipts import Receipts
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.pnode.hosting.snapshots import SnapshotWriter
from dcnr.pnode.jobs import CONTROL
from dcnr.protocol import messages as m


@dataclass(eq=False, repr=False)
class OptimizerStep:
    """Runs a VNode's optimizer step when its gradients are accumulated and the clipping factor has arrived, then calls ``updated``."""

    host: Assignment
    receipts: Receipts
    snapshots: SnapshotWriter
    anomalies: AnomalyDetector
    updated: Callable[[], None]

    def __post_init__(self) -> None:
        self._finished: dict[int, set[int]] = {}
        """By step, the stage's segments that have finished all microbatches. A VNode's optimizer step waits for all that use it."""
        self._summarised: dict[int, set[VNodeId]] = {}
        self.scales: dict[int, float] = {}
        """Clipping factors by step, since the newest committed checkpoint."""

    def segment_finished(self, step: int, segment: Segment) -> None:
        """Starts the gradient norms or the optimizer step of the VNodes for which ``segment`` was the last one to finish the step.

        Segments without a backward pass count too, because they must have read the old weights.
        """
        host, finished = self.host, self._finished.setdefault(step, set())
        finished.add(segment.index)
        ready = [
            v
            for v, state in host.states.items()
            if state.updates and segment.index in state.segments and state.segments <= finished
        ]
        if finished >= set(host.segments):
            del self._finished[step]
        if not ready:
            host.reports.flush()
        elif host.recipe.clips_globally:
            host.flows.start(self._summarise(step, ready))
        else:
            host.flows.start(self._update(step, ready, 1.0))

    async def _summarise(self, step: int, vnodes: list[VNodeId]) -> None:
        """Reports the gradient norms to the owner, which computes the global clipping factor from them."""
        host = self.host
        result: tasks.Summarized = await host.compute(
            CONTROL,
            step,
            host.recipe.microbatches,
            vnodes[0],
            lambda: tasks.Summarize(model=host.model, states=host.handles(vnodes), step=step),
        )
        self._summarised.setdefault(step, set()).update(vnodes)
        self.receipts.summarized(step, result.summaries)
        summaries = tuple(
            m.StepSummary(vnode=v, grad_sq=square, finite=finite) for v, square, finite in result.summaries
        )
        host.report(step, m.StepSummaries(session=host.session, instance=host.instance, step=step, summaries=summaries))
        if step in self.scales:  # A twin may be later than the hosts.
            self._update_summarised(step)

    def close(self, message: m.StepClose) -> None:
        """Takes the clipping factor, and runs the optimizer step of all VNodes whose norms were reported. Idempotent."""
        self.scales.setdefault(message.step, message.grad_scale)
        self._update_summarised(message.step)

    def _update_summarised(self, step: int) -> None:
        summarised = self._summarised.pop(step, set())
        if ready := [v for v in self.host.states if v in summarised]:
            self.host.flows.start(self._update(step, ready, self.scales[step]))

    async def _update(self, step: int, vnodes: list[VNodeId], scale: float) -> None:
        host = self.host
        await self.snapshots.wait_for_copies(vnodes)
        result: tasks.UpdateDone = await host.compute(
            CONTROL,
            step,
            host.recipe.microbatches,
            vnodes[0],
            lambda: tasks.Update(
                model=host.model,
                recipe=host.recipe,
                states=host.handles(vnodes),
                step=step,
                grad_scale=scale,
                hashes=self.receipts.wanted,
            ),
        )
        for v in vnodes:
            host.states[v].version = step
        self.receipts.updated(step, scale, result.hashes, result.not_finite)
        host.report(
            step,
            m.Updated(
                session=host.session,
                instance=host.instance,
                step=step,
                vnodes=tuple(vnodes),
                not_finite=result.not_finite,
                update_s=result.seconds,
                metrics=result.metrics,
            ),
        )
        if step == self.snapshots.newest_step():
            self.anomalies.keep(step)
        self.snapshots.updated(step, [v for v in vnodes if v not in result.not_finite])
        self.updated()

    def committed(self, step: int) -> None:
        """Drops the clipping factors up to ``step``, which the manifest of the committed checkpoint now holds."""
        self.scales = {s: scale for s, scale in self.scales.items() if s > step}
