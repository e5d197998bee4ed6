"""The :class:`~dcnr.compute.training.arithmetic.Arithmetic` of torch, whose bits depend on the machine's numeric class."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Any

import torch
from torch import Tensor

from dcnr.compute.training import optimizers, random_tensors
from dcnr.compute.training.backend import DTYPES
from dcnr.compute.training.backend import sum_of_squares as sum_of_squares
from dcnr.compute.training.tensors import Array, view
from dcnr.compute.training.update_rules import UpdateRule
from dcnr.ids import VNodeId
from dcnr.model.node_type import ParameterSpec
from dcnr.model.recipe.recipe import Optimizer


def empty(shape: tuple[int, ...], dtype: str) -> Tensor:
    return torch.empty(shape, dtype=getattr(torch, dtype))


def from_bytes(data: memoryview, stored: str, shape: tuple[int, ...], dtype: str) -> Tensor:
    tensor = empty(shape, stored)
    view(tensor)[:] = data
    return cast(tensor, dtype)


def cast(tensor: Tensor, dtype: str) -> Tensor:
    return tensor.to(DTYPES[dtype])


def initial(spec: ParameterSpec, seed: int, vnode: VNodeId) -> Tensor:
    return random_tensors.initial(spec, seed=seed, vnode=vnode, dtype=DTYPES[spec.dtype])


def is_finite(tensor: Tensor | Array) -> bool:
    # A sum is finite only if every term is; it needs one pass and no memory.
    return math.isfinite(torch.as_tensor(tensor).sum().item())


def row_squares(values: Array) -> Array:
    squares: Array = torch.linalg.vector_norm(torch.from_numpy(values), dim=1, dtype=torch.float64).square_().numpy()
    return squares


def integer_row_squares(numbers: Array) -> Array:
    return torch.from_numpy(numbers).square_().sum(1).numpy()


def optimizer(
    slots: Mapping[UpdateRule, dict[str, Tensor]], chosen: Optimizer
) -> Callable[[Mapping[str, Tensor], Mapping[str, Tensor], float], None]:
    # The tensors that torch's optimizers know. They are empty between updates, but have the parameters' number of axes, which Muon checks.
    updated = {rule.spec.name: empty((0,) * len(rule.spec.shape), rule.spec.wide_dtype) for rule in slots}
    each_kind = []
    for algorithm in dict.fromkeys(rule.algorithm for rule in slots):
        rules = [rule for rule in slots if rule.algorithm == algorithm]
        groups = [
            {
                "params": [updated[rule.spec.name]],
                "lr": 0.0,
                "weight_decay": rule.weight_decay,
                "lr_scale": rule.lr_scale,
            }
            for rule in rules
        ]
        each_kind.append(_optimizer(rules[0], groups, chosen))
        # torch itself would start with zeros. Creating them beforehand gives version 0 the same tensors as all others.
        each_kind[-1].state.update({updated[rule.spec.name]: slots[rule] for rule in rules})

    def step(parameters: Mapping[str, Tensor], gradients: Mapping[str, Tensor], learning_rate: float) -> None:
        for name, gradient in gradients.items():
            updated[name].data, updated[name].grad = parameters[name], gradient
        for each in each_kind:
            for group in each.param_groups:
                group["lr"] = learning_rate * group["lr_scale"]
            optimizers.step(each)
        for tensor in updated.values():
            tensor.grad, tensor.data = None, tensor.new_empty((0,) * tensor.dim())

    return step


def _optimizer(rule: UpdateRule, groups: list[dict[str, Any]], chosen: Optimizer) -> torch.optim.Optimizer:
    which: dict[str, Any] = {"fused": chosen.implementation == "fused", "foreach": chosen.implementation == "foreach"}
    match rule.algorithm:
        case "adam":
            return torch.optim.Adam(groups, betas=chosen.betas, eps=chosen.eps, **which)
        case "adamw":
            return torch.optim.AdamW(groups, betas=chosen.betas, eps=chosen.eps, **which)
        case "sgd":
            return torch.optim.SGD(groups, momentum=rule.momentum, **which)
        case "muon":
            kind = optimizers.WideMuon if chosen.muon_dtype == "float32" else torch.optim.Muon
            return kind(groups, momentum=rule.momentum, adjust_lr_fn="match_rms_adamw")
        case other:
            raise AssertionError(other)
