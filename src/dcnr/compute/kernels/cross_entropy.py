"""The kernel of the cross entropy of logits, fused with its gradient."""

from __future__ import annotations

from dcnr.compute.kernels.arithmetic import at_least, at_most, exp, largest, log, square, total
from dcnr.compute.kernels.binding import kernel
from dcnr.compute.kernels.language import F32, Array, Value, loop, select
from dcnr.compute.kernels.rowwise_backward import softcap_slope


@kernel(
    units="rows",
    cost=lambda sizes: 150 * sizes["width"],
    x="out f32[rows, width]",
    targets="i64[rows]",
    smoothing="f32",
    z="f32",
    cap="f32",
    factor="f32[1]",
    losses="out f32[rows]",
)
def cross_entropy(
    first: Value, end: Value, x: Array, targets: Array, smoothing: Value, z: Value, cap: Value, factor: Array, losses: Array
) -> None:  # fmt: skip
    """Writes each row's loss, with label smoothing and z-loss, and replaces its logits ``x`` by their gradient times ``factor``.

    The gradient also passes the soft ``cap`` that the logits come from. An infinite one has a slope of exactly 1.
    """
    for row in loop(first, end):
        target = at_most(at_least(targets[row].load(), 0), x.size(1) - 1)
        losses[row].store(0, _loss_and_gradient(x[row], target, smoothing, z, cap, factor.load()))


def _loss_and_gradient(x: Array, target: Value, smoothing: Value, z: Value, cap: Value, factor: Value) -> Value:
    spread, top, own = smoothing / x.size(0).cast("sitofp", F32), largest(x), x.load(target)
    gap = top - (1.0 - smoothing) * own - spread * total(x, x.read)
    # The cap's slope needs the logits, so their exponentials are computed twice instead of being stored.
    sums = total(x, lambda at: select(x.inside(at), exp(x.read(at) - top), 0.0))
    log_sum = log(sums)
    slope = factor * (1.0 + 2.0 * z * (top + log_sum)) / sums
    for at in x.chunks():
        x.write(at, (exp(x.read(at) - top) * slope - factor * spread) * softcap_slope(x.read(at), cap))
    x.store(target, x.load(target) - factor * (1.0 - smoothing) * softcap_slope(own, cap))
    return gap + log_sum + z * square(top + log_sum)
