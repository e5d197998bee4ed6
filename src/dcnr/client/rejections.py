"""Finds untrusted replicas that refuse requests under the pretext that these are invalid."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from dcnr.config import Limits
from dcnr.errors import DCNRError, UsageError
from dcnr.ids import PeerId
from dcnr.inference.validation import check
from dcnr.model.graph import Definition
from dcnr.protocol import messages as m
from dcnr.session.release import tokenizer_of

_PRETEXTS_MOST = 3
"""Number of valid requests in a row that a replica rejects before the orchestrator is asked for another one."""


class Rejection(NamedTuple):
    """An untrusted replica's claim that a request is invalid, which counts if another replica repeats it, or if there is none."""

    replica: tuple[PeerId, str]
    error: DCNRError
    after_tokens: int
    """The length of the completion at the time of the claim. Another replica disproves it with one more token."""


class Pretexts:
    """Counts the rejections of requests that the client knows to be valid. With other requests, a caller could end an honest replica."""

    def __init__(self, limits: Limits) -> None:
        self._limits, self._counts = limits, Counter[PeerId]()

    def finished(self, replica: m.Replica) -> None:
        """Records that a replica has finished a response."""
        del self._counts[replica.peer]

    def rejected(self, replica: m.Replica, request: m.Ask, model: Definition) -> bool:
        """Records that a replica has rejected a request, and returns whether it should be replaced."""
        if request.constraint and request.constraint.grammar:  # Only decoding shows its dead ends and its cost.
            return False
        try:
            check(request, replica.context, tokenizer_of(model, "").vocab, self._limits)
        except UsageError:
            return False
        self._counts[replica.peer] += 1
        return self._counts[replica.peer] % _PRETEXTS_MOST == 0
