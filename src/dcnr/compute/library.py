"""The functions that node types compute with: torch, plus RoPE, seeded dropout and a fused output head with cross entropy.

No function changes its arguments. Only the RoPE angles are cached between calls.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Mapping
from typing import Any, Final

import torch
from torch import Tensor
from torch.nn import functional

from dcnr.compute.training.backend import DTYPES
from dcnr.compute.training.fanout import fan_out
from dcnr.compute.training.random_tensors import dropout_mask, fixed_pattern
from dcnr.model.node_type import (
    HEAD_CHUNK,
    LLAMA3_ROTATIONS,
    YARN_ROTATIONS,
    Call,
    Library,
    Settings,
    Weights,
    compute_dtype,
)

Linear = Callable[[Tensor, Tensor, Tensor | None], Tensor]
"""A differentiable implementation of a linear layer, from its input, weight and bias."""


class TorchLibrary:
    """The torch implementation of the functions that node types call (:class:`dcnr.model.node_type.Library`)."""

    torch: Any = torch

    def __init__(self, functional: Any = functional, linears: Mapping[str, Linear] | None = None) -> None:
        """``functional`` is :mod:`torch.nn.functional`, or a substitute that defers weight gradients. ``linears``: by the name of a matrix
        of one VNode, the implementation that :meth:`linear` uses for it instead of that of ``functional``."""
        self.functional, self._linears = functional, linears or {}

    def dtype(self, settings: Settings) -> torch.dtype:
        return DTYPES[compute_dtype(settings)]

    def linear(self, x: Tensor, weights: Weights, matrix: str, bias: str = "") -> Tensor:
        return self._linears.get(matrix, self.functional.linear)(x, weights[matrix], weights.get(bias))

    def fan_out(self, tensor: Tensor, count: int) -> tuple[Tensor, ...]:
        return fan_out(tensor, (False,) * count)

    def recomputed(self, function: Callable[..., tuple[Tensor, ...]], *tensors: Tensor) -> tuple[Tensor, ...]:
        results: tuple[Tensor, ...] = _Recomputed.apply(function, *tensors)
        return results

    def rotate(
        self,
        tensor: Tensor,
        theta: float,
        scaling: float,
        rope_type: str = "linear",
        original_len: int = 0,
        pairs: int | None = None,
    ) -> Tensor:
        cos, sin = angles(
            tensor.shape[1], tensor.shape[3], theta, scaling, rope_type, original_len, tensor.dtype, pairs
        )
        turned: Tensor = _Rotate.apply(tensor, cos.to(tensor.device), sin.to(tensor.device))
        return turned

    def dropout_mask(self, call: Call, tensor: Tensor, rate: float) -> Tensor:
        return dropout_mask(
            seed=call.seed,
            vnode=call.vnode,
            step=call.step,
            first_row=call.first_row,
            shape=tuple(tensor.shape),
            rate=rate,
            dtype=tensor.dtype,
        ).to(tensor.device)

    def fixed_pattern(self, seed: int, length: int, rate: float) -> Tensor:
        return fixed_pattern(seed=seed, length=length, rate=rate)

    def ranks(self, scores: Tensor, target: Tensor, ignored: int) -> Tensor:
        return _ranks(scores, target, ignored)

    def head_cross_entropy(
        self,
        x: Tensor,
        weight: Tensor,
        target: Tensor,
        *,
        ignored: int,
        smoothing: float,
        z: float,
        ranks: Tensor | None = None,
        gradient: Tensor | None = None,
        softcap: float = 0.0,
    ) -> Tensor:
        total: Tensor = _HeadCrossEntropy.apply(x, weight, target, ignored, smoothing, z, ranks, gradient, softcap)
        return total


LIBRARY: Final[Library] = TorchLibrary()


class _Recomputed(torch.autograd.Function):
    """Activation checkpointing of a pure function. ``torch.utils.checkpoint`` would load torch's compiler."""

    @staticmethod
    def forward(ctx: Any, function: Callable[..., tuple[Tensor, ...]], *tensors: Tensor) -> tuple[Tensor, ...]:
        ctx.function = function
        ctx.save_for_backward(*tensors)
        return function(*tensors)

    @staticmethod
    def backward(ctx: Any, *grads: Tensor) -> tuple[Tensor | None, ...]:
        leaves = [tensor.detach().requires_grad_() for tensor in ctx.saved_tensors]
        with torch.enable_grad():
            return None, *torch.autograd.grad(ctx.function(*leaves), leaves, grads)


_RANKED_AT_ONCE: Final = 1 << 18
"""Number of logits that are compared at a time for top-k accuracy, so that this needs 1 MiB whatever the size of the batch."""


