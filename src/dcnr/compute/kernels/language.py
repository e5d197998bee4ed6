"""The vector language of the kernels: Python functions that emit LLVM IR while they are traced.

Python's ``for`` and ``if`` are decided during tracing; :func:`loop`, :func:`repeat` and :func:`when` are decided by the machine code. No
instruction has a fast-math flag, so LLVM neither reorders nor fuses floating-point operations.
"""

from __future__ import annotations

import functools
import itertools
import operator
import struct
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from dcnr.compute.kernels.target import Target

I8, I16, I32, I64, F16, BF16, F32, F64 = "i8", "i16", "i32", "i64", "half", "bfloat", "float", "double"
"""Element types, by their names in LLVM."""
BYTES: Final = {I8: 1, I16: 2, I32: 4, I64: 8, F16: 2, BF16: 2, F32: 4, F64: 8}
LANES: Final = 32
"""Lanes of the vectors in which kernels are written, on every CPU. LLVM splits them into registers, which changes no result."""
CACHE_LINE_BYTES: Final = 64
SCRATCH_BYTES: Final = 3 << 20
"""Size of each thread's memory for :func:`sized_scratch`. The stack is no place for it: on Windows, Python's has 2 MB."""


@dataclass(slots=True)
class _Trace:
    target: Target
    declarations: dict[str, None] = field(default_factory=dict)
    allocations: list[str] = field(default_factory=list)
    body: list[str] = field(default_factory=list)
    numbers: Iterator[int] = field(default_factory=itertools.count)
    scratch_bytes: Index = 0


class _Tracing(threading.local):
    trace: _Trace


_tracing = _Tracing()


def trace(body: Callable[..., None], parameters: Sequence[str], target: Target) -> str:
    """Returns the LLVM IR of ``body`` as the function ``kernel``, whose parameters have the given types, and then :data:`SCRATCH`."""
    traced = _tracing.trace = _Trace(target)
    values = [Value(f"%parameter{index}", kind) for index, kind in enumerate(parameters)]
    body(*values)
    head = f"define void @kernel({', '.join(map(str, values))}, ptr noalias {SCRATCH.name}) nounwind {{"
    return "\n".join([*traced.declarations, head, *traced.allocations, *traced.body, "ret void", "}"])


def target() -> Target:
    """The target for which the current kernel is traced."""
    return _tracing.trace.target


def emit(instruction: str, kind: str = "", lanes: int = 1) -> Value:
    """Appends an instruction, and returns its result of type ``kind``; '' = it has none."""
    name = f"%v{next(_tracing.trace.numbers)}"
    _tracing.trace.body.append(f"{name} = {instruction}" if kind else instruction)
    return Value(name, kind, lanes)


# --- values ------------------------------------------------------------------------------------------------


def _operator(
    integer: str, real: str = "", *, swapped: bool = False, compares: bool = False
) -> Callable[[Value, Value | float], Value]:
    def apply(a: Value, other: Value | float) -> Value:
        b = other if isinstance(other, Value) else constant(other, a.kind)
        assert a.kind == b.kind, f"{a.kind} meets {b.kind}"
        a, b = (b, a) if swapped else (a, b)
        lanes, instruction = max(a.lanes, b.lanes), real if a.kind in (F32, F64) else integer
        return emit(f"{instruction} {a.splat(lanes)}, {b.splat(lanes).name}", "i1" if compares else a.kind, lanes)

    return apply


@dataclass(frozen=True, slots=True, eq=False)
class Value:
    """A scalar, or a vector of ``lanes`` elements. Operators work lane by lane, and broadcast scalars."""

    name: str
    kind: str
    lanes: int = 1

    __add__ = __radd__ = _operator("add", "fadd")
    __mul__ = __rmul__ = _operator("mul", "fmul")
    __sub__, __rsub__ = _operator("sub", "fsub"), _operator("sub", "fsub", swapped=True)
    __truediv__, __rtruediv__ = _operator("", "fdiv"), _operator("", "fdiv", swapped=True)
    __floordiv__, __mod__ = _operator("udiv"), _operator("urem")
    """Division and remainder of integers that are not negative."""
    __and__, __or__, __xor__, __lshift__ = _operator("and"), _operator("or"), _operator("xor"), _operator("shl")
    __rshift__, shifted_down = _operator("ashr"), _operator("lshr")
    """Right shifts that fill in the sign, and zeros."""
    __lt__ = _operator("icmp slt", "fcmp olt", compares=True)
    __gt__ = _operator("icmp sgt", "fcmp ogt", compares=True)
    __le__ = _operator("icmp sle", "fcmp ole", compares=True)
    __ge__ = _operator("icmp sge", "fcmp oge", compares=True)
    equals = _operator("icmp eq", "fcmp oeq", compares=True)

    @property
    def type(self) -> str:
        return _type(self.kind, self.lanes)

    def __str__(self) -> str:
        return f"{self.type} {self.name}"

    def __bool__(self) -> bool:
        raise TypeError("a value is not known while tracing: use when() or select()")

    def __getitem__(self, lane: int) -> Value:
        return emit(f"extractelement {self}, i32 {lane}", self.kind)

    def cast(self, conversion: str, kind: str) -> Value:
        """Converts each lane with one of LLVM's conversions, such as ``sext`` or ``sitofp``."""
        return emit(f"{conversion} {self} to {_type(kind, self.lanes)}", kind, self.lanes)

    def view(self, kind: str) -> Value:
        """The same bits as elements of another type."""
        lanes = self.lanes * BYTES[self.kind] // BYTES[kind]
        return emit(f"bitcast {self} to {_type(kind, lanes)}", kind, lanes)

    def pick(self, lanes: Iterable[int], other: Value | None = None) -> Value:
        """A vector of the given lanes. Those of ``other`` are numbered after this vector's."""
        mask = vector(lanes, I32)
        return emit(f"shufflevector {self}, {self if other is None else other}, {mask}", self.kind, mask.lanes)

    def splat(self, lanes: int) -> Value:
        if lanes == self.lanes:
            return self
        return emit(f"insertelement <2 x {self.kind}> poison, {self}, i32 0", self.kind, 2).pick([0] * lanes)


