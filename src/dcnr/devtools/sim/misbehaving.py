"""The simulated executor of a PNode that misbehaves on purpose: other hashes take the place of wrong tensors."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from dcnr.devtools.sim.compute import NAN, Digest, Oracle, State, digest
from dcnr.devtools.sim.tensors import HandleTable
from dcnr.devtools.sim.worker import Executor, state_sha256
from dcnr.pnode.audit.misbehaving import Lie, Misbehaviour, Tampering
from dcnr.pnode.tasks import Backward, Forward, Snapshot, States, Task, Update
from dcnr.protocol.machine import TensorRef

Sent = tuple[Digest, tuple[int, ...], str]
"""A tensor as sent to a peer: its digest, shape and dtype."""


class MisbehavingExecutor(Executor):
    """The simulated counterpart of :class:`dcnr.pnode.workers.misbehaving.MisbehavingExecutor`."""

    def __init__(self, table: HandleTable, oracles: Sequence[Oracle], kind: str) -> None:
        super().__init__(table, oracles, all_honest=False)
        self._misbehaviour = Misbehaviour(kind)
        self._last: dict[tuple[bool, int], list[Sent]] = {}
        """Correct output tensors of the previous microbatch, by (whether forward, segment), which a lying PNode may send again."""

    def execute(self, task: Task) -> Any:
        lie = self._misbehaviour.lie(task)
        if lie is None:
            return super().execute(task)
        match task:
            case Forward():
                inputs = self._values(task.inputs)
                forward = super().execute(task)
                return replace(forward, outputs=self._sent(lie, (True, task.segment.index), inputs, forward.outputs))
            case Backward():
                inputs = self._values(task.grads)
                backward = super().execute(task)
                return replace(backward, grads=self._sent(lie, (False, task.segment.index), inputs, backward.grads))
            case Update() if lie.change is Tampering.FLIPPED:
                return super().execute(replace(task, grad_scale=-task.grad_scale))
            case Update():
                with self._restoring_weights(task.states):
                    update = super().execute(task)
                states = self._states(task.states).items() if task.hashes else ()
                hashes = tuple((v, state_sha256(state)) for v, state in states)
                return replace(update, hashes=hashes)
            case Snapshot():
                with self._restoring_weights(task.states) as restored:
                    for state in restored:
                        state.weights = digest("corrupt", state.weights)
                    return super().execute(task)
            case _:
                raise AssertionError(f"no lie about {task!r}")

    def _values(self, refs: Sequence[TensorRef]) -> list[Sent]:
        return [(self._table.get(ref.handle), ref.shape, ref.dtype) for ref in refs]

    def _sent(
        self, lie: Lie, of: tuple[bool, int], inputs: list[Sent], results: tuple[TensorRef, ...]
    ) -> tuple[TensorRef, ...]:
        """Return the tampered tensors that are sent in place of a task's ``results``."""
        correct, last = self._values(results), self._last.get(of, [])
        self._last[of] = correct
        others = [*inputs, *last] if lie.change is Tampering.COPIED else last
        wrong = []
        for ref, (value, shape, dtype) in zip(results, correct, strict=True):
            if lie.change in (Tampering.COPIED, Tampering.STALE):
                tampered = next((other for other, *kind in others if kind == [shape, dtype]), value)
            else:
                part = {Tampering.ZERO: "", Tampering.NAN: NAN}.get(lie.change, value)
                tampered = digest(lie.change.name, lie.noise, part)
            self._table.release(ref.handle)
            wrong.append(self._table.tensor(tampered, f"{lie.change.name} result", shape, dtype, digest=tampered))
        return tuple(wrong)

    @contextmanager
    def _restoring_weights(self, states: States) -> Iterator[list[State]]:
        """Yield the states, and restore their weights when the block ends."""
        restored = list(self._states(states).values())
        before = [state.weights for state in restored]
        try:
            yield restored
        finally:
            for state, weights in zip(restored, before, strict=True):
                state.weights = weights
