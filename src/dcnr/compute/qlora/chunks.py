"""Computes a feed-forward kernel group for a chunk of tokens at a time, so that its wide activations never exist for all tokens.

Tokens do not influence each other in such a group, and the adapters' gradients add them in order. So the chunks do not influence a bit.
"""

from __future__ import annotations

from collections.abc import Sequence

from dcnr.compute.kernels.binding import NDArray, blocks
from dcnr.compute.kernels.language import LANES
from dcnr.compute.kernels.program import Operation, programs
from dcnr.compute.qlora.groups import GroupCompiler, recomputation
from dcnr.model.int8_blocks import CHUNK_TOKENS, border_edges
from dcnr.model.model import VNodeInfo

_Copies = Sequence[tuple[NDArray, NDArray]]
"""Pairs of the buffer of a tensor for all tokens, and its buffer for a chunk."""


class ChunkedGroup:
    """A kernel group whose inputs and outputs are buffers of ``whole``. It keeps no activations."""

    def __init__(self, whole: GroupCompiler, group: Sequence[VNodeInfo]) -> None:
        self._whole, self._group = whole, group
        compiler = whole.compiler.for_chunk(min(CHUNK_TOKENS, whole.capacity))
        chunk = self._chunk = GroupCompiler(compiler, training=whole.training, differentiable=whole.differentiable)
        self._entering, self._leaving = border_edges(group)
        chunk.values |= {edge: compiler.saved("input", *chunk.shape(edge)) for edge in self._entering}
        self._inputs = [(whole.values[edge], chunk.values[edge]) for edge in self._entering]
        self._forward = chunk.forward(group)

    def forward(self) -> list[Operation]:
        whole, outputs = self._whole, []
        for buffer in {id(self._chunk.values[edge]): self._chunk.values[edge] for edge in self._leaving}.values():
            readers = [edge for edge in self._leaving if self._chunk.values[edge] is buffer]
            output = whole.lasting(whole.shape(readers[0]), len(readers))
            whole.values |= dict.fromkeys(readers, output)
            outputs.append((output, buffer))
        for buffer, _ in self._inputs:
            whole.pool.release(buffer)
        return [self._in_chunks(self._inputs, self._forward, outputs)]

    def backward(self) -> list[Operation]:
        whole, chunk = self._whole, self._chunk
        given, results = [], []
        for edge in self._leaving:
            if edge in whole.gradients:
                chunk.gradients[edge] = chunk.pool.take(chunk.shape(edge))
                given.append((whole.gradients[edge], chunk.gradients[edge]))
        if not given:
            return []
        backward = chunk.backward(self._group)
        for edge in self._entering:
            if edge in chunk.gradients:
                whole.gradients[edge] = whole.pool.take(whole.shape(edge))
                results.append((whole.gradients[edge], chunk.gradients[edge]))
        for buffer, _ in given:
            whole.pool.release(buffer)
        return [self._in_chunks(self._inputs + given, recomputation(self._forward, backward) + backward, results)]

    def _in_chunks(self, inputs: _Copies, operations: Sequence[Operation], outputs: _Copies) -> Operation:
        capacity, backend = self._chunk.capacity, self._chunk.compiler.backend
        functions = programs(operations, capacity, backend.threads, backend.target)

        def run(tokens: int) -> None:
            # Chunks of about one size, because a matrix multiplication with few rows is slow.
            size = LANES * blocks(tokens, LANES * blocks(tokens, capacity))
            for first in range(0, tokens, size):
                count = min(size, tokens - first)
                for whole, chunk in inputs:
                    chunk[:count] = whole[first : first + count]
                for function in functions:
                    function(count)
                for whole, chunk in outputs:
                    whole[first : first + count] = chunk[:count]

        return run
