"""The kernels of recurrent layers: the causal convolution and the gated delta rule, forward and backward.

Both go through the tokens one by one, so no bit depends on how a sequence is cut into steps. ``locations`` has each token's slot of the
``state`` and its position. In training it has the sequence's length instead of a slot, and the sequences use a state of one slot in turn.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from typing import Final

from dcnr.compute.kernels.arithmetic import at_least, at_most, dot, exp, fma, log, magnitude, sigmoid
from dcnr.compute.kernels.binding import Kernel, blocks, kernel
from dcnr.compute.kernels.language import (
    F32,
    LANES,
    Array,
    Value,
    Variable,
    constant,
    loop,
    prefetch,
    select,
    when,
    zeros,
)
from dcnr.model.catalogue.recurrent import GATES

_DECAY, _BETA, _OVERLAP, _SLOPE = range(GATES)
"""The gates of a token and head: the factors of the state and of its update, q · k, and the derivative of log(decay) by ``a``."""
KEY_BIAS, _LEAST_UPDATE = 1e-10, 1e-15
"""What is added to keys, and what replaces smaller updates. So each token adds a little to every element of a state, which would
otherwise decay to subnormal numbers, on which many CPUs are a hundred times slower. Flushing it would slow down the inner loop."""
_LEAST_DECAY: Final = 1e-9
"""A decay factor below this becomes 0, so that the state gets no subnormal numbers."""
_KEYS, _VALUES = "f32[rows, key_heads, key_dim]", "f32[rows, heads, value_dim]"
_GATES, _PARTS, _LOCATIONS = f"f32[rows, {GATES}, heads]", "f32[rows, heads, 3, key_dim]", "i64[rows, 2]"
_Updates = Sequence[tuple[Array, Value]]
"""Outer products that are added to a panel of a state: each is a factor for every row, times a chunk."""


def _slot(state: Array, location: Array) -> Array:
    return state[at_most(location.load(0), state.size(0) - 1)]


def _begins(location: Array, reverse: Value | int) -> Value:
    """Whether a token is the first of its sequence; with ``reverse`` 1, the last."""
    return location.load(1).equals((location.load(0) - 1) * reverse)


def _row(index: Value, rows: Value, reverse: Value | int) -> Value:
    return index + (rows - 1 - 2 * index) * reverse


def _clear(panel: Array) -> None:
    for index in loop(0, panel.size(0)):
        panel[index].store(0, zeros())


@kernel(
    units="panels",
    cost=lambda sizes: (15 * sizes["taps"] + 60 * sizes["silu"]) * sizes["width"],
    requires=lambda sizes: sizes["panels"] == blocks(sizes["width"], LANES) and sizes["reverse"] in (0, 1),
    state=f"out f32[slots, panels, taps, {LANES}]",
    locations=_LOCATIONS,
    weight=f"f32[panels, taps, {LANES}]",
    x="f32[rows, width]",
    silu="i64",
    reverse="i64",
    y="out f32[rows, width]",
)
def convolve(
    first: Value, end: Value, state: Array, locations: Array, weight: Array, x: Array, silu: Value, reverse: Value, y: Array
) -> None:  # fmt: skip
    """The depthwise causal convolution, whose state has the latest inputs. In ``reverse`` it is its own gradient."""
    last = weight.size(1) - 1
    for index in loop(0, x.size(0)):
        row = _row(index, x.size(0), reverse)
        recent = _slot(state, locations[row])
        with when(_begins(locations[row], reverse), rarely=True):
            for panel in loop(first, end):
                _clear(recent[panel])
        for panel in loop(first, end):
            newest = x[row].read(panel * LANES)
            total = Variable(newest * weight[panel, last].load(0, LANES))
            for tap in loop(0, last):
                earlier = recent[panel, tap + 1].load(0, LANES)
                recent[panel, tap].store(0, earlier)
                total.add(earlier * weight[panel, tap].load(0, LANES))
            recent[panel, last].store(0, newest)
            with when(silu > 0):
                total.set(total.get() * sigmoid(total.get()))
            y[row].write(panel * LANES, total.get())


# --- the gated delta rule ----------------------------------------------------------------------------------


@kernel(
    units="rows",
    cost=lambda sizes: 10 * sizes["heads"] * sizes["key_dim"],
    q=_KEYS,
    k=_KEYS,
    a="f32[rows, heads]",
    b="f32[rows, heads]",
    a_log="f32[heads]",
    dt_bias="f32[heads]",
    gates=f"out {_GATES}",
)
def gate(
    first: Value, end: Value, q: Array, k: Array, a: Array, b: Array, a_log: Array, dt_bias: Array, gates: Array
) -> None:
    """Computes the :data:`GATES` of each token and head. As in all kernels of the delta rule, ``q`` and ``k`` are normalized."""
    for row in loop(first, end):
        for at in a.chunks():
            x, rate = a[row].read(at) + dt_bias.read(at), 0.0 - exp(a_log.read(at))
            tail = exp(0.0 - magnitude(x))
            rounded = 1.0 + tail
            softplus = at_least(x, 0.0) + (log(rounded) + (tail - (rounded - 1.0)) / rounded)
            decay = exp(rate * softplus)
            gates[row, _DECAY].write(at, select(decay < _LEAST_DECAY, 0.0, decay))
            gates[row, _BETA].write(at, sigmoid(b[row].read(at)))
            gates[row, _SLOPE].write(at, rate * sigmoid(x))
        for head in loop(0, a.size(1)):
            gates[row, _OVERLAP].store(head, dot(_of(q, head)[row], _of(k, head)[row]))


def _update(error: Value, beta: Value) -> Value:
    """Returns ``error * beta``, but nothing tiny. An error of 0 stays 0, so that padding adds nothing to the gradients."""
    update = error * beta
    return select((magnitude(update) < _LEAST_UPDATE) & (magnitude(error) > 0.0), _LEAST_UPDATE, update)


def _of(heads: Array, head: Value) -> Array:
    """Returns a value head's part [rows, ..] of an array [rows, heads, ..], in which it may share a key head."""
    return Array(heads[0, head % heads.size(1)].pointer, F32, (heads.shape[0], *heads.shape[2:]), heads.step)


