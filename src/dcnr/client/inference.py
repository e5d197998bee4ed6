"""The client's side of inference: requests go directly to the PNodes with a replica of the model, with failover between them.

The client keeps the request and the tokens so far. If a replica is lost, another one prefills them and continues. If both compute the same
bits (one serving class), it samples the same tokens, because the random numbers depend only on seed and position.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from typing import Self

from dcnr.client.receipts import ReceiptReports, ReplicaResponse
from dcnr.client.rejections import Pretexts, Rejection
from dcnr.client.replicas import InferenceRequests, Model, ReplicaTracker
from dcnr.client.routing import Router, identity
from dcnr.completions.outputs import DECODING, EndDetector, TokenChunk
from dcnr.completions.request import CompletionParams
from dcnr.errors import DCNRError, InvalidData, NoCapacity, NotInThisVersion, ProtocolError, Refused, Unavailable
from dcnr.ids import PeerId
from dcnr.inference.validation import only_scores, too_long
from dcnr.inference_types import CONSTRAINTS, LENGTH, STOP
from dcnr.protocol import messages as m
from dcnr.protocol.inference import CHECKED, FINGERPRINT_DIGITS, NOT_SERVING, WRONG
from dcnr.training.recipe import LONG_CONTEXT, MIN_TOKENS, SIGNED_TOKENS

_LONG_TOKENS = 512
"""Room for a completion that suffices for routing. ``max_tokens`` is often the longest context, which a split for speed may not have."""
_ATTEMPTS = 8
"""A request fails after this many replicas in a row have made no progress with it: it may be the cause."""
_LOADING_PATIENCE_S = 3600.0
"""Time for which a patient request waits for news of a loading replica. News comes with each tenth of a download: 500 MB at 1.1 Mbit/s."""
_TURN_PATIENCE_S = 3 * 3600.0
"""Time for which a request waits for its model's turn. A session first finishes up to three steps and their audits, and each can take
half an hour on a laptop."""
_KEEPALIVE = TokenChunk(fingerprint="")


async def choose_generator(answers: Answers, *, tokens: int | None = None) -> Model | None:
    """Decides how to generate text. Returns the served model to use KV-cached replicas, or ``None`` to use :func:`uncached_tokens`.

    Replicas are used for every model that supports a KV cache. A single request, which gives the least context that it needs as ``tokens``,
    also does without them if that is more than they have, or if no PNode can host a replica.
    """
    try:
        model = await answers.model()
    except (NotInThisVersion, Refused):
        # The model cannot use a KV cache, or the orchestrator is too old to have replicas.
        return None
    return None if tokens is not None and (tokens > model.context or answers.reason) else model


async def uncached_tokens(client: InferenceRequests, request: m.Generate) -> AsyncGenerator[int]:
    """Generates without a KV cache, through the orchestrator (:mod:`dcnr.orchestrator.inference.uncached_generation`)."""
    async with aclosing(client.stream(request)) as replies:
        async for reply in replies:
            assert isinstance(reply, m.Generated)
            if reply.token >= 0:  # The first record names the session and step; it carries no token.
                yield reply.token


def _reaches_end(ends: Callable[[int], bool], tokens: Sequence[int]) -> bool:
    try:
        return any(map(ends, tokens))
    except InvalidData:  # The tokenizer lacks one of them, so the response will not pass its audit.
        return True


@dataclass(frozen=True, slots=True, kw_only=True)
class _Backoff:
    """The backoff state of a replica that has failed."""

    count: int
    """Consecutive failures of a replica, which set the length of its backoff. Requests that were lost together count as one."""
    at: float
    until: float
    """Loop time until which the replica gets no requests."""


class Answers:
    """Streams completions from the replicas of one model. Use it as an asynchronous context manager; while idle, it costs nothing."""

    def __init__(self, client: InferenceRequests, target: str, precision: str = "", replicas: int = 0) -> None:
        """``target``: a release, ``current``, a session, ``SESSION@STEP`` or a model. ``precision``: of the weights, ``int8``,
        ``fp16`` or ``float32``; '' = the network's default. ``replicas``: for a batch job, the number of PNodes to spread the requests over;
        they unload the model afterwards."""
        self._client, self._target, self._batch_job = client, target, replicas > 0
        self._replicas = ReplicaTracker(client, target, precision, replicas)
        self._failures: dict[tuple[PeerId, str], _Backoff] = {}
        """Backoff state of each model replica that has failed this client's requests, by PNode and weights."""
        self._pretexts = Pretexts(client.limits)
        self._router = Router()
        self._failover = _FailoverQueue()
        self._reports = ReceiptReports(client, self._replicas)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        await self._reports.close()
        await self._replicas.close()

    async def model(self) -> Model:
        """Returns the model version that is served now.

        Raises :class:`UnknownName`, :class:`NotInThisVersion` if the model cannot use a KV cache, and :class:`Unavailable` if no
        orchestrator replies within ``client_patience_s``.
        """
        with self._replicas.used():
            return await self._replicas.model()

    @property
    def reason(self) -> str:
        """Why no PNode hosts a replica of the model, as known after :meth:`model`; '' = one is ready or loading."""
        return self._replicas.reason

    @property
    def replicas(self) -> ReplicaTracker:
        """The subscription to the model's replicas."""
        return self._replicas

    @property
    def busy(self) -> bool:
        """Whether a replica has an open request of this client."""
        return self._router.busy

    async def fits(self, tokens: int) -> bool:
        """Whether KV-cached replicas can generate a sequence of this many tokens: see :func:`choose_generator`."""
        return await choose_generator(self, tokens=tokens) is not None

    def stream(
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
        cache_salt: str = "",
        constraint: m.Constraint | None = None,
        drafts: bool = True,
        trusted_only: bool = False,
        validate: bool = False,
        ballot: str = "",
        end_detector: EndDetector | None = None,
        patient: bool = False,
    ) -> AsyncGenerator[TokenChunk]:
        """Streams a completion of up to ``max_tokens`` tokens, as :meth:`generate` does. The arguments are the fields of
        :class:`~dcnr.completions.request.CompletionParams`, and ``stop`` is its ``stop_tokens``."""
        params = CompletionParams(
            prompt=tuple(prompt),
            max_tokens=max_tokens,
            sampling=sampling or m.Sampling(),
            seed=seed,
            stop_tokens=tuple(stop),
            logprobs=logprobs,
            prompt_logprobs=prompt_logprobs,
            min_tokens=min_tokens,
            cache_salt=cache_salt,
            constraint=constraint,
            drafts=drafts,
            trusted_only=trusted_only,
            validate=validate,
            ballot=ballot,
            end_detector=end_detector,
            patient=patient,
        )
        return self.generate(params)

    async def generate(self, params: CompletionParams) -> AsyncGenerator[TokenChunk]:
        """Streams a completion's tokens, at most until the context is full. Closing the generator aborts the request. The charter can
        demand ``validate`` for all requests.

        Raises :class:`UsageError` for an invalid request, :class:`NoCapacity` if too many others wait, and :class:`Unavailable` if no
        replica responds for ``client_patience_s``, or nothing can validate its tokens.
        """
        with self._replicas.used():
            model = await self._replicas.model()
            params = replace(
                params,
                constraint=params.constraint and replace(params.constraint, tokenizer=model.tokenizer),
                validate=params.max_tokens > 0 and (params.validate or self._replicas.validate),
            )
            completion = _Completion(params=params, request=params.to_ask(model.context), tokenizer=model.tokenizer)
            while not completion.finish:
                if (finish := completion.ended()) and completion.lost is not None:  # Only the last message was lost.
                    yield replace(completion.origin, finish=finish)
                    return
                # A failover without tokens costs no more than a new request, so it is not queued.
                queued = completion.lost is not None and bool(completion.given)
                if queued:
                    await self._failover.acquire(
                        len(params.prompt) + len(completion.given), max(1, len(self._replicas.ready))
                    )
                try:
                    async with aclosing(self._stream_from_replica(completion)) as chunks:
                        async for chunk in chunks:
                            if queued:  # The replica has resumed it, or has queued it.
                                self._failover.release()
                                queued = False
                            yield chunk
                finally:
                    if queued:
                        self._failover.release()

    async def _stream_from_replica(self, completion: _Completion) -> AsyncGenerator[TokenChunk]:
        """Streams the completion from the best replica, until it is finished, or that replica fails or has no room for more."""
        replica = await self._choose_replica(completion)
        if replica is None:
            completion.finish = LENGTH
            yield replace(completion.origin, finish=LENGTH)
            return
        response = ReplicaResponse(replica, completion.ask(replica), asyncio.get_running_loop().time())
        holds, held = completion.params.validate and replica.audited, list[TokenChunk]()
        before, awaited = (completion.scored, completion.attempts), False
        try:
            async with aclosing(self._receive(response, completion)) as chunks:
                async for chunk in chunks:
                    if holds and (chunk.tokens or chunk.prompt_logprobs or chunk.finish):
                        held.append(chunk)
                    yield replace(_KEEPALIVE, queue_place=DECODING if held else chunk.queue_place) if holds else chunk
            awaited = holds
        finally:
            verdict = self._reports.report(response, required=awaited, ballot=completion.params.ballot)
        if not held:
            return
        while verdict and not (await asyncio.wait({verdict}, timeout=self._client.limits.response_keepalive_s))[0]:
            yield _KEEPALIVE
        completion.heard_at = asyncio.get_running_loop().time()
        if response.check.result == CHECKED:
            for chunk in held:
                yield chunk
        else:
            completion.scored, completion.attempts = before
            await self._discard(response, completion)

    async def _discard(self, response: ReplicaResponse, completion: _Completion) -> None:
        """Takes back the held tokens of a response that has not passed its audit, so that they are generated again."""
        replica, check = response.replica, response.check
        del completion.given[response.request.given :]
        completion.finish = ""
        error = Unavailable(
            f"the response of an untrusted replica was {check.result}: {check.reason}", reason_code="failed_check"
        )
        self._record_failure(replica, completion, error, response.asked_at)
        if check.result == WRONG:
            completion.rejection = None
        elif response.receipt:
            completion.unchecked[identity(replica)] = check.reason or check.result
            # The audit may have been dropped because the replica is being replaced.
            await self._replicas.changed(self._client.limits.heartbeat_interval_s)

    async def _receive(self, response: ReplicaResponse, completion: _Completion) -> AsyncGenerator[TokenChunk]:
        """Adds the chunks of one replica to the completion, and yields them. Records the replica's failure."""
        replica, request, loop = response.replica, response.request, asyncio.get_running_loop()
        ends = (
            completion.params.end_detector()
            if completion.params.validate and completion.params.end_detector
            else lambda _: False
        )
        asked_at, enough = response.asked_at, _reaches_end(ends, completion.given)
        routed = self._router.send(replica, request, asked_at)
        try:
            async with aclosing(self._verified_chunks(response)) as chunks:
                async for chunk in chunks:
                    self._failures.pop(identity(replica), None)
                    if chunk.finish:
                        self._pretexts.finished(replica)
                    completion.heard_at = loop.time()
                    routed.received(chunk.tokens, completion.heard_at)
                    new = completion.append(chunk)
                    enough = enough or _reaches_end(ends, chunk.tokens)
                    if (
                        chunk.finish == LENGTH
                        and len(completion.given) == request.max_tokens < completion.request.max_tokens
                    ):
                        completion.finish = ""  # This replica's context is full, and another one may have a longer one.
                    if enough and (response.receipt or not replica.audited):  # Older PNodes only sign at the end.
                        completion.finish = STOP
                    check = response.check if replica.audited and chunk.tokens else None
                    yield replace(new, finish=completion.finish, check=check)
                    if chunk.finish or completion.finish:
                        return
                    self._reports.report_interim(response, completion.params.ballot)
        except TimeoutError:
            self._record_failure(replica, completion, Unavailable(f"PNode {replica.peer[:12]} is silent"), asked_at)
        except (Unavailable, Refused, ProtocolError) as error:
            self._record_failure(replica, completion, error, asked_at)
        except DCNRError as error:
            if not replica.audited or completion.rejection is not None:
                raise
            # A liar may blame the request. There is no backoff, with which an invalid request would stall those of others.
            completion.rejection, completion.lost = Rejection(identity(replica), error, len(completion.given)), error
            if self._pretexts.rejected(replica, request, (await self._replicas.model()).definition):
                self._replicas.avoid(replica.peer)
        finally:
            routed.end(loop.time())

    async def _verified_chunks(self, response: ReplicaResponse) -> AsyncGenerator[m.Answered]:
        """Asks a replica, and yields its chunks as far as they may be used. Raises ``TimeoutError`` if it is silent."""
        replica = response.replica
        async with aclosing(self._client.data.answer(replica.addresses, response.request)) as chunks:
            while True:
                async with asyncio.timeout(self._client.limits.response_silence_s):
                    chunk = await anext(chunks, None)
                if chunk is None:
                    raise Unavailable(f"PNode {replica.peer[:12]} has ended the response too early")
                if self._replicas.excludes(replica):
                    raise Unavailable(
                        f"the results of the replica at PNode {replica.peer[:12]} were wrong",
                        reason_code="failed_check",
                    )
                accepted = len(response.tokens)
                try:
                    if replica.audited and chunk.tokens:
                        response.accept_tokens(chunk, self._client.verify_signature)
                    if replica.audited and chunk.finish:
                        response.accept_finish(chunk)
                except ProtocolError:
                    if not replica.pipeline:  # A split may have no substitute, so it only gets the usual backoff.
                        self._replicas.reject(replica)
                    if len(response.tokens) > accepted:  # Only the finish is refused.
                        yield replace(chunk, finish="")
                    raise
                yield chunk

    # --- choosing a replica ---------------------------------------------------------------------------------

    async def _choose_replica(self, completion: _Completion) -> m.Replica | None:
        """Waits for a ready replica with room, and returns the best one; ``None`` = the completion has filled the context of all. Raises
        :class:`Unavailable` with the reason if that takes too long, and :class:`UsageError` if none has room for the prompt."""
        loop, request = asyncio.get_running_loop(), completion.request
        whole = len(request.prompt) + request.max_tokens
        least = min(whole, len(request.prompt) + len(completion.given) + 1)
        while True:
            if (await self._replicas.model()).tokenizer != completion.tokenizer:
                raise Unavailable(
                    f"{self._target!r} has become a model for which these tokens mean another text: ask again",
                    reason_code="model_changed",
                )
            now = loop.time()
            self._router.retain(self._replicas.ready)
            known = (*self._replicas.ready, *self._replicas.loading)
            allowed = [one for one in known if not self._obstacle(one, completion)]
            if rejection := completion.rejection:
                allowed = [one for one in allowed if identity(one) != rejection.replica]
                disproved = len(completion.given) > rejection.after_tokens
                if not disproved and not any(one.state == "ready" for one in allowed):
                    raise rejection.error
            elif known and not allowed:  # The orchestrator adds a trusted replica by itself, if it can.
                raise Unavailable(
                    f"only untrusted PNodes serve {self._target!r} now, and {self._obstacle(known[0], completion)}",
                    reason_code="no_trusted_machine",
                )
            if 0 < max(map(completion.room, allowed), default=0) < least:
                if not completion.given:
                    raise too_long(len(request.prompt), max(one.context for one in allowed))
                return None
            usable = (one for one in allowed if one.state == "ready" and not self._replicas.excludes(one))
            ready = [one for one in usable if completion.room(one) >= least]
            for name, used, feature in (
                ("min_tokens", request.min_tokens, MIN_TOKENS),
                ("structured output or logit_bias", request.constraint, CONSTRAINTS),
            ):
                if used and ready and not (ready := [replica for replica in ready if feature in replica.features]):
                    raise NotInThisVersion(
                        f"{name}: the orchestrator or the PNodes that serve this model are too old for it",
                        argument=name if name.isidentifier() else "",
                    )
            available = [replica for replica in ready if self._backoff_until(replica) <= now]
            if available:
                return self._best(available, completion, now)
            if ready and isinstance(completion.lost, NoCapacity) and not completion.given:
                raise completion.lost
            left_s = max(completion.heard_at, self._replicas.moved_at) + self._patience_s(completion, allowed) - now
            if left_s <= 0:
                why = self._replicas.last_reason or completion.lost or "the PNodes do not finish loading the model"
                raise Unavailable(f"no replica serves {self._target!r}: {why}", reason_code="no_machine")
            await self._replicas.changed(min([left_s, *(self._backoff_until(replica) - now for replica in ready)]))

    def _patience_s(self, completion: _Completion, allowed: Sequence[m.Replica]) -> float:
        """The time without progress for which a request waits for a replica."""
        if self._replicas.too_large and completion.lost is None:
            return 0.0
        if self._replicas.queued:
            return _TURN_PATIENCE_S
        limits, loading = self._client.limits, [replica for replica in allowed if replica.state == "loading"]
        if loading and completion.params.patient:
            return _LOADING_PATIENCE_S
        if any(replica.progress >= 1 and not replica.audited for replica in loading):
            # A replica whose KV cache is resized has its weights, but first finishes its responses.
            return limits.response_finish_s + limits.client_patience_s
        return limits.client_patience_s

    def _obstacle(self, replica: m.Replica, completion: _Completion) -> str:
        """Why a request must not go to a replica because that is untrusted, or ''."""
        if not replica.audited:
            return ""
        if completion.params.trusted_only:
            return "they must not read this request. Ask again when a trusted one has loaded the model, or ask without documents"
        why = completion.unchecked.get(identity(replica), replica.unaudited)
        return f"their response cannot be validated: {why}" if completion.params.validate and why else ""

    def _backoff_until(self, replica: m.Replica) -> float:
        failure = self._failures.get(identity(replica))
        return 0.0 if failure is None else failure.until

    def _best(self, available: list[m.Replica], completion: _Completion, now: float) -> m.Replica:
        """Routes a request among the replicas that continue it with the same tokens and have room for a long response, if there are such."""
        request = completion.remaining()
        whole = len(completion.request.prompt) + min(request.max_tokens, request.given + _LONG_TOKENS)
        alike = [one for one in available if one.serving_class == completion.serving_class] or available
        fitting = [one for one in alike if completion.room(one) >= whole] or alike
        if self._batch_job:  # All replicas stay equally busy, so that the faster ones get more requests.
            return min(fitting, key=self._router.open_requests)
        return self._router.choose(fitting, request, now, self._replicas.updated_at)

    def _record_failure(self, replica: m.Replica, completion: _Completion, error: DCNRError, asked_at: float) -> None:
        """Backs off from a replica. Repeated failures are reported: the orchestrator cannot see that this client does not reach a PNode."""
        limits, now = self._client.limits, asyncio.get_running_loop().time()
        completion.lost = error
        # A replica that reloads has not seen the request, so its refusals only count if they go on for too long.
        if NOT_SERVING not in str(error) or now - completion.heard_at > limits.client_patience_s:
            completion.attempts += 1
        if completion.attempts >= _ATTEMPTS:
            raise error
        before = self._failures.get(identity(replica))
        if before is not None and asked_at <= before.at:
            return
        known = set(map(identity, self._replicas.ready))
        self._failures = {key: each for key, each in self._failures.items() if key in known or each.until > now}
        count = 1 if before is None else before.count + 1
        pause_s = min(limits.redial_most_s * 2.0 ** (count - 1), limits.serving_retry_s)
        self._failures[identity(replica)] = _Backoff(count=count, at=now, until=now + pause_s)
        if count > 1 and not isinstance(error, NoCapacity):
            self._replicas.avoid(replica.peer)


