"""Prints this machine's kernel target and the digest of some products. It needs only numpy and llvmlite, so it runs under an emulator."""

import hashlib
import sys
from pathlib import Path

import numpy as np

from dcnr.compute.kernels.gguf_self_test import KernelCalls
from dcnr.compute.kernels.matrix import Typed
from dcnr.compute.kernels.packing import pack
from dcnr.compute.kernels.program import Program
from dcnr.compute.kernels.target import cache_in, find_target
from dcnr.model.tensor_types import TENSOR_TYPES

OUTPUTS, WIDTH, TOKENS = 40, 512, 9


def fixed_bytes(*shape):
    return np.frombuffer(hashlib.shake_128(b"ARM").digest(int(np.prod(shape))), np.uint8).reshape(shape).copy()


def matrix_of(name):
    if name == "int8":
        return pack([fixed_bytes(OUTPUTS, WIDTH).view(np.int8).astype(np.float32)], name)
    stored = fixed_bytes(OUTPUTS, TENSOR_TYPES[name].row_bytes(WIDTH))
    stored[:, 1::2] = stored[:, 1::2] & 0xBF | 0x30  # So the scales are finite.
    return pack([Typed(name, (OUTPUTS, WIDTH), stored)], "gguf")


def digest(names):
    """Covers every height of a tile, and the largest activations of both signs, whose high bytes are closest to an overflow."""
    target, found = find_target(), hashlib.sha256()
    x = fixed_bytes(TOKENS, 2 * WIDTH).view("<i2").astype(np.float32)
    x[1:3] = 0
    x[1, 5], x[2, 300] = 1, -1
    for matrix in map(matrix_of, names):
        calls, y = KernelCalls(target), np.zeros((TOKENS, OUTPUTS), np.float32)
        matrix.multiply(calls, x, np.zeros((matrix.panels, 32), np.float32), y)
        program = Program(calls.calls, TOKENS, 1, target)
        for tokens in range(1, TOKENS + 1):
            program(tokens)
            assert np.isfinite(y).all()
            found.update(y.tobytes())
    return found.hexdigest()


if __name__ == "__main__":
    cache_in(Path(sys.argv[1]))
    sys.stdout.write(f"{find_target().arm} {digest(sys.argv[2:])}\n")
