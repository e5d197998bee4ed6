"""The packing and the kernels of each GGUF tensor type, against the package ``gguf`` and NumPy in float64."""

import os
import subprocess
from dataclasses import replace

import gguf
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dcnr.compute.kernels.gguf_self_test import KNOWN_ANSWERS, KernelCalls, known_answer
from dcnr.compute.kernels.matrix import Typed
from dcnr.compute.kernels.packing import pack
from dcnr.compute.kernels.program import Program
from dcnr.errors import ComputeError
from dcnr.model.gguf_blocks import dequantize
from dcnr.model.tensor_types import TENSOR_TYPES
from dcnr.model.weight_formats import GGUF_FORMAT
from tests.aarch64 import CPUS, ROOT, aarch64_python
from tests.compute.kernels.running import NATIVE, RUNNABLE, SEEDED, SEEDS, WIDTHS, guarded, noise, poisoned
from tests.gguf_types import QUANTIZED, random_blocks, random_bytes

pytestmark = [pytest.mark.trial, pytest.mark.portable]


EVERY_MECHANISM = ("Q5_1", "Q4_K", "Q6_K", "IQ4_NL", "BF16")
"""Types among which are codes that cross words, offsets, both group sizes, a zero point, a codebook, and floats."""


class GuardedCalls(KernelCalls):
    def temporary(self, name, *shape, dtype=np.float32):
        return guarded(poisoned(*shape, dtype=dtype))


def packed(name, stored, cut=0):
    width = stored.view(np.uint8).shape[1] // TENSOR_TYPES[name].block_bytes * TENSOR_TYPES[name].block
    matrix = pack([Typed(name, (len(part), width), part) for part in np.split(stored, [cut])], "gguf")
    matrix.arrays = {key: guarded(array) for key, array in matrix.arrays.items()}
    return matrix


def product(matrix, x, *, backward=False, bias=0.0, target=NATIVE, threads=2):
    calls, y = GuardedCalls(target), guarded(poisoned(len(x), matrix.width if backward else matrix.outputs))
    if backward:
        matrix.multiply_backward(calls, guarded(x), y)
    else:
        matrix.multiply(calls, guarded(x), np.full((matrix.panels, 32), bias, np.float32), y)
    Program(calls.calls, len(x), threads, target)(len(x))
    return y


def reference(name, stored):
    return gguf.quants.dequantize(stored.view(np.uint8), gguf.GGMLQuantizationType[name])


@pytest.mark.parametrize("name", TENSOR_TYPES)
def test_unpacked_weights_equal_those_of_the_package_gguf_bit_for_bit(name):
    kind = TENSOR_TYPES[name]
    assert (kind.block, kind.block_bytes) == gguf.GGML_QUANT_SIZES[gguf.GGMLQuantizationType[name]]
    width = 3 * kind.block if kind.quantized else 70
    stored = random_bytes((4000, kind.row_bytes(width)), 1).view(kind.dtype)  # With subnormal and huge scales.
    with np.errstate(invalid="ignore"):
        stored = stored[np.isfinite(reference(name, stored)).all(1)][:300]
    expected, matrix = reference(name, stored), packed(name, stored, cut=45)
    assert len(stored) > 100
    assert matrix.dequantize(np.arange(len(stored)))[:, :width].tobytes() == expected.tobytes()
    assert Typed(name, expected.shape, stored)[:].tobytes() == expected.tobytes()
    assert np.array_equal(matrix.dequantize_panels(1, 3)[1, :width], expected[64:96].T)
    size_bytes = sum(array.nbytes for array in (*matrix.arrays.values(), matrix.columns))
    assert size_bytes == GGUF_FORMAT.matrix_bytes(len(stored), width, name)


@pytest.mark.parametrize("name", TENSOR_TYPES)
def test_a_packed_matrix_is_hardly_larger_than_the_stored_one(name):
    assert GGUF_FORMAT.matrix_bytes(2048, 2048, name) < 1.04 * 2048 * TENSOR_TYPES[name].row_bytes(2048)


