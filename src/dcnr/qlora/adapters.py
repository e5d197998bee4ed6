"""The copies of a segment's LoRA matrices that the kernels read, and the gradients that they write."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from dcnr.ids import VNodeId
from dcnr.inference.compiler import LoRAFactor, LoRAPair
from dcnr.kernels.adapters import RANK_BLOCK
from dcnr.kernels.binding import NDArray, aligned
from dcnr.model.network import Network, Segment

Adapters = Mapping[VNodeId, Mapping[str, NDArray]]
"""An array [rank, width] for each LoRA matrix, by adapter VNode and parameter name."""


class AdapterBuffers:
    """The LoRA matrices of a segment at fixed addresses, so that compiled plans stay valid when the weights change."""

    def __init__(self, network: Network, segment: Segment) -> None:
        assert network.lora is not None
        self._rank, self._scale = network.lora.rank, np.float32(network.lora.scale)
        self._factors: dict[VNodeId, dict[str, LoRAFactor]] = {}
        self._loaded: dict[VNodeId, Mapping[str, NDArray]] = {}
        self.pairs: dict[VNodeId, list[LoRAPair]] = {}
        """The matrices by the layer that they adapt."""
        for layer in filter(network.adapters.__contains__, segment.vnodes):
            adapter = network.adapters[layer]
            own = {spec.name: self._allocate(spec.shape[1]) for spec in network.vnodes[adapter.vnode].parameters}
            self._factors[adapter.vnode] = own
            self.pairs[layer] = [LoRAPair(part.matrix, part.first, own[part.a], own[part.b]) for part in adapter.parts]

    def _allocate(self, width: int) -> LoRAFactor:
        padded = self._rank + -self._rank % RANK_BLOCK
        return LoRAFactor(
            *(aligned(shape, np.float32) for shape in ((padded, width), (width, padded), (padded, width)))
        )

    def load(self, adapters: Adapters) -> None:
        """Copies the weights of each VNode whose mapping is another object than in the last call."""
        for vnode, factors in self._factors.items():
            if self._loaded.get(vnode) is not adapters[vnode]:
                for name, factor in factors.items():
                    factor.matrix[: self._rank] = adapters[vnode][name]
                    np.multiply(factor.matrix.T, self._scale, out=factor.scaled)
                self._loaded[vnode] = adapters[vnode]

    def zero_gradients(self) -> None:
        for factors in self._factors.values():
            for factor in factors.values():
                factor.gradient.fill(0)

    def gradients(self) -> dict[VNodeId, dict[str, NDArray]]:
        """Returns a copy of the gradients."""
        return {
            vnode: {name: factor.gradient[: self._rank].copy() for name, factor in factors.items()}
            for vnode, factors in self._factors.items()
        }
