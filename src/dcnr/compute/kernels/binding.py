"""Declares kernels, and binds them to arguments. Machine code checks no bounds, so every array is validated here against a signature."""

from __future__ import annotations

import functools
import inspect
import math
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

import numpy as np

from dcnr.compute.kernels.language import BF16, F16, F32, I8, I16, I32, I64, Array, Index, Value, trace
from dcnr.compute.kernels.target import Target, compile_function

NDArray = np.ndarray[Any, Any]
Sizes = Mapping[str, int]
"""The sizes of a call's named axes, and its integer arguments."""
ROWS: Final = "rows"
"""Name of the axis that has the tokens of a step. A kernel sees only as many of them as the step has."""
_KINDS: Final = {"i8": I8, "i16": I16, "i64": I64, "f16": F16, "u16": BF16, "f32": F32}
"""The element type of each dtype. NumPy lacks bfloat16, so uint16 holds its bits."""
_LARGEST_AXIS: Final = 2**31 - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """A compiled kernel with validated arguments: ``void function(first unit, end unit, rows, words, scratch)``."""

    function: int
    words: NDArray
    arrays: tuple[NDArray, ...]
    """The arrays whose addresses are in ``words``, which must stay alive."""
    written: tuple[NDArray, ...]
    """The output arrays of this kernel call."""
    rows: int
    """The size of the axis :data:`ROWS`."""
    units: int
    """Number of units into which threads can divide the work: per row, or in all if ``by_rows`` is false."""
    by_rows: bool
    cost: int
    """The work per row, in the time of one multiplication in a matrix product."""


@dataclass(frozen=True, slots=True)
class _Parameter:
    dtypes: tuple[str, ...]
    axes: tuple[str, ...] | None
    """Names or sizes of an array's axes; ``None`` = a scalar."""
    written: bool


@dataclass(frozen=True, slots=True, eq=False)
class Kernel:
    """A function in the vector language, with its signature: see :func:`kernel`."""

    body: Callable[..., None]
    parameters: Mapping[str, _Parameter]
    units: tuple[str, ...]
    cost: Callable[[Sizes], int]
    requires: Callable[[Sizes], bool]

    def bind(self, target: Target, **arguments: NDArray | float) -> Call:
        """Validates the arguments, and compiles the kernel for their dtypes unless that was done before. Raises ``ValueError``."""
        if arguments.keys() != self.parameters.keys():
            raise ValueError(f"{self.body.__name__} takes {', '.join(self.parameters)}, found {', '.join(arguments)}")
        sizes: dict[str, int] = {}
        words: list[int] = []
        arrays, written, dtypes = [], [], []
        for name, parameter in self.parameters.items():
            argument = arguments[name]
            if parameter.axes is not None:
                array = self._checked(name, argument, sizes)
                words += array.ctypes.data, array.strides[0] // array.itemsize, *array.shape
                arrays.append(array)
                written += [array] if parameter.written else []
                dtypes.append(_dtype(array))
            elif parameter.dtypes == ("f32",):
                words.append(int(np.float32(argument).view(np.int32)))
            else:
                words.append(sizes.setdefault(name, int(argument)))
        if not self.requires(sizes):
            raise ValueError(f"{self.body.__name__}: the sizes {sizes} do not fit together")
        return Call(
            function=_compiled(self, tuple(dtypes), target),
            words=np.array(words, np.int64),
            arrays=tuple(arrays),
            written=tuple(written),
            rows=sizes[ROWS],
            units=math.prod(sizes[axis] for axis in self.units if axis != ROWS),
            by_rows=ROWS in self.units,
            cost=self.cost(sizes),
        )

    def _checked(self, name: str, array: NDArray | float, sizes: dict[str, int]) -> NDArray:
        """Returns ``array`` if it matches its parameter and the ``sizes`` so far, to which its own are added."""
        parameter = self.parameters[name]
        axes = parameter.axes or ()
        if not isinstance(array, np.ndarray) or _dtype(array) not in parameter.dtypes or array.ndim != len(axes):
            problem = f"expected {'|'.join(parameter.dtypes)}[{', '.join(axes)}]"
        elif array.shape != (
            shape := tuple(
                int(axis) if axis.isdigit() else sizes.setdefault(axis, size)
                for axis, size in zip(axes, array.shape, strict=True)
            )
        ):
            problem = f"expected the shape {shape}, found {array.shape}"
        elif not 0 < min(shape) <= max(shape) <= _LARGEST_AXIS:
            problem = f"an axis of {shape} is empty or too long"
        elif not (array.flags.c_contiguous or _has_gaps(array)) or not array.flags.aligned:
            problem = "only its first axis may have gaps"
        elif parameter.written and not array.flags.writeable:
            problem = "it is read-only"
        else:
            return array
        raise ValueError(f"argument {name} of {self.body.__name__}: {problem}")


