"""Compiles a segment's forward and backward pass into programs, one kernel group after another, with activation checkpointing.

A checkpointed group keeps only its inputs, and repeats its forward pass before its backward pass. The gradients of a tensor with several
consumers are added in the model file's order. So neither checkpointing nor the placement influences a bit.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Collection, Sequence
from typing import Final

import numpy as np

from dcnr.compute.philox import dropout_kept
from dcnr.ids import VNodeId
from dcnr.inference.compiler import Backward
from dcnr.inference.layers import add_layer, is_view
from dcnr.inference.layers.base import join, scale
from dcnr.kernels.binding import Call, NDArray
from dcnr.kernels.program import Operation, programs
from dcnr.model.int8_base import output_head
from dcnr.model.network import Segment, VNodeInfo
from dcnr.model.node_type import number
from dcnr.qlora.compiler import Microbatch, Pool, TrainingCompiler

Pass = list[Callable[[int], None]]
"""Functions that are called in order with the number of tokens."""
_PROGRAM_COST: Final = 20_000_000_000
"""Work after which a pass returns to Python, where it can be aborted: some tenths of a second. Each return has to wait for the GIL."""


class Plan:
    """The buffers and programs of a segment without its loss, for microbatches of up to ``compiler.tokens`` tokens."""

    def __init__(self, compiler: TrainingCompiler, segment: Segment, kept: Collection[int], *, training: bool) -> None:
        """``kept``: the kernel groups that are not checkpointed. Without ``training`` there is no dropout, and no backward pass."""
        self._compiler, self._network, self._training = compiler, compiler.weights.network, training
        self._pool, self._adapters = Pool(compiler.arenas.temporaries), self._network.adapter_vnodes
        self._differentiable = training and segment.backward
        self._backwards: dict[VNodeId, Backward | None] = {}
        self.capacity, self.kept = compiler.tokens, kept
        self.tokens = np.zeros(self.capacity, np.int64)
        self.values = {edge: self._lasting(self._shape(edge), 1) for edge in segment.in_edges}
        """The buffer of each edge's activations."""
        self.gradients: dict[int, NDArray] = {}
        """The buffer of each edge's gradient."""
        self.group_bytes: dict[int, int] = {}
        """The size of the activations of each checkpointed kernel group."""
        infos = [self._network.vnodes[vnode] for vnode in segment.vnodes]
        self.loss_edge: int | None = None
        """The edge that enters the output head or the loss, if this segment has them."""
        if segment.costs:
            loss, head = self._network.vnodes[self._network.definition.costs[0].node_id], output_head(self._network)
            self.loss_edge = (head or loss).in_edges[0]
            infos = [info for info in infos if info is not loss and info is not head]
        groups = [list(group) for _, group in itertools.groupby(infos, lambda info: info.group)]
        forwards = [self._compile_forward(group) for group in groups]
        self._forward = self._programs(forwards)
        backwards = []
        if self._differentiable:
            self.gradients |= {edge: self._pool.take(self._shape(edge)) for edge in segment.grads_in}
            if self.loss_edge is not None:
                self.gradients[self.loss_edge] = compiler.arenas.own.allocate(self._shape(self.loss_edge))
            for group, forward in zip(reversed(groups), reversed(forwards), strict=True):
                backward = self._compile_backward(group)
                backwards.append(backward if group[0].group in kept else _needed(forward, backward) + backward)
        self._backward = self._programs(backwards)

    def forward(self, microbatch: Microbatch, check: Callable[[], None]) -> None:
        """Runs the forward pass on ``tokens`` and the entering ``values``. ``check`` is called in between, and may raise."""
        self._compiler.microbatch = microbatch
        lengths, count = microbatch.lengths, sum(microbatch.lengths)
        positions = np.concatenate([np.arange(length) for length in lengths])
        self._compiler.locations[:count] = np.stack([np.repeat(lengths, lengths), positions], axis=1)
        for table, cos_sin in self._compiler.ropes.values():
            cos_sin[:count] = table[positions]
        self._run(self._forward, check)

    def backward(self, check: Callable[[], None]) -> None:
        """Runs the backward pass on the entering ``gradients``, and adds to those of the adapters."""
        self._run(self._backward, check)

    def _run(self, functions: Pass, check: Callable[[], None]) -> None:
        count = sum(self._compiler.microbatch.lengths)
        for function in functions:
            check()
            function(count)

    # --- compilation -----------------------------------------------------------------------------------------

    def _programs(self, groups: Sequence[Sequence[Operation]]) -> Pass:
        """Joins the operations of consecutive kernel groups into programs of about :data:`_PROGRAM_COST`."""
        runs, cost, backend = [list[Operation]()], 0, self._compiler.backend
        for operations in groups:
            if cost > _PROGRAM_COST:
                runs, cost = [*runs, []], 0
            runs[-1] += operations
            cost += self.capacity * sum(call.cost for call in operations if isinstance(call, Call))
        return [program for run in runs for program in programs(run, self.capacity, backend.threads, backend.target)]

    def _shape(self, edge: int) -> tuple[int, ...]:
        entry = self._network.definition.edges[edge]
        return self.capacity, *self._network.vnodes[entry.source].outputs[entry.source_slot].shape[1:]

    def _lasting(self, shape: tuple[int, ...], readers: int) -> NDArray:
        """A buffer for a tensor that leaves its kernel group."""
        return self._compiler.arenas.own.allocate(shape) if self._differentiable else self._pool.take(shape, readers)

    def _compile_forward(self, group: Sequence[VNodeInfo]) -> list[Operation]:
        compiler, inside = self._compiler, {edge for info in group for edge in info.in_edges}
        compiler.keeps = group[0].group in self.kept
        compiler.arenas.activations.reset()
        entering = [self.values[edge] for edge in inside if edge in self.values]
        for info in group:
            inputs = [self.tokens if edge is None else self.values[edge] for edge in info.in_edges]
            # All slots of a view have the same tensor.
            slots = [sum(info.out_edges, ())] if self._is_view(info) else info.out_edges
            shapes = [(self.capacity, *spec.shape[1:]) for spec in info.outputs[: len(slots)]]
            leaving = [sum(edge not in inside for edge in edges) for edges in slots]
            if self._is_view(info) and not any(leaving):
                outputs = [inputs[0].reshape(shapes[0])]
            else:
                outputs = [
                    self._lasting(shape, readers) if readers else compiler.saved("output", *shape)
                    for shape, readers in zip(shapes, leaving, strict=True)
                ]
                self._backwards[info.node.id] = self._add_layer(info, inputs, outputs)
            self.values |= {edge: y for edges, y in zip(slots, outputs, strict=True) for edge in edges}
            if self._training:
                for metric in self._network.metrics.get(info.node.id, ()):
                    _measure(compiler, metric.name, outputs[min(metric.slot_id, len(outputs) - 1)])
        for buffer in entering:
            self._pool.release(buffer)
        self.group_bytes[group[0].group] = compiler.arenas.activations.used_bytes
        return compiler.take_operations()

    def _is_view(self, info: VNodeInfo) -> bool:
        drops = self._training and info.node.type == "dropout" and number(info.settings, "rate") > 0
        return info.node.id in self._adapters or (is_view(info) and not drops)

    def _add_layer(self, info: VNodeInfo, inputs: Sequence[NDArray], outputs: Sequence[NDArray]) -> Backward | None:
        if self._is_view(info):
            scale(self._compiler, inputs[0].reshape(outputs[0].shape), 1.0, outputs[0])
            return None
        if info.node.type == "dropout":
            return _dropout(self._compiler, info, inputs[0], outputs[0])
        return add_layer(self._compiler, info, inputs, outputs)

    def _compile_backward(self, group: Sequence[VNodeInfo]) -> list[Operation]:
        compiler, gradients = self._compiler, self.gradients
        compiler.arenas.gradients.reset()
        produced = {edge for info in group for slot in info.out_edges for edge in slot}
        given = [gradients[edge] for edge in produced if edge in gradients]
        for info in reversed(group):
            slots = [[gradients[edge] for edge in slot if edge in gradients] for slot in info.out_edges]
            if not any(slots):
                continue
            if self._is_view(info):
                results: Sequence[NDArray] = [self._sum([self._sum(slot) for slot in slots if slot])]
            else:
                backward = self._backwards[info.node.id]
                assert backward is not None, f"{info.node.type} has no backward pass"
                results = backward(
                    *(
                        self._sum(slot or [self._zeros(spec.shape)])
                        for slot, spec in zip(slots, info.outputs, strict=True)
                    )
                )
            for edge, dx in zip(info.in_edges, results, strict=True):
                if edge is not None and edge in self._network.gradient_edges:
                    dx = dx.reshape(self._shape(edge))
                    gradients[edge] = dx if edge in produced else scale(compiler, dx, 1.0, self._pool.take(dx.shape))
        for buffer in given:
            self._pool.release(buffer)
        return compiler.take_operations()

    def _zeros(self, shape: tuple[int, ...]) -> NDArray:
        """The gradient of an output that nothing reads."""
        zeros = self._compiler.arenas.gradients.allocate((self.capacity, *shape[1:]))
        self._compiler.operations.append(lambda count: zeros[:count].fill(0))
        return zeros

    def _sum(self, terms: Sequence[NDArray]) -> NDArray:
        return terms[0] if len(terms) == 1 else join(self._compiler, "add", terms, self._compiler.gradient(terms[0]))


