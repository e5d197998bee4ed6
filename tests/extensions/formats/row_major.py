"""A packing with a layout and a kernel of its own, as it would stand in ``kernels/formats/``."""

import numpy as np

from dcnr.compute.kernels.arithmetic import total
from dcnr.compute.kernels.binding import kernel
from dcnr.compute.kernels.language import F32, Variable, constant, loop
from dcnr.compute.kernels.matrix import Matrix, read_rows
from dcnr.model.weight_formats import GROUP, PANEL


@kernel(
    units="outputs",
    cost=lambda sizes: sizes["groups"] * GROUP * sizes["outputs"],
    requires=lambda sizes: sizes["padded"] == PANEL * sizes["panels"] >= sizes["outputs"],
    x=f"f32[rows, groups, {GROUP}]",
    affine="f32[rows, 2]",
    values=f"f32[padded, groups, {GROUP}]",
    bias=f"f32[panels, {PANEL}]",
    y="out f32[rows, outputs]",
)
def matmul(first, end, x, affine, values, bias, y):
    result = Variable(constant(0.0, F32))
    for output in loop(first, end):
        for row in loop(0, x.size(0)):
            result.set(bias[output // PANEL].load(output % PANEL))
            for group in loop(0, x.size(1)):
                result.set(result.get() + _dot(x[row, group], values[output, group]))
            y[row].store(output, result.get())


def _dot(a, b):
    return total(a, lambda at: a.read(at) * b.read(at))


class RowMajor(Matrix):
    MATMUL = matmul

    def allocate_arrays(self, allocate):
        return {"values": allocate((self.panels * PANEL, self.groups, GROUP), np.float32)}

    def fill(self, parts, name):
        self.columns[:] = [[1.0], [0.0]]
        self._rows()[: self.outputs, : self.width] = read_rows(parts, name)

    def dequantize(self, indexes):
        return self._rows()[indexes]

    def _rows(self):
        return self.arrays["values"].reshape(self.panels * PANEL, -1)


MATRIX = RowMajor
