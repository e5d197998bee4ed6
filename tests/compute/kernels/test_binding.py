"""What is refused before machine code sees it, and how programs divide their work."""

import ctypes
import threading
from dataclasses import replace

import numpy as np
import pytest

from dcnr.compute.kernels import linear, rowwise
from dcnr.compute.kernels.binding import kernel
from dcnr.compute.kernels.language import loop
from dcnr.compute.kernels.program import Program
from dcnr.compute.kernels.target import find_target
from dcnr.errors import UsageError
from tests.compute.kernels.running import NATIVE

pytestmark = pytest.mark.portable


X = np.zeros((4, 8), np.float32)
RELU = rowwise.UNARY["relu"]


@pytest.mark.parametrize(
    ("y", "problem"),
    [
        (np.zeros((4, 7), np.float32), r"expected the shape \(4, 8\)"),
        (np.zeros((3, 8), np.float32), r"expected the shape \(4, 8\)"),
        (np.zeros((4, 8), np.float16), r"expected f32\[rows, width\]"),
        (np.zeros((4, 8), ">f4"), "expected f32"),
        (np.zeros(32, np.float32), "expected f32"),
        (4096, "expected f32"),
        (np.zeros((8, 4), np.float32).T, "only its first axis"),
        (np.zeros((4, 8), np.float32)[::-1], "only its first axis"),
        (np.lib.stride_tricks.as_strided(X, strides=(0, 4)), "only its first axis"),
        (np.frombuffer(bytes(128), np.float32).reshape(4, 8), "read-only"),
    ],
)
def test_wrong_arrays_are_refused(y, problem):
    with pytest.raises(ValueError, match=problem):
        RELU.bind(NATIVE, x=X, y=y)


def test_wrong_sizes_are_refused():
    with pytest.raises(ValueError, match="empty"):
        RELU.bind(NATIVE, x=X[:0], y=X[:0])
    with pytest.raises(ValueError, match="takes x, y"):
        RELU.bind(NATIVE, x=X)
    wide, affine = np.zeros((4, 65), np.float32), np.zeros((4, 2), np.float32)
    with pytest.raises(ValueError, match="do not fit together"):
        linear.quantize.bind(NATIVE, x=wide, columns=wide[:2], y=np.zeros((4, 1, 64), np.int16), affine=affine)
    call = RELU.bind(NATIVE, x=X, y=X)
    with pytest.raises(ValueError, match="no multiple"):
        Program([call], 8, 1, NATIVE)
    for tokens in (0, 5):
        with pytest.raises(ValueError, match="expected 1 to 4 tokens"):
            Program([call], 4, 1, NATIVE)(tokens)
    with pytest.raises(UsageError, match="expected one of"):
        find_target("mmx")


@kernel(units="rows", cost=lambda sizes: 10**7, x="i64[rows, 1]", y="out i64[rows, 1]")
def add_reversed(first, end, x, y):
    for row in loop(first, end):
        y[row].store(0, (y[row].load() + x[x.size(0) - 1 - row].load()) % 1_000_003)


@pytest.mark.parametrize("threads", [1, 2, 5])
def test_each_unit_is_computed_once_and_after_all_earlier_calls(threads):
    a, b = np.arange(64).reshape(2, 32, 1)
    expected = [a.copy(), b.copy()]
    program = Program([add_reversed.bind(NATIVE, x=x, y=y) for x, y in [(a, b), (b, a)] * 50], 32, threads, NATIVE)
    for tokens in [32, 1, 7] * 10:
        program(tokens)
        for x, y in [expected, expected[::-1]] * 50:
            y[:tokens] = (y[:tokens] + x[:tokens][::-1]) % 1_000_003
    assert np.array_equal([a, b], expected)


@pytest.mark.parametrize(("by_rows", "tokens"), [(False, 1), (False, 4), (True, 1)])
def test_a_fast_thread_takes_over_the_share_of_one_that_is_stuck_in_its_first_task(by_rows, tokens):
    units, caller = 64, threading.get_ident()
    stuck, finished = threading.Event(), threading.Event()
    fast, slow = [], []

    @ctypes.CFUNCTYPE(None, ctypes.c_int64, ctypes.c_int64)
    def task(first, end):
        if threading.get_ident() == caller:
            stuck.wait(10)
            fast.extend(range(first, end))
            if len(fast) + len(slow) == units:
                finished.set()
        else:
            slow.extend(range(first, end))
            stuck.set()
            finished.wait(10)

    function = ctypes.cast(task, ctypes.c_void_p).value
    call = replace(RELU.bind(NATIVE, x=X, y=X), function=function, units=units, by_rows=by_rows, cost=2_000_000)
    Program([call], len(X), 2, NATIVE)(tokens)
    assert slow == list(range(32, 40))
    assert fast == [*range(32), *range(40, units)]


def test_python_cannot_branch_on_a_traced_value():
    @kernel(units="rows", cost=lambda sizes: 1, x="f32[rows, width]")
    def wrong(first, end, x):
        if first < end:
            x.load()

    with pytest.raises(TypeError, match="use when"):
        wrong.bind(NATIVE, x=X)
