"""Answers of a model: a client asks the PNodes that serve it directly.

The client keeps the question and the tokens so far. If a PNode is lost, another one gets them and continues. It draws the same tokens,
because each draw depends on the seed and the position alone, if both are of the same serving class.
"""

from __future__ import annotations

import asyncio
import heapq
import secrets
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from typing import Self

from dcnr.client.replicas import Model, OrchestratorClient, Replicas
from dcnr.errors import DCNRError, NoCapacity, NotInThisVersion, ProtocolError, Refused, Unavailable, UsageError
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.inference import LENGTH, STOP
from dcnr.session.recipe import MIN_TOKENS
from dcnr.trust.responses import ResponseReceipt

_SEEDS = 2**31
_ATTEMPTS = 8
"""A question that so many PNodes in a row did not answer is refused: it may be the reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Piece(m.Answered):
    """The next part of an answer. An empty one is a sign of life."""

    fingerprint: str
    """Changes with the weights, and with the arithmetic of the PNode."""
    peer: PeerId = PeerId("")
    """The PNode that has answered this part; empty = several together."""
    certified: bool = True
    """Whether an operator of the community certifies it. Of the answers of others, a share is computed again."""

    @property
    def stranger(self) -> str:
        """The PNode, if no operator certifies it."""
        return "" if self.certified else self.peer


@dataclass(frozen=True, slots=True, kw_only=True)
class _Failure:
    """What a replica has not answered."""

    count: int
    """Failures in a row. Questions that were lost together are one."""
    at: float
    until: float
    """Others are preferred."""


class Answers:
    """Use it as an asynchronous context manager for as long as there may be questions. Without any, it costs nothing."""

    def __init__(self, client: OrchestratorClient, target: str, precision: str = "") -> None:
        """``target``: a release, ``current``, a session or a model. ``precision``: of the weights, ``fp16`` or ``float32``."""
        self._client = client
        self._target = target
        self._replicas = Replicas(client, target, precision)
        self._failures: dict[tuple[PeerId, str], _Failure] = {}
        """Backoff of replicas that did not answer, by :func:`_identity`."""
        self._asked: dict[str, int] = {}
        """Number of own questions at a replica, by token."""
        self._turns = _Turns()
        self._unsigned: set[PeerId] = set()
        """Uncertified PNodes that have not signed what they had answered. They are not asked again."""
        self._reports: set[asyncio.Task[None]] = set()
        """On their way to an orchestrator."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        if self._reports:
            await asyncio.wait(self._reports, timeout=self._client.limits.dial_timeout_s)
        for report in self._reports:
            report.cancel()
        await self._replicas.close()

    async def model(self) -> Model:
        """The model that answers now.

        Raises :class:`UnknownName`, :class:`NotInThisVersion` if the model cannot answer questions, and :class:`Unavailable` if no
        orchestrator tells it within ``client_patience_s``.
        """
        with self._replicas.used():
            return await self._replicas.model()

    @property
    def reason(self) -> str:
        """Why no PNode can answer, as known after :meth:`model`; '' = one does, or is loading the model."""
        return self._replicas.reason

    async def fits(self, tokens: int) -> bool:
        """Whether a single PNode can answer, with a text of so many tokens. Otherwise, several can (:class:`~dcnr.protocol.messages.Generate`)."""
        try:
            return tokens <= (await self.model()).context and not self.reason
        except (NotInThisVersion, Refused):  # Older orchestrators refuse the question.
            return False

    async def stream(
        self,
        prompt: Sequence[int],
        *,
        max_tokens: int = 64,
        sampling: m.Sampling | None = None,
        seed: int | None = None,
        stop: Sequence[int] = (),
        logprobs: int = -1,
        prompt_logprobs: bool = False,
        min_tokens: int = 0,
    ) -> AsyncGenerator[Piece]:
        """Continue ``prompt`` with up to ``max_tokens`` tokens. Leaving the iteration (``aclose``) ends the work.

        ``seed`` replaces that of ``sampling``; ``None`` = a new one is drawn. ``stop``: tokens that end the answer. ``logprobs``: -1 = none,
        else of each token and of so many most probable ones; ``prompt_logprobs``: also of the prompt's tokens. ``min_tokens``: no token of
        ``stop`` is drawn before the answer has so many.

        Raises :class:`UsageError` if the question cannot be answered, :class:`NoCapacity` if too many others wait, and
        :class:`Unavailable` if nobody answers for ``client_patience_s``.
        """
        with self._replicas.used():
            model = await self._replicas.model()
            _check(prompt, max_tokens, model)
            sampling = sampling or m.Sampling()
            if not sampling.top_p:  # The smallest set of tokens has one. Older PNodes refuse 0.
                sampling = replace(sampling, temperature=0.0, top_p=1.0)
            question = m.Ask(
                serving="",
                token="",
                prompt=tuple(prompt),
                max_tokens=max_tokens,
                sampling=replace(sampling, seed=secrets.randbelow(_SEEDS) if seed is None else seed),
                stop=tuple(stop),
                logprobs=logprobs,
                prompt_logprobs=prompt_logprobs,
                min_tokens=min_tokens if stop else 0,
            )
            answer = _Answer(question=question, tokenizer=model.tokenizer, heard_at=asyncio.get_running_loop().time())
            while not answer.finish:
                if (finish := answer.ended()) and answer.lost is not None:  # Only the last message was lost.
                    yield Piece(
                        finish=finish, fingerprint=answer.fingerprint, peer=answer.peer, certified=answer.certified
                    )
                    return
                # Without a token, there is no more to compute than for a new question.
                waits = answer.lost is not None and bool(answer.given)
                if waits:
                    await self._turns.take(len(prompt) + len(answer.given), max(1, len(self._replicas.ready)))
                try:
                    async with aclosing(self._part(answer)) as pieces:
                        async for piece in pieces:
                            if waits:  # It goes on, or waits there for others.
                                self._turns.give()
                                waits = False
                            yield piece
                finally:
                    if waits:
                        self._turns.give()

    async def _part(self, answer: _Answer) -> AsyncGenerator[Piece]:
        """What one replica answers, until the end or its loss."""
        replica = await self._choose(answer)
        limits, loop = self._client.limits, asyncio.get_running_loop()
        asked_at = loop.time()
        self._asked[replica.token] = self._asked.get(replica.token, 0) + 1
        question = answer.ask(replica)
        try:
            async with aclosing(self._client.data.answer(replica.addresses, question)) as pieces:
                while not answer.finish:
                    async with asyncio.timeout(limits.response_silence_s):
                        piece = await anext(pieces, None)
                    if piece is None:
                        raise Unavailable(f"PNode {replica.peer[:12]} has ended the answer too early")
                    if replica.peer in self._replicas.distrusted:
                        raise Unavailable(f"the results of PNode {replica.peer[:12]} were wrong")
                    self._failures.pop(_identity(replica), None)
                    answer.heard_at = loop.time()
                    taken = answer.take(piece)
                    if piece.finish and replica.audited and question.max_tokens:
                        try:
                            self._report(replica, question, answer, piece)
                        except ProtocolError:
                            answer.finish = ""
                            yield replace(taken, finish="")
                            raise
                    yield taken
        except TimeoutError:
            self._lost(replica, answer, Unavailable(f"PNode {replica.peer[:12]} is silent"), asked_at)
        except (Unavailable, Refused, ProtocolError) as error:
            self._lost(replica, answer, error, asked_at)
        finally:
            self._asked[replica.token] -= 1
            if not self._asked[replica.token]:
                del self._asked[replica.token]

    def _report(self, replica: m.Replica, question: m.Ask, answer: _Answer, last: m.Answered) -> None:
        """Pass on what an uncertified PNode has signed. Raises :class:`ProtocolError` if it is not what it has answered here."""
        tokens = tuple(answer.given[question.given :])
        signed = last.receipt[0] if last.receipt else None
        try:
            if signed is None or not answer.ended():
                raise ProtocolError(f"PNode {replica.peer[:12]} has not signed its answer, or not finished it")
            receipt = ResponseReceipt.from_bytes(signed.body)
            if receipt != ResponseReceipt.of(question, replica.peer, replica.serving_class, receipt.vocabulary, tokens):
                raise ProtocolError(f"PNode {replica.peer[:12]} has signed something else than it has answered")
        except ProtocolError:
            self._unsigned.add(replica.peer)
            raise
        report = asyncio.create_task(self._pass_on(replica.peer, signed), name="report of an answer")
        self._reports.add(report)
        report.add_done_callback(self._reports.discard)

    async def _pass_on(self, peer: PeerId, receipt: m.Signed) -> None:
        try:
            await self._client.expect(m.ReportAnswer(receipt=receipt), m.AnswerReported)
        except ProtocolError:
            self._unsigned.add(peer)  # The signature is wrong.
        except DCNRError:
            pass  # It was only one of many answers.

    # --- choosing -------------------------------------------------------------------------------------------

    async def _choose(self, answer: _Answer) -> m.Replica:
        """The best replica, when one is ready. Raises :class:`Unavailable` with the reason if that takes too long."""
        loop = asyncio.get_running_loop()
        while True:
            if (await self._replicas.model()).tokenizer != answer.tokenizer:
                raise Unavailable(
                    f"{self._target!r} has become a model for which these tokens mean another text: ask again"
                )
            now = loop.time()
            ready = [replica for replica in self._replicas.ready if replica.peer not in self._unsigned]
            if ready and answer.question.min_tokens:
                ready = [replica for replica in ready if MIN_TOKENS in replica.features]
                if not ready:
                    raise NotInThisVersion(
                        "min_tokens: the orchestrator or the PNodes that serve this model are too old for it",
                        argument="min_tokens",
                    )
            rested = [replica for replica in ready if self._rests_until(replica) <= now]
            if rested:
                return min(
                    rested, key=lambda replica: (replica.serving_class != answer.serving_class, self._cost(replica))
                )
            if ready and isinstance(answer.lost, NoCapacity) and not answer.given:
                raise answer.lost
            left_s = max(answer.heard_at, self._replicas.moved_at) + self._client.limits.client_patience_s - now
            if left_s <= 0:
                why = self.reason or answer.lost or "the PNodes do not finish loading the model"
                raise Unavailable(f"nobody answers for {self._target!r}: {why}")
            await self._replicas.changed(min(left_s, *(self._rests_until(replica) - now for replica in ready), left_s))

    def _rests_until(self, replica: m.Replica) -> float:
        failure = self._failures.get(_identity(replica))
        return 0.0 if failure is None else failure.until

    def _cost(self, replica: m.Replica) -> tuple[bool, bool, float]:
        """Of one more answer there. Uncertified PNodes answer what others have no time for."""
        others = max(replica.open + replica.waiting, self._asked.get(replica.token, 0))
        return replica.waiting > 0, replica.audited, replica.latency_s + (1 + others) / max(replica.tokens_per_s, 1e-9)

    def _lost(self, replica: m.Replica, answer: _Answer, error: DCNRError, asked_at: float) -> None:
        """Prefer other replicas for a while. The orchestrator notices by itself that a PNode is gone, but not that this client cannot
        reach it."""
        limits, now = self._client.limits, asyncio.get_running_loop().time()
        answer.lost, answer.attempts = error, answer.attempts + 1
        if answer.attempts >= _ATTEMPTS:
            raise error
        before = self._failures.get(_identity(replica))
        if before is not None and asked_at <= before.at:
            return
        known = set(map(_identity, self._replicas.ready))
        self._failures = {key: one for key, one in self._failures.items() if key in known or one.until > now}
        count = 1 if before is None else before.count + 1
        pause_s = min(limits.redial_most_s * 2.0 ** (count - 1), limits.serving_retry_s)
        self._failures[_identity(replica)] = _Failure(count=count, at=now, until=now + pause_s)
        if count > 1 and not isinstance(error, NoCapacity):
            self._replicas.avoid(replica.peer)


