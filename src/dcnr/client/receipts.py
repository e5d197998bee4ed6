"""Verifies the signatures of untrusted replicas, reports their receipts to an orchestrator, and follows the verdicts of its audits."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field, replace

from dcnr.client.replicas import InferenceRequests, ReplicaTracker
from dcnr.completions.outputs import Check
from dcnr.errors import DCNRError, ProtocolError, Unavailable
from dcnr.inference_types import LENGTH, STOP
from dcnr.protocol import messages as m
from dcnr.protocol.inference import PENDING, UNCHECKED, WRONG
from dcnr.trust.responses import ResponseReceipt, streamed_receipt
from dcnr.trust.signatures import Verify

_FOLLOWED_MOST = 256
"""Number of open long polls from which a client follows only required audits. It exceeds the capacity of an orchestrator's queues, so that
optional audits that never run do not hide the verdicts of those that do."""
_INTERIM_TOKENS, _INTERIM_FACTOR = 256, 4
"""Length at which a running response is first reported, and its growth until each further report. A wrong one may have no stop token."""


@dataclass(slots=True)
class ReplicaResponse:
    """One replica's part of a completion. Only that of an untrusted replica is verified, and gets a receipt."""

    replica: m.Replica
    request: m.Ask
    asked_at: float
    """Event loop time at which the request was sent."""
    tokens: tuple[int, ...] = ()
    receipt: m.Signed | None = None
    """The replica's receipt for all ``tokens``. Without :attr:`Ask.signed`, it only comes with the last chunk."""
    check: Check = field(default_factory=lambda: Check(PENDING))
    interim_reports: int = 0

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
        if request.signed:
            try:
                self.receipt = streamed_receipt(request, self.replica, tokens, chunk.signature, verify)
            except ProtocolError as error:  # A first stage has verified the others' statements, so it is at fault.
                raise self._violation(f"has sent tokens without valid signatures: {error}") from error
        self.tokens = tokens

    def accept_finish(self, last: m.Answered) -> None:
        """Raises :class:`ProtocolError` unless the tokens justify the finish reason, and have a receipt."""
        request, replica, tokens = self.request, self.replica, self.tokens
        stopped = last.finish == STOP and tokens and tokens[-1] in request.stop
        if not (stopped or (last.finish == LENGTH and request.given + len(tokens) == request.max_tokens)):
            raise self._violation("has ended its response too early")
        if request.signed or not tokens:
            return
        if not last.receipt:
            raise self._violation("has not signed its response")
        receipt = ResponseReceipt.from_bytes(last.receipt[0].body)
        if receipt != ResponseReceipt.of(request, replica.peer, replica.serving_class, receipt.vocabulary, tokens):
            raise self._violation("has signed something other than its response")
        self.receipt = last.receipt[0]

    def _violation(self, what: str) -> ProtocolError:
        return ProtocolError(f"PNode {self.replica.peer[:12]} {what}")


class ReceiptReports:
    """A client's background tasks that report receipts, and write the verdicts into :attr:`ReplicaResponse.check`."""

    def __init__(self, client: InferenceRequests, replicas: ReplicaTracker) -> None:
        self._client, self._replicas = client, replicas
        self._deliveries: set[asyncio.Task[m.AnswerReported]] = set()
        self._polls: dict[asyncio.Task[None], Check] = {}

    @property
    def pending(self) -> bool:
        """Whether a receipt is being delivered, or a verdict is awaited."""
        return bool(self._deliveries or self._polls)

    async def close(self) -> None:
        """Waits briefly until the receipts are delivered, but for no verdict."""
        if self._deliveries:
            await asyncio.wait(self._deliveries, timeout=self._client.limits.dial_timeout_s)
        for check in self._polls.values():
            if check.result == PENDING:
                check.result, check.reason = UNCHECKED, "the connection was closed before the verdict"
        for task in (*self._deliveries, *self._polls):
            task.cancel()

    def report_interim(self, response: ReplicaResponse, ballot: str) -> None:
        """Reports a running response if it has become long. If it is wrong, its PNode is distrusted, which ends it."""
        due_tokens = _INTERIM_TOKENS * _INTERIM_FACTOR**response.interim_reports
        if response.receipt is not None and len(response.tokens) >= due_tokens:
            response.interim_reports += 1
            self._follow(response, m.ReportAnswer(receipt=response.receipt, ballot=ballot, interim=True))

    def report(self, response: ReplicaResponse, *, required: bool, ballot: str) -> asyncio.Task[None] | None:
        """Reports a response that has ended. Returns the task that ends with its verdict; ``None`` = it stays unchecked."""
        check = response.check
        if response.receipt is None:
            check.result, check.reason = UNCHECKED, "its PNode has not signed it"
            return None
        return self._follow(response, m.ReportAnswer(receipt=response.receipt, required=required, ballot=ballot))

    def _follow(self, response: ReplicaResponse, report: m.ReportAnswer) -> asyncio.Task[None] | None:
        """Sends a report, and starts the task that waits for its verdict, unless too many do."""
        check, delivery = response.check, self._deliver(response.replica, report)

        def conclude(result: str, reason: str) -> None:
            # A wrong beginning makes the whole response wrong, but a right one says nothing about the rest.
            if result == WRONG or (check.result == PENDING and not report.interim):
                check.result, check.reason = result, reason

        if not report.required and len(self._polls) >= _FOLLOWED_MOST:
            conclude(UNCHECKED, "too many responses wait for their audits")
            return None

        async def follow() -> None:
            reply = await delivery
            while reply.result in ("", PENDING):
                reply = await self._send(response.replica, replace(report, wait=True))
                if not reply.result:
                    reply = m.AnswerReported(result=UNCHECKED, reason="the orchestrator is too old to tell: upgrade it")
            conclude(reply.result, reply.reason)

        poll = asyncio.create_task(follow(), name="response verdict")
        self._polls[poll] = check
        poll.add_done_callback(self._polls.pop)
        return poll

    def _deliver(self, replica: m.Replica, report: m.ReportAnswer) -> asyncio.Task[m.AnswerReported]:
        delivery = asyncio.create_task(self._send(replica, report), name="response receipt")
        self._deliveries.add(delivery)
        delivery.add_done_callback(self._deliveries.discard)
        return delivery

    async def _send(self, replica: m.Replica, report: m.ReportAnswer) -> m.AnswerReported:
        """Sends a report, again while no orchestrator replies or knows the model. A failure becomes the verdict ``unchecked``."""
        limits, loop = self._client.limits, asyncio.get_running_loop()
        end = loop.time() + limits.client_patience_s
        while True:
            try:
                return await self._client.expect(report, m.AnswerReported, prefer=self._replicas.orchestrator)
            except DCNRError as error:
                if isinstance(error, ProtocolError):  # The signature is wrong.
                    self._replicas.reject(replica)
                if not isinstance(error, Unavailable) or loop.time() >= end:
                    return m.AnswerReported(result=UNCHECKED, reason=str(error))
            await asyncio.sleep(limits.redial_most_s)
