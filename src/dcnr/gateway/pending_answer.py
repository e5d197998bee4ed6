"""Keeps a request alive while :mod:`dcnr.gateway.answers.plan` decides its outcome."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import replace

from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.completions.text_stream import TextChunk
from dcnr.errors import DCNRError
from dcnr.gateway.answers.cited_text import within_limits
from dcnr.gateway.answers.plan import AnswerRequest, Planner
from dcnr.gateway.answers.ports import TextModel
from dcnr.gateway.answers.prompts import ChatPrompt
from dcnr.gateway.generation import Gateway, GenerationRequest

ReadGeneration = Callable[[ChatPrompt], Awaitable[GenerationRequest]]

_POLL_S = 0.25
"""Interval at which a request that waits for the pointer checks that a replica is still ready."""


class PendingAnswer:
    """A request that searches the documents. Implements :class:`~dcnr.gateway.answers.plan.Asker`. ``read`` parses its fields for a prompt."""

    def __init__(self, gateway: Gateway, planner: Planner, request: AnswerRequest, read: ReadGeneration) -> None:
        self._gateway, self._planner, self._request, self._read = gateway, planner, request, read
        self._heard_at: float | None = None
        """Monotonic time of the last sign that the pointer will be computed; ``None`` = it has not been asked."""
        self._has_failed = False
        """Whether the pointer has given no token, after which the request does not wait for it again."""
        self.generation: GenerationRequest
        """The parsed request: for the prepared prompt, and after :meth:`run_plan` for the outcome."""
        self.origins = TextChunk()
        """The weights and PNodes behind the pointer's tokens. The tokens themselves do not count in the response's usage."""
        self.text: TextChunk | None = None
        """The whole answer with its finish reason, if the model does not write it."""

    async def run_plan(self) -> AsyncGenerator[TextChunk]:
        """Decides the outcome, and yields keepalives while the pointer waits. Closing the generator cancels the decision."""
        deciding = asyncio.create_task(self._planner.decide(self._request, self))
        try:
            while not deciding.done():
                if self._heard_at is not None:  # Until then, an error can still get its HTTP status.
                    yield TextChunk()
                await asyncio.wait([deciding], timeout=self._gateway.limits.http_silence_s)
        finally:
            deciding.cancel()
            await asyncio.gather(deciding, return_exceptions=True)
        outcome = deciding.result()
        if outcome.reply:
            stop, passage_url = self.generation.completions[0].stop, self._gateway.passage_url
            reply, finish = await asyncio.to_thread(within_limits, outcome.reply, outcome.prompt.conversation, stop)
            outcome = replace(outcome, reply=reply)
            self.text = TextChunk(text=reply.markdown(passage_url), finish=finish)
        self.generation = self.generation.with_outcome(outcome)

    async def prepare(self, prompt: ChatPrompt) -> None:
        self.generation = await self._read(prompt)

    async def ask(self, model: TextModel, params: CompletionParams) -> int | None:
        if self._has_failed:
            return None
        self._heard_at = time.monotonic()
        pointing = asyncio.create_task(self._token(model, params))
        try:
            while not pointing.done() and model.serving.replicas and not self._is_silent(self._heard_at):
                await asyncio.wait([pointing], timeout=_POLL_S)
                if self._gateway.people and self._gateway.waiter in self._gateway.people.queue.unadmitted():
                    self._heard_at = time.monotonic()
        finally:
            pointing.cancel()
            await asyncio.wait([pointing])
        token = None if pointing.cancelled() else pointing.result()
        self._has_failed = token is None
        return token

    def _is_silent(self, since: float) -> bool:
        """Whether a silent replica has been given up, and no other one has taken over. A completion would wait much longer."""
        limits = self._gateway.limits
        return time.monotonic() - since > limits.response_silence_s + limits.response_keepalive_s

    async def _token(self, model: TextModel, params: CompletionParams) -> int | None:
        # A further token of the pointer continues from the same prefix, so it runs on the same replica.
        params = replace(params, exact=self.generation.completions[0].is_exact, follows=self.origins.peer)
        token = None
        with suppress(DCNRError):  # The search's quote is then the answer.
            async with aclosing(self._gateway.complete(model, params)) as chunks:
                async for chunk in chunks:
                    self._heard_at = time.monotonic()
                    self._gateway.waiter.note(chunk)
                    self.origins = self.origins.counted(replace(chunk, tokens=0, cached=0))
                    if chunk.token_ids:
                        token = chunk.token_ids[0]
        return token
