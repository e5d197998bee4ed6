"""Judges the errors of untrusted replicas: replaces their texts, and finds those that call valid requests invalid."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from dcnr.base.limits import Limits
from dcnr.compute.inference.validation import check
from dcnr.errors import DCNRError, NoCapacity, ProtocolError, Refused, Unavailable, UsageError
from dcnr.ids import PeerId
from dcnr.model.graph import Definition
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import tokenizer_of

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
        if self._fault_of(request, replica, model):
            return False
        self._counts[replica.peer] += 1
        return self._counts[replica.peer] % _PRETEXTS_MOST == 0

    def in_own_words(self, error: DCNRError, replica: m.Replica, request: m.Ask, model: Definition) -> DCNRError:
        """Returns a substitute for a replica's error, whose text and reason code nobody can check."""
        pnode = f"untrusted PNode {replica.peer[:12]}"
        match error:
            case NoCapacity():
                return NoCapacity(f"{pnode} has too many requests: try again later")
            case Unavailable(reason_code="not_serving"):
                return Unavailable(f"{pnode} does not serve this model, or not yet", reason_code="not_serving")
            case Unavailable() | Refused() | ProtocolError():
                return Unavailable(f"{pnode} has refused the request, or broken off its response")
            case UsageError():
                suspect = "grammar" if request.constraint and request.constraint.grammar else "request"
                return self._fault_of(request, replica, model) or UsageError(f"{pnode} calls the {suspect} invalid")
        return DCNRError(f"{pnode} has failed to compute the response")

    def _fault_of(self, request: m.Ask, replica: m.Replica, model: Definition) -> UsageError | None:
        """The client's own finding that a request is invalid."""
        try:
            check(request, replica.context, tokenizer_of(model, "").vocab, self._limits)
        except UsageError as error:
            return error
        return None