def _identity(replica: m.Replica) -> tuple[PeerId, str]:
    """Identify a replica by PNode and weights. Its token changes whenever the only client of a model follows it anew."""
    return replica.peer, replica.serving


def _check(prompt: Sequence[int], max_tokens: int, model: Model) -> None:
    """Raises :class:`UsageError`. Programs recognise the first sentence."""
    if not prompt:
        raise UsageError("the prompt has no tokens", argument="prompt")
    if len(prompt) + max_tokens > model.context:
        raise UsageError(
            f"This model's maximum context length is {model.context} tokens. However, you requested {len(prompt) + max_tokens} tokens "
            f"({len(prompt)} in the prompt, {max_tokens} for the answer)",
            argument="max_tokens",
        )


@dataclass(slots=True, kw_only=True)
class _Answer:
    """A question, and what has been answered."""

    question: m.Ask
    tokenizer: str
    """The one whose tokens the question has."""
    heard_at: float
    """When a PNode has sent something last."""
    given: list[int] = field(default_factory=list)
    finish: str = ""
    serving_class: str = ""
    """Of the PNode that has answered last."""
    lost: DCNRError | None = None
    """Why that has not finished the answer."""
    attempts: int = 0
    """So many PNodes in a row have added nothing to it."""
    fingerprint: str = ""
    peer: PeerId = PeerId("")
    certified: bool = True
    scored: int = 0
    """Number of the prompt's tokens whose logprobs have arrived."""
    _skipped: int = 0
    """The same, of this replica."""

    def ask(self, replica: m.Replica) -> m.Ask:
        """The question for a replica, with the tokens so far."""
        self.serving_class, self._skipped = replica.serving_class, 0
        self.fingerprint = f"{replica.serving[:12]}-{replica.serving_class[:12]}"
        self.peer, self.certified = replica.peer, not replica.audited
        return replace(
            self.question,
            serving=replica.serving,
            token=replica.token,
            prompt=(*self.question.prompt, *self.given),
            given=len(self.given),
            prompt_logprobs=self.question.prompt_logprobs and self.scored < len(self.question.prompt) - 1,
        )

    def ended(self) -> str:
        """Why the tokens so far are the complete answer; '' = they are not."""
        if self.given and self.given[-1] in self.question.stop:
            return STOP
        return LENGTH if len(self.given) >= self.question.max_tokens > 0 else ""

    def take(self, answered: m.Answered) -> Piece:
        """``answered`` without what an earlier replica has sent already."""
        if answered.tokens or answered.prompt_logprobs:
            self.attempts = 0
        self.given += answered.tokens
        self.finish = answered.finish
        first, last = self.scored - self._skipped, len(self.question.prompt) - 1 - self._skipped
        scores = answered.prompt_logprobs[max(first, 0) : max(last, 0)]
        self._skipped += len(answered.prompt_logprobs)
        self.scored += len(scores)
        return Piece(
            tokens=answered.tokens,
            logprobs=answered.logprobs,
            finish=answered.finish,
            cached=answered.cached,
            prompt_logprobs=scores,
            fingerprint=self.fingerprint,
            peer=self.peer,
            certified=self.certified,
        )


