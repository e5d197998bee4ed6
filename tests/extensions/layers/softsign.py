"""The kernel family of a stateless node type, as it would stand in ``inference/layers/``, with its kernel of ``kernels/``."""

from dcnr.compute.inference.compiler import KernelFamily
from dcnr.compute.kernels.arithmetic import at_least
from dcnr.compute.kernels.binding import kernel
from dcnr.compute.kernels.language import loop


@kernel(units="rows", cost=lambda sizes: 20 * sizes["width"], x="f32[rows, width]", y="out f32[rows, width]")
def softsign(first, end, x, y):
    for row in loop(first, end):
        for at in x.chunks():
            value = x[row].read(at)
            y[row].write(at, value / (1.0 + at_least(value, -1.0 * value)))


FAMILY = KernelFamily(
    layers={"softsign": lambda compiler, _info, inputs, y: compiler.call(softsign, x=inputs[0], y=y)},
    test_layers=lambda graph, x: graph.softsign(x),
    known_answer="5b0295cdf614",
)
