"""The self-test of a GPU: the examples of every node type must give the CPU's outputs and gradients, twice. It also measures the speed."""

from __future__ import annotations

from collections.abc import Iterator

import torch
from torch import Tensor

from dcnr.compute.training.node_probes import run_example
from dcnr.compute.training.segment_program import KERNEL_ERRORS
from dcnr.errors import ComputeError
from dcnr.model.types import CATALOGUE
from dcnr.pnode.workers.gpu.devices import Device

TOLERANCE = 1e-4
"""Largest error of a tensor, relative to its norm. Another order of summation gives 1e-6, TF32 about 1e-3."""
_NOISE = 1e-5
"""Error that is tolerated besides, for gradients that are zero except for rounding, such as that of the keys' bias in attention."""
_MATMUL_SIZE, _MATMUL_ROUNDS = 1024, 4
_CPU = torch.device("cpu")


def self_test(device: Device) -> dict[str, float]:
    """Returns the largest error of each node type, and of a matrix multiplication that is large enough for tensor cores, as a share of
    the tolerance. Raises :class:`ComputeError` if one exceeds it, or if the device fails."""
    errors: dict[str, float] = {}
    ours = list(_results(_CPU))
    for _ in range(2):
        for (kind, name, expected), (_, _, found) in zip(ours, _results(device.torch_device), strict=True):
            distance, norm = float((found - expected).norm()), float(expected.norm())
            if not (error := distance / (TOLERANCE * norm + _NOISE)) <= 1:
                raise ComputeError(
                    f"in the self-test, {name} of {kind} differs from the CPU's by {distance / max(norm, _NOISE):.1e}"
                )
            errors[kind] = max(errors.get(kind, 0.0), error)
    return errors


def gflops(device: Device) -> float:
    """Returns the device's float32 speed in the fastest of a few matrix multiplications."""
    matrix = torch.ones(_MATMUL_SIZE, _MATMUL_SIZE).to(device.torch_device)

    def seconds() -> float:
        begun = device.seconds()
        matrix @ matrix
        return device.seconds() - begun

    return 2 * _MATMUL_SIZE**3 / max(min(seconds() for _ in range(_MATMUL_ROUNDS)), 1e-6) / 1e9


def _results(device: torch.device) -> Iterator[tuple[str, str, Tensor]]:
    """Yields (node type, name, tensor on the CPU) for all tests, whose inputs are the same on every device."""
    random = torch.Generator().manual_seed(0)

    def drawn(shape: tuple[int, ...], classes: int = 0) -> Tensor:
        if classes:
            return torch.randint(classes, shape, generator=random).to(device)
        return torch.randn(shape, generator=random).to(device)

    left, right = (drawn((256, 256)) for _ in range(2))
    yield "a large matrix multiplication", "the result", (left @ right).cpu()
    for kind in CATALOGUE.values():
        for example in kind.examples:
            try:
                results = run_example(kind, example, "float32", drawn)
            except KERNEL_ERRORS as error:
                raise ComputeError(f"in the self-test, node type {kind.name} has failed: {error}") from error
            yield from ((f"node type {kind.name}", name, tensor.detach().cpu()) for name, tensor in results.items())
