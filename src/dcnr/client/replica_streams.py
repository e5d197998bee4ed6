"""Streams a completion from one replica. It verifies an untrusted one's signatures, and holds its tokens back until they are validated."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace
from typing import Any

from dcnr.client.completion import KEEPALIVE, Completion
from dcnr.client.receipts import ReplicaResponse, Validator
from dcnr.client.rejections import Pretexts, Rejection
from dcnr.client.replica_choice import ReplicaChooser
from dcnr.client.replicas import InferenceRequests, ReplicaTracker
from dcnr.client.routing import identity
from dcnr.compute.completions.outputs import DECODING, TokenChunk
from dcnr.errors import DCNRError, ProtocolError, Refused, Unavailable, Unreachable
from dcnr.model.requests import LENGTH
from dcnr.protocol import messages as m
from dcnr.protocol.messages.inference import CHECKED, UNCHECKED, WRONG

logger = logging.getLogger(__name__)

_PIECE_TOKENS, _PIECE_S = 8, 1.0
"""After the first token, a piece is due when it has this many tokens, or this long after the last verdict. An audit reads all weights once,
so with one for each token, the auditor would be as busy as the replica."""


class ReplicaStreams:
    """A client's requests to the replicas of one model. Their successes and failures are recorded in ``chooser``."""

    def __init__(self, client: InferenceRequests, replicas: ReplicaTracker, chooser: ReplicaChooser) -> None:
        self._client, self._replicas, self._chooser = client, replicas, chooser
        self._pretexts = Pretexts(client.limits)
        self._validator = Validator(client, replicas)

    async def stream(self, completion: Completion) -> AsyncGenerator[TokenChunk]:
        """Streams the completion from the best replica, until it is finished, or that replica fails or has no room for more."""
        replica = await self._chooser.choose(completion)
        if replica is None:
            completion.finish = LENGTH
            yield replace(completion.origin, finish=LENGTH)
            return
        response = ReplicaResponse(
            replica, completion.ask(replica), completion.params.privacy, asyncio.get_running_loop().time()
        )
        read = self._validated if completion.needs_validation(replica) else self._receive
        async with aclosing(read(response, completion)) as chunks:
            async for chunk in chunks:
                yield chunk

    async def _validated(self, response: ReplicaResponse, completion: Completion) -> AsyncGenerator[TokenChunk]:
        """Yields a replica's chunks in pieces, each after its audit, and keepalives meanwhile. The replica goes on decoding."""
        loop, attempts = asyncio.get_running_loop(), completion.attempts
        arrived, held, due_at = asyncio.Queue[TokenChunk | None](), list[TokenChunk](), 0.0

        async def receive() -> None:
            async with aclosing(self._receive(response, completion)) as chunks:
                async for chunk in chunks:
                    arrived.put_nowait(replace(chunk, logprobs=(), prompt_logprobs=()))  # No audit covers those.

        tasks: list[asyncio.Task[Any]] = [asyncio.create_task(self._validator.prefill(response))]
        tasks.append(receiving := asyncio.create_task(receive()))
        receiving.add_done_callback(lambda _: arrived.put_nowait(None))
        try:
            while True:
                chunk = await arrived.get()
                if chunk and (chunk.tokens or chunk.finish):
                    held.append(chunk)
                if not arrived.empty():  # The newest receipt is for all tokens that have arrived.
                    continue
                count = len(response.tokens)
                is_due = count >= response.validated + _PIECE_TOKENS or (held and loop.time() >= due_at)
                if chunk and not chunk.finish and not is_due:
                    yield replace(KEEPALIVE, queue_place=DECODING if response.tokens else chunk.queue_place)
                    continue
                if response.receipt and count > response.validated:
                    tasks.append(verdict := asyncio.create_task(self._validator.verdict(response, response.receipt)))
                    while not verdict.done():
                        yield replace(KEEPALIVE, queue_place=DECODING)
                        await asyncio.wait({verdict}, timeout=self._client.limits.response_keepalive_s)
                    completion.heard_at = loop.time()
                    if (reply := tasks.pop().result()).result != CHECKED:
                        break
                    response.validated, attempts, due_at = count, 0, loop.time() + _PIECE_S
                while held:
                    yield held.pop(0)
                if chunk is None:
                    await receiving
                    return
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        completion.attempts = attempts
        await self._discard(response, completion, reply)

    async def _discard(self, response: ReplicaResponse, completion: Completion, verdict: m.AnswerReported) -> None:
        """Takes back the tokens that have not passed their audit, so that they are generated again."""
        del completion.given[response.request.given + response.validated :]
        completion.finish = ""
        error = Unavailable(
            f"the response of an untrusted replica was {verdict.result}: {verdict.reason}", reason_code="failed_check"
        )
        self._chooser.record_failure(response.replica, completion, error, response.asked_at)
        if verdict.result == WRONG:
            completion.rejection = None
        else:
            completion.unchecked[identity(response.replica)] = verdict.reason or UNCHECKED
            # The audit may have been dropped because the replica is being replaced.
            await self._replicas.changed(self._client.limits.heartbeat_interval_s)

    async def _receive(self, response: ReplicaResponse, completion: Completion) -> AsyncGenerator[TokenChunk]:
        """Adds the chunks of one replica to the completion, and yields them. Records the replica's failure."""
        replica, request, loop = response.replica, response.request, asyncio.get_running_loop()
        asked_at = response.asked_at
        routed = self._chooser.router.send(replica, request, asked_at)
        try:
            async with aclosing(self._verified_chunks(response, completion)) as chunks:
                async for chunk in chunks:
                    self._chooser.record_success(replica)
                    if chunk.finish:
                        self._pretexts.finished(replica)
                    completion.heard_at = loop.time()
                    routed.received(chunk.tokens, completion.heard_at)
                    new = completion.append(chunk)
                    fills_replica = len(completion.given) == request.max_tokens < completion.request.max_tokens
                    if chunk.finish == LENGTH and fills_replica:
                        completion.finish = ""  # This replica's context is full, and another one may have a longer one.
                    yield replace(new, finish=completion.finish)
                    if chunk.finish:
                        return
        except (TimeoutError, Unreachable) as error:
            # The error names the volunteer's addresses, which members must not read.
            logger.info("PNode %s cannot be reached: %s", replica.peer[:12], str(error) or "it is silent")
            lost = Unreachable(f"PNode {replica.peer[:12]} cannot be reached, or is silent", reason_code="no_machine")
            self._chooser.record_failure(replica, completion, lost, asked_at)
        except (Unavailable, Refused, ProtocolError) as error:
            self._chooser.record_failure(replica, completion, error, asked_at)
        except DCNRError as error:
            if not replica.audited or completion.rejection is not None:
                raise
            # A liar may blame the request. There is no backoff, with which an invalid request would stall those of others.
            completion.rejection, completion.lost = Rejection(identity(replica), error, len(completion.given)), error
            if self._pretexts.rejected(replica, request, (await self._replicas.model()).definition):
                self._replicas.avoid(replica.peer)
        finally:
            routed.end(loop.time())

    async def _verified_chunks(self, response: ReplicaResponse, completion: Completion) -> AsyncGenerator[m.Answered]:
        """Asks a replica, and yields its chunks as far as they may be used. Raises ``TimeoutError`` if it is silent."""
        replica = response.replica
        async with aclosing(self._client.data.answer(replica.addresses, response.request)) as chunks:
            while True:
                try:
                    async with asyncio.timeout(self._client.limits.response_silence_s):
                        chunk = await anext(chunks, None)
                except DCNRError as error:
                    if isinstance(error, Unreachable) or not completion.needs_validation(replica):
                        raise
                    model = (await self._replicas.model()).definition
                    raise self._pretexts.in_own_words(error, replica, response.request, model) from None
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
