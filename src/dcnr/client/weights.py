"""The weights of a model as numpy arrays, under the names that its file gives them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.model.lora import LoRA
from dcnr.model.model import Model
from dcnr.model.rewrite import as_nodes, rewritten
from dcnr.model.state_format import HEADER_BYTES_MOST, weights_only
from dcnr.model.tensor_types import is_quantized
from dcnr.protocol.session.release import Release

if TYPE_CHECKING:
    import numpy as np

    Array = np.ndarray[Any, Any]

_DTYPES = {"F32": "float32", "F64": "float64", "BF16": "uint16", "F16": "float16", "I64": "int64", "U8": "uint8"}
"""Maps the dtype names of safetensors to those of numpy."""
_WEIGHT = "param."


@dataclass(slots=True, kw_only=True)
class AsyncWeights:
    """The weights of a release or a checkpoint, with its tokenizer and generation defaults. Iterating loads one VNode at a time. Weights
    that are stored in bfloat16, which numpy lacks, in float16 or in GGUF blocks are float32 arrays of the same values. A LoRA adapter is merged
    into the weights of its base, which are then all in float32."""

    name: str
    """Name of the release, or id of the session, that these weights are from."""
    step: int
    """Training step of the checkpoint that these weights are from; 0 for a release."""
    definition: Definition = field(repr=False)
    """The definition of the model that these weights belong to, as in its file, before any graph rewrites."""
    load: Callable[[VNodeId], Awaitable[bytes]] = field(repr=False)
    """Function that downloads the stored state (safetensors) of one VNode of the model as it was trained, after graph rewrites."""
    rewrites: Sequence[str] = field(repr=False)
    """Names of the rewrites that turned :attr:`definition` into the model that was trained."""
    tokenizer: bytes = field(default=b"", repr=False)
    """Content of the model's ``tokenizer.json``; empty = there is none."""
    chat_template: str = field(default="", repr=False)
    generation: Mapping[str, Any] = field(default_factory=dict)
    """Defaults for generated text, as in ``generation_config.json``."""
    licence: str = ""
    origin: Mapping[str, str | int] = field(default_factory=dict, repr=False)
    """Provenance of the weights, as in :attr:`dcnr.protocol.session.release.Release.origin`."""
    load_provenance: Callable[[], Awaitable[dict[str, Any]]] | None = field(default=None, repr=False)
    base: Release | None = None
    """The release to which the LoRA adapter of these weights applies; ``None`` = they have none."""
    _trained: Model = field(init=False, repr=False)
    _holders: dict[VNodeId, VNodeId] = field(init=False, repr=False)
    """Maps each node of the model file to the VNode of the rewritten model that has its weights."""
    _newest: tuple[VNodeId, dict[VNodeId, dict[str, Array]]] = field(default=(VNodeId(""), {}), init=False, repr=False)

    def __repr__(self) -> str:
        step = f" at step {self.step}" if self.step else ""
        return f"<weights of model {self.definition.name!r}: {self.name}{step}>"

    def __post_init__(self) -> None:
        self._trained = run = rewritten(analyse(self.definition), self.rewrites)
        adapters = run.adapter_vnodes
        stateful = [vnode for vnode, info in run.vnodes.items() if info.parameters and vnode not in adapters]
        self._holders = {node: vnode for vnode in stateful for node in run.heads.get(vnode, ()) or (vnode,)}

    @property
    def vnodes(self) -> tuple[VNodeId, ...]:
        """Ids of the nodes in the model file that have weights."""
        return tuple(self._holders)

    @property
    def lora(self) -> LoRA | None:
        """The settings of the LoRA adapter that is merged into these weights; ``None`` = there is none."""
        return self._trained.lora

    async def provenance(self) -> dict[str, Any]:
        """Who has contributed to a release, and how it was checked, as ``Client.provenance`` returns it; empty for a session."""
        return {} if self.load_provenance is None else await self.load_provenance()

    async def read_adapter(self, vnode: VNodeId) -> dict[str, Array]:
        """Download the matrices ``<target>.a`` and ``<target>.b`` of the adapter VNode ``<layer>_lora`` (:mod:`dcnr.model.adapters`)."""
        return _arrays(await self.load(vnode))

    async def read(self, vnode: VNodeId) -> dict[str, Array]:
        """Download the weights of one node of the model file, as numpy arrays by ``<node id>.<name>``."""
        return _widened(await self.read_stored(vnode))

    async def read_stored(self, vnode: VNodeId) -> dict[str, Array]:
        """The weights of one node in their stored dtype. An array of dtype ``uint16`` has the bits of bfloat16 numbers. GGUF blocks
        are dequantized to float32."""
        holder = self._holders[vnode]
        if self._newest[0] != holder:
            self._newest = holder, self._parts(holder, await self._merged(holder))
        return {f"{vnode}.{name}": array for name, array in self._newest[1][vnode].items()}

    async def __aiter__(self) -> AsyncGenerator[dict[str, Array]]:
        for vnode in self._holders:
            yield await self.read(vnode)

    async def _merged(self, vnode: VNodeId) -> dict[str, Array]:
        from dcnr.model.gguf_blocks import dequantize

        arrays = _arrays(await self.load(vnode))
        for spec in filter(is_quantized, self._trained.vnodes[vnode].parameters):
            arrays[spec.name] = await asyncio.to_thread(dequantize, arrays[spec.name], spec.tensor_type)
        if self.lora is not None:
            # Programs load a model in its prevailing dtype, and 16 bits would round much of the adapter's change away.
            arrays = await asyncio.to_thread(_widened, arrays)
        if (adapter := self._trained.adapters.get(vnode)) is not None:
            arrays |= await asyncio.to_thread(adapter.merged, arrays, _widened(await self.read_adapter(adapter.vnode)))
        return arrays

    def _parts(self, vnode: VNodeId, arrays: Mapping[str, Array]) -> dict[VNodeId, dict[str, Array]]:
        parts: dict[VNodeId, dict[str, Array]] = {}
        for spec in self._trained.vnodes[vnode].parameters:
            for node, array in as_nodes(self._trained, vnode, spec, arrays[spec.name], lambda all, a, b: all[a:b]):
                # Copy, because the loaded arrays are views of bytes that are neither aligned nor writable, and so that no part of a
                # tensor keeps the others in memory.
                parts.setdefault(node, {})[spec.name] = array.copy()
        return parts


def _widened(arrays: Mapping[str, Array]) -> dict[str, Array]:
    """Converts the arrays of 16 bits to float32."""
    from dcnr.base.arrays import widened

    return {name: widened(array) if array.itemsize == 2 else array for name, array in arrays.items()}


def _arrays(data: bytes) -> dict[str, Array]:
    """The weights in a state object. The safetensors library's own function lacks bfloat16."""
    # Only here, because every command loads this module, and numpy takes long to load.
    from safetensors import deserialize

    from dcnr.base.arrays import as_array

    # The optimizer's state may be twice as large as the weights, and is not copied.
    begin, first = weights_only(data[:HEADER_BYTES_MOST])
    tensors = deserialize(begin + memoryview(data)[first:])  # type: ignore[no-untyped-call]
    return {
        key.removeprefix(_WEIGHT): as_array(tensor["data"], _DTYPES[tensor["dtype"]], tensor["shape"])
        for key, tensor in tensors
    }
