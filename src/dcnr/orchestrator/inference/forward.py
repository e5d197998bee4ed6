"""Forward passes: a client sends a batch of inputs, and gets the model's outputs."""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from dcnr.base.limits import Limits
from dcnr.ids import PeerId
from dcnr.model.model import Model
from dcnr.model.node_type import DTYPE_BYTES
from dcnr.orchestrator.inference.read_only import RESULT
from dcnr.orchestrator.inference.request_queue import QueuedRequest, RequestQueue, fits
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Compute, Computed, ComputeFailed, Release, TensorRef


@dataclass(frozen=True, slots=True, kw_only=True)
class Read:
    """Compute task of an orchestrator: bytes ``first`` to ``first + count`` of a tensor, little endian, row-major."""

    tensor: TensorRef
    first: int
    count: int


@dataclass(slots=True, kw_only=True)
class ForwardRequest(QueuedRequest):
    """One batch of a client's forward pass."""

    message: m.Forward
    outputs: dict[int, TensorRef] = field(default_factory=dict)
    """The outputs that have arrived, by their index among the model's outputs."""


class ForwardPasses(RequestQueue[ForwardRequest]):
    """Runs the batches of forward passes on one checkpoint, and streams their outputs to the clients."""

    may_change_checkpoint = False  # A client that has received outputs of one step must not get outputs of another one.

    def _inputs(self, request: ForwardRequest) -> tuple[m.InlineTensor, ...]:
        return request.message.inputs

    def accept(self, frame: m.TensorFrame) -> None:
        assert self.current is not None
        self.current.outputs[RESULT - frame.edge] = frame.tensor
        self._done(frame.step, frame.edge)

    def report(self, peer: PeerId, message: m.Message) -> None:
        request = self.current
        if isinstance(message, m.TaskFailed) and message.cause == "compute" and request and request in self.queue:
            # The same tensors would fail on any placement, so refuse this request. The others are retried.
            self.queue.remove(request)
            self._release(request)
            self.effects.respond(request.id, m.Refusal(kind="ComputeError", reason=message.reason))
        super().report(peer, message)

    def _on_microbatch_done(self) -> None:
        request = self.current
        assert request is not None
        if request in self.queue:
            self.queue.remove(request)
            self._send_outputs(request)
        if request.message.last and not self.queue:
            self.close()
        else:
            self.advance()

    def _send_outputs(self, request: ForwardRequest) -> None:
        """Sends a batch's outputs chunk by chunk. Meanwhile the placement can run other requests."""
        outputs, chunk_bytes = self.model.results, self.effects.limits.chunk_bytes
        chunks = [
            (output.name, Read(tensor=tensor, first=first, count=chunk_bytes))
            for output, tensor in ((output, request.outputs[index]) for index, output in enumerate(outputs))
            for first in range(0, math.prod(tensor.shape) * DTYPE_BYTES[tensor.dtype], chunk_bytes)
        ]

        def read(number: int) -> None:
            name, task = chunks[number]

            def send(event: Computed | ComputeFailed) -> None:
                assert isinstance(event, Computed), "a view of bytes cannot fail"
                last = number + 1 == len(chunks)
                chunk = m.Forwarded(
                    session=self.source.id,
                    step=self.base.step,
                    output=name,
                    shape=task.tensor.shape,
                    dtype=task.tensor.dtype,
                    data=event.result,
                )
                self.effects.respond(request.id, chunk, last=last)
                if last:
                    self._release(request)
                else:
                    read(number + 1)

            self.effects.ask(lambda id: Compute(task=id, worker=0, what=task), send)

        read(0)

    def _release(self, request: ForwardRequest) -> None:
        self.effects.out.append(Release(handles=tuple(tensor.handle for tensor in request.outputs.values())))
        request.outputs = {}


def batch_problem(model: Model, batch: m.Forward, limits: Limits) -> str:
    """Why a batch cannot be computed, or ''. Clients check this too, but the orchestrator does not rely on them."""
    definition = model.definition
    outputs = [model.vnodes[o.node_id].outputs[o.slot_id] for o in model.results]
    if not outputs:
        return f"model {definition.name!r} has neither an output nor a cost"
    if sum(spec.bytes for spec in outputs) > limits.forward_row_bytes:
        return f"the outputs of one row are larger than {limits.forward_row_bytes} bytes"
    given = {tensor.column: tensor for tensor in batch.inputs}
    if len(given) < len(batch.inputs):
        return "an input was given twice"
    needed = model.upstream(o.node_id for o in model.results)
    for entry in definition.inputs:
        if entry.node_id not in needed:
            continue
        tensor = given.get(entry.name)
        if tensor is None:
            return f"input {entry.name!r} is missing, expected {entry.dtype}"
        shape, largest = tensor.shape, (batch.rows, *entry.shape)
        complete = tensor.dtype == entry.dtype and len(tensor.data) == math.prod(shape) * DTYPE_BYTES[entry.dtype]
        if not fits(shape, largest) or not complete or shape[0] != batch.inputs[0].shape[0]:
            found = f"{tensor.dtype} {list(shape)} in {len(tensor.data)} bytes"
            return f"input {entry.name!r}: found {found}, expected {entry.dtype} {list(largest)} or fewer rows"
    return ""
