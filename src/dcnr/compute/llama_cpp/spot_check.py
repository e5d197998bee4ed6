"""Records the logits of a response now and then, because a driver may only fail on some prompts, or after some hours."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dcnr.compute.inference.model_runner import Batch
from dcnr.compute.kernels.binding import NDArray
from dcnr.compute.llama_cpp.comparison import Observed, Trace

_PROMPT_TOKENS_MOST: Final = 2048
_LEAST_STEPS, _MOST_STEPS = 5, 15
"""Numbers of a response's first steps that are compared. A shorter response is not, because the median of its errors says too little."""
_GPU_COMPARISON_S = 1800.0
"""Least interval at which a response of a GPU is compared with the CPU's logits. That takes one core up to two
minutes."""


class SpotCheck:
    """Watches one request at a time. Its tokens stay in this process."""

    def __init__(self) -> None:
        self._due_at = 0.0
        self._trace: Trace | None = None
        self._request: int | None = None
        """The id of the request that is being recorded."""
        self._replica, self._offered_at = 0, 0.0

    def offer(self, request: int, prompt: Sequence[int], replica: int, now: float) -> None:
        """Begins to record a new request, if a comparison is due."""
        if self._trace is None and now >= self._due_at and len(prompt) <= _PROMPT_TOKENS_MOST:
            self._trace, self._request, self._replica, self._offered_at = Trace(list(prompt)), request, replica, now

    def observe(self, batch: Batch, logits: NDArray) -> None:
        """Takes the logits of a step. Only a request's first row counts, because its later ones follow guessed tokens."""
        if self._trace is not None and self._request is not None and self._request in batch.requests:
            index = batch.requests.index(self._request)
            _, position, _ = batch.rows[batch.wanted[index]]
            self._trace.observed.append(Observed(position, "a response", logits[index].copy()))

    def extend(self, request: int, tokens: Sequence[int]) -> None:
        if self._trace is not None and request == self._request:
            self._trace.tokens += tokens
            if len(self._trace.observed) == _MOST_STEPS:
                self.end(request)

    def end(self, request: int) -> None:
        if self._trace is not None and request == self._request:
            self._request = None
            if len(self._trace.observed) < _LEAST_STEPS:
                self._trace = None

    def take(self) -> tuple[Trace, int] | None:
        """Returns a complete record with the number of its replica, once."""
        if self._trace is None or self._request is not None:
            return None
        trace, self._trace, self._due_at = self._trace, None, self._offered_at + _GPU_COMPARISON_S
        return trace, self._replica
