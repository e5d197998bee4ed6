"""The copies of a segment's LoRA matrices that the kernels read, and the gradients that they write."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping

import numpy as np

from dcnr.compute.inference.compiler import LoRAFactor, LoRAPair
from dcnr.compute.kernels.adapters import RANK_BLOCK
from dcnr.compute.kernels.binding import NDArray, aligned
from dcnr.ids import VNodeId
from dcnr.model.int8_blocks import blocks_of, has_large_adapter
from dcnr.model.model import Model, Segment

Adapters = Mapping[VNodeId, Mapping[str, NDArray]]
"""An array [rank, width] for each LoRA matrix, by adapter VNode and parameter name."""


class AdapterBuffers:
    """The LoRA matrices of a segment at fixed addresses, so that compiled plans stay valid when the weights change.

    One *bank* of them is loaded at a time. A small adapter is one bank. A large one has a bank for each block, and those share their buffers.
    """

    def __init__(self, model: Model, segment: Segment) -> None:
        assert model.lora is not None
        self._rank, self._scale = model.lora.rank, np.float32(model.lora.scale)
        self._large = has_large_adapter(model)
        self._banks = defaultdict[int, dict[VNodeId, dict[str, LoRAFactor]]](dict)
        self._loaded: dict[VNodeId, Mapping[str, NDArray]] = {}
        self._of_width = defaultdict[int, list[LoRAFactor]](list)
        self._taken = Counter[tuple[int, int]]()
        """The number of buffers that each bank uses of each width."""
        self.pairs: dict[VNodeId, list[LoRAPair]] = {}
        """The matrices by the layer that they adapt."""
        for index, block in enumerate(blocks_of(model, segment.vnodes)):
            bank = self.bank_of(index)
            for layer in filter(model.adapters.__contains__, block.vnodes):
                adapter = model.adapters[layer]
                own = {spec.name: self._take(bank, spec.shape[1]) for spec in model.vnodes[adapter.vnode].parameters}
                self._banks[bank][adapter.vnode] = own
                self.pairs[layer] = [
                    LoRAPair(part.matrix, part.first, own[part.a], own[part.b]) for part in adapter.parts
                ]

    def bank_of(self, block: int) -> int:
        return block if self._large else 0

    def _take(self, bank: int, width: int) -> LoRAFactor:
        buffers, index = self._of_width[width], self._taken[bank, width]
        self._taken[bank, width] += 1
        if index == len(buffers):
            padded = self._rank + -self._rank % RANK_BLOCK
            shapes = (padded, width), (width, padded), (padded, width)
            buffers.append(LoRAFactor(*(aligned(shape, np.float32) for shape in shapes)))
        return buffers[index]

    def load(self, bank: int, adapters: Adapters) -> None:
        """Copies the weights of each VNode of a bank, unless the last call has copied them from the same mapping."""
        loaded, self._loaded = self._loaded, {}
        for vnode, factors in self._banks[bank].items():
            if loaded.get(vnode) is not adapters[vnode]:
                for name, factor in factors.items():
                    factor.matrix[: self._rank] = adapters[vnode][name]
                    np.multiply(factor.matrix.T, self._scale, out=factor.scaled)
            self._loaded[vnode] = adapters[vnode]

    def zero_gradients(self, bank: int) -> None:
        for factors in self._banks[bank].values():
            for factor in factors.values():
                factor.gradient.fill(0)

    def gradients(self, bank: int) -> dict[VNodeId, dict[str, NDArray]]:
        """Returns a copy of a bank's gradients."""
        return {
            vnode: {name: factor.gradient[: self._rank].copy() for name, factor in factors.items()}
            for vnode, factors in self._banks[bank].items()
        }
