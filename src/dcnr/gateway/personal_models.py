"""What a gateway keeps for people, whose completions wait in the fair queue and have a prefix cache of their own."""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, aclosing
from dataclasses import replace
from typing import Any

from dcnr.base.limits import Limits
from dcnr.community.people.examples import RatedExample
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.completions.text_stream import TextChunk, complete
from dcnr.errors import Refused
from dcnr.gateway.answers.corrections.lookup import Corrections
from dcnr.gateway.answers.library import Library
from dcnr.gateway.answers.plan import Planner
from dcnr.gateway.answers.ports import TextModel
from dcnr.gateway.fair_queue import FairQueue
from dcnr.gateway.personal_keys import Caller, PersonalKeys
from dcnr.gateway.ports import PeopleCalls, ReadExamples
from dcnr.gateway.queue_places import Waiter

_TOKENS_PER_COMPLETION = 256
"""Number of generated tokens that count in the fair queue as much as one more completion."""

ForecastTraining = Callable[[str, int, float], Awaitable[dict[str, Any]]]
"""Predicts the training of a release on so many examples of a mean length in characters."""


class People:
    """The state that a gateway has for people: their keys, their queue and their documents."""

    def __init__(
        self,
        calls: PeopleCalls,
        read_examples: ReadExamples,
        limits: Limits,
        library: Library,
        forecast_training: ForecastTraining | None = None,
    ) -> None:
        self.calls, self.library, self.forecast_training = calls, library, forecast_training
        self.corrections = Corrections(calls, library)
        self.planner = Planner(library, self.corrections)
        self._read_examples = read_examples
        self._reader = ThreadPoolExecutor(1)
        """The thread that reads uploads. Those of asyncio are needed by every chat request."""
        self.keys = PersonalKeys(calls, limits)
        self.queue = FairQueue(limits.max_num_seqs + 1)
        self._limits = limits
        self._secret = secrets.token_bytes(16)

    def slot(
        self, caller: Caller, waiter: Waiter, model: TextModel, completions: int = 1
    ) -> AbstractAsyncContextManager[None]:
        """Waits for the person's turn."""
        self._follow_replicas(model)
        return self.queue.slot(caller.person, completions / caller.weight, caller.weight, waiter)

    def _follow_replicas(self, model: TextModel) -> None:
        """Lets one completion more run than the ready replicas decode, so that a replica has the next one when a slot becomes free."""
        self.queue.resize(max(model.serving.replicas, 1) * self._limits.max_num_seqs + 1)

    async def complete(
        self, caller: Caller, waiter: Waiter, model: TextModel, params: CompletionParams
    ) -> AsyncGenerator[TextChunk]:
        """Streams a completion in the person's turn, and with the person's own prefix cache."""
        salt = hashlib.blake2b(caller.person.encode(), key=self._secret, digest_size=16).hexdigest()
        stream = complete(model, replace(params, cache_salt=salt))
        async with self.slot(caller, waiter, model), aclosing(stream) as chunks:
            async for chunk in chunks:
                self.queue.charge(caller.person, chunk.tokens / _TOKENS_PER_COMPLETION / caller.weight)
                self._follow_replicas(model)  # A new replica must not idle until another request arrives.
                yield chunk

    def check_blind(self, params: CompletionParams) -> None:
        """Raises :class:`Refused` if a completion that a person asks for could unblind an open vote."""
        is_biased = params.constraint and params.constraint.logit_bias
        if self.keys.voting and not params.is_empty and (params.logprobs >= 0 or params.prompt_logprobs or is_biased):
            raise Refused(
                "logprobs and logit_bias are not available while a vote is open: they would tell which answer is whose"
            )

    async def read_examples(self, name: str, content: bytes) -> tuple[list[RatedExample], dict[str, str]]:
        return await asyncio.get_running_loop().run_in_executor(self._reader, self._read_examples, name, content)
