"""The family of a node type with state per sequence."""

from dcnr.compute.inference.compiler import KernelFamily


def _running_sum(compiler, info, inputs, y):
    (sums,) = compiler.state(info)

    def run(count):
        for row, slot in enumerate(compiler.locations[:count, 0]):
            sums[slot] += inputs[0][row]
            y[row] = sums[slot]

    compiler.operations.append(run)


FAMILY = KernelFamily(
    layers={"running_sum": _running_sum},
    without_kernels=("running_sum",),
    test_layers=lambda graph, x: graph.running_sum(x),
    known_answer="77a6e5ac959e",
)
