"""The kernel of the cross entropy of logits, fused with its gradient."""

from __future__ import annotations

from dcnr.kernels.arithmetic import at_least, at_most, exp, largest, log, square, total
from dcnr.kernels.binding import kernel
from dcnr.kernels.language import F32, Array, Value, loop


@kernel(
    units="rows",
    cost=lambda sizes: 100 * sizes["width"],
    x="out f32[rows, width]",
    targets="i64[rows]",
    smoothing="f32",
    z="f32",
    factor="f32[1]",
    losses="out f32[rows]",
)
def cross_entropy(
    first: Value, end: Value, x: Array, targets: Array, smoothing: Value, z: Value, factor: Array, losses: Array
) -> None:
    """Writes each row's loss, with label smoothing and z-loss, and replaces its logits ``x`` by their gradient times ``factor``."""
    for row in loop(first, end):
        target = at_most(at_least(targets[row].load(), 0), x.size(1) - 1)
        losses[row].store(0, _loss_and_gradient(x[row], target, smoothing, z, factor.load()))


def _loss_and_gradient(x: Array, target: Value, smoothing: Value, z: Value, factor: Value) -> Value:
    spread = smoothing / x.size(0).cast("sitofp", F32)
    top = largest(x)
    gap = top - (1.0 - smoothing) * x.load(target) - spread * total(x, x.read)
    for at in x.chunks():
        x.write(at, exp(x.read(at) - top))
    sums = total(x, x.read)
    log_sum = log(sums)
    slope = factor * (1.0 + 2.0 * z * (top + log_sum)) / sums
    for at in x.chunks():
        x.write(at, x.read(at) * slope - factor * spread)
    x.store(target, x.load(target) - factor * (1.0 - smoothing))
    return gap + log_sum + z * square(top + log_sum)
