"""Verifies the signatures of untrusted replicas, and has an orchestrator's auditor validate what they have signed."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, replace

from dcnr.client.replicas import InferenceRequests, ReplicaTracker
from dcnr.community.trust.responses import ResponseReceipt, streamed_receipt
from dcnr.community.trust.signatures import Verify
from dcnr.errors import DCNRError, ProtocolError, Unavailable
from dcnr.model.requests import LENGTH, STOP
from dcnr.protocol import messages as m
from dcnr.protocol.messages.inference import PENDING, UNCHECKED


@dataclass(slots=True)
class ReplicaResponse:
    """One replica's part of a completion. Only that of an untrusted replica is verified, and gets a receipt."""

    replica: m.Replica
    request: m.Ask
    privacy: m.Privacy
    asked_at: float
    """Event loop time at which the request was sent."""
    tokens: tuple[int, ...] = ()
    receipt: m.Signed | None = None
    """The replica's receipt for all ``tokens``."""
    validated: int = 0
    """Number of the first ``tokens`` that an auditor has confirmed."""

    def accept_tokens(self, chunk: m.Answered, verify: Verify) -> None:
        """Adds a chunk's tokens. Raises :class:`ProtocolError` if they must not be used."""
        request, tokens = self.request, self.tokens + chunk.tokens
        if request.given + len(tokens) > request.max_tokens or not set(request.stop).isdisjoint(tokens[:-1]):
            raise self._violation("has continued after the end of its response")
        vocabulary = chunk.signature.vocabulary if chunk.signature else 0
        if min(chunk.tokens) < 0 or 0 < vocabulary <= max(chunk.tokens):  # No auditor could recompute that.
            raise self._violation("has sent a token that does not exist")
        if chunk.logprobs and tuple(one.token for one in chunk.logprobs) != chunk.tokens:
            raise self._violation("has sent the logprobs of other tokens")
        try:
            self.receipt = streamed_receipt(request, self.replica, tokens, chunk.signature, verify)
        except ProtocolError as error:  # A first stage has verified the others' statements, so it is at fault.
            raise self._violation(f"has sent tokens without valid signatures: {error}") from error
        self.tokens = tokens

    def accept_finish(self, last: m.Answered) -> None:
        """Raises :class:`ProtocolError` unless the tokens justify the finish reason."""
        request, tokens = self.request, self.tokens
        stopped = last.finish == STOP and tokens and tokens[-1] in request.stop
        if not (stopped or (last.finish == LENGTH and request.given + len(tokens) == request.max_tokens)):
            raise self._violation("has ended its response too early")

    def _violation(self, what: str) -> ProtocolError:
        return ProtocolError(f"PNode {self.replica.peer[:12]} {what}")


class Validator:
    """Asks the orchestrator that has named a model's replicas for verdicts on their responses."""

    def __init__(self, client: InferenceRequests, replicas: ReplicaTracker) -> None:
        self._client, self._replicas = client, replicas

    async def prefill(self, response: ReplicaResponse) -> None:
        """Has an auditor prefill the prompt while the replica does. That of a split needs the stages' statements first."""
        replica = response.replica
        if not replica.pipeline:
            opening = ResponseReceipt.of(response.request, replica.peer, replica.serving_class, 0, ())
            with suppress(DCNRError):  # The first piece then takes longer.
                await self._send(_report(response, m.Signed(body=opening.to_bytes(), key=b"", signature=b"")))

    async def verdict(self, response: ReplicaResponse, receipt: m.Signed) -> m.AnswerReported:
        """Waits for the verdict on a receipt, also while no orchestrator replies or knows the model. A failure becomes ``unchecked``."""
        limits, loop = self._client.limits, asyncio.get_running_loop()
        report = replace(_report(response, receipt), wait=True, continues=response.validated > 0)
        end = loop.time() + limits.client_patience_s
        while True:
            try:
                if (reply := await self._send(report)).result != PENDING:
                    return reply
                end = loop.time() + limits.client_patience_s
            except DCNRError as error:
                if isinstance(error, ProtocolError):  # The signature is wrong.
                    self._replicas.reject(response.replica)
                if not isinstance(error, Unavailable) or loop.time() >= end:
                    return m.AnswerReported(result=UNCHECKED, reason=str(error))
                await asyncio.sleep(limits.redial_most_s)

    async def _send(self, report: m.ReportAnswer) -> m.AnswerReported:
        return await self._client.expect(report, m.AnswerReported, prefer=self._replicas.orchestrator)


def _report(response: ReplicaResponse, receipt: m.Signed) -> m.ReportAnswer:
    return m.ReportAnswer(receipt=receipt, privacy=response.privacy, cache_salt=response.request.cache_salt)
