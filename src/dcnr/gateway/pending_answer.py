"""Keeps a request alive while :mod:`dcnr.answers.plan` decides its outcome."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import replace

from dcnr.answers.plan import AnswerRequest, Planner
from dcnr.answers.ports import TextModel
from dcnr.answers.prompts import ChatPrompt
from dcnr.completions.request import CompletionParams
from dcnr.completions.text_stream import TextChunk, interleave
from dcnr.errors import NotInThisVersion
from dcnr.gateway.generation import Gateway, GenerationRequest

ReadGeneration = Callable[[ChatPrompt], Awaitable[GenerationRequest]]


class PendingAnswer:
    """A request that searches the documents. Implements :class:`~dcnr.answers.plan.Asker`. ``read`` parses its fields for a prompt."""

    def __init__(self, gateway: Gateway, planner: Planner, request: AnswerRequest, read: ReadGeneration) -> None:
        self._gateway, self._planner, self._request, self._read = gateway, planner, request, read
        self._wakeup = asyncio.Event()
        """Set when a keepalive is due, and when the decision has ended."""
        self._prepared_prompt: ChatPrompt
        self.generation: GenerationRequest
        """The parsed request: for the prepared prompt, and after :meth:`run_plan` for the outcome."""
        self.gate_origins = TextChunk()
        """The weights and PNodes behind the gate's tokens. The tokens themselves do not count in the response's usage."""

    async def run_plan(self) -> AsyncGenerator[TextChunk]:
        """Decides the outcome, and yields keepalives while the gate waits. Closing the generator cancels the decision."""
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
        if outcome.prompt is not self._prepared_prompt:
            await self.prepare(outcome.prompt)
        completions = [replace(params, follows=self.gate_origins.peer) for params in self.generation.completions]
        self.generation = replace(self.generation, completions=completions).with_outcome(outcome)

    async def prepare(self, prompt: ChatPrompt) -> None:
        self._prepared_prompt, self.generation = prompt, await self._read(prompt)

    async def ask_gate(self, model: TextModel, params: CompletionParams) -> int | None:
        gateway, answer, token = self._gateway, self.generation.completions[0], None
        # The answer continues from the gate's prefix, so both run on one replica and device.
        params = replace(params, exact=answer.is_exact, follows=self.gate_origins.peer)
        stream = gateway.complete(model, params)
        with suppress(NotInThisVersion):  # Only replicas without constraints are left.
            async with aclosing(interleave([stream], gateway.limits.http_silence_s)) as chunks:
                async for _, chunk in chunks:
                    gateway.waiter.note(chunk)
                    self.gate_origins = self.gate_origins.counted(replace(chunk, tokens=0, cached=0))
                    if chunk.token_ids:
                        token = chunk.token_ids[0]
                    elif not chunk.finish:
                        self._wakeup.set()
        return token
