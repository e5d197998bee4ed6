"""The packings of the weight formats (:mod:`dcnr.model.weight_formats`). Each module has a :class:`~dcnr.compute.kernels.matrix.Matrix` as ``MATRIX``."""
