"""Removes padding from a microbatch of examples of unequal length, whose tokens and targets are filled up with ``IGNORED_TARGET``."""

from __future__ import annotations

import math

from torch import Tensor

from dcnr.model.recipe.dataset import IGNORED_TARGET


def trimmed(tokens: Tensor) -> Tensor:
    """Cuts tokens [rows, T] after the longest example. Shorter ones are filled up with token 0, which a causal model's losses never see."""
    used = (tokens != IGNORED_TARGET).any(dim=0).nonzero()
    kept = tokens[:, : int(used[-1]) + 1 if len(used) else 1]
    return kept.masked_fill(kept == IGNORED_TARGET, 0).contiguous()


def of_length(tensor: Tensor, like: Tensor) -> Tensor:
    """Returns a received tensor [rows, T, ..] if its sequence is as long as that of ``like``, and otherwise NaN of that length. A wrong
    length is then a wrong result of the sender, which audits find, instead of an error of the PNode that has received it."""
    if tensor.shape[1:2] == like.shape[1:2] or not tensor.is_floating_point():
        return tensor
    return tensor.new_full((len(tensor), *like.shape[1:2], *tensor.shape[2:]), math.nan)


def trained_positions(x: Tensor, target: Tensor) -> tuple[Tensor, Tensor]:
    """Returns a loss's input [rows, T, ..] and untrimmed targets at the positions that have a target, as one row: a fused output head
    then computes no logits for prompts."""
    target = target[:, : x.shape[1]]
    counts = target != IGNORED_TARGET
    return x[counts].unsqueeze(0), target[counts].unsqueeze(0)