def _dtype(array: NDArray) -> str:
    return f"{array.dtype.kind}{8 * array.itemsize}" if array.dtype.isnative else ""


def _has_gaps(array: NDArray) -> bool:
    """Whether an array consists of contiguous sub-arrays that follow each other at a distance."""
    return array.ndim > 1 and array[0].flags.c_contiguous and array.strides[0] >= array[0].nbytes


def kernel(
    *,
    units: str,
    cost: Callable[[Sizes], int],
    requires: Callable[[Sizes], bool] = lambda sizes: True,
    **signature: str,
) -> Callable[[Callable[..., None]], Kernel]:
    """Declares a kernel ``body(first, end, *parameters)``, which computes the units ``first`` to ``end`` of its work.

    ``signature``: the type of each parameter: ``i64``, ``f32``, or an array such as ``out i16|f32[rows, groups, 64]``, where ``out`` marks
    one that is written, and axes of the same name must have the same size. ``units``: the axes whose product is the number of units.
    ``cost``: see :attr:`Call.cost`. ``requires``: all further conditions under which the kernel stays within its arrays.
    """

    def declare(body: Callable[..., None]) -> Kernel:
        assert list(signature) == list(inspect.signature(body).parameters)[2:]
        return Kernel(body, parameters(**signature), tuple(units.split()), cost, requires)

    return declare


def parameters(**signature: str) -> dict[str, _Parameter]:
    """Parses the types of a kernel's parameters, as :func:`kernel` takes them."""
    return {name: _parsed(text) for name, text in signature.items()}


def _parsed(text: str) -> _Parameter:
    match = re.fullmatch(r"(out )?([\w|]+)(?:\[(.+)\])?", text)
    assert match is not None, text
    return _Parameter(tuple(match[2].split("|")), tuple(match[3].split(", ")) if match[3] else None, bool(match[1]))


def enter(declared: Kernel, dtypes: tuple[str, ...], first: Value, end: Value, rows: Value, pointer: Value) -> None:
    """Traces a kernel for arrays of these ``dtypes``, with the arguments in the :attr:`Call.words` at ``pointer``."""
    words, kinds = Array(pointer, I64, ()), (_KINDS[dtype] for dtype in dtypes)
    arguments: list[Array | Value] = []
    at = 0
    for parameter in declared.parameters.values():
        word, at = words.load(at), at + 1
        if parameter.axes is None:
            arguments.append(word.cast("trunc", I32).view(F32) if parameter.dtypes == ("f32",) else word)
            continue
        shape: list[Index] = [
            int(axis) if axis.isdigit() else rows if axis == ROWS else words.load(index)
            for index, axis in enumerate(parameter.axes, at + 1)
        ]
        arguments.append(Array(word.cast("inttoptr", "ptr"), next(kinds), tuple(shape), words.load(at)))
        at += 1 + len(shape)
    declared.body(first, end, *arguments)


@functools.cache
def _compiled(declared: Kernel, dtypes: tuple[str, ...], target: Target) -> int:
    return compile_function(trace(functools.partial(enter, declared, dtypes), (I64, I64, I64, "ptr"), target), target)


def blocks(size: int, block: int) -> int:
    """The number of blocks that cover ``size`` elements."""
    return -(-size // block)


def aligned(shape: tuple[int, ...], dtype: Any) -> NDArray:
    """An array of zeros that begins at a cache line."""
    size_bytes = math.prod(shape) * np.dtype(dtype).itemsize
    memory = np.zeros(size_bytes + 64, np.uint8)
    return np.ndarray(shape, dtype, memory, offset=-memory.ctypes.data % 64)
