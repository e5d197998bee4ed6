"""The sequence length of a language model: the most that its nodes allow, and the model with rows of another length than declared."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from dcnr.errors import InvalidNetwork
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition, InputSpec, Node
from dcnr.model.model import Model, VNodeInfo
from dcnr.model.node_type import TensorSpec


def positions(model: Model) -> int | None:
    """Returns the longest sequence that a model can read, which is the smallest ``seq_len`` of its nodes; ``None`` = none has one."""
    limits = (info.settings.get("seq_len") for info in model.vnodes.values() if not _ignores_positions(info))
    return min((limit for limit in limits if isinstance(limit, int)), default=None)


def _ignores_positions(info: VNodeInfo) -> bool:
    """Whether a node is an embedder without learned positions. Its ``seq_len`` only repeats the input's length, also in imported models."""
    return info.node.type == "embedder" and info.settings["position_encoding"] != "learned"


def declared_length(definition: Definition) -> int:
    """Returns the sequence length of a model's first input; 0 if it has no axis."""
    return next(iter(definition.inputs[0].shape), 0)


def with_context(model: Model, context: int) -> Model:
    """Returns the model, under the same id, with inputs of ``context`` tokens. Raises :class:`InvalidNetwork` if it cannot have them."""
    given = model.definition
    if not _are_tokens(given.inputs):
        raise InvalidNetwork([f"context: model {given.name!r} does not read sequences of tokens, so it has none"])
    if context > (most := positions(model) or context):
        raise InvalidNetwork([f"context: found {context}, expected at most {most}, the positions of {given.name!r}"])
    nodes = tuple(_for_rows(model.vnodes[node.id], context) for node in given.nodes)
    if nodes == given.nodes and all(entry.shape == (context,) for entry in given.inputs):
        return model
    inputs = tuple(replace(entry, shape=(context,)) for entry in given.inputs)
    nodes = tuple(replace(node, input_shapes=None, output_shapes=None) for node in nodes)
    changed = analyse(replace(given, inputs=inputs, nodes=nodes))
    return replace(changed, id=model.id, rewrites=model.rewrites, heads=model.heads)


def _for_rows(info: VNodeInfo, context: int) -> Node:
    """Returns a node with the settings for rows of ``context`` tokens."""
    node, window = info.node, info.settings.get("window")
    if _ignores_positions(info) and info.settings["seq_len"] is not None:
        return replace(node, config={**node.config, "seq_len": context})
    if node.type in ("attention", "shared_attention") and isinstance(window, int) and window >= context:
        return replace(node, config={**node.config, "window": None})  # It would only cost time and memory.
    return node


def trimming(model: Model) -> Model:
    """Returns the model with microbatches that end with their longest example. Raises :class:`InvalidNetwork` unless it predicts tokens."""
    if not _are_tokens((*model.definition.inputs, *model.cost_targets())):
        raise InvalidNetwork([f"trim_padding: model {model.definition.name!r} does not predict sequences of tokens"])
    return replace(model, trims_padding=True)


def _are_tokens(specs: Iterable[InputSpec | TensorSpec]) -> bool:
    return all(spec.dtype == "int64" and len(spec.shape) == 1 for spec in specs)
