"""One seed: members ask, vote and train with the real client while memory is tight, first with faults and then without.

Its invariants, beside those of every simulated world:

- *Finishes*: every request, ballot and session finishes, although a member goes on asking.
- *Answers*: unless a fault was recent, no request fails.
- *Validated*: no token of an untrusted PNode is shown before a trusted auditor has sampled it.
- *KeepsSteps*: without faults, no steps are undone because their audit has found no memory.
- *WithinLimit*: no PNode reserves more than its memory.
- *NoNeedlessTurn*: where everything fits together, no work yields and no evaluation is skipped.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections import Counter
from collections.abc import Awaitable
from contextlib import aclosing, suppress
from functools import partial
from types import SimpleNamespace
from typing import Any

from dcnr.base.privacy import Audience
from dcnr.client.inference import Answers
from dcnr.client.replicas import ReplicaTracker
from dcnr.client.requests import Requests
from dcnr.devtools.sim import community
from dcnr.devtools.sim.client import TrainingClient
from dcnr.devtools.sim.inference_clients import _Connection
from dcnr.devtools.sim.loop import VirtualLoop
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.run import _garbage_at_the_end
from dcnr.devtools.sim.stages import VOCABULARY, next_token
from dcnr.devtools.sim.violation import Violation
from dcnr.errors import DCNRError
from dcnr.orchestrator.inference.replicas import _YIELDED
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Emit, Send
from tests.devtools.sim.tight_memory.plan import LIMITS, Plan, draw_plan
from tests.devtools.sim.tight_memory.world import ORCHESTRATOR, TightWorld

STARTS_S, FAULTS_S, FAULT_S = 40.0, 100.0, 30.0
"""The times within which all work and all faults begin, and the longest duration of a fault."""
RECOVERY_S = LIMITS.serving_ttl_s
"""The time after a fault in which requests may fail: a restarted orchestrator's former replicas keep their memory for so long."""
STALL_S, STALL_STEPS = 400.0, 8
"""The time, and the further time in steps, within which a step, a ballot or other finite work must finish."""
_UNCOUNTED_ROLLBACKS = 1000


