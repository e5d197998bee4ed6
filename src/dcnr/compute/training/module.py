"""A model as a plain ``torch.nn.Module``, for debugging and export. Its results equal the session's only up to rounding."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from torch import Tensor, nn
from torch.nn import functional

from dcnr.compute.library import LIBRARY
from dcnr.compute.training.backend import DTYPES
from dcnr.compute.training.random_tensors import initial
from dcnr.errors import UsageError
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.model.node_type import Call, compute_dtype, number
from dcnr.model.types import CATALOGUE


def to_torch(definition: Definition, seed: int = 0, order: Sequence[str] = ()) -> NetworkModule:
    """Builds a ``torch.nn.Module`` from a model, with the initial weights of a session with this seed.

    ``order``: the input names that positional arguments stand for; empty = as in the definition. Raises
    :class:`~dcnr.errors.InvalidNetwork`. May run with any number of threads.
    """
    return NetworkModule(definition, seed, order)


class NetworkModule(nn.Module):
    """A DCNR model as a torch module. ``state_dict`` has a session's keys, ``<node id>.<name>``, with a tied weight once at its holder.

    ``forward`` takes tensors [batch, ...], in the order of the model's inputs or by name, and returns the outputs by name, or the tensor
    itself if there is only one. A model without outputs returns the inputs of its losses, under the losses' names.
    """

    def __init__(self, definition: Definition, seed: int = 0, order: Sequence[str] = ()) -> None:
        super().__init__()
        self._model = analyse(definition)
        # A tensor that enters at several nodes has several entries with one name.
        names = {entry.name: None for entry in self._model.definition.inputs}
        self._inputs = tuple(name for name in order or names if name in names)
        for vnode, info in self._model.vnodes.items():
            for spec in info.parameters:
                value = initial(spec, seed=seed, vnode=vnode, dtype=DTYPES[spec.dtype])
                parameter = nn.Parameter(value, requires_grad=info.trainable)
                *path, name = f"{vnode}.{spec.name}".split(".")
                _descend(self, path)._parameters[name] = parameter

    def forward(self, /, *tensors: Tensor, **named: Tensor) -> Tensor | dict[str, Tensor]:
        """Runs the model. Raises :class:`~dcnr.errors.UsageError` unless each of its inputs is given once, as a tensor."""
        model, definition = self._model, self._model.definition
        inputs = self._by_name(tensors, named)
        fed = {(entry.node_id, entry.slot_id): inputs[entry.name] for entry in definition.inputs}
        made: dict[tuple[VNodeId, int], Tensor] = {}

        def feed(vnode: VNodeId, slot: int) -> Tensor:
            index = model.vnodes[vnode].in_edges[slot]
            if index is None:
                return fed[vnode, slot]
            edge = definition.edges[index]
            return made[edge.source, edge.source_slot]

        for vnode in model.order:
            info = model.vnodes[vnode]
            kind = CATALOGUE[info.node.type]
            if kind.is_cost:
                continue
            dtype = DTYPES[compute_dtype(info.settings)]
            fed_here = (feed(vnode, slot) for slot in range(len(info.inputs)))
            tensors = tuple(tensor.to(dtype) if tensor.is_floating_point() else tensor for tensor in fed_here)
            if info.node.type == "dropout":
                made[vnode, 0] = functional.dropout(tensors[0], number(info.settings, "rate"), self.training)
                continue
            weights = {spec.name: self._parameter(vnode, spec.name) for spec in info.parameters}
            if info.tied_to is not None:
                weights[kind.tensor] = self._parameter(info.tied_to, kind.tensor)
            if kind.casts_weights:
                weights = {name: weight.to(dtype) for name, weight in weights.items()}
            outputs = kind.kernel(LIBRARY, tensors, weights, Call(vnode=vnode, settings=info.settings))
            made.update({(vnode, slot): output for slot, output in enumerate(outputs)})
        if definition.outputs:
            results = {entry.name: made[entry.node_id, entry.slot_id] for entry in definition.outputs}
        else:
            results = {cost.name: feed(cost.node_id, 0) for cost in definition.costs}
        return next(iter(results.values())) if len(results) == 1 else results

    def _by_name(self, tensors: Sequence[Tensor], named: dict[str, Tensor]) -> dict[str, Tensor]:
        names = self._inputs
        if len(tensors) > len(names):
            raise UsageError(f"found {len(tensors)} tensors, expected {len(names)}: {', '.join(names)}")
        placed = dict(zip(names, tensors, strict=False))
        if twice := placed.keys() & named.keys():
            raise UsageError(f"input {min(twice)!r} is given twice, by its position and by its name")
        inputs = placed | named
        if inputs.keys() != set(names):
            raise UsageError(f"found inputs {sorted(inputs)}, expected {sorted(names)}")
        for name, tensor in inputs.items():
            if not isinstance(tensor, Tensor):
                raise UsageError(
                    f"input {name!r}: found {type(tensor).__name__}, expected a tensor: torch.as_tensor converts arrays"
                )
        return inputs

    def _parameter(self, vnode: VNodeId, name: str) -> Tensor:
        *path, last = f"{vnode}.{name}".split(".")
        parameter = _descend(self, path)._parameters[last]
        assert parameter is not None
        return parameter


def _descend(module: nn.Module, path: list[str]) -> nn.Module:
    """The submodule at a dotted path, which is created if it is missing.

    It is written into torch's own table, because a node may have the name of a method, such as ``train`` or ``add``.
    """
    for name in path:
        child: Any = module._modules.get(name)
        if child is None:
            child = module._modules[name] = nn.Module()
        module = child
    return module
