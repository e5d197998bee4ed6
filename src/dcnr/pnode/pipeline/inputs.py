"""Fetches a pipeline stage's inputs: the examples of each opened microbatch and, in an audit, the tensors that the audited PNode received."""

from __future__ import annotations

import math
from collections.abc import Callable

from dcnr.ids import VNodeId
from dcnr.model.node_type import DTYPE_BYTES
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.pnode.pipeline.stage import StageScheduler
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Fetch, FetchRetained, Send, TensorRef
from dcnr.protocol.messages import Direction


def answer_to(message: m.OpenMicrobatch, reason: str) -> m.TaskAnswer:
    """Builds the reply to an ``OpenMicrobatch``. ``reason`` says why it is refused; '' = it is accepted."""
    return m.TaskAnswer(
        session=message.session,
        instance=message.instance,
        step=message.step,
        microbatch=message.microbatch,
        accepted=not reason,
        reason=reason,
    )


class InputFetcher:
    """Validates opened microbatches and fetches their inputs for the stage. ``load`` makes sure that the states are being loaded."""

    def __init__(self, host: Assignment, scheduler: StageScheduler, load: Callable[[], None]) -> None:
        self._host = host
        self._scheduler = scheduler
        self._load = load
        self._open: set[tuple[int, int]] = set()
        self._rows: dict[int, tuple[int, int]] = {}
        self._unread: set[tuple[int, int]] = set()
        self._fed: dict[int, m.Feed] = {}
        """``Feed`` requests, by transfer id, whose tensors are being fetched from an audited PNode."""
        self.last_opened = (0, 0)
        """The newest (step, microbatch) that the owner has started at this stage. A new owner continues after the newest of all hosts."""

    def open(self, message: m.OpenMicrobatch) -> None:
        """Opens a microbatch at a stage with model inputs or a loss, and fetches its examples. Repeated messages are answered again."""
        host, key = self._host, (message.step, message.microbatch)
        reason = "" if key in self._open else self._cannot_open(message)
        if reason or not message.accepted_silently:
            host.out.append(Send(peer=host.owner, message=answer_to(message, reason)))
        if reason or key in self._open:
            return
        self._open.add(key)
        self.last_opened = max(self.last_opened, key)
        self._open = {k for k in self._open if k[0] > message.done_step}
        self._load()
        self._scheduler.opened(message)
        fetch = host.ids.next()
        self._rows[fetch] = key
        ref = message.inline if message.inline else message.rows[0]
        order = None if host.order is None else host.order.after(message.step, message.microbatch)
        host.out.append(Fetch(id=fetch, peer=host.owner, ref=ref, order=order))

    def _cannot_open(self, message: m.OpenMicrobatch) -> str:
        """Why a microbatch is invalid, or ''. Data from the network must not cause exceptions later."""
        host, step, microbatch = self._host, message.step, message.microbatch
        steps, microbatches = (step, 1) if host.serving else (host.recipe.steps, host.recipe.microbatches)
        if not (1 <= step <= steps and 0 <= microbatch < microbatches):
            return f"no microbatch {microbatch} of step {step} in this session"
        if reason := self._scheduler.too_many(step, microbatch):
            return reason
        for tensor in message.inline:
            size = DTYPE_BYTES.get(tensor.dtype, 0) * math.prod(tensor.shape)
            if size != len(tensor.data) or min(tensor.shape, default=0) < 1:
                found = f"{tensor.dtype} {list(tensor.shape)} in {len(tensor.data)} bytes"
                return f"{tensor.column!r}: found {found}, expected a tensor that fills them"
        definition = host.model.definition
        needed = {
            entry.name if message.inline else entry.column
            for segment in host.segments.values()
            for entry in (definition.inputs[i] for i in segment.inputs)
        }
        costs = [definition.costs[c] for segment in host.segments.values() for c in segment.costs]
        needed |= {cost.target for cost in costs}
        given = {t.column for t in message.inline}
        if not given and message.rows:
            given = set(message.rows[0].columns)
        if missing := sorted(needed - given):
            return f"missing values of {', '.join(missing)}"
        if uncounted := sorted({cost.node_id for cost in costs} - {c.vnode for c in message.valid_targets}):
            return f"missing number of valid targets of {', '.join(uncounted)}"
        return "" if given else "it has no rows"

    def feed(self, message: m.Feed) -> None:
        """Fetches the tensors that the audited PNode received for a microbatch. The message is not repeated."""
        host = self._host
        wrong = [t.edge for t in message.tensors if not self._ends_here(t.edge, t.direction)]
        if wrong or not host.auditing:
            host.fail(VNodeId(""), message.step, message.microbatch, "inputs", f"edges {wrong} do not end here")
            return
        self._load()
        fetch = host.ids.next()
        self._fed[fetch] = message
        host.out.append(
            FetchRetained(
                id=fetch,
                peer=message.keeper,
                session=host.stored_in,
                tensors=tuple(host.expected(tensor.edge, tensor.sha256) for tensor in message.tensors),
                token=message.token,
                address=",".join(message.addresses),
                trimmed=host.model.trims_padding,
            )
        )

    def _ends_here(self, edge: int, direction: Direction) -> bool:
        forward = direction is Direction.FORWARD
        segment = (self._host.enters if forward else self._host.leaves).get(edge)
        return segment is not None and segment.index in self._host.segments and (forward or edge in segment.grads_in)

    def owns(self, id: int) -> bool:
        return id in self._rows or id in self._fed

    def fetched(self, id: int, tensors: tuple[TensorRef, ...]) -> None:
        if (fed := self._fed.pop(id, None)) is None:
            self._scheduler.rows_arrived(*self._rows.pop(id), tensors)
            return
        for kept, tensor in zip(fed.tensors, tensors, strict=True):
            self._scheduler.arrived(kept.edge, kept.direction, fed.step, fed.microbatch, tensor)

    def transfer_failed(self, id: int, reason: str, *, unreachable: bool = False) -> None:
        host = self._host
        if (fed := self._fed.pop(id, None)) is not None:
            host.fail(VNodeId(""), fed.step, fed.microbatch, "unreachable" if unreachable else "inputs", reason)
            return
        key = self._rows.pop(id)
        self._unread.add(key)
        host.fail(host.segments[min(host.segments)].vnodes[0], *key, "data", reason)

    def adopted(self) -> None:
        """Forgets the microbatches whose examples have not arrived, because the session's new owner will start them again."""
        self._open -= {*self._rows.values(), *self._unread}
        self._rows, self._unread = {}, set()