def _dropout(compiler: TrainingCompiler, info: VNodeInfo, x: NDArray, y: NDArray) -> Backward:
    mask, rate, width = compiler.saved("mask", *y.shape), number(info.settings, "rate"), math.prod(y.shape[1:])

    def draw(count: int) -> None:
        batch = compiler.microbatch
        kept = [
            dropout_kept(seed=batch.seed, vnode=info.node.id, step=batch.step, row=row, count=length * width, rate=rate)
            for row, length in enumerate(batch.lengths, batch.first_row)
        ]
        np.multiply(np.concatenate(kept), np.float32(1 / (1 - rate)), out=mask[:count].reshape(-1))

    compiler.operations.append(draw)
    join(compiler, "multiply", (x, mask), y)
    return lambda dy: [join(compiler, "multiply", (dy, mask), compiler.gradient(y))]


def _measure(compiler: TrainingCompiler, metric: str, y: NDArray) -> None:
    def measure(count: int) -> None:
        compiler.microbatch.squares[metric] = float(np.square(y[:count], dtype=np.float64).cumsum()[-1])

    compiler.operations.append(measure)


def _needed(forward: list[Operation], backward: Sequence[Operation]) -> list[Operation]:
    """Returns a forward pass without the calls at its end whose results the backward pass does not read, such as the last projection."""
    read = [array for call in backward if isinstance(call, Call) for array in call.arrays]

    def is_unread(operation: Operation) -> bool:
        return isinstance(operation, Call) and not any(
            np.may_share_memory(a, b) for a in operation.written for b in read
        )

    return list(itertools.dropwhile(is_unread, reversed(forward)))[::-1] if backward else []