@dataclass(slots=True, kw_only=True)
class _Completion:
    """The state of one request and its completion so far, which survives a failover."""

    params: CompletionParams
    request: m.Ask
    tokenizer: str
    """The sha256 of the tokenizer that the request's token ids belong to."""
    unchecked: dict[tuple[PeerId, str], str] = field(default_factory=dict)
    """For each replica whose tokens could not be validated, the reason."""
    rejection: Rejection | None = None
    heard_at: float = field(default_factory=lambda: asyncio.get_running_loop().time())
    """Event loop time at which this inference request last received a chunk, or began; its timeout counts from there."""
    given: list[int] = field(default_factory=list)
    finish: str = ""
    serving_class: str = ""
    """Serving class of the replica that last served this request. Failover prefers it, to get the same tokens."""
    lost: DCNRError | None = None
    """The error with which a replica last failed this request, causing a failover; ``None`` = none has."""
    attempts: int = 0
    """Number of replicas in a row that failed this request without producing anything; too many end the request."""
    origin: TokenChunk = _KEEPALIVE
    """Template for the chunks that the caller gets: it has no tokens, but names the PNode and weights that serve the request."""
    scored: int = 0
    """Number of the prompt's tokens whose logprobs have arrived."""
    _scored_by_replica: int = 0
    """Number of prompt logprobs that the current replica has sent, duplicates included."""

    def room(self, replica: m.Replica) -> int:
        """The most tokens that this request's prompt and completion may have on a replica."""
        scores = only_scores(self.request.max_tokens, self.request.prompt_logprobs)
        return replica.context + (scores and LONG_CONTEXT in replica.features)

    def remaining(self) -> m.Ask:
        """The request whose prompt includes the tokens so far."""
        return replace(self.request, prompt=(*self.request.prompt, *self.given), given=len(self.given))

    def ask(self, replica: m.Replica) -> m.Ask:
        """Switches to a replica, and returns the request for it."""
        self.serving_class, self._scored_by_replica = replica.serving_class, 0
        # The stages of a split model may differ in their classes.
        fingerprint = "-".join(id[:FINGERPRINT_DIGITS] for id in (replica.serving, *replica.serving_class.split("+")))
        self.origin = TokenChunk(
            fingerprint=fingerprint, peer=replica.peer, later_stages=replica.later_stages, certified=not replica.audited
        )
        max_tokens = min(self.request.max_tokens, self.room(replica) - len(self.request.prompt))
        return replace(
            self.remaining(),
            max_tokens=max_tokens,
            min_tokens=self.request.min_tokens
            if max_tokens == self.request.max_tokens
            else min(self.request.min_tokens, max_tokens),
            serving=replica.serving,
            token=replica.token,
            signed=replica.audited and SIGNED_TOKENS in replica.features,
            prompt_logprobs=self.request.prompt_logprobs and self.scored < len(self.request.prompt) - 1,
        )

    def ended(self) -> str:
        """The finish reason that follows from the tokens so far; '' = the completion is unfinished."""
        if self.given and self.given[-1] in self.request.stop:
            return STOP
        return LENGTH if len(self.given) >= self.request.max_tokens > 0 else ""

    def append(self, part: m.Answered) -> TokenChunk:
        """Records a replica's chunk, and returns it without the prompt logprobs that an earlier replica has sent."""
        if part.tokens or part.prompt_logprobs:
            self.attempts = 0
        self.given += part.tokens
        self.finish = part.finish
        first, last = self.scored - self._scored_by_replica, len(self.request.prompt) - 1 - self._scored_by_replica
        scores = part.prompt_logprobs[max(first, 0) : max(last, 0)]
        self._scored_by_replica += len(part.prompt_logprobs)
        self.scored += len(scores)
        return replace(
            self.origin,
            tokens=part.tokens,
            logprobs=part.logprobs,
            prompt_logprobs=scores,
            queue_place=part.queue_place,
            finish=part.finish,
            cached=part.cached,
            drafted=part.drafted,
            accepted=part.accepted,
            newly_drafted=part.newly_drafted,
            newly_accepted=part.newly_accepted,
        )


