"""Test kernels that stand in for the versions of torch, numpy and the C library in the portable numeric class.

They cover what the optimizers, quantization and the node types without a ``probe`` call, forward and backward. Sizes are odd, and inputs
strided, because torch computes such elements with scalar code that calls the C library. They are frozen: one more would change the class of
every model. A new node type declares its own (:mod:`dcnr.compute.training.node_probes`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from dcnr.compute.library import angles
from dcnr.compute.training import optimizers
from dcnr.compute.training.backend import NAMES
from dcnr.compute.training.random_tensors import normal
from dcnr.ids import VNodeId

_ROWS, _COLUMNS = 130, 67
_HEADS, _LENGTH = 6, 37


def library_results() -> Iterator[tuple[str, Tensor]]:
    """Yields the name and the result of each test."""
    for dtype in (torch.float32, torch.float64, torch.bfloat16):
        for name, (function, *shapes) in _FUNCTIONS.items():
            inputs = [_fixed(f"input {index}", shape, dtype).requires_grad_() for index, shape in enumerate(shapes)]
            output = function(*inputs)
            gradients = torch.autograd.grad(output, inputs, _fixed("gradient", tuple(output.shape), dtype))
            yield f"{name} with gradients {NAMES[dtype]}", torch.cat([each.flatten() for each in (output, *gradients)])
    for dtype in (torch.float32, torch.float64):
        for name, make in _OPTIMIZERS.items():
            yield f"{name} {NAMES[dtype]}", _optimized(make, dtype)
    yield "rope angles", torch.cat(angles(300, 46, 1e4, 1.0, "linear", 0, torch.float64))
    rows = _fixed("rows", (_ROWS, _COLUMNS), torch.float32)
    yield "row norms", torch.linalg.vector_norm(rows, dim=1, dtype=torch.float64)
    # Learning rate schedules and bias corrections.
    scalars = [(math.cos(math.pi * step / 4099), 0.999**step, math.log(step)) for step in range(1, 4099)]
    yield "python math", torch.tensor(scalars, dtype=torch.float64)


def probe_input(name: str, shape: tuple[int, ...], dtype: torch.dtype, std: float = 1.0) -> Tensor:
    """Returns normal values for a test kernel of the numeric class, which depend only on the arguments."""
    return normal(seed=0, vnode=VNodeId("numeric class"), parameter=name, shape=shape, std=std, dtype=dtype)


_fixed = partial(probe_input, std=1.5)


def _also_strided(function: Callable[[Tensor], Tensor]) -> Callable[[Tensor], Tensor]:
    return lambda x: torch.cat([function(x), function(x[:, ::2])], dim=1)


def _attention(q: Tensor, k: Tensor, v: Tensor, *, window: int = 0) -> Tensor:
    distance = torch.arange(_LENGTH).unsqueeze(1) - torch.arange(_LENGTH)
    mask = (distance >= 0) & (distance < window) if window else None
    return functional.scaled_dot_product_attention(q, k, v, attn_mask=mask, is_causal=not window, enable_gqa=True)


def _classes() -> Tensor:
    return torch.arange(_ROWS) * 7 % _COLUMNS


_MATRIX, _VECTOR, _IMAGES = (_ROWS, _COLUMNS), (_COLUMNS,), (2, 6, 11, 13)
_QKV = (2, _HEADS, _LENGTH, 14), (2, 2, _LENGTH, 14), (2, 2, _LENGTH, 14)
_ELEMENTWISE: dict[str, Callable[[Tensor], Tensor]] = {
    "gelu": functional.gelu,
    "gelu with tanh": partial(functional.gelu, approximate="tanh"),
    "silu": functional.silu,
    "sigmoid": torch.sigmoid,
    "tanh": torch.tanh,
    "addcmul": lambda x: torch.addcmul(x, x, x, value=-0.3),
}
_FUNCTIONS: dict[str, tuple[Callable[..., Tensor], *tuple[tuple[int, ...], ...]]] = {
    **{name: (_also_strided(function), _MATRIX) for name, function in _ELEMENTWISE.items()},
    "softmax": (lambda x: x.softmax(0) + x.softmax(1), _MATRIX),
    "reductions": (lambda x: x.logsumexp(1) + x.mean(1) + x.sum(0).sum(), _MATRIX),
    "layer_norm": (lambda x, gain, shift: functional.layer_norm(x, _VECTOR, gain, shift), _MATRIX, _VECTOR, _VECTOR),
    "rms_norm": (lambda x, gain: functional.rms_norm(x, _VECTOR, gain, 1e-6), _MATRIX, _VECTOR),
    "group_norm": (lambda x, gain, shift: functional.group_norm(x, 2, gain, shift), _IMAGES, (6,), (6,)),
    "embedding": (lambda weight: functional.embedding(_classes(), weight), (_COLUMNS, 19)),
    "long linear": (functional.linear, (19, 1031), (35, 1031), (35,)),
    "convolution": (partial(functional.conv2d, padding=1), _IMAGES, (5, 6, 3, 3), (5,)),
    "pooling": (lambda x: functional.avg_pool2d(x, 3, 2) + functional.max_pool2d(x, 3, 2), _IMAGES),
    "grouped-query attention": (_attention, *_QKV),
    "sliding-window attention": (partial(_attention, window=5), *_QKV),
    "cross_entropy": (lambda x: functional.cross_entropy(x, _classes(), reduction="sum", label_smoothing=0.1), _MATRIX),
    "mse": (partial(functional.mse_loss, reduction="sum"), _MATRIX, _MATRIX),
}
"""Each tested function, and the shapes of its inputs."""

_IMPLEMENTATIONS: dict[str, dict[str, bool]] = {
    "fused": {"fused": True},
    "foreach": {"foreach": True},
    "for-loop": {"foreach": False},
}
_ALGORITHMS: dict[str, Callable[..., Any]] = {
    "adamw": torch.optim.AdamW,
    "adam": torch.optim.Adam,
    "sgd": partial(torch.optim.SGD, momentum=0.9),
}
_OPTIMIZERS: dict[str, Callable[..., Any]] = {
    **{
        f"{algorithm} {implementation}": partial(make, **options)
        for algorithm, make in _ALGORITHMS.items()
        for implementation, options in _IMPLEMENTATIONS.items()
    },
    "muon": optimizers.WideMuon,
}


def _optimized(make: Callable[..., Any], dtype: torch.dtype) -> Tensor:
    parameter = _fixed("parameter", _MATRIX, dtype)
    optimizer = make([parameter], lr=1e-2, weight_decay=0.1)
    if isinstance(optimizer, optimizers.WideMuon):
        optimizer.state[parameter]["momentum_buffer"] = torch.zeros_like(parameter)
    for step in range(2):
        parameter.grad = _fixed(f"gradient {step}", _MATRIX, dtype)
        optimizers.step(optimizer)
    return parameter