class _Turns:
    """Lets answers that have lost their PNode continue one after another, the shortest first. Each has to be computed again up to where it was,
    and if all were at the same time, all of them would wait for the longest one."""

    def __init__(self) -> None:
        self._taken = 0
        self._waiting: list[tuple[int, int, asyncio.Future[None]]] = []
        self._count = 0

    async def take(self, length: int, at_once: int) -> None:
        """Wait for a turn, of which there are ``at_once``."""
        self._count += 1
        turn = asyncio.get_running_loop().create_future()
        heapq.heappush(self._waiting, (length, self._count, turn))
        # Those that were lost together should all be here before the first one goes on.
        asyncio.get_running_loop().call_later(_TOGETHER_S, self._next, at_once)
        try:
            await turn
        except asyncio.CancelledError:
            if turn.done() and not turn.cancelled():
                self.give()
            raise

    def give(self) -> None:
        """Let the next one go on."""
        self._taken -= 1
        self._next(self._taken + 1)

    def _next(self, at_once: int) -> None:
        while self._waiting and self._taken < at_once:
            turn = heapq.heappop(self._waiting)[2]
            if not turn.done():
                turn.set_result(None)
                self._taken += 1


_TOGETHER_S = 0.05
"""Connections to a lost PNode end within this time."""
