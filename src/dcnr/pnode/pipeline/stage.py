"""The schedule of a pipeline stage: when each segment runs forward and backward, and where its results go.

The schedule is dynamic and 1F1B-like: a pass is queued when its inputs are complete, backward passes run before forward passes
(:mod:`dcnr.pnode.jobs`), and the ticket's window bounds the number of microbatches in flight.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from dcnr.ids import PeerId
from dcnr.model.model import Segment
from dcnr.pnode import tasks
from dcnr.pnode.audit.anomalies import AnomalyDetector
from dcnr.pnode.audit.evidence import EvidenceUploader
from dcnr.pnode.audit.receipts import Receipts
from dcnr.pnode.audit.tolerance_check import TensorComparer
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.pnode.hosting.reports import begins_with_updates
from dcnr.pnode.jobs import BACKWARD, FORWARD
from dcnr.pnode.pipeline.optimizer_step import OptimizerStep
from dcnr.pnode.pipeline.outbox import FrameKey, Outbox
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Handle, Release, TensorRef
from dcnr.protocol.messages import Direction, FrameStatus


@dataclass(slots=True, kw_only=True)
class SegmentPass:
    """State of one microbatch's forward and backward pass through one segment."""

    inputs: dict[int, TensorRef] = field(default_factory=dict)
    grads: dict[int, TensorRef] = field(default_factory=dict)
    saved: Handle | None = None
    forward_queued: bool = False
    forward_done: bool = False
    backward_queued: bool = False
    closed: bool = False
    forward_s: float = 0.0
    squares: tuple[m.MetricValue, ...] = ()
    """Sums of squares for the model's activation metrics, which are sent with the microbatch's ``Done``."""

    def take_saved(self) -> Handle:
        """Hands the autograd graph, with its reference, over to the backward task."""
        saved, self.saved = self.saved, None
        assert saved is not None
        return saved


@dataclass(slots=True, kw_only=True)
class InFlightMicrobatch:
    """A microbatch in flight on this stage: its pass through each segment, and the examples that inputs and losses share."""

    parts: dict[int, SegmentPass]
    opened: m.OpenMicrobatch | None = None
    columns: dict[str, TensorRef] | None = None