def _scan(
    first: Value, end: Value, state: Array, locations: Array, gates: Array, reads: Sequence[Array], others: Sequence[Array],
    rule: Callable[..., _Updates], *, reverse: int = 0,
) -> None:  # fmt: skip
    """Runs a recurrence on the panels ``first`` to ``end`` of ``state`` [slots, heads, panels, length, LANES].

    For each token, a panel decays and is multiplied by the token's vector in each of ``reads`` [rows, heads, length]. Then it gains what
    ``rule(first column, beta, overlap, *products, *vectors)`` returns, which gets the token's vectors in ``others``.

    A panel stays in the L1 cache for all tokens of a sequence. The loop that updates it also computes the products of the next token or
    panel, so a state that comes from memory is read while the arithmetic goes on.
    """
    rows, panels, length = locations.size(0), state.size(2), state.size(3)
    flat = Array(state.pointer, F32, (state.shape[0], state.size(1) * panels, length, LANES), state.step)
    products = [Variable(zeros()) for _ in reads]

    def multiply(vectors: Sequence[Array], chunk_at: Callable[[Value], Value]) -> None:
        for product in products:
            product.set(zeros())
        for at in loop(0, length):
            chunk = chunk_at(at)
            for product, vector in zip(products, vectors, strict=True):
                product.set(fma(chunk, vector.load(at).splat(LANES), product.get()))

    def step(panel: Array, decay: Value, updates: _Updates, following: Array, vectors: Sequence[Array]) -> None:
        def update(at: Value) -> Value:
            chunk = decay * panel[at].load(0, LANES)
            for factors, added in updates:
                chunk = fma(factors.load(at).splat(LANES), added, chunk)
            panel[at].store(0, chunk)
            return chunk

        def update_and_fetch(at: Value) -> Value:
            update(at)
            for offset in (0, LANES // 2):
                prefetch(following[at + length].address(offset))
            return following[at].load(0, LANES)

        same = following.pointer.equals(panel.pointer)
        with when(same):
            multiply(vectors, update)
        with when(same ^ 1):
            multiply(vectors, update_and_fetch)

    start = _row(constant(0), rows, reverse)
    opening = _slot(flat, locations[start])[first]
    multiply([_of(read, first // panels)[start] for read in reads], lambda at: opening[at].load(0, LANES))
    for unit in loop(first, end):
        head, column, next_unit = unit // panels, unit % panels * LANES, at_most(unit + 1, end - 1)
        own_reads, own_others = ([_of(array, head) for array in arrays] for arrays in (reads, others))
        next_reads = [_of(read, next_unit // panels)[start] for read in reads]
        for index in loop(0, rows):
            row, more = _row(index, rows, reverse), index + 1 < rows
            panel, begins = _slot(flat, locations[row])[unit], _begins(locations[row], reverse)
            with when(begins, rarely=True):
                _clear(panel)
                for product in products:
                    product.set(zeros())
            # A gradient decays on its way back from the next token, which the last one lacks.
            decay = gates[row + select(begins, 0, reverse), _DECAY].load(head).splat(LANES)
            factors = (gates[row, which].load(head) for which in (_BETA, _OVERLAP))
            updates = rule(column, *factors, *(decay * each.get() for each in products), *(x[row] for x in own_others))
            next_row = select(more, _row(index + 1, rows, reverse), start)
            for x, offset in itertools.product(own_others, (0, LANES // 2)):
                prefetch(x[_row(index + 2, rows, reverse)].address(column + offset))
            pointers = (
                select(more, x[next_row].pointer, y.pointer) for x, y in zip(own_reads, next_reads, strict=True)
            )
            following = _slot(flat, locations[next_row])[select(more, unit, next_unit)]
            step(panel, decay, updates, following, [Array(pointer, F32, ()) for pointer in pointers])


def _recurrence(length: str, width: str, operations: int, **signature: str) -> Callable[[Callable[..., None]], Kernel]:
    """Declares a kernel that calls :func:`_scan` on matrices [length, width], with so many ``operations`` for each element."""
    return kernel(
        units="heads panels",
        cost=lambda sizes: 2 * operations * sizes["heads"] * sizes[length] * sizes["panels"] * LANES,
        requires=lambda sizes: sizes["panels"] == blocks(sizes[width], LANES),
        state=f"out f32[slots, heads, panels, {length}, {LANES}]",
        locations=_LOCATIONS,
        gates=_GATES,
        q=_KEYS,
        k=_KEYS,
        **signature,
    )


@_recurrence("key_dim", "value_dim", 4, v=_VALUES, u=f"out {_VALUES}", y=f"out {_VALUES}")
def forward(
    first: Value, end: Value, state: Array, locations: Array, gates: Array, q: Array, k: Array, v: Array, u: Array, y: Array
) -> None:  # fmt: skip
    """The gated delta rule. Each token adds k ⊗ ``u`` to the state. ``u`` may be ``y``, if no backward pass needs it."""

    def rule(
        at: Value, beta: Value, overlap: Value, s_k: Value, s_q: Value, k: Array, v: Array, u: Array, y: Array
    ) -> _Updates:
        added = _update(v.read(at) - s_k, beta)
        u.write(at, added)
        y.write(at, s_q + added * overlap)
        return [(k, added)]

    _scan(first, end, state, locations, gates, (k, q), (k, v, u, y), rule)


@_recurrence("key_dim", "value_dim", 4, dy=_VALUES, dv=f"out {_VALUES}")
def backward_values(
    first: Value, end: Value, state: Array, locations: Array, gates: Array, q: Array, k: Array, dy: Array, dv: Array
) -> None:
    """The gradient of the values. It needs only the gradient of the state, which goes from the last token to the first."""

    def rule(at: Value, beta: Value, overlap: Value, g_k: Value, q: Array, k: Array, dy: Array, dv: Array) -> _Updates:
        given = dy.read(at)
        found = _update(g_k + given * overlap, beta)
        dv.write(at, found)
        return [(q, given), (k, 0.0 - found)]

    _scan(first, end, state, locations, gates, (k,), (q, k, dy, dv), rule, reverse=1)


@_recurrence("value_dim", "key_dim", 8, u=_VALUES, dy=_VALUES, dv=_VALUES, parts=f"out {_PARTS}")
def backward_parts(
    first: Value, end: Value, state: Array, locations: Array, gates: Array, q: Array, k: Array, u: Array, dy: Array, dv: Array,
    parts: Array,
) -> None:  # fmt: skip
    """Computes S dy, S dv and G u, where S is the decayed state before a token, and G the gradient that later tokens give to the state.

    With ``u`` and ``dv`` known, S and G do not depend on each other, so no state is stored. Both are recomputed transposed, which keeps
    each sum within a lane.
    """

    def of_state(
        at: Value, _beta: Value, _overlap: Value, s_dy: Value, s_dv: Value, k: Array, u: Array, parts: Array
    ) -> _Updates:
        parts[0].write(at, s_dy)
        parts[1].write(at, s_dv)
        return [(u, k.read(at))]

    def of_gradient(
        at: Value, _beta: Value, _overlap: Value, g_u: Value, q: Array, k: Array, dy: Array, dv: Array, parts: Array
    ) -> _Updates:
        parts[2].write(at, g_u)
        return [(dy, q.read(at)), (dv, 0.0 - k.read(at))]

    _scan(first, end, state, locations, gates, (dy, dv), (k, u, parts), of_state)
    _scan(first, end, state, locations, gates, (u,), (q, k, dy, dv, parts), of_gradient, reverse=1)


@kernel(
    units="key_heads",
    cost=lambda sizes: 100 * sizes["heads"] * sizes["key_dim"],
    locations=_LOCATIONS,
    gates=_GATES,
    q=_KEYS,
    k=_KEYS,
    u=_VALUES,
    dy=_VALUES,
    parts=_PARTS,
    dq=f"out {_KEYS}",
    dk=f"out {_KEYS}",
    da="out f32[rows, heads]",
    db="out f32[rows, heads]",
)
def backward_keys(
    first: Value, end: Value, locations: Array, gates: Array, q: Array, k: Array, u: Array, dy: Array, parts: Array, dq: Array,
    dk: Array, da: Array, db: Array,
) -> None:  # fmt: skip
    """Makes the gradients of queries, keys and gates from the results of :func:`backward_parts`."""
    rows, key_heads = q.size(0), q.size(1)
    for key_head in loop(first, end):
        for head in loop(key_head, u.size(1), key_heads):
            # The gradient of log(decay) is the sum of all elements of S * G. Each token changes it by a few dot products.
            of_decay = Variable(constant(0.0, F32))
            for index in loop(0, rows):
                row = _row(index, rows, 1)
                query, key, own = q[row, key_head], k[row, key_head], dot(dy[row, head], u[row, head])
                s_dy, s_dv, g_u = (parts[row, head, part] for part in range(3))
                for at in q.chunks():
                    terms = s_dy.read(at) + key.read(at) * own, g_u.read(at) - s_dv.read(at) + query.read(at) * own
                    for total, term in zip((dq[row, key_head], dk[row, key_head]), terms, strict=True):
                        total.write(at, select(head < key_heads, term, total.read(at) + term))
                later, written = select(_begins(locations[row], 1), 0.0, of_decay.get()), dot(key, g_u)
                of_decay.set(later + (dot(query, s_dy) - written - dot(key, s_dv)))
                beta, overlap, slope = (gates[row, index].load(head) for index in (_BETA, _OVERLAP, _SLOPE))
                da[row].store(head, of_decay.get() * slope)
                db[row].store(head, (written + overlap * own) * (1.0 - beta))
