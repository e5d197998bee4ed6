"""The layers of ``causal_conv`` and ``gated_delta`` where no kernel can be used. As in :mod:`dcnr.inference.torch_layers`, every token is
computed by itself."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import torch
from torch import Tensor

from dcnr.compute.library import LIBRARY
from dcnr.inference.compiler import Compiler
from dcnr.kernels.binding import NDArray
from dcnr.model.catalogue.recurrent import DeltaSizes, convolve, delta_chunk
from dcnr.model.node_type import Settings, Weights


def causal_conv(
    compiler: Compiler, settings: Settings, state: NDArray, weight: NDArray, inputs: Sequence[NDArray], y: NDArray
) -> None:
    (dim, size), taps = weight.shape, torch.tensor(weight)

    def step(recent: Tensor, x: Tensor) -> Sequence[Tensor]:
        recent = torch.cat([recent[:, 1:], x], 1)
        return convolve(LIBRARY, settings, recent, taps)[:, -1:], recent

    _token_by_token(compiler, step, state.reshape(len(state), size, -1)[..., :dim], inputs, y)


def gated_delta(
    compiler: Compiler, sizes: DeltaSizes, state: NDArray, weights: Weights, inputs: Sequence[NDArray], y: NDArray
) -> None:
    step = partial(delta_chunk, LIBRARY, sizes, **{name: torch.tensor(array) for name, array in weights.items()})
    matrices = state.reshape(len(state), sizes.value_heads, sizes.key_dim, -1)[..., : sizes.value_dim]
    _token_by_token(compiler, step, matrices, inputs, y)


def _token_by_token(
    compiler: Compiler, step: Callable[..., Sequence[Tensor]], state: NDArray, inputs: Sequence[NDArray], y: NDArray
) -> None:
    """Appends a recurrence, whose ``step`` takes a sequence's state and a token's inputs, and returns the output and the next state."""

    @torch.inference_mode()
    def run(count: int) -> None:
        for row, slot in enumerate(compiler.locations[:count, 0]):
            output, after = step(torch.tensor(state[None, slot]), *(torch.tensor(x[None, None, row]) for x in inputs))
            y[row], state[slot] = output[0, 0].numpy(), after[0].numpy()

    compiler.operations.append(run)