def _ranks(scores: Tensor, target: Tensor, ignored: int) -> Tensor:
    """Returns the rank of each target among its scores, from 0, for top-k accuracy. Ignored targets get the number of classes."""
    count, classes = scores.shape
    ranks = torch.empty(count, dtype=torch.int64)
    order = torch.arange(classes)
    size = max(1, _RANKED_AT_ONCE // classes)
    for first in range(0, count, size):
        rows = slice(first, first + size)
        valid = target[rows] != ignored
        # An ignored target may not be a valid class.
        own = torch.where(valid, target[rows], 0).unsqueeze(1)
        part = scores[rows]
        score = part.gather(1, own)
        # Torch compares float32 into float32, and adds it up, ten times as fast as booleans. It is exact up to 2**24.
        counted = torch.empty(part.shape, dtype=torch.float32)
        before = torch.gt(part, score, out=counted).sum(dim=1).long()
        tied = torch.eq(part, score, out=counted).sum(dim=1).gt(1).nonzero().squeeze(1)
        before[tied] += ((part[tied] == score[tied]) & (order < own[tied])).sum(dim=1)
        ranks[rows] = torch.where(valid, before, classes)
    return ranks


# --- rotary position embeddings (RoPE) ---------------------------------------------------------------------


@functools.lru_cache(maxsize=32)
def angles(
    length: int,
    size: int,
    theta: float,
    scaling: float,
    rope_type: str,
    original_len: int,
    dtype: torch.dtype,
    pairs: int | None = None,
) -> tuple[Tensor, Tensor]:
    """Returns RoPE's cos and sin tables [T, 1, size / 2], computed in float64 and rounded once."""
    powers = torch.arange(0, size, 2, dtype=torch.float64) / size
    positions = torch.arange(length, dtype=torch.float64)
    frequencies = theta**-powers
    if rope_type == "linear":
        positions = positions / scaling
    else:
        fast = _fast(frequencies, size, theta, rope_type, original_len)
        frequencies = frequencies * (fast + (1.0 - fast) / scaling)
    if pairs is not None:
        frequencies[pairs:] = 0.0
    phases = torch.outer(positions, frequencies).unsqueeze(1)
    return phases.cos().to(dtype), phases.sin().to(dtype)


def _fast(frequencies: Tensor, size: int, theta: float, rope_type: str, original_len: int) -> Tensor:
    """Returns the ramp of Llama 3 or YaRN scaling: 1 for high frequencies, 0 for low ones, and interpolated in between."""
    if rope_type == "llama3":
        least, most = LLAMA3_ROTATIONS
        rotations = frequencies * (original_len / (2.0 * math.pi))
        return ((rotations - least) / (most - least)).clamp(0.0, 1.0)
    # Yarn goes by the index of the rotation. Limits and rounding are those of transformers, also where they are odd.
    last, first = (
        size * math.log(original_len / (rotations * 2.0 * math.pi)) / (2.0 * math.log(theta))
        for rotations in YARN_ROTATIONS
    )
    begin, end = max(math.floor(first), 0), min(math.ceil(last), size - 1)
    width = end - begin or 0.001
    return 1.0 - ((torch.arange(size // 2, dtype=torch.float64) - begin) / width).clamp(0.0, 1.0)


class _Rotate(torch.autograd.Function):
    """Applies RoPE to [batch, T, heads, size]: element i is rotated with element i + size / 2."""

    @staticmethod
    def forward(ctx: Any, tensor: Tensor, cos: Tensor, sin: Tensor) -> Tensor:
        ctx.save_for_backward(cos, sin)
        return _rotated(tensor, cos, sin, 1.0)

    @staticmethod
    def backward(ctx: Any, *grads: Tensor) -> tuple[Tensor, None, None]:
        cos, sin = ctx.saved_tensors
        return _rotated(grads[0], cos, sin, -1.0), None, None


def _rotated(tensor: Tensor, cos: Tensor, sin: Tensor, direction: float) -> Tensor:
    turned = tensor.new_empty(tensor.shape)
    half = tensor.shape[-1] // 2
    first, second = tensor[..., :half], tensor[..., half:]
    torch.mul(first, cos, out=turned[..., :half]).addcmul_(second, sin, value=-direction)
    torch.mul(second, cos, out=turned[..., half:]).addcmul_(first, sin, value=direction)
    return turned


# --- fused output head and cross entropy -------------------------------------------------------------------


def _logits(x: Tensor, weight: Tensor, softcap: float) -> Tensor:
    logits = functional.linear(x, weight)
    return logits.div_(softcap).tanh_().mul_(softcap) if softcap else logits


class _HeadCrossEntropy(torch.autograd.Function):
    """Cross entropy of ``x @ weight.T``, computed for a chunk of positions at a time: for a large vocabulary, all logits do not
    fit into memory.

    If the gradient of the sum is known beforehand, each chunk's logits also give the gradients at once. Otherwise backward
    computes the logits a second time from the log-sums, with the same bits, which costs a third more time.
    """

    @staticmethod
    def forward(
        ctx: Any,
        x: Tensor,
        weight: Tensor,
        target: Tensor,
        ignored: int,
        smoothing: float,
        z: float,
        ranks: Tensor | None,
        gradient: Tensor | None,
        softcap: float,
    ) -> Tensor:
        chunk = max(1, HEAD_CHUNK // weight.shape[0])
        counts = target != ignored
        # An ignored target may not be a valid class. Replace it by the first class; its loss does not count.
        classes = torch.where(counts, target, 0).unsqueeze(1)
        sums = x.new_empty(x.shape[0])
        total = x.new_zeros(())
        needs_x, needs_weight, *_ = ctx.needs_input_grad
        ctx.gradients = None
        if gradient is not None and (needs_x or needs_weight):
            ctx.gradients = _HeadGradients(
                x, weight, classes, counts, smoothing, z, chunk, softcap, gradient, needs_weight
            )
        for first in range(0, x.shape[0], chunk):
            rows = slice(first, first + chunk)
            logits = _logits(x[rows], weight, softcap)
            if ranks is not None:
                ranks[rows] = _ranks(logits, target[rows], ignored)
            lse = torch.logsumexp(logits, dim=-1, out=sums[rows])
            losses = lse - (1.0 - smoothing) * logits.gather(1, classes[rows]).squeeze(1)
            if smoothing:
                losses -= smoothing * logits.mean(dim=-1)
            if z:
                losses += z * lse.square()
            total += losses.mul_(counts[rows]).sum()
            if ctx.gradients is not None:
                ctx.gradients.add(rows, logits, lse)
        ctx.save_for_backward(x, weight, classes, counts, sums)
        ctx.settings = smoothing, z, chunk, softcap
        return total

    @staticmethod
    def backward(ctx: Any, *grads: Tensor) -> tuple[Tensor | None, ...]:
        x, weight, classes, counts, sums = ctx.saved_tensors
        smoothing, z, chunk, softcap = ctx.settings
        # Without another reference, autograd takes the gradients over instead of copying them.
        saved, ctx.gradients = ctx.gradients, None
        if saved is None or not torch.equal(saved.gradient, grads[0]):
            saved = _HeadGradients(
                x, weight, classes, counts, smoothing, z, chunk, softcap, grads[0], ctx.needs_input_grad[1]
            )
            for first in range(0, x.shape[0], chunk):
                rows = slice(first, first + chunk)
                saved.add(rows, _logits(x[rows], weight, softcap), sums[rows])
        return saved.x, saved.weight, *[None] * 7


class _HeadGradients:
    """Gradients of the cross entropy of ``x @ weight.T``, to which each chunk of positions adds its part, in their order."""

    def __init__(
        self,
        x: Tensor,
        weight: Tensor,
        classes: Tensor,
        counts: Tensor,
        smoothing: float,
        z: float,
        chunk: int,
        softcap: float,
        gradient: Tensor,
        needs_weight: bool,
    ) -> None:
        """``gradient`` is the upstream gradient of the loss summed over all positions."""
        self.gradient = gradient
        self.x = torch.empty_like(x)
        self.weight = torch.zeros_like(weight) if needs_weight else None
        self._given = x, weight, classes, smoothing, z, softcap
        self._factors = (gradient * counts).unsqueeze(1)
        self._picked = x.new_full((chunk, 1), smoothing - 1.0)

    def add(self, rows: slice, logits: Tensor, lse: Tensor) -> None:
        """Adds the gradients of the positions ``rows``. Overwrites their ``logits``; ``lse`` is their log-sum-exp."""
        x, weight, classes, smoothing, z, softcap = self._given
        of_cap = (logits / softcap).square_().neg_().add_(1.0) if softcap else None
        lse = lse.unsqueeze(1)
        slope = logits.sub_(lse).exp_()
        if z:
            slope *= 1.0 + 2.0 * z * lse
        slope.scatter_add_(1, classes[rows], self._picked[: slope.shape[0]])
        if smoothing:
            slope -= smoothing / weight.shape[0]
        slope *= self._factors[rows]
        if of_cap is not None:
            slope *= of_cap
        torch.mm(slope, weight, out=self.x[rows])
        if self.weight is not None:
            self.weight.addmm_(slope.t(), x[rows])