@dataclass(eq=False, repr=False)
class StageScheduler:
    """Runs the forward and backward passes of one pipeline stage, and routes their results to the next segment, local or remote."""

    host: Assignment
    outbox: Outbox
    optimizer_step: OptimizerStep
    receipts: Receipts
    anomalies: AnomalyDetector
    evidence: EvidenceUploader
    comparisons: TensorComparer

    def __post_init__(self) -> None:
        self._microbatches: dict[tuple[int, int], InFlightMicrobatch] = {}
        self._forwards: dict[tuple[int, int], int] = {}
        """Number of finished forward passes by (step, segment), which shows when a segment without a backward pass has ended a step."""
        self._next_backward: dict[int, tuple[int, int]] = {}
        self._seen: dict[FrameKey, str | None] = {}
        host = self.host
        self._begins_with_updates = host.tickets.batched and begins_with_updates(
            host.model, host.all_segments, host.recipe, host.limits
        )

    def too_many(self, step: int, microbatch: int) -> str:
        """Returns why this microbatch would exceed the window of microbatches in flight; '' = it would not."""
        window = self.host.tickets.window
        if (step, microbatch) in self._microbatches or len(self._microbatches) < window:
            return ""
        return f"more than {window} microbatches are open"

    def _microbatch(self, step: int, microbatch: int) -> InFlightMicrobatch:
        key = (step, microbatch)
        if key not in self._microbatches:
            self._microbatches[key] = InFlightMicrobatch(parts={index: SegmentPass() for index in self.host.segments})
        return self._microbatches[key]

    # --- what arrives ---------------------------------------------------------------------------------------

    def opened(self, message: m.OpenMicrobatch) -> None:
        self._microbatch(message.step, message.microbatch).opened = message

    def rows_arrived(self, step: int, microbatch: int, tensors: tuple[TensorRef, ...]) -> None:
        """Takes the fetched examples of an opened microbatch, and queues the passes that waited for them."""
        work = self._microbatches[step, microbatch]
        assert work.opened is not None
        names = tuple(t.column for t in work.opened.inline) if work.opened.inline else work.opened.rows[0].columns
        work.columns = dict(zip(names, tensors, strict=True))
        self.receipts.opened(work.opened, work.columns)
        for tensor in tensors:
            self.evidence.entered(step, tensor)
        self._run(step, microbatch)

    def status(self, frame: m.TensorFrame) -> tuple[FrameStatus, str]:
        """Decides from its header how to answer an incoming activation or gradient. ``ACCEPTED`` = it is needed and fits into memory."""
        host, forward = self.host, frame.direction is Direction.FORWARD
        segment = (host.enters if forward else host.leaves).get(frame.edge)
        if segment is None or segment.index not in host.segments:
            return FrameStatus.REFUSED, f"edge {frame.edge} does not end here"
        if not forward and frame.edge not in segment.grads_in:
            return FrameStatus.REFUSED, f"edge {frame.edge} carries no gradient"
        if not host.serving and not (
            1 <= frame.step <= host.recipe.steps and 0 <= frame.microbatch < host.recipe.microbatches
        ):
            return FrameStatus.REFUSED, f"no microbatch {frame.microbatch} of step {frame.step} in this session"
        spec, shape = host.expected(frame.edge), frame.tensor.shape
        # In training only the sequence may be shorter: receipts hash a tensor's bytes, from which auditors must be able to tell its shape.
        free = range(len(shape)) if host.serving else (1,) if host.model.trims_padding else ()
        fits = len(shape) == len(spec.shape) and all(
            0 < size <= most if axis in free else size == most
            for axis, (size, most) in enumerate(zip(shape, spec.shape, strict=True))
        )
        if not fits or frame.tensor.dtype != spec.dtype:
            edge = host.model.definition.edges[frame.edge]
            return (
                FrameStatus.REFUSED,
                f"edge {frame.edge} ({edge.source} to {edge.target}): found {frame.tensor.dtype} {list(shape)}, "
                f"expected {spec.dtype} {list(spec.shape)}",
            )
        if self._key(frame) in self._seen or frame.step < self._forgotten_before():
            return FrameStatus.DUPLICATE, ""
        reason = self.too_many(frame.step, frame.microbatch)
        return FrameStatus.REFUSED if reason else FrameStatus.ACCEPTED, reason

    @staticmethod
    def _key(frame: m.TensorFrame) -> FrameKey:
        return (frame.edge, frame.direction, frame.step, frame.microbatch)

    def _forgotten_before(self) -> int:
        """Returns the step before which all incoming tensors have been consumed, so that any that arrives now is a duplicate."""
        return self.host.reports.newest_step - self.host.tickets.window - 1

    def sender(self, frame: m.TensorFrame) -> PeerId:
        """The PNode that hosts the other end of a frame's edge."""
        other = (self.host.leaves if frame.direction is Direction.FORWARD else self.host.enters)[frame.edge]
        return self.outbox.successor(PeerId(other.host))

    def diverges(self, frame: m.TensorFrame) -> bool:
        """Whether an activation or gradient has arrived before for the same edge and microbatch, but with other bytes."""
        known = self._seen.get(self._key(frame))
        return known is not None and frame.tensor.digest is not None and known != frame.tensor.digest

    def arrived(self, edge: int, direction: Direction, step: int, microbatch: int, tensor: TensorRef) -> None:
        """Takes an activation or gradient from another PNode, and the reference to it."""
        self.receipts.received((edge, direction), step, microbatch, tensor)
        self.evidence.entered(step, tensor)
        self._deliver(edge, direction, step, microbatch, tensor)

    def _deliver(self, edge: int, direction: Direction, step: int, microbatch: int, tensor: TensorRef) -> None:
        self._seen[(edge, direction, step, microbatch)] = tensor.digest
        segment = (self.host.enters if direction is Direction.FORWARD else self.host.leaves)[edge]
        part = self._microbatch(step, microbatch).parts[segment.index]
        (part.inputs if direction is Direction.FORWARD else part.grads)[edge] = tensor
        self._run(step, microbatch)

    def _pass_on(self, edge: int, direction: Direction, step: int, microbatch: int, tensor: TensorRef) -> None:
        """Give a tensor to the segment at the other end of an edge, here or on a peer."""
        host = self.host
        peer = PeerId((host.enters if direction is Direction.FORWARD else host.leaves)[edge].host)
        if peer == host.me:
            self._deliver(edge, direction, step, microbatch, tensor)
            return
        self.receipts.sent((edge, direction), step, microbatch, tensor)
        if host.auditing:
            self.comparisons.sent((edge, direction), step, microbatch, tensor)
            host.out.append(Release(handles=(tensor.handle,)))
        else:
            self.outbox.send(peer, edge, direction, step, microbatch, tensor)

    # --- what runs ------------------------------------------------------------------------------------------

    def run_possible(self) -> None:
        """Queues the passes of all microbatches that a loaded or updated state has unblocked."""
        for key in sorted(self._microbatches):
            self._run(*key)

    def _run(self, step: int, microbatch: int) -> None:
        """Queues those passes of a microbatch whose inputs and weights are ready."""
        work = self._microbatches.get((step, microbatch))
        if work is None:
            return
        for index, part in work.parts.items():
            segment = self.host.segments[index]
            if not part.forward_queued:
                if self._can_run_forward(step, work, segment, part):
                    self.host.flows.start(self._forward(step, microbatch, work, segment, part))
            elif part.forward_done and self._can_run_backward(step, microbatch, segment, part):
                self.host.flows.start(self._backward(step, microbatch, segment, part))

    def _can_run_forward(self, step: int, work: InFlightMicrobatch, segment: Segment, part: SegmentPass) -> bool:
        if len(part.inputs) < len(segment.in_edges) or (segment.by_reference and work.columns is None):
            return False
        version = step - 1  # With a delay, that state has the weights for this step, too.
        states = (self.host.states[vnode] for vnode in segment.states)
        return all(s.handle is not None and (not s.updates or s.version == version) for s in states)

    def _can_run_backward(self, step: int, microbatch: int, segment: Segment, part: SegmentPass) -> bool:
        """Whether a backward pass is ready. They run in microbatch order, so that gradient accumulation is deterministic."""
        if not segment.backward or part.backward_queued or self.host.serving or len(part.grads) < len(segment.grads_in):
            return False
        following = self._next_backward.get(segment.index, (self.host.tickets.base_step + 1, 0))
        return (step, microbatch) == following

    async def _forward(
        self, step: int, microbatch: int, work: InFlightMicrobatch, segment: Segment, part: SegmentPass
    ) -> None:
        part.forward_queued = True
        host, definition = self.host, self.host.model.definition
        inputs = [part.inputs[edge] for edge in segment.in_edges]
        valid: tuple[int, ...] = ()
        if segment.by_reference:
            assert work.columns is not None
            assert work.opened is not None
            counts = {c.vnode: c.count for c in work.opened.valid_targets}
            valid = tuple(counts[definition.costs[c].node_id] for c in segment.costs)
            entries = (definition.inputs[i] for i in segment.inputs)
            inputs += [work.columns[entry.name if work.opened.inline else entry.column] for entry in entries]
            inputs += [work.columns[definition.costs[c].target] for c in segment.costs]
        outputs = tuple(
            (position, (r.vnode, r.slot, r.last_position))
            for position, r in enumerate(host.tickets.results)
            if r.vnode in segment.vnodes
        )
        watched = self.anomalies.among(segment.in_edges, Direction.FORWARD)
        result: tasks.ForwardDone = await host.compute(
            FORWARD,
            step,
            microbatch,
            segment.vnodes[0],
            lambda: tasks.Forward(
                model=host.model,
                recipe=host.recipe,
                segment=segment,
                states=host.handles(segment.states),
                inputs=tuple(inputs),
                valid_targets=valid,
                step=step,
                microbatch=microbatch,
                first_row=microbatch * host.tickets.rows,
                training=not host.serving,
                results=tuple(r for _, r in outputs),
                top_k=host.tickets.top_k,
                measured=tuple(part.inputs[edge] for edge, _ in watched),
                spare_bytes=host.spare_bytes() if host.model.int8_base else 0,
            ),
        )
        self.anomalies.measured(step, watched, result.measures)
        part.forward_done = True
        part.saved = result.saved
        part.forward_s = result.seconds
        part.squares = result.squares
        host.out.append(Release(handles=tuple(t.handle for t in part.inputs.values())))
        part.inputs = {}
        correct = result.correct or ((),) * len(segment.costs)
        for cost, loss, counted in zip(segment.costs, result.losses, correct, strict=True):
            vnode = definition.costs[cost].node_id
            self.receipts.loss(step, microbatch, vnode, loss)
            host.report(
                step,
                m.Loss(
                    session=host.session,
                    instance=host.instance,
                    vnode=vnode,
                    step=step,
                    microbatch=microbatch,
                    loss=loss,
                    correct=counted,
                ),
                waits=True,
            )
        for (position, _), tensor in zip(outputs, result.results, strict=True):
            self.outbox.send(host.owner, -1 - position, Direction.FORWARD, step, microbatch, tensor)
        if not segment.backward or host.serving:
            self._close(step, microbatch, segment, part, 0.0)
        for edge, tensor in zip(segment.out_edges, result.outputs, strict=True):
            self._pass_on(edge, Direction.FORWARD, step, microbatch, tensor)
        if not segment.backward and not host.serving:
            key = (step, segment.index)
            self._forwards[key] = self._forwards.get(key, 0) + 1
            if self._forwards[key] == host.recipe.microbatches:
                del self._forwards[key]
                self.optimizer_step.segment_finished(step, segment)
        self.receipts.sign_complete()
        self._run(step, microbatch)

    async def _backward(self, step: int, microbatch: int, segment: Segment, part: SegmentPass) -> None:
        part.backward_queued = True
        host = self.host
        grads = tuple(part.grads[edge] for edge in segment.grads_in)
        watched = self.anomalies.among(segment.grads_in, Direction.BACKWARD)
        result: tasks.BackwardDone = await host.compute(
            BACKWARD,
            step,
            microbatch,
            segment.vnodes[0],
            lambda: tasks.Backward(
                model=host.model,
                segment=segment,
                saved=part.take_saved(),
                states=host.handles(segment.states),
                grads=grads,
                step=step,
                microbatch=microbatch,
                # Together with the next backward pass, defer as many weight gradients as the window has memory for.
                max_pending=host.tickets.window - 1,
                measured=tuple(part.grads[edge] for edge, _ in watched),
            ),
        )
        self.anomalies.measured(step, watched, result.measures)
        part.grads = {}
        host.out.append(Release(handles=tuple(g.handle for g in grads)))
        last = microbatch + 1 == host.recipe.microbatches
        following = (step + 1, 0) if last else (step, microbatch + 1)
        self._next_backward[segment.index] = following
        self._close(step, microbatch, segment, part, result.seconds)
        for edge, tensor in zip(segment.grads_out, result.grads, strict=True):
            self._pass_on(edge, Direction.BACKWARD, step, microbatch, tensor)
        if last:
            self.optimizer_step.segment_finished(step, segment)
        self.receipts.sign_complete()
        self._run(*following)

    def _close(self, step: int, microbatch: int, segment: Segment, part: SegmentPass, backward_s: float) -> None:
        """Reports that a segment has finished a microbatch, and frees the microbatch after its last segment."""
        host = self.host
        part.closed = True
        self.receipts.closed(step)
        work = self._microbatches[(step, microbatch)]
        if all(p.closed for p in work.parts.values()):
            if work.columns:
                host.out.append(Release(handles=tuple(t.handle for t in work.columns.values())))
            del self._microbatches[(step, microbatch)]
        host.report(
            step,
            m.Done(
                session=host.session,
                instance=host.instance,
                segment=segment.index,
                step=step,
                microbatch=microbatch,
                forward_s=part.forward_s,
                backward_s=backward_s,
                squares=part.squares,
            ),
            waits=bool(segment.grads_out) or self._opens_late(step, segment),
        )
        old = self._forgotten_before()
        if self._seen and next(iter(self._seen))[2] < old:
            self._seen = {key: digest for key, digest in self._seen.items() if key[2] >= old}

    def _opens_late(self, step: int, segment: Segment) -> bool:
        """Whether a microbatch's ``Done`` report may be delayed: what the owner would start next must wait for the clipping factor."""
        return bool(segment.gradient_vnodes) and self._begins_with_updates and (step + 1, 0) in self._microbatches

    def clear(self) -> list[Handle]:
        """Drops all microbatches. Returns their handles, which the caller releases."""
        handles: list[Handle] = []
        for work in self._microbatches.values():
            handles += [t.handle for t in (work.columns or {}).values()]
            for part in work.parts.values():
                handles += [t.handle for t in (*part.inputs.values(), *part.grads.values())]
                if part.saved is not None:
                    handles.append(part.saved)
        self._microbatches = {}
        return handles
