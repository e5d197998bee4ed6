"""Runs an imported model one VNode at a time: with the float32 reference in torch, or with the kernels that serve it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence

import torch
from torch import Tensor

from dcnr.cli.verification.model_check.lazy_weights import LazyWeight, as_tensor
from dcnr.compute.formats.importing import Folder
from dcnr.compute.formats.weight_files import Array
from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.decoder import Decoder, Value, served_vnodes
from dcnr.compute.kernels.matrix import Typed
from dcnr.compute.library import LIBRARY
from dcnr.model.model import Model, VNodeInfo
from dcnr.model.node_type import Call
from dcnr.model.types import CATALOGUE

Values = dict[Value | None, Tensor]
"""Activations by VNode and output slot. ``None`` stands for the tokens."""
Compute = Callable[[Model, VNodeInfo, Mapping[str, Array], Values], Values]
"""Computes a VNode's outputs from its parameters and the activations so far."""


def hidden_states(
    model: Model, folder: Folder, tokens: Sequence[int], kept: Tensor, compute: Compute
) -> Iterator[Tensor]:
    """Yields the input of each block, the output of the last one, and the logits, at the positions ``kept``."""
    infos = served_vnodes(model, None)
    readers = Counter(source for info in infos for source in _sources(model, info))
    values: Values = {None: torch.tensor(tokens)}
    for info in infos:
        sources = _sources(model, info)
        if info.node.id == "final_norm" or info.node.id.endswith("_attention_norm"):
            yield values[sources[0]][kept]
        if info.node.id == "final_norm":  # Logits of all positions could take gigabytes.
            values = {value: tensor[kept] for value, tensor in values.items()}
        values |= compute(model, info, folder.parameters_of(info.tied_to or info.node.id), values)
        readers.subtract(sources)
        values = {value: tensor for value, tensor in values.items() if readers[value] or info is infos[-1] or not value}
    yield values[infos[-1].node.id, 0]


def _sources(model: Model, info: VNodeInfo) -> list[Value | None]:
    edges = model.definition.edges
    return [None if at is None else (edges[at].source, edges[at].source_slot) for at in info.in_edges]


@torch.no_grad()
def in_torch(model: Model, info: VNodeInfo, parameters: Mapping[str, Array], values: Values) -> Values:
    """A :data:`Compute` with the arithmetic that trains the model."""
    weights = {name: LazyWeight(as_tensor(array)) for name, array in parameters.items()}
    inputs = tuple(values[source][None] for source in _sources(model, info))
    kind, call = CATALOGUE[info.node.type], Call(vnode=info.node.id, settings=info.settings)
    return {(info.node.id, slot): output[0] for slot, output in enumerate(kind.kernel(LIBRARY, inputs, weights, call))}


def on_kernels(
    backend: Backend, model: Model, info: VNodeInfo, parameters: Mapping[str, Array], values: Values
) -> Values:
    """A :data:`Compute` in the default weight format. The VNode is a pipeline stage, which gives the bits of the whole model."""
    holder = info.tied_to or info.node.id
    weights = {f"{holder}.{name}": Typed("", array.shape, array) for name, array in parameters.items()}
    rows = [(0, position, token) for position, token in enumerate(values[None].tolist())]
    decoder = Decoder(model, weights, vnodes=[info.node.id], backend=backend, slots=1, kv_tokens=2 * len(rows) + 128)
    outputs = decoder.step(rows, entering=[values[value].numpy() for value in decoder.entering])
    return dict(zip(decoder.leaving or [(info.node.id, 0)], map(torch.from_numpy, outputs), strict=True))