class Run:
    """The seed chooses everything, unless a ``plan`` is given. ``counts`` says what has happened, and ``lines`` is the trace."""

    def __init__(self, seed: int, plan: Plan | None = None) -> None:
        self._draw = random.Random(seed)
        self.plan = plan or draw_plan(self._draw)
        self.world = TightWorld(self.plan, seed)
        self.world.on_effect = self._effect
        if self.plan.faults or not self.plan.all_fits:
            self.world.checker.causes = _UNCOUNTED_ROLLBACKS
        self.counts, self.lines = Counter[str](), [str(self.plan)]
        self._open = Counter[str]()
        """The work that has begun and not finished."""
        self._calm_at, self._progress_at = -math.inf, 0.0
        self._budgets: dict[str, tuple[m.MemoryGrant, ...]] = {}
        self._done = False

    def run(self) -> Counter[str]:
        """Raises :class:`Violation`."""
        world, stall_s = self.world, STALL_S + STALL_STEPS * self.plan.step_s
        for process in world.processes:
            world.start(process)
        loop = VirtualLoop(world)
        loop.start(self._use())
        with _garbage_at_the_end():
            try:
                if not world.run(lambda: round(1e6 * (self._progress_at + stall_s)), lambda: self._done):
                    raise Violation("Finishes", f"no progress for {stall_s:.0f} s: {', '.join(+self._open)}")
            finally:
                loop.end()
                loop.end()  # A canceled request starts the report of its response.
        return self.counts

    @property
    def _now(self) -> float:
        return self.world.now_us / 1e6

    async def _virtual_delay(self, seconds: float) -> None:
        """Waits for an event of the simulator's timeline, which takes no real time."""
        reached = asyncio.Event()
        self.world.after(round(1e6 * seconds), reached.set)
        await reached.wait()

    async def _tracked(self, name: str, work: Awaitable[Any]) -> None:
        self._open[name] += 1
        await work
        self._open[name] -= 1
        self.counts[name] += 1

    # --- the community --------------------------------------------------------------------------------------

    async def _use(self) -> None:
        def connect(address: str) -> _Connection:
            return _Connection(self.world, self.world.orchestrator)

        plan, processes = self.plan, self.world.processes
        toolkit: Any = SimpleNamespace(
            open_calls=connect,
            open_data=connect,
            community="",
            verify=community.verify,
            as_machine=False,
            random_bytes=bytes,
        )
        await self._virtual_delay(LIMITS.red_after_s)
        async with (
            Requests(ORCHESTRATOR, toolkit, LIMITS) as client,
            client.answers("current", audience="public") as current,
            client.answers("candidate", audience="public") as candidate,
            client.answers("large", audience="public") as large,
        ):
            with ReplicaTracker(
                client, "current", "", plan.replicas, preemptible=not plan.replicas, audience=Audience.PUBLIC
            ).used():
                work = asyncio.gather(
                    self._tracked("votes", self._vote(client, current, candidate)),
                    self._ask_large(large),
                    *(self._tracked("sessions", self._train(trainer)) for trainer in self.world.trainers),
                    *map(self._fault, self._draw.sample(processes, min(plan.faults, len(processes)))),
                )
                work.add_done_callback(lambda work: work.exception())  # A canceled run awaits it no more.
                await self._virtual_delay(self._draw.uniform(0, STARTS_S))
                while not work.done():
                    await self._tracked("questions", self._ask(current))
                    await asyncio.wait([work], timeout=plan.pause_s)
                await work
                await self._tracked("questions", self._ask(current))
        self._done = True

    async def _train(self, trainer: TrainingClient) -> None:
        await self._virtual_delay(self._draw.uniform(0, STARTS_S))
        trainer.start()
        while not trainer.ended:
            steps = trainer.seen
            await self._virtual_delay(LIMITS.serving_poll_s)
            if trainer.seen > steps:
                self._progress_at = self._now
        if trainer.ended != "finished":
            raise Violation("Finishes", f"a session is {trainer.ended}: {trainer.reason}")

    async def _vote(self, client: Requests, current: Answers, candidate: Answers) -> None:
        for _ in range(self.plan.ballots):
            await self._virtual_delay(self._draw.uniform(0, STARTS_S))
            sides = (self._ask(model, ballot=True) for model in (current, candidate))
            await self._tracked("ballots", asyncio.gather(*sides))
            self._progress_at = self._now
        while self.plan.promotes and not self.counts["answers of the promoted model"]:
            await self._virtual_delay(self._draw.uniform(0, STARTS_S))
            with suppress(DCNRError):
                async for _ in client.stream(m.PromoteSession(session="", step=0, release="candidate")):
                    pass
            await self._virtual_delay(2 * LIMITS.serving_poll_s)
            if await self._ask(current) == "candidate":
                self.counts["answers of the promoted model"] += 1

    async def _ask_large(self, large: Answers) -> None:
        if self.plan.asks_large:
            await self._virtual_delay(self._draw.uniform(0, STARTS_S))
            await self._tracked("requests to a split", self._ask(large))
            self._progress_at = self._now

    async def _ask(self, answers: Answers, *, ballot: bool = False) -> str:
        """Repeats a request until it is answered, and returns the name of the release that has finished it."""
        while True:
            asked_at = self._now
            try:
                return await self._request(answers, ballot=ballot)
            except DCNRError as error:
                self._excuse(asked_at, f"a request fails: {error}")
                await self._virtual_delay(LIMITS.serving_poll_s)

    async def _request(self, answers: Answers, *, ballot: bool) -> str:
        draw, asked_at, release = self._draw, self._now, ""
        trusted = {pnode.peer for pnode in self.world.pnodes[: self.plan.trusted]}
        prompt_tokens = 1 if ballot else self.plan.question_tokens
        text, seed = [draw.randrange(VOCABULARY)] * prompt_tokens, draw.getrandbits(8)
        stream = answers.stream(tuple(text), max_tokens=draw.randint(2, 12), seed=seed)
        async with aclosing(stream) as chunks:
            async for chunk in chunks:
                for token in chunk.tokens:
                    release = self.world.servings.names[chunk.fingerprint.partition("-")[0]]
                    self.counts["audits"] += not chunk.certified
                    if token != next_token(release, text, seed):
                        raise Violation("Answers", f"a token of {release} is wrong")
                    text.append(token)
                    self.world.servings.check_shown(chunk, seed, text, trusted)
        self._note(f"{release} has answered after {self._now - asked_at:.0f} s")
        return release

    # --- faults and invariants ------------------------------------------------------------------------------

    async def _fault(self, process: Process) -> None:
        world, draw = self.world, self._draw
        await self._virtual_delay(draw.uniform(0, FAULTS_S))
        other = draw.choice([peer for peer in world.processes if peer is not process])
        faults = {
            "crash": (partial(world.stop, process, "killed"), partial(world.start, process)),
            "pause": (partial(world.pause, process), partial(world.unpause, process)),
            "partition": (partial(world.network.cut, process, other), partial(world.network.heal, process, other)),
        }
        name, (begin, end) = draw.choice(list(faults.items()))
        duration_s = draw.uniform(0, FAULT_S)
        self._calm_at, self._progress_at = max(self._calm_at, self._now + duration_s + RECOVERY_S), self._now
        self.counts[f"faults: {name}"] += 1
        self._note(f"{name} of {process.name} for {duration_s:.0f} s")
        begin()
        await self._virtual_delay(duration_s)
        end()

    def _excuse(self, asked_at: float, failure: str) -> None:
        """Accepts the failure of a request only if a fault can have caused it."""
        if asked_at > self._calm_at:
            raise Violation("Answers", failure)
        self._note(failure)
        self.counts["failures after faults"] += 1

    def _effect(self, process: Process, effect: Effect) -> None:
        if isinstance(effect, Send) and isinstance(effect.message, m.Heartbeat):
            self._check_budget(process, effect.message.budget)
        elif isinstance(effect, Emit):
            self._note(f"{process.name}: {effect.kind} {effect.data}")
            kind = "model_yielded" if effect.data.get("reason") == _YIELDED else effect.kind
            if kind == "corrected" and not self.plan.faults:
                raise Violation("KeepsSteps", effect.data["reason"])
            if kind in ("model_yielded", "turn_over", "evaluation_skipped", "ticket_refused"):
                self.counts[kind] += 1
                if self.plan.all_fits and not self.plan.faults:
                    raise Violation("NoNeedlessTurn", f"{kind}: {effect.data}")

    def _check_budget(self, pnode: Process, grants: tuple[m.MemoryGrant, ...]) -> None:
        if grants == self._budgets.get(pnode.name):
            return
        self._budgets[pnode.name] = grants
        sizes = [f"{grant.name} {grant.least_bytes >> 20}+{grant.cache_bytes >> 20}" for grant in grants]
        self._note(f"{pnode.name} divides {pnode.capabilities.memory_bytes >> 20} MiB: {sizes}")
        # A dropped host is reported until its last task returns, although its memory has been granted again.
        ending_bytes = sum(host.reserved_bytes for host in pnode.machine._hosts.retired)
        granted_bytes = sum(grant.least_bytes + grant.cache_bytes for grant in grants)
        if granted_bytes - ending_bytes > pnode.capabilities.memory_bytes:
            raise Violation("WithinLimit", self.lines[-1])

    def _note(self, text: str) -> None:
        self.lines.append(f"{self._now:7.2f} {text}")
