"""The output head with its cross entropy, for the positions that have a target, a chunk of logits at a time."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from dcnr.compute.inference.compiler import Compiler
from dcnr.compute.inference.layers.base_linear import linear
from dcnr.compute.kernels.binding import NDArray
from dcnr.compute.kernels.cross_entropy import cross_entropy
from dcnr.compute.kernels.program import programs
from dcnr.compute.kernels.rowwise import softcap
from dcnr.errors import ComputeError
from dcnr.model.int8_base import FUSED_HEAD, output_head
from dcnr.model.node_type import integer, number


class Loss:
    """A model's loss, compiled for chunks of ``compiler.tokens`` positions."""

    def __init__(self, compiler: Compiler, *, training: bool) -> None:
        model = compiler.weights.model
        (cost,) = model.definition.costs
        info, self._chunk = model.vnodes[cost.node_id], compiler.tokens
        self._vnode, self._weight, self._ignored = cost.node_id, cost.weight, integer(info.settings, "ignore_index")
        head = info if info.node.type == FUSED_HEAD else output_head(model)
        self._x = self._logits = self._dx = compiler.saved("input", self._chunk, (head or info).inputs[0].shape[-1])
        self._targets, self._losses = np.zeros(self._chunk, np.int64), np.zeros(self._chunk, np.float32)
        self._factor = np.zeros(1, np.float32)

        def compiled() -> list[Callable[[int], None]]:
            return programs(compiler.take_operations(), self._chunk, compiler.backend.threads, compiler.backend.target)

        if head is not None:
            self._logits = compiler.saved("logits", self._chunk, integer(head.settings, "out_dim"))
            backward = linear(compiler, head, ("weight",), ("bias",), self._x, self._logits)
        cap = number(head.settings, "softcap") if head is not None and head.settings["softcap"] else np.inf
        if cap < np.inf:
            compiler.call(softcap, x=self._logits, cap=cap)
        self._head = compiled()
        compiler.call(
            cross_entropy,
            cap=cap,
            x=self._logits,
            targets=self._targets,
            smoothing=number(info.settings, "label_smoothing"),
            z=number(info.settings, "z_loss"),
            factor=self._factor,
            losses=self._losses,
        )
        self._cross_entropy = compiled()
        if head is not None and training:
            (self._dx,) = backward(self._logits)
        self._backward = compiled()

    def __call__(
        self, x: NDArray, targets: NDArray, valid: int, top_k: int, dx: NDArray | None, check: Callable[[], None]
    ) -> tuple[float, tuple[int, ...]]:
        """Returns the summed loss of the rows ``x`` divided by ``valid``, and with ``top_k`` the top-1 and top-k hits. ``dx`` gets the
        gradient. Raises :class:`ComputeError` for a target that is no class."""
        trained, classes = np.flatnonzero(targets != self._ignored), self._logits.shape[1]
        wrong = targets[trained][(targets[trained] < 0) | (targets[trained] >= classes)]
        if len(wrong):
            problem = f"found the target {wrong[0]}, expected a class from 0 to {classes - 1}"
            raise ComputeError(f"VNode {self._vnode}: {problem}", self._vnode)
        valid = max(valid, 1)
        total = 0.0
        ranks: list[int] = []
        self._factor[0] = self._weight / valid
        if dx is not None:
            dx.fill(0)
        for first in range(0, len(trained), self._chunk):
            check()
            rows = trained[first : first + self._chunk]
            count = len(rows)
            self._x[:count], self._targets[:count] = x[rows], targets[rows]
            for program in self._head:
                program(count)
            if top_k:
                ranks += map(_rank, self._logits[:count], self._targets.tolist())
            for program in self._cross_entropy + ([] if dx is None else self._backward):
                program(count)
            if dx is not None:
                dx[rows] = self._dx[:count]
            for loss in self._losses[:count].tolist():
                total += loss
        return total / valid, tuple(sum(rank < k for rank in ranks) for k in sorted({1, top_k}) if top_k)


def _rank(logits: NDArray, target: int) -> int:
    """The number of classes that rank before ``target``. Equal logits rank by their index."""
    return int(np.count_nonzero(logits > logits[target]) + np.count_nonzero(logits[:target] == logits[target]))
