"""Starts evaluations, forward passes and generation without a KV cache, and routes the events of their read-only placements."""

from __future__ import annotations

from collections import deque
from typing import Any

from dcnr.errors import InvalidData, Unavailable, UsageError
from dcnr.ids import PeerId, SessionId
from dcnr.model import metrics
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.demand import check_asker
from dcnr.orchestrator.inference.evaluation import Evaluation
from dcnr.orchestrator.inference.forward import ForwardPasses, ForwardRequest, batch_problem
from dcnr.orchestrator.inference.read_only import MakeRoom, Registry
from dcnr.orchestrator.inference.request_queue import NOT_EXPECTED, QueuedRequest, RequestQueue
from dcnr.orchestrator.inference.source import ModelSource
from dcnr.orchestrator.inference.uncached_generation import GenerateRequest, UncachedGeneration, generation_problem
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.placement.planner import Planner
from dcnr.orchestrator.steps.evaluation_schedule import OnEvaluated
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Release
from dcnr.protocol.session.events import Evaluated
from dcnr.protocol.session.log import Base


class Serving:
    """An orchestrator's entry point to all inference that runs on read-only placements, that is, without a KV cache."""

    def __init__(self, effects: Effects, planner: Planner, make_room: MakeRoom) -> None:
        self._effects = effects
        self._registry = Registry(effects, planner, make_room)
        self._placements = self._registry.placements

    # --- requests -------------------------------------------------------------------------------------------

    def generate(self, request: int, message: m.Generate, source: ModelSource) -> None:
        """Streams tokens from the source's newest checkpoint."""
        check_asker(message.reader, source)
        base, model = self._registry.newest(source), source.served
        if problem := generation_problem(model):
            raise UsageError(problem)
        if base.manifest is None:
            raise Unavailable(f"session {source.id} has no readable checkpoint")
        output = model.results[0]
        vocabulary = model.vnodes[output.node_id].outputs[output.slot_id].shape[-1]
        if not message.prompt or any(not 0 <= token < vocabulary for token in message.prompt):
            raise UsageError(f"the prompt needs at least one token, each below {vocabulary}")
        first = m.Generated(token=-1, session=source.id, step=base.step, dataset=source.record.dataset)
        self._effects.respond(request, first, last=message.max_tokens < 1)
        if message.max_tokens >= 1:
            queued = GenerateRequest(id=request, message=message, tokens=list(message.prompt))
            logits = m.OutputRef(vnode=output.node_id, slot=output.slot_id, last_position=True)
            self._enqueue(UncachedGeneration, queued, source, base, (logits,), rows=1)

    def forward(self, request: int, message: m.Forward, source: ModelSource) -> None:
        """Computes one batch with the checkpoint that ``message`` names, else the newest one, else the initial weights."""
        check_asker(message.reader, source)
        base = self._forward_base(source, message.step)
        if base is None:
            what = "no readable checkpoint" if message.step < 0 else f"no checkpoint of step {message.step} any more"
            raise Unavailable(f"session {source.id} has {what}")
        if problem := batch_problem(source.served, message, self._effects.limits):
            raise InvalidData(problem)
        self._effects.respond(request, m.Forwarded(session=source.id, step=base.step), last=False)
        results = tuple(m.OutputRef(vnode=o.node_id, slot=o.slot_id) for o in source.served.results)
        self._enqueue(ForwardPasses, ForwardRequest(id=request, message=message), source, base, results, message.rows)

    def _forward_base(self, source: ModelSource, step: int) -> Base | None:
        """The checkpoint for a forward pass. One that was deleted after the first batch stays usable while PNodes have it loaded."""
        for placement in self._placements.values():
            if placement.source == source and placement.base.step == step:
                return placement.base
        commits = self._registry.readable(source)
        if step > 0:
            return next((commit for commit in commits if commit.step == step), None)
        if step < 0 and source.checkpoints:
            return commits[-1] if commits else None
        return Base()

    def _enqueue[R: QueuedRequest](
        self,
        kind: type[RequestQueue[R]],
        queued: R,
        source: ModelSource,
        base: Base,
        results: tuple[m.OutputRef, ...],
        rows: int,
    ) -> None:
        """Queues a client request on a read-only placement of the same checkpoint and outputs, or starts a new one for it."""
        for other in self._queues():
            if other.source == source and (other.base, other.results) == (base, results) and other.rows >= rows:
                other.queue.append(queued)
                other.advance()
                return
        kind(
            registry=self._registry, source=source, base=base, rows=rows, results=results, queue=deque([queued])
        ).start()

    def evaluate(
        self, owner: Owner, base: Base, most_rows: int, then: OnEvaluated, top_k: int = 0, operator: str = ""
    ) -> None:
        """Computes a checkpoint's loss and accuracy on the first ``most_rows`` held-out examples.

        ``top_k`` 0 = as in the recipe. ``operator``: use only PNodes that this operator certifies.
        """
        examples = min(owner.record.rows_validation, most_rows)
        if examples == 0:
            reason = "the dataset holds no rows out: hold some out when you add the data"
            self._effects.emit("evaluation_skipped", owner.id, {"reason": reason})
            then(reason)
            return
        Evaluation(
            registry=self._registry,
            source=ModelSource.of_session(owner),
            base=base,
            rows=owner.recipe.rows,
            examples=examples,
            targets=owner.batches.targets.of(owner.model, "validation", range(examples)),
            top_k=metrics.top_k(owner.model, top_k or owner.recipe.eval_top_k),
            then=then,
        ).start(operator)

    def validate(self, request: int, owner: Owner, top_k: int = 0) -> None:
        """Evaluates the newest readable checkpoint on all held-out examples, for a client."""
        if problem := metrics.top_k_problem(owner.model, top_k):
            raise UsageError(f"top_k: {problem}")
        base = self._registry.newest(ModelSource.of_session(owner))
        if base.manifest is None:
            raise Unavailable(f"session {owner.id} has no readable checkpoint")

        def evaluated(result: Evaluated | str) -> None:
            if isinstance(result, str):
                self._effects.refuse(request, (Unavailable if owner.record.rows_validation else InvalidData)(result))
                return
            validated = m.Validated(
                session=owner.id,
                step=result.step,
                loss=result.loss,
                rows=result.rows,
                top_k=0 if result.accuracy is None else result.top_k or 1,
                accuracy=result.accuracy or 0.0,
                top_k_accuracy=result.top_k_accuracy or 0.0,
            )
            self._effects.respond(request, validated)

        self.evaluate(owner, base, owner.record.rows_validation, evaluated, top_k)

    # --- events ---------------------------------------------------------------------------------------------

    def _queues(self) -> list[RequestQueue[Any]]:
        return [placement for placement in self._placements.values() if isinstance(placement, RequestQueue)]

    def gone(self, request: int) -> None:
        """Cancels the request of a client that has disconnected."""
        for placement in self._queues():
            placement.cancel(request)

    def expire(self) -> None:
        """Withdraws placements that were unused for half their time to live. Hosts drop them after the full time, so busy ones are renewed."""
        for each in self._placements.values():
            each.renew()
        for placement in self._queues():
            if not placement.queue and self._effects.now - placement.used_at > self._effects.limits.serving_ttl_s / 2:
                placement.close()

    def node_lost(self, peer: PeerId) -> None:
        for placement in list(self._placements.values()):
            if peer in placement.hosts and not placement.closed:
                placement.lose(f"PNode {peer} is lost")

    def node_up(self, peer: PeerId) -> None:
        for placement in list(self._placements.values()):
            if peer in placement.hosts:
                placement.host_reconnected(peer)

    def ticket_answer(self, peer: PeerId, answer: m.TicketAnswer) -> None:
        if (placement := self._placements.get(answer.session)) is not None:
            placement.ticket_answer(peer, answer)

    def report(self, peer: PeerId, message: m.Message) -> None:
        """Routes a host's report about a microbatch. Reports about anything but a read-only placement are ignored."""
        placement = self._placements.get(SessionId(getattr(message, "session", "")))
        if placement is not None and peer in placement.hosts:
            placement.report(peer, message)

    def check_frame(self, frame: m.TensorFrame) -> str | None:
        """Returns why an output is refused before its bytes are kept, or ``None``."""
        placement = self._placements.get(frame.session)
        return placement.check_frame(frame) if isinstance(placement, RequestQueue) else NOT_EXPECTED

    def frame(self, peer: PeerId, frame: m.TensorFrame) -> None:
        """Acknowledges and routes an output: that of a forward pass, or the logits of the last position."""
        placement, kept = self._placements.get(frame.session), frame.tensor.handle != 0
        queue = placement if kept and isinstance(placement, RequestQueue) else None
        status = m.FrameStatus.STALE if queue is None else queue.admit(frame)
        self._effects.send(peer, frame.ack(status))
        if queue is not None and status is m.FrameStatus.ACCEPTED:
            queue.accept(frame)
        elif kept:
            self._effects.out.append(Release(handles=(frame.tensor.handle,)))
