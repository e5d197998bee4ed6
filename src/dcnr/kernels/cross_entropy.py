"""The kernel of the cross entropy of logits, fused with its gradient."""

from __future__ import annotations

from typing import Final

from dcnr.kernels.arithmetic import at_least, at_most, exp, largest, log, square, total
from dcnr.kernels.binding import kernel
from dcnr.kernels.language import F32, Array, Value, loop, select
from dcnr.kernels.rowwise_backward import softcap_slope

_SIGNATURE: Final = {
    "x": "out f32[rows, width]",
    "targets": "i64[rows]",
    "smoothing": "f32",
    "z": "f32",
    "factor": "f32[1]",
    "losses": "out f32[rows]",
}


@kernel(units="rows", cost=lambda sizes: 100 * sizes["width"], **_SIGNATURE)
def cross_entropy(
    first: Value, end: Value, x: Array, targets: Array, smoothing: Value, z: Value, factor: Array, losses: Array
) -> None:
    """Writes each row's loss, with label smoothing and z-loss, and replaces its logits ``x`` by their gradient times ``factor``."""
    for row in loop(first, end):
        losses[row].store(0, _loss_and_gradient(x[row], targets[row].load(), smoothing, z, factor.load(), None))


@kernel(units="rows", cost=lambda sizes: 160 * sizes["width"], **_SIGNATURE, cap="f32")
def capped_cross_entropy(
    first: Value, end: Value, x: Array, targets: Array, smoothing: Value, z: Value, factor: Array, losses: Array, cap: Value
) -> None:  # fmt: skip
    """Like :func:`cross_entropy`, for logits that have passed a soft ``cap``. The gradient is that of the logits before it."""
    for row in loop(first, end):
        losses[row].store(0, _loss_and_gradient(x[row], targets[row].load(), smoothing, z, factor.load(), cap))


def _loss_and_gradient(x: Array, target: Value, smoothing: Value, z: Value, factor: Value, cap: Value | None) -> Value:
    target = at_most(at_least(target, 0), x.size(0) - 1)
    spread, top, own = smoothing / x.size(0).cast("sitofp", F32), largest(x), x.load(target)
    gap = top - (1.0 - smoothing) * own - spread * total(x, x.read)
    if cap is None:
        for at in x.chunks():
            x.write(at, exp(x.read(at) - top))
        sums = total(x, x.read)
    else:  # The cap's slope needs the logits, so the exponentials are computed twice instead of being stored.
        sums = total(x, lambda at: select(x.inside(at), exp(x.read(at) - top), 0.0))
    log_sum = log(sums)
    slope, picked = factor * (1.0 + 2.0 * z * (top + log_sum)) / sums, factor * (1.0 - smoothing)
    for at in x.chunks():
        chunk = x.read(at)
        gradient = (chunk if cap is None else exp(chunk - top)) * slope - factor * spread
        x.write(at, gradient if cap is None else gradient * softcap_slope(chunk, cap))
    x.store(target, x.load(target) - (picked if cap is None else picked * softcap_slope(own, cap)))
    return gap + log_sum + z * square(top + log_sum)
