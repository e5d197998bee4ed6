"""Decides which models support KV-cached decoding, instead of recomputing the whole sequence for each token, and sizes their cache."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Sequence
from itertools import groupby

from dcnr.ids import VNodeId
from dcnr.model.declarations import BASE_KERNELS, StateSpec
from dcnr.model.model import Model, VNodeInfo
from dcnr.model.types import CATALOGUE
from dcnr.model.weight_formats import DEFAULT_FORMAT, GGUF_FORMAT, WEIGHT_FORMATS


def why_no_kv_cache(model: Model) -> str:
    """Returns why a model, as written or rewritten for serving, cannot use a KV cache; '' = it can. It may still be unable to generate."""
    if not model.results:
        return "the model has no output"
    result = model.results[0]
    needed = model.upstream([result.node_id])
    entries = [entry for entry in model.definition.inputs if entry.node_id in needed]
    if len({entry.name for entry in entries}) != 1 or entries[0].dtype != "int64" or len(entries[0].shape) != 1:
        return "the model does not have exactly one input, a sequence of tokens"
    for vnode in model.order:
        if vnode in needed and (reason := why_mixes_positions(model.vnodes[vnode])):
            return f"VNode {vnode!r} {reason}"
    if len(model.vnodes[result.node_id].outputs[result.slot_id].shape) != 2:
        return f"output {result.name!r} is not [tokens, vocabulary]"
    return ""


def why_mixes_positions(info: VNodeInfo) -> str:
    """Returns how a VNode reads other positions than the kernels can; '' = it reads only its own and earlier ones."""
    kind = CATALOGUE[info.node.type]
    if state_of(info):
        return "" if info.settings.get("causal", True) else "attends to later positions"
    if kind.by_position(info.settings, info.inputs, info.outputs):
        return ""
    return f"of type {kind.name!r} mixes positions"


def kernel_families(info: VNodeInfo) -> tuple[str, ...]:
    """The families of native kernels that serve a VNode; none = it runs in torch."""
    kind = CATALOGUE[info.node.type]
    return () if kind.package else kind.kernel_families(info.settings, info.inputs)


def further_families(infos: Iterable[VNodeInfo]) -> list[str]:
    """The names of the kernel families that VNodes use besides the base family, sorted."""
    return sorted({name for info in infos for name in kernel_families(info)} - {BASE_KERNELS})


def matrices_of(info: VNodeInfo) -> tuple[tuple[str, ...], ...]:
    """The matrices of a VNode that are served in the weight format, each as the parameters whose rows it has."""
    declared = CATALOGUE[info.node.type].matrices if kernel_families(info) else ()
    return tuple(run for names in declared for run in runs_of_one_type(info, names))


def runs_of_one_type(info: VNodeInfo, names: Sequence[str]) -> list[tuple[str, ...]]:
    """Splits the parameters of a VNode's matrix where their GGUF tensor type changes, because a packed matrix has one type."""
    types = {spec.name: spec.tensor_type for spec in info.parameters}
    return [tuple(run) for _, run in groupby(names, types.get)]


def state_of(info: VNodeInfo) -> tuple[StateSpec, ...]:
    """The arrays that a served VNode keeps between decoding steps."""
    return CATALOGUE[info.node.type].state(info.settings) if kernel_families(info) else ()


def state_key(model: Model, info: VNodeInfo) -> tuple[VNodeId, int]:
    """Identifies a VNode's state. Within a pipeline stage, all that give or take the same keys and values share one KV cache."""
    key, edge = (info.node.id, 1), info.in_edges[1] if info.node.type == "shared_attention" else None
    while edge is not None:
        entry = model.definition.edges[edge]
        key, source = (entry.source, entry.source_slot), model.vnodes[entry.source]
        edge = source.in_edges[0] if source.node.type == "broadcast" else None
    return key


def precision_for(model: Model, asked: str = "") -> str:
    """Returns the format in which a model is served if a client asks for one ('' = the default). GGUF weights are never converted."""
    return GGUF_FORMAT.name if model.gguf else asked or DEFAULT_FORMAT.name


def serving_bytes(model: Model, precision: str, vnodes: Collection[VNodeId] | None = None) -> tuple[int, int]:
    """Returns the bytes of the weights of served ``vnodes`` (``None`` = all), and of their KV cache per token.

    ``model``: the model as rewritten for serving. ``precision``: the name of a weight format.
    """
    format = WEIGHT_FORMATS[precision]
    sizes: dict[tuple[VNodeId, tuple[str, ...], bool], int] = {}
    for vnode in _served(model, vnodes):
        info = model.vnodes[vnode]
        kind = CATALOGUE[info.node.type]
        specs = {spec.name: (vnode, spec) for spec in info.parameters}
        if info.tied_to is not None:  # Tied VNodes of one stage share their matrix.
            shared = model.vnodes[info.tied_to].parameters
            specs |= {spec.name: (info.tied_to, spec) for spec in shared if spec.name == kind.tensor}
        for names in matrices_of(info):
            if parts := [specs.pop(name) for name in names if name in specs]:
                rows, width = sum(spec.shape[0] for _, spec in parts), parts[0][1].shape[1]
                sizes[parts[0][0], names, True] = format.matrix_bytes(rows, width, parts[0][1].tensor_type)
        sizes[vnode, tuple(specs), False] = 4 * sum(spec.elements for _, spec in specs.values())
    return sum(sizes.values()), state_bytes(model, precision, "token", vnodes)


def state_bytes(model: Model, precision: str, per: str, vnodes: Collection[VNodeId] | None = None) -> int:
    """Returns the bytes that served ``vnodes`` (``None`` = all) keep between decoding steps ``per`` token or sequence."""
    infos = (model.vnodes[vnode] for vnode in _served(model, vnodes))
    states = {state_key(model, info): state for info in infos if (state := state_of(info))}
    specs = (spec for state in states.values() for spec in state if spec.per == per)
    activation_bytes = WEIGHT_FORMATS[precision].activation_bytes
    return sum(math.prod(spec.shape) * (activation_bytes if spec.quantized else 4) for spec in specs)


def _served(model: Model, vnodes: Collection[VNodeId] | None) -> Collection[VNodeId]:
    return model.upstream([model.results[0].node_id]) if vnodes is None else vnodes
