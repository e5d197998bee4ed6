"""Keeps a request alive while :mod:`dcnr.answers.plan` decides its outcome."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import replace

from dcnr.answers.cited_text import within_limits
from dcnr.answers.plan import AnswerRequest, Planner
from dcnr.answers.ports import TextModel
from dcnr.answers.prompts import ChatPrompt
from dcnr.completions.request import CompletionParams
from dcnr.completions.text_stream import TextChunk, interleave
from dcnr.errors import NotInThisVersion, Unavailable
from dcnr.gateway.generation import Gateway, GenerationRequest

ReadGeneration = Callable[[ChatPrompt], Awaitable[GenerationRequest]]


class PendingAnswer:
    """A request that searches the documents. Implements :class:`~dcnr.answers.plan.Asker`. ``read`` parses its fields for a prompt."""

    def __init__(self, gateway: Gateway, planner: Planner, request: AnswerRequest, read: ReadGeneration) -> None:
        self._gateway, self._planner, self._request, self._read = gateway, planner, request, read
        self._wakeup = asyncio.Event()
        """Set when a keepalive is due, and when the decision has ended."""
        self.generation: GenerationRequest
        """The parsed request: for the prepared prompt, and after :meth:`run_plan` for the outcome."""
        self.origins = TextChunk()
        """The weights and PNodes behind the pointer's tokens. The tokens themselves do not count in the response's usage."""
        self.text: TextChunk | None = None
        """The whole answer with its finish reason, if the model does not write it."""

    async def run_plan(self) -> AsyncGenerator[TextChunk]:
        """Decides the outcome, and yields keepalives while the pointer waits. Closing the generator cancels the decision."""
        deciding = asyncio.create_task(self._planner.decide(self._request, self))
        deciding.add_done_callback(lambda _: self._wakeup.set())
        try:
            await self._wakeup.wait()
            while not deciding.done():
                self._wakeup.clear()
                yield TextChunk()
                await self._wakeup.wait()
        finally:
            deciding.cancel()
            await asyncio.gather(deciding, return_exceptions=True)
        outcome = deciding.result()
        if outcome.reply:
            stop, passage_url = self.generation.completions[0].stop, self._gateway.passage_url
            reply, finish = await asyncio.to_thread(within_limits, outcome.reply, outcome.prompt.conversation, stop)
            outcome, self.text = (
                replace(outcome, reply=reply),
                TextChunk(text=reply.markdown(passage_url), finish=finish),
            )
        self.generation = self.generation.with_outcome(outcome)

    async def prepare(self, prompt: ChatPrompt) -> None:
        self.generation = await self._read(prompt)

    async def ask(self, model: TextModel, params: CompletionParams) -> int | None:
        gateway, token = self._gateway, None
        # A further token of the pointer continues from the same prefix, so it runs on the same replica.
        params = replace(params, exact=self.generation.completions[0].is_exact, follows=self.origins.peer)
        stream = gateway.complete(model, params)
        with suppress(NotInThisVersion, Unavailable):  # The search's quote is then the answer.
            async with aclosing(interleave([stream], gateway.limits.http_silence_s)) as chunks:
                async for _, chunk in chunks:
                    gateway.waiter.note(chunk)
                    self.origins = self.origins.counted(replace(chunk, tokens=0, cached=0))
                    if chunk.token_ids:
                        token = chunk.token_ids[0]
                    elif not model.serving.replicas:
                        break
                    elif not chunk.finish:
                        self._wakeup.set()
        return token
