"""Compiles the forward and backward pass of kernel groups to operations.

The gradients of a tensor with several consumers are added in the model file's order, so the placement does not influence a bit.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence

import numpy as np

from dcnr.compute.inference.compiler import Backward
from dcnr.compute.inference.layers import add_layer, is_view
from dcnr.compute.inference.layers.base import join, scale
from dcnr.compute.kernels.binding import Call, NDArray
from dcnr.compute.kernels.program import Operation
from dcnr.compute.qlora.compiler import Pool, TrainingCompiler
from dcnr.compute.training.philox import dropout_kept
from dcnr.ids import VNodeId
from dcnr.model.model import VNodeInfo
from dcnr.model.node_type import number


class GroupCompiler:
    """Compiles kernel groups for up to ``compiler.tokens`` tokens, and knows the buffers that connect them."""

    def __init__(self, compiler: TrainingCompiler, *, training: bool, differentiable: bool) -> None:
        """Without ``training`` there is no dropout. ``differentiable``: a backward pass will be compiled too."""
        self.compiler, self.capacity = compiler, compiler.tokens
        self.training, self.differentiable = training, differentiable
        self._model = compiler.weights.model
        self.pool, self._adapters = Pool(compiler.arenas.temporaries), self._model.adapter_vnodes
        self._backwards: dict[VNodeId, Backward | None] = {}
        self.tokens = np.zeros(self.capacity, np.int64)
        self.values: dict[int, NDArray] = {}
        """The buffer of each edge's activations."""
        self.gradients: dict[int, NDArray] = {}
        """The buffer of each edge's gradient."""

    def shape(self, edge: int) -> tuple[int, ...]:
        entry = self._model.definition.edges[edge]
        return self.capacity, *self._model.vnodes[entry.source].outputs[entry.source_slot].shape[1:]

    def lasting(self, shape: tuple[int, ...], readers: int) -> NDArray:
        """A buffer for a tensor that leaves its kernel group."""
        return self.compiler.arenas.own.allocate(shape) if self.differentiable else self.pool.take(shape, readers)

    def forward(self, group: Sequence[VNodeInfo], *, checkpoint: bool = True) -> list[Operation]:
        """Returns a group's forward pass. Without ``checkpoint``, its outputs last only as long as its other activations."""
        compiler, inside = self.compiler, {edge for info in group for edge in info.in_edges}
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
                    self.lasting(shape, readers) if readers and checkpoint else compiler.saved("output", *shape)
                    for shape, readers in zip(shapes, leaving, strict=True)
                ]
                self._backwards[info.node.id] = self._add_layer(info, inputs, outputs)
            self.values |= {edge: y for edges, y in zip(slots, outputs, strict=True) for edge in edges}
            if self.training:
                for metric in self._model.metrics.get(info.node.id, ()):
                    _measure(compiler, metric.name, outputs[min(metric.slot_id, len(outputs) - 1)])
        for buffer in entering:
            self.pool.release(buffer)
        return compiler.take_operations()

    def _is_view(self, info: VNodeInfo) -> bool:
        drops = self.training and info.node.type == "dropout" and number(info.settings, "rate") > 0
        return info.node.id in self._adapters or (is_view(info) and not drops)

    def _add_layer(self, info: VNodeInfo, inputs: Sequence[NDArray], outputs: Sequence[NDArray]) -> Backward | None:
        if self._is_view(info):
            scale(self.compiler, inputs[0].reshape(outputs[0].shape), 1.0, outputs[0])
            return None
        if info.node.type == "dropout":
            return _dropout(self.compiler, info, inputs[0], outputs[0])
        return add_layer(self.compiler, info, inputs, outputs)

    def backward(self, group: Sequence[VNodeInfo]) -> list[Operation]:
        compiler, gradients = self.compiler, self.gradients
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
                if edge is not None and edge in self._model.gradient_edges:
                    dx = dx.reshape(self.shape(edge))
                    gradients[edge] = dx if edge in produced else scale(compiler, dx, 1.0, self.pool.take(dx.shape))
        for buffer in given:
            self.pool.release(buffer)
        return compiler.take_operations()

    def _zeros(self, shape: tuple[int, ...]) -> NDArray:
        """The gradient of an output that nothing reads."""
        zeros = self.compiler.arenas.gradients.allocate((self.capacity, *shape[1:]))
        self.compiler.operations.append(lambda count: zeros[:count].fill(0))
        return zeros

    def _sum(self, terms: Sequence[NDArray]) -> NDArray:
        return terms[0] if len(terms) == 1 else join(self.compiler, "add", terms, self.compiler.gradient(terms[0]))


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


def recomputation(forward: list[Operation], backward: Sequence[Operation]) -> list[Operation]:
    """Returns a forward pass without the calls at its end whose results the backward pass does not read, such as the last projection."""
    read = [array for call in backward if isinstance(call, Call) for array in call.arrays]

    def is_unread(operation: Operation) -> bool:
        return isinstance(operation, Call) and not any(
            np.may_share_memory(a, b) for a in operation.written for b in read
        )

    return list(itertools.dropwhile(is_unread, reversed(forward)))[::-1] if backward else []
