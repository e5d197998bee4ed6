"""Hyperparameters that follow from the dataset and from other options, where the user has chosen none.

They never depend on the machines, so the same command gives the same weights on every network. LoRA's base precision is the exception
(:mod:`dcnr.client.base_precision`).
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dcnr.model.recipe.recipe import RecipeOptions

if TYPE_CHECKING:
    from dcnr.model.recipe.dataset import Manifest

_USUAL = RecipeOptions()
_LORA_BATCHES = ((16_000, 64), (4_000, 32), (1_000, 16), (0, 8))
"""LoRA's batch size from each number of training examples on."""
_LORA_EPOCHS = ((10_000, 1), (2_000, 2), (0, 3))
_STEPS_LEAST, _EPOCHS_MOST = 60, 10
"""Few examples get more epochs, until they give so many steps."""
_MICROBATCH_TOKENS = 192
"""Short examples share a microbatch up to this many tokens, because a matrix multiplication with few rows is slow."""
_EVEN_MICROBATCH_TOKENS, _EVEN = 576, 0.85
"""The same where grouping adds hardly any padding, because the mean length is at least this share of the longest."""
_INT8_MICROBATCH_TOKENS = 128
"""With an int8 base, short examples share a microbatch until it has this many tokens, from which the kernels are efficient."""
_INT8_RESERVED_TOKENS = 1024
"""Memory is reserved as if all examples of a microbatch were the longest one, so they share it only up to this many such tokens."""
_EVALUATIONS, _EVALUATED_EXAMPLES = 5, 64


@dataclass(frozen=True, slots=True, kw_only=True)
class DataSize:
    """The size of a session's dataset in examples, and their mean length in tokens (0 = they are not sequences of tokens)."""

    train: int
    validation: int
    mean_tokens: float
    chat: bool
    longest: int = 0
    """Length of the longest chat example; 0 = all examples have the same length."""

    @staticmethod
    def of(manifest: Manifest, context: int) -> DataSize:
        """``context``: the sequence length for text, and 0 for other datasets."""
        train, chat = manifest.rows("train", context), manifest.chat
        return DataSize(
            train=train,
            validation=manifest.rows("validation", context),
            mean_tokens=context if chat is None else chat.tokens / max(train, 1),
            chat=chat is not None,
            longest=manifest.chat_length,
        )


def batches(
    batch_size: int | None, microbatches: int | None, data: DataSize | None, *, lora: bool, int8_base: bool = False
) -> tuple[int, int]:
    """Returns the batch size and the number of microbatches, of which the one that was not given fits the other."""
    if batch_size is None:
        unit = microbatches if type(microbatches) is int and microbatches > 0 else 1
        batch_size = _by_examples(_LORA_BATCHES, data) if lora and data is not None else _USUAL.batch_size
        batch_size += -batch_size % unit
        if data is not None and (lora or data.chat):
            batch_size = min(batch_size, max(data.train // unit, 1) * unit)
    if microbatches is not None or type(batch_size) is not int or batch_size < 1:
        return batch_size, 1 if microbatches is None else microbatches  # The recipe refuses what is wrong.
    usual = _largest_divisor(batch_size, _USUAL.microbatches)
    if data is None or not data.mean_tokens or not (lora or data.chat):
        return batch_size, usual
    # A microbatch has one thread or, with an int8 base, one machine. So it has as few examples as are efficient.
    if int8_base:
        rows = math.ceil(_INT8_MICROBATCH_TOKENS / data.mean_tokens)
        rows = min(rows, _INT8_RESERVED_TOKENS // max(data.longest, 1))
    else:  # It is padded to its longest example.
        tokens = _EVEN_MICROBATCH_TOKENS if data.mean_tokens >= _EVEN * data.longest else _MICROBATCH_TOKENS
        rows = int(tokens / data.mean_tokens)
    return batch_size, batch_size // _largest_divisor(batch_size, min(rows, batch_size // _USUAL.microbatches))


def lora_epochs(data: DataSize, batch_size: int) -> int:
    """Returns the number of passes over the data for LoRA."""
    for_steps = math.ceil(_STEPS_LEAST * batch_size / max(data.train, 1))
    return max(_by_examples(_LORA_EPOCHS, data), min(for_steps, _EPOCHS_MOST))


def lora_learning_rate(steps: int) -> float:
    """Returns LoRA's peak learning rate: 0.001 up to 200 steps, and less for longer runs, down to 0.0003."""
    return round(min(max(1e-3 * math.sqrt(200 / steps), 3e-4), 1e-3), 5)


def lora_warmup(steps: int) -> int:
    """Returns LoRA's steps of warm-up: 5 % of all, but at most 100."""
    return min(math.ceil(steps / 20), 100)


def lora_eval_every(data: DataSize, steps: int, checkpoint_every: int) -> int:
    """Returns LoRA's steps between evaluations, a multiple of those between checkpoints; 0 without held-out examples."""
    every = checkpoint_every or steps
    return every * math.ceil(steps / _EVALUATIONS / every) if data.validation else 0


def lora_eval_batches(batch_size: int) -> int:
    return math.ceil(_EVALUATED_EXAMPLES / batch_size)


def _by_examples(table: tuple[tuple[int, int], ...], data: DataSize) -> int:
    return next(value for least, value in table if data.train >= least)


def _largest_divisor(number: int, most: int) -> int:
    return next((divisor for divisor in range(most, 1, -1) if number % divisor == 0), 1)
