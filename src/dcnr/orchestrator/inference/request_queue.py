"""The part that forward passes and generation without a KV cache share: a queue of client requests, their outputs, and retries."""

from __future__ import annotations

from abc import abstractmethod
from collections import deque
from dataclasses import dataclass, replace
from typing import ClassVar

from dcnr.orchestrator.inference.read_only import RESULT, ReadOnlyPlacement
from dcnr.protocol import messages as m

ATTEMPTS = 5
"""A request is tried on this many placements before it is refused: each loss of a PNode costs one."""
NOT_EXPECTED = "no request waits for this result"


@dataclass(slots=True, kw_only=True)
class QueuedRequest:
    """A client's request that waits for, or runs on, a read-only placement."""

    id: int
    attempts: int = 0
    busy: bool = False
    """Whether the orchestrator is processing the request's output; no microbatch is opened for it meanwhile."""


@dataclass(kw_only=True, eq=False)
class RequestQueue[R: QueuedRequest](ReadOnlyPlacement):
    """A read-only placement that runs client requests, one microbatch at a time."""

    may_change_checkpoint: ClassVar[bool]
    """Whether a retry may use the newest checkpoint if its own was deleted or cannot be read."""
    queue: deque[R]
    current: R | None = None
    """The client request that the hosts are computing. Its client may be gone when the output arrives."""

    @abstractmethod
    def _inputs(self, request: R) -> tuple[m.InlineTensor, ...]:
        """The tensors of the request's next microbatch, under the names of the model's inputs."""

    @abstractmethod
    def accept(self, frame: m.TensorFrame) -> None:
        """Takes ownership of a model output that a host has sent for the current request, after :meth:`admit` has accepted it."""

    def _release(self, request: R) -> None:
        """Releases the tensors that the orchestrator holds for a request."""

    def _open_next(self) -> None:
        if not self.waiting and (request := next((each for each in self.queue if not each.busy), None)) is not None:
            self.current = request
            self._open(tensors=self._inputs(request))

    def _on_microbatch_done(self) -> None:
        self.advance()

    def cancel(self, id: int) -> None:
        for request in [each for each in self.queue if each.id == id]:
            self.queue.remove(request)
            self._release(request)

    def _on_lost(self, reason: str) -> None:
        """Retries the requests on a new placement. A generation continues after the tokens that it has."""
        retries: deque[R] = deque()
        for request in self.queue:
            request.attempts += 1
            request.busy = False
            self._release(request)
            if request.attempts < ATTEMPTS:
                retries.append(request)
            else:
                self.effects.respond(request.id, m.Refusal(kind="Unavailable", reason=reason))
        base, source = self.base, self.source
        deleted = base.manifest is not None and base not in source.checkpoints
        if deleted or (source.id, base.step) in self.registry.unreadable:
            base = self.registry.newest(source)
            if base.manifest is None or not self.may_change_checkpoint:
                for request in retries:
                    self.effects.respond(request.id, m.Refusal(kind="CorruptObject", reason=reason))
                return
        if retries:
            replace(self, base=base, queue=retries, current=None).start()

    def _on_refused(self, reason: str) -> None:
        for request in self.queue:
            self.effects.respond(request.id, m.Refusal(kind="NoCapacity", reason=reason))

    def check_frame(self, frame: m.TensorFrame) -> str | None:
        """Returns why the shape or type of an output is wrong, or ``None``."""
        if not 0 <= RESULT - frame.edge < len(self.results):
            return NOT_EXPECTED
        output = self.results[RESULT - frame.edge]
        spec = self.model.vnodes[output.vnode].outputs[output.slot]
        largest = (1, 1, *spec.shape[1:]) if output.last_position else (self.rows, *spec.shape)
        if not fits(frame.tensor.shape, largest) or frame.tensor.dtype != spec.dtype:
            return f"found {frame.tensor.dtype} {list(frame.tensor.shape)}, expected {spec.dtype} {list(largest)}"
        return None

    def admit(self, frame: m.TensorFrame) -> m.FrameStatus:
        """Decides whether a received output is still needed."""
        if self.current is None or self.check_frame(frame) is not None:
            return m.FrameStatus.STALE
        if frame.edge not in self.waiting.get(frame.step, ()):
            return m.FrameStatus.DUPLICATE
        if self.current in self.queue:
            return m.FrameStatus.ACCEPTED
        self._done(frame.step, frame.edge)  # The client has disconnected; the microbatch has ended all the same.
        return m.FrameStatus.STALE


def fits(shape: tuple[int, ...], largest: tuple[int, ...]) -> bool:
    """Whether a tensor's shape is allowed: it may have fewer examples and shorter sequences than ``largest``."""
    return len(shape) == len(largest) and all(0 < size <= most for size, most in zip(shape, largest, strict=True))
