"""The kernels that route tokens to experts and combine the experts' results, with their gradients.

Each token has ``top_k`` *assignments*, in the order of their rank. The experts compute on *sorted* rows: all assignments, grouped by expert.
"""

from __future__ import annotations

from typing import Final

from dcnr.compute.kernels.arithmetic import dot
from dcnr.compute.kernels.binding import kernel
from dcnr.compute.kernels.language import F32, Array, Value, Variable, constant, loop, select, when, zeros

_ROW: Final = "f32[rows, width]"
_EXPERTS: Final = "f32[rows, experts]"
_INDEXES: Final = "i64[rows, top_k]"
_WEIGHTS: Final = "f32[rows, top_k]"
_SORTED: Final = "f32[rows, top_k, width]"
"""The sorted rows, as an array with as many rows as there are tokens."""


def _sorted_row(rows: Array, place: Value) -> Array:
    return rows[place // rows.size(1), place % rows.size(1)]


@kernel(
    units="rows",
    cost=lambda sizes: 40 * sizes["experts"] * sizes["top_k"],
    logits=_EXPERTS,
    normalize="i64",
    scales="f32[experts]",
    shares=f"out {_EXPERTS}",
    chosen=f"out {_INDEXES}",
    weights=f"out {_WEIGHTS}",
)
def route(
    first: Value, end: Value, logits: Array, normalize: Value, scales: Array, shares: Array, chosen: Array, weights: Array
) -> None:  # fmt: skip
    """Chooses each token's experts, and computes their routing weights: their ``shares`` times their ``scales``.

    ``shares`` is the softmax of ``logits``. With ``normalize``, it is replaced by the softmax over the chosen experts.
    """
    for row in loop(first, end):
        _choose(logits[row], chosen[row])
        with when(normalize > 0):
            _normalize(shares[row], chosen[row], weights[row])
        for rank in loop(0, chosen.size(1)):
            expert = chosen[row].load(rank)
            weights[row].store(rank, shares[row].load(expert) * scales.load(expert))


def _choose(logits: Array, chosen: Array) -> None:
    """Writes the indexes of the largest ``logits`` to ``chosen``. Equal ones rank by index. Even NaN gives valid indexes."""
    previous = Variable(constant(-1))
    for rank in loop(0, chosen.size(0)):
        bound, best = logits.load(select(rank > 0, previous.get(), 0)), Variable(constant(-1))
        largest = Variable(bound)
        for expert in loop(0, logits.size(0)):
            logit = logits.load(expert)
            free = rank.equals(0) | (logit < bound) | (logit.equals(bound) & (expert > previous.get()))
            with when(free & ((best.get() < 0) | (logit > largest.get()))):
                best.set(expert)
                largest.set(logit)
        previous.set(select(best.get() < 0, 0, best.get()))
        chosen.store(rank, previous.get())


def _normalize(shares: Array, chosen: Array, kept: Array) -> None:
    """Scales the ``chosen`` ones of ``shares`` to a sum of 1, and sets the others to 0. ``kept``: scratch memory."""
    total = Variable(constant(0.0, F32))
    for rank in loop(0, chosen.size(0)):
        kept.store(rank, shares.load(chosen.load(rank)))
        total.add(kept.load(rank))
    for at in shares.chunks():
        shares.write(at, zeros())
    for rank in loop(0, chosen.size(0)):
        shares.store(chosen.load(rank), kept.load(rank) / total.get())


@kernel(
    units="", cost=lambda sizes: 40 * sizes["top_k"], chosen=_INDEXES, places=f"out {_INDEXES}", ends="out i64[experts]"
)
def sort(first: Value, end: Value, chosen: Array, places: Array, ends: Array) -> None:
    """A counting sort by expert. ``places``: each assignment's sorted row. ``ends``: the end of each expert's sorted rows."""
    for expert in loop(0, ends.size(0)):
        ends.store(expert, constant(0))
    for row in loop(0, chosen.size(0)):
        for rank in loop(0, chosen.size(1)):
            expert = chosen[row].load(rank)
            places[row].store(rank, ends.load(expert))
            ends.store(expert, ends.load(expert) + 1)
    for expert in loop(1, ends.size(0)):
        ends.store(expert, ends.load(expert) + ends.load(expert - 1))
    for row in loop(0, chosen.size(0)):
        for rank in loop(0, chosen.size(1)):
            expert = chosen[row].load(rank)
            with when(expert > 0):
                places[row].store(rank, places[row].load(rank) + ends.load(expert - 1))


@kernel(
    units="rows", cost=lambda sizes: 10 * sizes["top_k"] * sizes["width"], x=_ROW, places=_INDEXES, y=f"out {_SORTED}"
)
def dispatch(first: Value, end: Value, x: Array, places: Array, y: Array) -> None:
    """Copies each token to the sorted rows of its assignments."""
    for row in loop(first, end):
        for rank in loop(0, places.size(1)):
            into = _sorted_row(y, places[row].load(rank))
            for at in x.chunks():
                into.write(at, x[row].read(at))


@kernel(
    units="rows",
    cost=lambda sizes: 10 * sizes["top_k"] * sizes["width"],
    x=_SORTED,
    places=_INDEXES,
    weights=_WEIGHTS,
    y=f"out {_ROW}",
)
def combine(first: Value, end: Value, x: Array, places: Array, weights: Array, y: Array) -> None:
    """Sums each token's sorted rows times their routing weights, in the order of their rank."""
    for row in loop(first, end):
        for rank in loop(0, places.size(1)):
            source, weight = _sorted_row(x, places[row].load(rank)), weights[row].load(rank)
            for at in y.chunks():
                y[row].write(at, select(rank > 0, y[row].read(at), 0.0) + source.read(at) * weight)


@kernel(
    units="rows",
    cost=lambda sizes: 20 * sizes["experts"],
    shares=_EXPERTS,
    chosen=_INDEXES,
    places=_INDEXES,
    weights=_WEIGHTS,
    dy="f32[rows, top_k, 1]",
    dx=f"out {_EXPERTS}",
)
def route_backward(
    first: Value, end: Value, shares: Array, chosen: Array, places: Array, weights: Array, dy: Array, dx: Array
) -> None:
    """The gradient of the logits of :func:`route`. ``dy``: that of the routing weights, as sorted rows."""
    for row in loop(first, end):
        mean = Variable(constant(0.0, F32))
        for at in dx.chunks():
            dx[row].write(at, zeros())
        for rank in loop(0, chosen.size(1)):
            term = weights[row].load(rank) * _sorted_row(dy, places[row].load(rank)).load()
            dx[row].store(chosen[row].load(rank), term)
            mean.add(term)
        for at in dx.chunks():
            dx[row].write(at, dx[row].read(at) - shares[row].read(at) * mean.get())


@kernel(units="rows", cost=lambda sizes: 20 * sizes["width"], x=_ROW, factors="f32[rows, 1]", y=f"out {_ROW}")
def scale_rows(first: Value, end: Value, x: Array, factors: Array, y: Array) -> None:
    """Multiplies each row by its factor."""
    for row in loop(first, end):
        for at in x.chunks():
            y[row].write(at, x[row].read(at) * factors[row].load())


@kernel(units="rows", cost=lambda sizes: 20 * sizes["width"], a=_ROW, b=_ROW, y="out f32[rows, 1]")
def dot_rows(first: Value, end: Value, a: Array, b: Array, y: Array) -> None:
    """The dot product of each pair of rows, which is the gradient of a row's factor."""
    for row in loop(first, end):
        y[row].store(0, dot(a[row], b[row]))
