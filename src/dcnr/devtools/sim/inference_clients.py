"""Simulated clients that send inference requests through the real client library while releases are promoted."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, suppress
from types import SimpleNamespace
from typing import Any

from dcnr.community.trust.readers import TRUSTED_DATA, Audience
from dcnr.compute.completions.request import CompletionParams
from dcnr.devtools.sim.community import verify
from dcnr.devtools.sim.loop import VirtualLoop
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.releases import SERVED
from dcnr.devtools.sim.replicas import VOCABULARY, next_token
from dcnr.devtools.sim.violation import Violation
from dcnr.devtools.sim.world import World
from dcnr.errors import DCNRError, Unavailable, Unreachable
from dcnr.protocol import messages as m
from dcnr.protocol.machine import RequestGone

_ARRIVALS_US = 5_000_000
"""Time within which all simulated inference requests arrive, and the longest wait before each switch of the current release."""


class _Connection:
    """Simulated connection to an orchestrator and its data service, with the methods that the client library uses."""

    def __init__(self, world: World, process: Process) -> None:
        self._world, self._process = world, process

    async def call(self, message: m.Message) -> m.Message:
        with suppress(TimeoutError):
            async with aclosing(self.stream(message)) as replies, asyncio.timeout(self._world.limits.request_timeout_s):
                async for reply in replies:
                    return reply
        raise Unreachable("the call has ended without an answer")

    async def stream(self, message: m.Message) -> AsyncGenerator[m.Message]:
        world, process = self._world, self._process
        await _travel(world, process)
        if process.machine is None:
            raise Unreachable("its port refuses connections")
        replies: asyncio.Queue[tuple[m.Message, bool]] = asyncio.Queue()
        arrived_us = 0

        def reply(message: m.Message, last: bool) -> None:
            nonlocal arrived_us  # A stream keeps its order.
            arrived_us = max(world.now_us + world.network.latency("client", process.name), arrived_us + 1)
            world.at_us(arrived_us, lambda: replies.put_nowait((message, last)))

        id, life, last = world.request(process, message, reply), process.life, False
        try:
            while not last:
                received, last = await replies.get()
                if isinstance(received, m.Refusal) and received.kind == "Unreachable":
                    raise Unreachable(received.reason)
                yield received
        finally:
            if not last and process.life == life:
                process.requests.pop(id, None)
                world.post(0, process, RequestGone(id=id))

    async def answer(self, addresses: Sequence[str], request: m.Ask) -> AsyncGenerator[m.Answered]:
        process = next(process for process in self._world.processes if process.address in addresses)
        await _travel(self._world, process)
        if process.machine is not None:
            self._world.checker.questions.asked(process, request)
        async with aclosing(self._world.servings.answer(process, request)) as chunks:
            async for chunk in chunks:
                yield chunk

    async def close(self) -> None:
        pass


async def _travel(world: World, process: Process) -> None:
    await asyncio.sleep(world.network.latency("client", process.name) / 1e6)


class InferenceClients:
    """Sends ``count`` concurrent inference requests and checks their responses. ``client``: the class
    :class:`~dcnr.client.requests.Requests`. ``on_token`` is called with the total number of tokens received."""

    def __init__(
        self, world: World, client: Any, orchestrators: Sequence[Process], count: int, on_token: Callable[[int], None]
    ) -> None:
        self._world, self._client, self._orchestrators = world, client, orchestrators
        self._on_token = on_token
        self._loop = VirtualLoop(world)
        self._tokens = 0
        self.open = dict.fromkeys(range(count))
        """Indexes of the simulated inference requests whose response is not complete yet."""
        if count:
            self._loop.start(self._work())

    def end(self) -> None:
        """Cancel all requests that are still running."""
        self._loop.end()

    async def _work(self) -> None:
        world = self._world
        processes = {process.address: process for process in self._orchestrators}
        toolkit = SimpleNamespace(
            open_calls=lambda address: _Connection(world, processes[address]),
            open_data=lambda address: _Connection(world, processes[address]),
            community="",
            as_machine=False,
            random_bytes=bytes,
            verify=verify,
        )
        draw = random.Random(f"users {world.random.random()}")
        async with (
            self._client(",".join(processes), toolkit, world.limits) as client,
            client.answers("current") as inference,
        ):
            requests = [self._ask(inference, number, random.Random(draw.random())) for number in self.open]
            await asyncio.gather(self._promote(client, draw), *requests)

    async def _promote(self, client: Any, draw: random.Random) -> None:
        for release in (SERVED[1], SERVED[0]):
            await asyncio.sleep(draw.uniform(0, _ARRIVALS_US / 1e6))
            request, done = m.PromoteSession(session="", step=0, release=release), False
            while not done and self.open:
                try:
                    async with aclosing(client.stream(request)) as replies:
                        async for reply in replies:
                            done = bool(reply.releases)
                except DCNRError:  # An orchestrator is away, or the store.
                    await asyncio.sleep(1.0)

    async def _ask(self, inference: Any, number: int, draw: random.Random) -> None:
        """Send one request. In a community it is a person's or nobody's, and is repeated while it fails and a trusted PNode runs."""
        await asyncio.sleep(draw.uniform(0, _ARRIVALS_US / 1e6))
        seed, length = draw.getrandbits(16), draw.randint(1, 20)
        prompt = tuple(draw.randrange(VOCABULARY) for _ in range(draw.randint(1, 6)))
        checker, privacy = self._world.checker, TRUSTED_DATA
        if checker.certified:
            person = draw.choice(("", "without a machine", *checker.questions.owners.values()))
            drawn = m.Privacy(audience=draw.choice((Audience.TRUSTED, *Audience)), person=person)
            privacy = checker.questions.privacies.setdefault(seed, drawn)
        params = CompletionParams(prompt=prompt, max_tokens=length, sampling=m.Sampling(), seed=seed, privacy=privacy)
        while number in self.open:
            try:
                await self._answer(inference, number, params)
                del self.open[number]
            except DCNRError as error:
                if not (checker.certified and isinstance(error, Unavailable)):
                    failure = f"question {number} is not answered: {type(error).__name__}: {error}"
                    raise Violation("Answers", failure) from error
                if checker.certified.isdisjoint(process.peer for process in self._world.live_processes()):
                    del self.open[number]
                await asyncio.sleep(1.0)

    async def _answer(self, inference: Any, number: int, params: CompletionParams) -> None:
        """Check the invariant Answers: a response is complete, and has the tokens of an undisturbed replica."""
        assert params.seed is not None
        servings, checker, text, finish = self._world.servings, self._world.checker, list(params.prompt), ""
        own = {peer for peer, owner in checker.questions.owners.items() if owner == params.privacy.person}
        async with aclosing(inference.generate(params)) as chunks:
            async for chunk in chunks:
                finish = chunk.finish
                for token in chunk.tokens:
                    if token != next_token(servings.names[chunk.fingerprint.partition("-")[0]], text, params.seed):
                        place = len(text) - len(params.prompt) + 1
                        raise Violation("Answers", f"token {place} of answer {number} is wrong")
                    text.append(token)
                    if checker.certified:
                        servings.check_shown(chunk, params.seed, text, checker.certified, own)
                    self._tokens += 1
                    self._on_token(self._tokens)
        if (count := len(text) - len(params.prompt)) != params.max_tokens or not finish:
            raise Violation("Answers", f"answer {number} ends after {count} of {params.max_tokens} tokens")
