"""The random numbers of training: raw words of the counter-based generator Philox (Salmon et al., 2011).

A number only depends on its key (seed, VNode, parameter; or seed, VNode, step, row), not on earlier numbers, so placement,
microbatches and replays do not change it. Raw words are the same in all versions of numpy; numpy's distributions and torch's
generators are not.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable
from typing import Any

import numpy as np

from dcnr.ids import VNodeId


def _key(*name: str | int) -> int:
    return int.from_bytes(hashlib.blake2b(json.dumps(name).encode(), digest_size=16).digest(), "little")


def stream(*name: str | int) -> np.random.Philox:
    """Returns the generator whose words depend only on ``name``."""
    return np.random.Philox(key=_key(*name))


def uniform(*, seed: int, vnode: VNodeId, parameter: str, shape: tuple[int, ...], bound: float) -> np.ndarray[Any, Any]:
    """Returns float32 values between -``bound`` and ``bound``. Unlike normal ones, they need no math library, so all CPUs agree on them."""
    words = stream("weights", seed, vnode, parameter).random_raw(shape) >> np.uint64(40)
    values: np.ndarray[Any, Any] = ((words + 0.5) / 2**23 - 1.0) * bound
    return values.astype(np.float32)


def dropout_kept(*, seed: int, vnode: VNodeId, step: int, row: int, count: int, rate: float) -> np.ndarray[Any, Any]:
    """Returns which of the first ``count`` elements of the step's example ``row`` dropout keeps. Each example has its own stream of 32-bit
    words, and an element is kept if its word is at least ``rate`` * 2**32."""
    words = stream("dropout", seed, vnode, step, row).random_raw((count + 1) // 2)
    return words.view(np.uint32)[:count] >= np.uint32(int(rate * 2**32))


def rounding(*name: str | int) -> Callable[[int, int], np.ndarray[Any, Any]]:
    """Returns ``draw(part, count)``, which gives int16 noise for stochastic rounding that depends only on ``name`` and ``part``.

    Each microbatch needs a word for each parameter, so the words come from SFC64, which takes less than half the time of Philox.
    """
    key = _key("rounding", *name)

    def draw(part: int, count: int) -> np.ndarray[Any, Any]:
        return np.random.SFC64([key, part]).random_raw(-(-count // 4)).view(np.int16)[:count]

    return draw


def signs(name: str) -> Callable[[int], np.ndarray[Any, Any]]:
    """Returns ``draw(count)``, which gives the next values of a reproducible sequence of random signs, -1.0 or 1.0."""
    generator = stream("signs", name)

    def draw(count: int) -> np.ndarray[Any, Any]:
        bits = np.unpackbits(generator.random_raw(-(-count // 64)).view(np.uint8), count=count)
        return 1.0 - 2.0 * bits

    return draw
