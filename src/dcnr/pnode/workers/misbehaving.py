"""Gives compute tasks wrong results on purpose, as :mod:`dcnr.pnode.audit.misbehaving` decides."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor

from dcnr.compute.training.state import VNodeState
from dcnr.pnode import tasks as t
from dcnr.pnode.audit.misbehaving import Lie, Misbehaviour, Tampering
from dcnr.pnode.workers.executor import put
from dcnr.protocol.machine import TensorRef
from dcnr.runtime.driver.ports import Executor, TensorTable

SCALE = 1.05
NOISE = 0.1
"""Standard deviation, relative to each element, of the noise that a cheating test PNode adds to its results."""
CORRUPTION = 0.01
"""Offset that is added to every weight of a corrupted snapshot."""


class MisbehavingExecutor:
    """Wraps an honest :class:`dcnr.runtime.driver.ports.Executor` and falsifies its results, keeping shapes, dtypes and digests consistent.

    Integer tensors stay correct: wrong ones, such as tokens beyond the vocabulary, would make the tasks of other PNodes fail.
    """

    def __init__(self, executor: Executor, table: TensorTable, misbehaviour: Misbehaviour) -> None:
        self._executor = executor
        self._table = table
        self._misbehaviour = misbehaviour
        self._last: dict[tuple[bool, int], Sequence[Tensor]] = {}
        """The true outputs of the previous microbatch, by (whether forward, segment), which a cheating PNode sends in place of new ones."""

    def execute(self, task: Any) -> Any:
        """Runs a task, and returns its result, falsified if the misbehavior says so."""
        lie = self._misbehaviour.lie(task)
        if lie is None:
            return self._executor.execute(task)
        match task:
            case t.Forward():
                given = self._tensors(task.inputs)
                forward: t.ForwardDone = self._executor.execute(task)
                return replace(forward, outputs=self._sent(lie, (True, task.segment.index), given, forward.outputs))
            case t.Backward():
                given = self._tensors(task.grads)
                backward: t.BackwardDone = self._executor.execute(task)
                return replace(backward, grads=self._sent(lie, (False, task.segment.index), given, backward.grads))
            case t.Update() if lie.change is Tampering.FLIPPED:
                return self._executor.execute(replace(task, grad_scale=-task.grad_scale))
            case t.Update():
                with self._put_back(task.states) as states:
                    update: t.UpdateDone = self._executor.execute(task)
                hashes = tuple((state.vnode, state.sha256()) for state in states if task.hashes)
                return replace(update, hashes=hashes)
            case t.Snapshot():
                with self._put_back(task.states) as states:
                    for state in states:
                        for parameter in _weights(state):
                            parameter.add_(CORRUPTION)
                    done: t.SnapshotDone = self._executor.execute(task)
                    for _, copy in done.copies:
                        self._table.get(copy).detach()
                    return done
            case _:
                raise AssertionError(f"no lie about {task!r}")

    def _tensors(self, refs: Sequence[TensorRef]) -> list[Tensor]:
        return [torch.as_tensor(self._table.get(ref.handle)) for ref in refs]

    def _sent(
        self, lie: Lie, of: tuple[bool, int], given: Sequence[Tensor], results: tuple[TensorRef, ...]
    ) -> tuple[TensorRef, ...]:
        """Returns the falsified tensors that replace ``results``. ``given`` are the inputs of the task."""
        right = self._tensors(results)
        last = self._last.get(of, ())
        if lie.change in (Tampering.COPIED, Tampering.STALE):
            self._last[of] = right
        others = (*given, *last) if lie.change is Tampering.COPIED else last
        generator = torch.Generator().manual_seed(lie.noise)
        wrong = [
            _wrong(lie.change, tensor, others, generator) if tensor.is_floating_point() else tensor for tensor in right
        ]
        for ref in results:
            self._table.release(ref.handle)
        return put(self._table, wrong)

    @contextmanager
    def _put_back(self, states: t.States) -> Iterator[list[VNodeState]]:
        """Context manager that restores the weights of ``states`` on exit."""
        vnodes: list[VNodeState] = [self._table.get(handle) for _, handle in states]
        before = [tensor.clone() for state in vnodes for tensor in _weights(state)]
        try:
            yield vnodes
        finally:
            now = (tensor for state in vnodes for tensor in _weights(state))
            for tensor, earlier in zip(now, before, strict=True):
                tensor.copy_(earlier)


def _weights(state: VNodeState) -> list[Tensor]:
    """Returns torch views of a state's weights, whose changes autograd does not notice."""
    return [torch.as_tensor(parameter).data for parameter in state.parameters.values()]


def _wrong(change: Tampering, right: Tensor, others: Sequence[Tensor], generator: torch.Generator) -> Tensor:
    """Returns a falsified version of ``right``. ``others`` are candidate substitutes, the best first."""
    match change:
        case Tampering.ZERO:
            return torch.zeros_like(right)
        case Tampering.NAN:
            return torch.full_like(right, math.nan)
        case Tampering.SCALED:
            return right * SCALE
        case Tampering.FLIPPED:
            return -right
        case Tampering.NOISY:
            noise = torch.randn(right.shape, generator=generator)
            return right * (1.0 + NOISE * noise).to(right.dtype)
        case _:
            fits = (other for other in others if (other.shape, other.dtype) == (right.shape, right.dtype))
            return next(fits, right)