Index = Value | int
SCRATCH: Final = Value("%scratch", "ptr")
"""The last parameter of every function: the address of its thread's :data:`SCRATCH_BYTES`."""


def _type(kind: str, lanes: int) -> str:
    return kind if lanes == 1 else f"<{lanes} x {kind}>"


def constant(number: float, kind: str = I64) -> Value:
    if kind not in (F32, F64):
        assert isinstance(number, int)
        return Value(str(number), kind)
    # LLVM writes both types as the bits of a double.
    rounded = struct.unpack("f", struct.pack("f", number))[0] if kind == F32 else number
    return Value(f"0x{struct.pack('>d', rounded).hex()}", kind)


def vector(numbers: Iterable[float], kind: str) -> Value:
    return _vector(tuple(numbers), kind) if kind == I32 else _vector.__wrapped__(tuple(numbers), kind)


@functools.cache  # For the masks of shuffles, which repeat. As keys, 0.0 and -0.0 would be equal.
def _vector(numbers: tuple[float, ...], kind: str) -> Value:
    elements = [str(constant(number, kind)) for number in numbers]
    return Value(f"<{', '.join(elements)}>", kind, len(elements))


def zeros(kind: str = F32, lanes: int = LANES) -> Value:
    return Value("zeroinitializer", kind, lanes)


def _index(index: Index) -> Value:
    return index if isinstance(index, Value) else constant(index)


def intrinsic(name: str, kind: str, lanes: int, *arguments: Value) -> Value:
    """Calls ``llvm.<name>``, whose result has the type ``kind``; '' = it has none."""
    result = _type(kind, lanes) if kind else "void"
    _tracing.trace.declarations[f"declare {result} @llvm.{name}({', '.join(one.type for one in arguments)})"] = None
    return emit(f"call {result} @llvm.{name}({', '.join(map(str, arguments))})", kind, lanes)


def select(condition: Value, yes: Value | float, no: Value | float) -> Value:
    kind = next((one.kind for one in (yes, no) if isinstance(one, Value)), I64)
    a, b = (one if isinstance(one, Value) else constant(one, kind) for one in (yes, no))
    lanes = max(condition.lanes, a.lanes, b.lanes)
    return emit(f"select {condition}, {a.splat(lanes)}, {b.splat(lanes)}", kind, lanes)


def concatenate(parts: Sequence[Value]) -> Value:
    """Joins equal vectors, whose number is a power of two."""
    while len(parts) > 1:
        parts = [a.pick(range(2 * a.lanes), b) for a, b in zip(parts[::2], parts[1::2], strict=True)]
    return parts[0]


# --- memory ------------------------------------------------------------------------------------------------


def _allocate(type: str) -> Value:
    name = f"%v{next(_tracing.trace.numbers)}"
    _tracing.trace.allocations.append(f"{name} = alloca {type}, align 64")
    return Value(name, "ptr")


def moved(pointer: Value, offset_bytes: Index) -> Value:
    return emit(f"getelementptr i8, {pointer}, {_index(offset_bytes)}", "ptr")


class Variable:
    """A value that changes in loops and branches."""

    def __init__(self, value: Value) -> None:
        self._first, self._place = value, _allocate(value.type)
        self.set(value)

    def get(self) -> Value:
        return emit(f"load {self._first.type}, {self._place}", self._first.kind, self._first.lanes)

    def set(self, value: Value) -> None:
        assert value.type == self._first.type
        emit(f"store {value}, {self._place}")

    def add(self, value: Value | float) -> None:
        self.set(self.get() + value)


