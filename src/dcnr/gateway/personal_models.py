"""The view of a network's models that a personal key has: only ``current``, behind the fair queue, with a prefix cache of its own."""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from collections.abc import AsyncGenerator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, aclosing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, cast

from dcnr.answers.corrections.lookup import Corrections
from dcnr.answers.gate.calibration import Calibrations
from dcnr.answers.library import Library
from dcnr.answers.ports import TextModel
from dcnr.completions.outputs import TokenChunk
from dcnr.config import Limits
from dcnr.errors import Refused, UnknownName
from dcnr.gateway.fair_queue import FairQueue
from dcnr.gateway.personal_keys import Caller, PersonalKeys
from dcnr.gateway.ports import Listed, PeopleCalls, ReadExamples, TextModels
from dcnr.gateway.queue_places import Waiter
from dcnr.people.examples import RatedExample
from dcnr.session.release import CURRENT

_TOKENS_PER_COMPLETION = 256
"""Number of generated tokens that count in the fair queue as much as one more completion."""


class People:
    """The state that a gateway has for people: their keys, their queue and their documents."""

    def __init__(
        self,
        calls: PeopleCalls,
        read_examples: ReadExamples,
        limits: Limits,
        library: Library,
        thresholds: Path | None = None,
    ) -> None:
        self.calls, self.library = calls, library
        self.corrections = Corrections(calls, library)
        self.calibrations = Calibrations(thresholds)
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
        """Waits for the person's turn. One completion more runs than the replicas decode, so that the orchestrator sees a queue and adds one."""
        self.queue.slots = max(model.serving.replicas, 1) * self._limits.max_num_seqs + 1
        return self.queue.slot(caller.person, completions / caller.weight, caller.weight, waiter)

    async def read_examples(self, name: str, content: bytes) -> tuple[list[RatedExample], dict[str, str]]:
        return await asyncio.get_running_loop().run_in_executor(self._reader, self._read_examples, name, content)

    def cache_salt(self, caller: Caller) -> str:
        return hashlib.blake2b(caller.person.encode(), key=self._secret, digest_size=16).hexdigest()


@dataclass(frozen=True, slots=True)
class PersonalModels:
    """Implements :class:`~dcnr.gateway.ports.TextModels` for one person."""

    network: TextModels
    people: People
    caller: Caller
    waiter: Waiter

    async def models(self) -> Sequence[Listed]:
        return [model for model in await self.network.models() if model.name == CURRENT]

    async def model(self, name: str) -> TextModel:
        if name != CURRENT:
            raise UnknownName(f"a personal key only reaches the model {CURRENT!r}, found {name[:80]!r}")
        return cast(TextModel, _QueuedModel(await self.network.model(name), self.people, self.caller, self.waiter))


@dataclass(frozen=True, slots=True)
class _QueuedModel:
    """A model whose completions wait in the fair queue. Its other members are those of ``model``."""

    model: TextModel
    people: People
    caller: Caller
    waiter: Waiter
    allows_bias: bool = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self.model, name)

    def on_trusted_pnodes(self) -> _QueuedModel:
        return _QueuedModel(self.model.on_trusted_pnodes(), self.people, self.caller, self.waiter)

    def patient(self) -> _QueuedModel:
        return replace(self, model=self.model.patient())

    def validated(self, ballot: str = "") -> _QueuedModel:
        return replace(self, model=self.model.validated(ballot))

    async def stream(self, prompt: Sequence[int], **settings: Any) -> AsyncGenerator[TokenChunk]:
        people, caller = self.people, self.caller
        biased = (constraint := settings.get("constraint")) and constraint.logit_bias and not self.allows_bias
        if people.keys.voting and (settings["logprobs"] >= 0 or settings["prompt_logprobs"] or biased):
            raise Refused(
                "logprobs and logit_bias are not available while a vote is open: they would tell which answer is whose"
            )
        async with (
            people.slot(caller, self.waiter, self.model),
            aclosing(self.model.stream(prompt, **settings, cache_salt=people.cache_salt(caller))) as chunks,
        ):
            async for chunk in chunks:
                people.queue.charge(caller.person, len(chunk.tokens) / _TOKENS_PER_COMPLETION / caller.weight)
                yield chunk


def shared_model(model: TextModel) -> TextModel:
    """The model without a person's queue and prefix cache, for the gateway's own requests."""
    return model.model if isinstance(model, _QueuedModel) else model


def allowing_bias(model: TextModel) -> TextModel:
    """The model for the gate, whose logit bias is not the person's choice, and so is allowed while a vote is open."""
    return cast(TextModel, replace(model, allows_bias=True)) if isinstance(model, _QueuedModel) else model
