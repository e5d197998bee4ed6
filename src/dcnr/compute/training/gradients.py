"""Gradient accumulation, with a queue for the weight gradients that are deferred (:mod:`dcnr.compute.training.weight_gradients`)."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from dcnr.compute.training.tensors import Tensor
from dcnr.ids import VNodeId

Term = Callable[[Tensor | None, Any], Tensor]
"""A deferred weight gradient of one microbatch: a function that adds it to a running sum (``None`` = empty) of the given torch dtype."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeferredMatmul:
    microbatch: int
    name: str
    dtype: Any
    term: Term


class Gradients:
    """Gradient accumulation for one VNode's weights in one step, with a sum per using VNode and parameter name."""

    def __init__(self) -> None:
        self.sums: dict[VNodeId, dict[str, Tensor]] = {}
        """Running sums of the weight gradients that autograd computes (not the deferred ones), by using VNode and parameter name."""
        self._products: dict[VNodeId, dict[str, Tensor]] = {}
        self._waiting: dict[VNodeId, deque[DeferredMatmul]] = {}
        """Deferred matrix multiplications by using VNode, in the order of microbatches. No queue is empty."""

    def keep(
        self, microbatch: int, use: VNodeId, name: str, dtype: Any, total: Tensor | None, terms: Sequence[Term]
    ) -> None:
        """Records autograd's running sum and the deferred ``terms`` for one use of a parameter. Call it in the order of microbatches."""
        if total is not None:
            self.sums.setdefault(use, {})[name] = total
        for term in terms:
            self._wait(use, DeferredMatmul(microbatch=microbatch, name=name, dtype=dtype, term=term))

    def _wait(self, use: VNodeId, product: DeferredMatmul) -> None:
        self._waiting.setdefault(use, deque()).append(product)

    def oldest(self) -> int | None:
        """Returns the oldest microbatch with deferred gradients; ``None`` if there is none."""
        return min((queue[0].microbatch for queue in self._waiting.values()), default=None)

    def multiply_one(self) -> bool:
        """Computes the oldest deferred gradient. Returns False if there is none. If torch fails, it stays deferred."""
        if not self._waiting:
            return False
        use, queue = min(self._waiting.items(), key=lambda waiting: waiting[1][0].microbatch)
        self._multiply(use, queue[0])
        queue.popleft()
        if not queue:
            del self._waiting[use]
        return True

    def _multiply(self, use: VNodeId, product: DeferredMatmul) -> None:
        sums = self._products.setdefault(use, {})
        sums[product.name] = product.term(sums.get(product.name), product.dtype)

    def multiply(self, *, through: int | None = None) -> None:
        """Computes all deferred gradients, or those of the microbatches up to ``through``."""
        while (oldest := self.oldest()) is not None and (through is None or oldest <= through):
            self.multiply_one()

    def total(self, uses: Iterable[VNodeId]) -> dict[str, Tensor]:
        """Returns each parameter's total gradient: over the VNodes ``uses`` in order, autograd's sum, then the deferred. Consumes them."""
        self.multiply()
        total: dict[str, Tensor] = {}
        for use in uses:
            for sums in (self.sums, self._products):
                for name, value in sums.get(use, {}).items():
                    if name in total:
                        total[name] += value
                    else:
                        total[name] = value
        return total
