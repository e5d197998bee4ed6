"""Runs torch's optimizer step without importing torch's compilers, which would cost a PNode over a second and 70 MB at its start.

Only decorators need them, so the decorated functions are called directly. This affects the whole process: a program that compiles
optimizers itself only loses a hint to the compiler.
"""

from __future__ import annotations

import inspect
import math
from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

Optimizer.add_param_group = inspect.unwrap(Optimizer.add_param_group)  # type: ignore[method-assign]


def step(optimizer: Optimizer) -> None:
    """``optimizer.step()``, without hooks."""
    with torch.no_grad():
        inspect.unwrap(type(optimizer).step)(optimizer)


class WideMuon(torch.optim.Muon):
    """torch's Muon with ``adjust_lr_fn="match_rms_adamw"``, but orthogonalised in float32 instead of bfloat16.

    On a CPU without native bfloat16 torch's takes 25 times as long (192 x 768), most of a training step.
    """

    def step(self, closure: Any = None) -> None:  # type: ignore[override]
        """Runs one optimizer step. ``closure`` is not supported."""
        assert closure is None
        for group in self.param_groups:
            rate, momentum = group["lr"], group["momentum"]
            for parameter in group["params"]:
                if parameter.grad is None:
                    continue
                buffer = self.state[parameter]["momentum_buffer"]
                buffer.lerp_(parameter.grad, 1 - momentum)
                update = _orthogonalised(
                    parameter.grad.lerp(buffer, momentum), group["ns_coefficients"], group["ns_steps"]
                )
                parameter.mul_(1 - rate * group["weight_decay"])
                parameter.add_(update, alpha=-rate * 0.2 * math.sqrt(max(parameter.shape)))


def _orthogonalised(update: Tensor, coefficients: tuple[float, float, float], rounds: int) -> Tensor:
    """The Newton-Schulz iteration of Muon (Jordan et al., 2024) in float32: singular values between about 0.7 and 1.2."""
    a, b, c = coefficients
    tall = update.shape[0] > update.shape[1]
    result = (update.T if tall else update).float()
    result = result / result.norm().clamp(min=1e-7)
    for _ in range(rounds):
        gram = result @ result.T
        result = torch.addmm(result, torch.addmm(gram, gram, gram, beta=b, alpha=c), result, beta=a)
    return result.T if tall else result