@dataclass(frozen=True, slots=True, eq=False)
class Array:
    """An array in memory. Indexing it gives a sub-array, and checks no bounds. ``stride``: of its first axis in elements, if it has gaps."""

    pointer: Value
    kind: str
    shape: tuple[Index, ...]
    stride: Index | None = None

    def __getitem__(self, indexes: Index | tuple[Index, ...]) -> Array:
        first, *others = indexes if isinstance(indexes, tuple) else (indexes,)
        inner = Array(self.address(first * self.step), self.kind, self.shape[1:])
        return inner[tuple(others)] if others else inner

    @property
    def step(self) -> Index:
        """The distance of two sub-arrays in elements."""
        return functools.reduce(operator.mul, self.shape[1:], 1) if self.stride is None else self.stride

    def rows(self, first: Index, end: Index) -> Array:
        """The sub-arrays from ``first`` up to ``end``."""
        return Array(self[first].pointer, self.kind, (end - first, *self.shape[1:]), self.stride)

    def size(self, axis: int) -> Value:
        return _index(self.shape[axis])

    def address(self, at: Index) -> Value:
        return moved(self.pointer, at * BYTES[self.kind])

    def load(self, at: Index = 0, lanes: int = 1) -> Value:
        """Loads ``lanes`` elements from the flat index ``at`` on."""
        return emit(f"load {_type(self.kind, lanes)}, {self.address(at)}, align 1", self.kind, lanes)

    def store(self, at: Index, value: Value) -> None:
        """Stores at the flat index ``at``. A ``value`` of a wider type covers several elements."""
        emit(f"store {value}, {self.address(at)}, align 1")

    def chunks(self) -> Iterator[Value]:
        """Loops over the last axis in steps of :data:`LANES`."""
        return loop(0, self.shape[-1], LANES)

    def inside(self, at: Value) -> Value:
        """The mask of those lanes of a chunk that lie within the last axis."""
        return vector(range(LANES), I32) < (self.size(-1) - at).cast("trunc", I32)

    def read(self, at: Value) -> Value:
        """Loads a chunk of a one-dimensional array. Lanes beyond its end are zero."""
        left, source = self.size(-1) - at, Variable(self.address(at))
        with when(left < LANES, rarely=True):
            padded = scratch(self.kind, LANES)
            padded.store(0, zeros(self.kind))
            _copy(padded.pointer, source.get(), left * BYTES[self.kind])
            source.set(padded.pointer)
        return Array(source.get(), self.kind, (LANES,)).load(0, LANES)

    def write(self, at: Value, chunk: Value) -> None:
        """Stores a chunk of a one-dimensional array. Lanes beyond its end are dropped."""
        assert (chunk.kind, chunk.lanes) == (self.kind, LANES)
        left, padded = self.size(-1) - at, scratch(self.kind, LANES)
        emit(f"store {chunk}, {select(left < LANES, padded.pointer, self.address(at))}, align 1")
        with when(left < LANES, rarely=True):
            _copy(self.address(at), padded.pointer, left * BYTES[self.kind])


def scratch(kind: str, *shape: int) -> Array:
    """An uninitialized array on the thread's stack."""
    count = 1
    for size in shape:
        count *= size
    return Array(_allocate(f"[{count} x {kind}]"), kind, shape)


def sized_scratch(kind: str, rows: Value, columns: int) -> Array:
    """An uninitialized matrix in the thread's scratch memory, whose height is not known while tracing. Call it outside loops and branches."""
    first = _tracing.trace.scratch_bytes
    end = _tracing.trace.scratch_bytes = first + rows * (columns * BYTES[kind])
    with when(end > SCRATCH_BYTES, rarely=True):
        intrinsic("trap", "", 1)  # Larger sizes are refused earlier. A crash is better than wrong results.
    return Array(moved(SCRATCH, first), kind, (rows, columns))


def _copy(into: Value, source: Value, size_bytes: Value) -> None:
    intrinsic("memcpy.p0.p0.i64", "", 1, into, source, size_bytes, constant(0, "i1"))


def prefetch(pointer: Value) -> None:
    """Fetches a cache line for reading. Any address is allowed."""
    intrinsic("prefetch.p0", "", 1, pointer, *(constant(argument, I32) for argument in (0, 3, 1)))


# --- control flow ------------------------------------------------------------------------------------------


def _label() -> str:
    return f"block{next(_tracing.trace.numbers)}"


@contextmanager
def when(condition: Value, *, rarely: bool = False, then: str = "") -> Iterator[None]:
    """Runs a block if ``condition`` holds. ``rarely`` moves it out of the hot path; ``then``: the label to go to afterwards."""
    label, weights = _label(), ', !prof !{!"branch_weights", i32 1, i32 1000}' if rarely else ""
    emit(f"br {condition}, label %{label}, label %{label}.end{weights}\n{label}:")
    yield
    emit(f"br label %{then or label + '.end'}\n{label}.end:")


@contextmanager
def repeat(condition: Callable[[], Value]) -> Iterator[None]:
    """Runs a block for as long as ``condition()`` holds."""
    label = _label()
    emit(f"br label %{label}\n{label}:")
    with when(condition(), then=label):
        yield


def loop(first: Index, end: Index, step: Index = 1) -> Iterator[Value]:
    """The ``range`` of the machine code: the body of ``for index in loop(..)`` is traced once."""
    index = Variable(_index(first))
    with repeat(lambda: index.get() < end):
        yield index.get()
        index.add(step)
