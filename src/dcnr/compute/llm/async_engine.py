"""Drives the inference engine on an event loop, so that concurrent requests share its batches."""

from __future__ import annotations

import asyncio
import itertools
import math
from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cached_property, partial

from dcnr.base.limits import LIMITS, Limits
from dcnr.compute.datasets.text.tokenizer import Tokenizer
from dcnr.compute.inference.constraints.cache import GrammarCache
from dcnr.compute.inference.constraints.matcher import Grammar, GrammarMatcher, Vocabulary
from dcnr.compute.inference.engine import Engine
from dcnr.compute.inference.model_runner import Batch, ModelRunner
from dcnr.compute.inference.sampler import Sampled
from dcnr.compute.inference.validation import check
from dcnr.errors import ComputeError, UsageError
from dcnr.model.requests import LENGTH, Answered, Ask


class AsyncEngine:
    """A loaded model with its scheduler. It takes steps, in a thread of its own, while it has requests."""

    def __init__(self, runner: ModelRunner, tokenizer: Tokenizer, context: int, limits: Limits = LIMITS) -> None:
        self._runner, self._tokenizer, self.context, self._limits = runner, tokenizer, context, limits
        self._engine = self._empty_engine()
        self._thread = ThreadPoolExecutor(1, "dcnr-engine")
        self._grammars = GrammarCache(self._thread, LIMITS.parser_least_bytes)
        self._ids = itertools.count()
        self._outputs: dict[int, asyncio.Queue[Answered | Exception]] = {}
        """The unread chunks of each open request, by its id."""
        self._stepping: asyncio.Task[None] | None = None

    async def generate(self, ask: Ask) -> AsyncGenerator[Answered]:
        """Streams a completion; closing the generator aborts it. Raises :class:`UsageError` and :class:`~dcnr.errors.ComputeError`."""
        check(ask, self.context, self._runner.prompt_vocabulary, LIMITS)
        id, matcher = next(self._ids), await self._matcher(ask)
        if not self._engine.add_request(id, ask, matcher=matcher):
            yield Answered(finish=LENGTH)
            return
        outputs = self._outputs[id] = asyncio.Queue()
        if self._stepping is None or self._stepping.done():
            self._stepping = asyncio.create_task(self._run())
        try:
            while True:
                chunk = await outputs.get()
                if isinstance(chunk, Exception):
                    raise chunk
                yield chunk
                if chunk.finish:
                    return
        finally:
            del self._outputs[id]
            self._engine.abort_request(id)

    async def _run(self) -> None:
        try:
            while self._engine.ready and (batch := self._engine.schedule()) is not None:
                sampled = await asyncio.wrap_future(self._thread.submit(self._compute, batch))
                for id, chunk in self._engine.postprocess(sampled):
                    self._deliver(id, chunk)
                while self._engine.failures:
                    id, reason = self._engine.failures.popitem()
                    self._deliver(id, UsageError(reason))
        except Exception as error:  # The callers raise it, instead of waiting for ever.
            for id in self._outputs:
                self._deliver(id, error)
            self._engine = self._empty_engine()

    def _compute(self, batch: Batch) -> list[Sampled]:
        return self._runner.sample(batch, self._runner.forward(batch))

    def _deliver(self, id: int, output: Answered | Exception) -> None:
        if id in self._outputs:  # Otherwise the request was aborted during the step.
            self._outputs[id].put_nowait(output)

    def _empty_engine(self) -> Engine:
        """Clears the KV cache, and returns a scheduler for it."""
        runner, slots = self._runner, range(self._runner.slots)
        with suppress(ComputeError):  # A GPU that has failed also fails every step.
            for slot in slots:
                runner.decoder.kv_cache.free(slot)
        return Engine(
            slots=slots, kv_tokens=runner.kv_tokens, context=self.context, limits=self._limits, stateful=runner.stateful
        )

    async def _matcher(self, ask: Ask) -> GrammarMatcher | None:
        if ask.constraint is None or not ask.constraint.grammar:
            return None
        text = ask.constraint.grammar
        compiling = asyncio.wrap_future(self._grammars.get(text, partial(self._compile, text)))
        return GrammarMatcher(await asyncio.shield(compiling), ask)  # Other requests may wait for the same grammar.

    def _compile(self, text: str) -> Grammar:
        return Grammar(self._vocabulary, text, mask_cpu_s=math.inf)  # A slow mask delays no other user.

    @cached_property
    def _vocabulary(self) -> Vocabulary:
        return Vocabulary(self._tokenizer.token_bytes(self._runner.vocabulary), self._tokenizer.special)