@pytest.mark.parametrize("name", TENSOR_TYPES)
@settings(SEEDED, max_examples=12)
@given(
    SEEDS,
    st.integers(1, 40) | st.just(265),
    WIDTHS | st.just(300),
    st.integers(1, 19),
    st.sampled_from([0, 1e-9, 1, 1e9]),
)
def test_products(name, seed, rows, outputs, count, size):
    width = 256 * (1 + count % 3) if TENSOR_TYPES[name].block == 256 else count * max(TENSOR_TYPES[name].block, 7)
    stored = random_blocks(name, outputs, width, seed)
    matrix, weight = packed(name, stored), reference(name, stored).astype(float)
    x, dy = noise(seed, rows, width, magnitude=size), noise(seed + 1, rows, outputs, magnitude=size)
    y, dx = product(matrix, x, bias=size), product(matrix, dy, backward=True)
    # Half a step of each int16 activation.
    steps = np.linalg.norm(x.astype(float), axis=1, keepdims=True) / 32_000
    assert (np.abs(y - (x @ weight.T + size)) <= 0.51 * steps * np.abs(weight).sum(1) + 1e-6 * size).all()
    assert (
        np.linalg.norm(y - (x @ weight.T + size))
        <= 1e-3 * np.linalg.norm(x.astype(float)) * weight.std() * outputs**0.5
    )
    assert np.linalg.norm(dx - dy @ weight) <= 2e-3 * np.linalg.norm(dy @ weight)
    assert np.array_equal(product(matrix, x[-1:], bias=size, threads=1), y[-1:])
    assert np.array_equal(product(matrix, dy[-1:], backward=True, threads=1), dx[-1:])


@pytest.mark.parametrize("rows", [1, 2, 3, 9])
@pytest.mark.parametrize(("name", "fill"), [("Q4_K", 255), ("Q6_K", 0), ("Q5_K", 255), ("IQ4_XS", 0), ("Q8_0", 128)])
def test_the_largest_integer_sums_do_not_overflow(name, fill, rows):
    kind = TENSOR_TYPES[name]
    blocks = np.full((256 * 512 // kind.block, kind.block_bytes), fill, np.uint8)
    if name == "Q6_K":
        blocks[:, 192:208] = 128
    first = 208 * (name == "Q6_K")
    blocks[:, first : first + 2 + 2 * kind.has_offset].view("<f2")[:] = 1
    stored = blocks.reshape(256, -1)
    matrix, weight = packed(name, stored), dequantize(stored, name)
    np.testing.assert_allclose(product(matrix, np.ones((rows, 512), np.float32))[0], weight.sum(1), rtol=1e-5)
    dx = product(matrix, np.ones((rows, 256), np.float32), backward=True)
    np.testing.assert_allclose(dx[0], weight.sum(0), rtol=1e-3)


@pytest.mark.parametrize("value", [np.nan, np.inf, -np.inf])
def test_an_activation_that_is_not_finite_is_not_quantized_away(value):
    x = noise(1, 2, 512)
    x[0, 69] = value
    y = product(packed("Q4_K", random_blocks("Q4_K", 5, 512)), x)
    assert np.isfinite(y).tolist() == [[False] * 5, [True] * 5]


@pytest.mark.parametrize("name", [QUANTIZED[0], "F16"])
def test_weights_that_are_not_finite_are_refused(name):
    stored = random_blocks(name, 40, 64)
    stored.view(np.float16)[39, 0] = np.inf
    with pytest.raises(ComputeError, match="not finite"):
        packed(name, stored)


def paths():
    """The code for ``sse2`` unpacks as that for ``generic`` does, and compiles slowly."""
    for target in RUNNABLE:
        for name in TENSOR_TYPES:
            long = name not in (("Q4_K",) if target == "sse2" else EVERY_MECHANISM)
            yield pytest.param(name, target, marks=() if target == "native" else pytest.mark.trial(long=long))


@pytest.mark.parametrize(("name", "target"), list(paths()))
def test_every_code_path_computes_the_known_answers(name, target):
    assert tuple(known_answer(name, RUNNABLE[target], backward) for backward in (False, True)) == KNOWN_ANSWERS[name]


@pytest.mark.timeout(900)
@pytest.mark.trial(long=True)
@pytest.mark.parametrize("level", CPUS)
def test_aarch64_computes_the_known_answers(level):
    code = (
        "import platform, sys; from dcnr.compute.kernels import gguf_self_test, target;"
        "print(platform.machine(), gguf_self_test.why_wrong(sys.argv[1:], target.find_target(), training=True))"
    )
    environment = os.environ | {"PYTHONPATH": str(ROOT / "src")}
    printed = subprocess.check_output([*aarch64_python(level), "-c", code, *TENSOR_TYPES], env=environment, text=True)
    assert printed.split() == ["aarch64"]


def test_registers_of_64_bytes_span_two_planes():
    """The layout of AVX-512's registers, on any CPU."""
    wide = replace(RUNNABLE["generic"], vector_bytes=64, byte_shuffle="")
    for name in ("Q4_K", "Q6_K"):
        assert known_answer(name, wide, False) == KNOWN_ANSWERS[name][0]
