"""Compiles a segment's forward and backward pass into programs, one kernel group after another, with activation checkpointing.

A checkpointed group keeps only its inputs, and repeats its forward pass before its backward pass. A *lean* plan also computes feed-forward
groups in chunks, and keeps only the inputs of each block (:func:`~dcnr.model.int8_blocks.blocks_of`). None of this influences a bit.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from typing import Final

import numpy as np

from dcnr.compute.kernels.binding import Call, NDArray
from dcnr.compute.kernels.program import Operation, programs
from dcnr.compute.qlora.adapters import AdapterBuffers, Adapters
from dcnr.compute.qlora.chunks import ChunkedGroup
from dcnr.compute.qlora.compiler import Microbatch, TrainingCompiler
from dcnr.compute.qlora.groups import GroupCompiler, recomputation
from dcnr.ids import VNodeId
from dcnr.model.int8_base import output_head
from dcnr.model.int8_blocks import Block, blocks_of
from dcnr.model.model import Segment, VNodeInfo

Pass = list[Callable[[int], None]]
"""Functions that are called in order with the number of tokens."""
_Compiled = tuple[list[Operation], Callable[[], list[Operation]]]
"""A forward pass, and the function that compiles its backward pass with the recomputation before it."""
_PROGRAM_COST: Final = 20_000_000_000
"""Work after which a pass returns to Python, where it can be aborted: some tenths of a second. Each return has to wait for the GIL."""


class Plan:
    """The buffers and programs of a segment without its loss, for microbatches of up to ``compiler.tokens`` tokens."""

    def __init__(
        self,
        compiler: TrainingCompiler,
        segment: Segment,
        buffers: AdapterBuffers,
        kept: Collection[int],
        *,
        lean: bool,
        training: bool,
    ) -> None:
        """``kept``: the kernel groups that are not checkpointed. Without ``training`` there is no dropout, and no backward pass."""
        model = compiler.weights.model
        groups = GroupCompiler(compiler, training=training, differentiable=training and segment.backward)
        self._compiler, self._buffers = compiler, buffers
        self.capacity, self.kept, self.lean = compiler.tokens, kept, lean
        self.tokens, self.values, self.gradients = groups.tokens, groups.values, groups.gradients
        self.values |= {edge: groups.lasting(groups.shape(edge), 1) for edge in segment.in_edges}
        self.group_bytes: dict[int, int] = {}
        """The size of the activations of each checkpointed kernel group."""
        self.loss_edge: int | None = None
        """The edge that enters the output head or the loss, if this segment has them."""
        if segment.costs:
            self.loss_edge = (output_head(model) or model.vnodes[model.definition.costs[0].node_id]).in_edges[0]
        forward = defaultdict[int, list[list[Operation]]](list)
        backward = defaultdict[int, list[list[Operation]]](list)
        compilers = []
        for index, block in enumerate(blocks_of(model, segment.vnodes)):
            bank = buffers.bank_of(index)
            for operations, compile_backward in self._compile_block(groups, block):
                forward[bank].append(operations)
                compilers.append((bank, compile_backward))
        if groups.differentiable:
            self.gradients |= {edge: groups.pool.take(groups.shape(edge)) for edge in segment.grads_in}
            if self.loss_edge is not None:
                self.gradients[self.loss_edge] = compiler.arenas.own.allocate(groups.shape(self.loss_edge))
            for bank, compile_backward in reversed(compilers):
                compiler.arenas.gradients.reset()
                backward[bank].append(compile_backward())
        self._forward = {bank: self._programs(operations) for bank, operations in forward.items()}
        self._backward = {bank: self._programs(operations) for bank, operations in backward.items()}

    def forward(self, microbatch: Microbatch, adapters: Adapters, check: Callable[[], None]) -> None:
        """Runs the forward pass on ``tokens`` and the entering ``values``. ``check`` is called in between, and may raise."""
        self._compiler.microbatch = microbatch
        lengths, count = microbatch.lengths, sum(microbatch.lengths)
        positions = np.concatenate([np.arange(length) for length in lengths])
        self._compiler.locations[:count] = np.stack([np.repeat(lengths, lengths), positions], axis=1)
        for table, cos_sin in self._compiler.ropes.values():
            cos_sin[:count] = table[positions]
        for bank, functions in self._forward.items():
            self._buffers.load(bank, adapters)
            self._run(functions, check)

    def backward(self, adapters: Adapters, check: Callable[[], None]) -> dict[VNodeId, dict[str, NDArray]]:
        """Runs the backward pass on the entering ``gradients``, and returns those of the adapters."""
        of_adapters: dict[VNodeId, dict[str, NDArray]] = {}
        for bank, functions in self._backward.items():
            self._buffers.load(bank, adapters)
            self._buffers.zero_gradients(bank)
            self._run(functions, check)
            of_adapters = self._buffers.gradients(bank) | of_adapters
        return of_adapters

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

    def _compile_block(self, groups: GroupCompiler, block: Block) -> list[_Compiled]:
        if not (self.lean and block.chunked):
            return [self._compile_group(groups, group) for group in (block.whole, block.chunked) if group]
        self._compiler.arenas.activations.reset()
        # Without a backward pass, the chunks use the memory of the activations.
        forward = groups.forward(block.whole, checkpoint=not groups.differentiable)
        chunked = ChunkedGroup(groups, block.chunked)

        def compile_backward() -> list[Operation]:
            backward = chunked.backward() + groups.backward(block.whole)
            return forward + backward if backward else []

        return [(forward + chunked.forward(), compile_backward)]

    def _compile_group(self, groups: GroupCompiler, group: Sequence[VNodeInfo]) -> _Compiled:
        keeps = self._compiler.keeps = group[0].group in self.kept
        self._compiler.arenas.activations.reset()
        forward = groups.forward(group)
        self.group_bytes[group[0].group] = self._compiler.arenas.activations.used_bytes

        def compile_backward() -> list[Operation]:
            backward = groups.backward(group)
            return backward if keeps else recomputation(forward, backward) + backward

        return forward, compile_backward
