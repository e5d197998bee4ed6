"""Runs a node type forward and backward on a sample node: for a GPU's self-test, and for the type's probe in the portable numeric class.

The probes that name the portable class (:mod:`dcnr.compute.training.library_probes`) are frozen. A later type brings its own, which only models with
that type depend on.
"""

from __future__ import annotations

import hashlib
import itertools
import math
from collections.abc import Callable
from functools import cache

import torch
from torch import Tensor

from dcnr.compute.library import LIBRARY
from dcnr.compute.training import portable
from dcnr.compute.training.backend import DTYPES, view
from dcnr.compute.training.random_tensors import normal
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model.node_type import DTYPE_OF, PRECISIONS, Call, Example, NodeType, TensorSpec, compute_dtype
from dcnr.model.types import CATALOGUE, cost_target, normalise_config

Draw = Callable[[tuple[int, ...], int], Tensor]
"""Returns test values of a shape: integers below its second argument, or floats if that is 0."""
_ROWS = 2


def run_example(kind: NodeType, example: Example, precision: str, drawn: Draw) -> dict[str, Tensor]:
    """Returns the outputs and gradients of a sample node by name; nothing unless it computes in ``precision``."""
    settings, dtype = normalise_config(kind, example.config, precision).settings, DTYPE_OF[precision]
    if compute_dtype(settings) != dtype:
        return {}
    inputs = [drawn((_ROWS, *shape), example.indexes) for shape in example.inputs]
    inputs = [each.softmax(-1) for each in inputs] if example.positive else inputs
    weights = {spec.name: drawn(spec.shape, 0) / 2 for spec in kind.parameters(settings)}
    leaves = {f"the gradient of input {slot}": each for slot, each in enumerate(inputs) if not example.indexes}
    leaves |= {f"the gradient of {name}": each for name, each in weights.items()}
    for leaf in leaves.values():
        leaf.requires_grad_()
    target = None
    if kind.is_cost:
        spec = cost_target(kind.name, settings, TensorSpec(shape=example.inputs[0], dtype=dtype))
        # The first two classes exist in every loss.
        target = drawn((_ROWS, *spec.shape), 2 if spec.dtype == "int64" else 0)
    call = Call(
        vnode=VNodeId("test"), settings=settings, seed=1, step=1, first_row=0, training=True, target=target, valid=5
    )
    outputs = kind.kernel(LIBRARY, tuple(inputs), weights, call)
    seeds = [drawn(tuple(output.shape), 0) for output in outputs]
    gradients = torch.autograd.grad(outputs, list(leaves.values()), seeds, materialize_grads=True)
    return {f"output {slot}": each for slot, each in enumerate(outputs)} | dict(zip(leaves, gradients, strict=True))


def require_probe(kind: NodeType) -> None:
    """Raises :class:`ComputeError` if this process has the portable kernels, and its libraries compute other bits for the type's probe."""
    if kind.probe is None or not portable.revision():
        return
    found = probe_digest(kind.name)
    if found != kind.probe.digest:
        raise ComputeError(
            f"the portable probe of node type {kind.name!r} gave {found} with torch {torch.__version__}, expected "
            f"{kind.probe.digest}: install the versions of torch and numpy that the other PNodes have"
        )


@cache
def probe_digest(type_name: str) -> str:
    """Hashes the outputs and gradients of a node type's probe in all precisions, with this process's kernels."""
    kind, digest = CATALOGUE[type_name], hashlib.sha256()
    assert kind.probe is not None
    for precision in PRECISIONS:
        with torch.enable_grad():
            results = run_example(kind, kind.probe.example, precision, _fixed_values(precision))
        for tensor in results.values():
            digest.update(view(tensor.detach().contiguous()))
    return digest.hexdigest()[:12]


def _fixed_values(precision: str) -> Draw:
    """Returns a source of test values that are the same on all machines."""
    numbers, dtype = itertools.count(), DTYPES[DTYPE_OF[precision]]

    def drawn(shape: tuple[int, ...], classes: int) -> Tensor:
        if classes:
            return torch.arange(math.prod(shape)).view(shape) * 7 % classes
        return normal(seed=next(numbers), vnode=VNodeId("probe"), parameter="", shape=shape, std=1.5, dtype=dtype)

    return drawn