class _FailoverQueue:
    """Resumes requests after a failover in turns, shortest first. Each needs a new prefill; all at once would wait for the longest one."""

    def __init__(self) -> None:
        self._taken = 0
        self._waiting: list[tuple[int, int, asyncio.Future[None]]] = []
        self._count = 0

    async def acquire(self, length: int, concurrency: int) -> None:
        """Waits until a request may resume on another replica: ``concurrency`` at a time, the shortest prefill (``length``) first."""
        self._count += 1
        turn = asyncio.get_running_loop().create_future()
        heapq.heappush(self._waiting, (length, self._count, turn))
        # Requests that were lost together should all be queued before the first one resumes.
        asyncio.get_running_loop().call_later(_TOGETHER_S, self._next, concurrency)
        try:
            await turn
        except asyncio.CancelledError:
            if turn.done() and not turn.cancelled():
                self.release()
            raise

    def release(self) -> None:
        """Frees a request's slot in the failover queue, so that the next waiting request resumes on a replica."""
        self._taken -= 1
        self._next(self._taken + 1)

    def _next(self, concurrency: int) -> None:
        while self._waiting and self._taken < concurrency:
            turn = heapq.heappop(self._waiting)[2]
            if not turn.done():
                turn.set_result(None)
                self._taken += 1


_TOGETHER_S = 0.05
"""Delay before failed-over requests resume, so that all that lost the same PNode are queued and the shortest goes first."""
