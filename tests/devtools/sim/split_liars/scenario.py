"""One seed: a community serves a split model to the real client, first with faults and then without.

Its invariants:

- *Honest*: no honest PNode is distrusted or quarantined, and no two honest neighbors contradict each other.
- *Validated*: no token is shown before a trusted auditor has sampled it, unless all its untrusted stages are the asker's own.
- *Serves*: after the faults, the client gets several right responses in a row.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from dcnr.base.limits import Limits
from dcnr.client.requests import Requests
from dcnr.community.trust.readers import PUBLIC_DATA
from dcnr.community.trust.responses import ResponseReceipt
from dcnr.community.trust.stages import REFUSED, UNUSABLE
from dcnr.compute.completions.request import CompletionParams
from dcnr.devtools.sim import community, replicas
from dcnr.devtools.sim.inference_clients import _Connection
from dcnr.devtools.sim.loop import VirtualLoop
from dcnr.devtools.sim.process import Process, StartArguments
from dcnr.devtools.sim.releases import a_release
from dcnr.devtools.sim.stages import VOCABULARY, SigningStage
from dcnr.devtools.sim.violation import Violation
from dcnr.errors import DCNRError
from dcnr.ids import PeerId
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import SERVING, TRAINING, rewritten
from dcnr.model.templates import gpt
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Emit
from dcnr.protocol.session.release import weights_key
from tests.devtools.sim.split_liars.liars import AS_SCHEDULER, KINDS, LyingStage
from tests.scenarios.stage import ORCHESTRATOR, Stage

NETWORK = analyse(gpt(layers=3, dim=8192, heads=1, vocab=VOCABULARY, context=40).definition())
SERVED = rewritten(NETWORK, SERVING)
STATES = {vnode: vnode.encode() for vnode, info in rewritten(NETWORK, TRAINING).vnodes.items() if info.parameters}
RELEASE = a_release("words", NETWORK, STATES)
STAGE_MIB = {2: 1750, 3: 1250}
"""The memory of each untrusted PNode with which the model gets this many stages."""
AUDITOR_MIB = 1200
LIMITS = Limits(
    heartbeat_interval_s=1.5,
    yellow_after_s=3.5,
    gossip_interval_s=60.0,
    stage_silence_s=4.0,
    auditor_patience_s=30.0,
)
FAULTS_S, FAULT_S, END_S = 10.0, 8.0, 900.0
"""The time within which faults begin, their longest duration, and the time by which a run must be over."""
RIGHT_IN_A_ROW = 3
ASKERS = replace(PUBLIC_DATA, person="ana")
"""The privacy of the requests."""


class Run(Stage):
    """The seed chooses all that is not given. ``counts`` says what has happened."""

    def __init__(self, seed: int, kind: str = "") -> None:
        self._draw = draw = random.Random(seed)
        stages, trusted, liars = draw.choice([2, 3, 3]), draw.choice([1, 1, 2]), draw.choice([1, 1, 1, 2])
        pnodes = trusted + stages + liars
        super().__init__(
            pnodes=pnodes, certified=trusted, limits=LIMITS, seed=seed, recipe=Recipe(steps=1), client_at_s=2 * END_S
        )
        for number, pnode in enumerate(self.pnodes):
            mib = AUDITOR_MIB if number < trusted else STAGE_MIB[stages]
            pnode.capabilities = replace(pnode.capabilities, memory_bytes=mib << 20)
        self._kinds: dict[PeerId, str] = {}
        for own in (kind or list(KINDS)[seed % len(KINDS)], kind or draw.choice(list(KINDS)))[:liars]:
            first = own in AS_SCHEDULER and not self._kinds
            liar = self.pnodes[trusted + (0 if first else draw.randrange(stages + len(self._kinds)))]
            liar.misbehave, self._kinds[liar.peer] = "stage", own
        self._stateful = "state" in self._kinds.values() or draw.random() < 0.5
        self._period = draw.choice([1, 1, 3])
        self._prefix = [draw.randrange(VOCABULARY) for _ in range(6)]
        self._hosts: dict[str, list[PeerId]] = {}
        self._trusted = {pnode.peer for pnode in self.pnodes[:trusted]}
        untrusted = [pnode.peer for pnode in self.pnodes[trusted:]]
        self._own = set(untrusted[: draw.choice([0, 0, 1, stages - 1, len(untrusted)])])
        """The asker's own machines."""
        self.world.store.objects |= community.owners(dict.fromkeys(sorted(self._own), ASKERS.person))
        self._done = False
        self.counts = Counter[str]()
        self.world.servings.new_stage = self._new_stage

    def run(self) -> Counter[str]:
        """Raises :class:`Violation`."""
        self.run_for(1.0)
        self.ask(m.CreateNetwork(definition=canonical_json(NETWORK.definition)), for_s=0.2)
        self.world.store.objects |= {weights_key(one.sha256): STATES[v] for v, one in RELEASE.weights.items()}
        self.ask(m.CreateRelease(description=RELEASE.to_bytes()), for_s=0.5)
        loop = VirtualLoop(self.world)
        loop.start(self._use())
        try:
            with (
                patch.object(replicas, "signed", partial(self._signed, replicas.signed)),
                patch("dcnr.pnode.inference.replicas.analyse", lambda _: NETWORK),  # Analyses are slow.
                patch("dcnr.client.replicas.analysed", lambda _: NETWORK),
                patch("dcnr.pnode.inference.replicas.rewritten", lambda *_: SERVED),
            ):
                if not self.world.run(lambda: round(1e6 * END_S), lambda: self._done):
                    raise Violation("Serves", f"no {RIGHT_IN_A_ROW} right responses in a row: {self.counts}")
        finally:
            loop.end()
        return self.counts

    def _orchestrator(self, start: StartArguments) -> OrchestratorMachine:
        machine = super()._orchestrator(start)
        machine._effects._wall_clock = lambda now: 1e9 - start.clock_s + now
        return machine

    # --- liars and faults -----------------------------------------------------------------------------------

    def _new_stage(self, model: m.ServeModel, peer: PeerId, *keys: Any) -> SigningStage:
        self._hosts[model.serving] = [part.host.peer for part in model.parts]
        if kind := self._kinds.get(peer):
            on_lie = partial(self.counts.update, [f"lies: {kind}"])
            return LyingStage(
                model, peer, *keys, stateful=self._stateful, kind=kind, period=self._period, on_lie=on_lie
            )
        return SigningStage(model, peer, *keys, stateful=self._stateful)

    def _signed(self, sign: Any, receipt: ResponseReceipt) -> Any:
        """Signs a receipt. As an auditor, a liar contradicts a random stage."""
        if receipt.audit and receipt.peer in self._kinds:
            self.counts["lies: auditor"] += 1
            framed = self._draw.randint(0, len(receipt.cuts))
            cuts = (cut if number < framed else cut[::-1] for number, cut in enumerate(receipt.cuts))
            receipt = replace(receipt, cuts=tuple(cuts), tokens=tuple(token ^ 1 for token in receipt.tokens))
        return sign(receipt)

    async def _virtual_delay(self, seconds: float) -> None:
        """Waits for an event of the simulator's timeline, which takes no real time."""
        reached = asyncio.Event()
        self.world.after(round(1e6 * seconds), reached.set)
        await reached.wait()

    async def _fault(self, process: Process) -> None:
        world, draw = self.world, self._draw
        await self._virtual_delay(draw.uniform(0, FAULTS_S))
        other = draw.choice([each for each in world.processes if each is not process])
        faults = {
            "crash": (partial(world.stop, process, "killed"), partial(world.start, process)),
            "power failure": (partial(world.stop, process, "no power", True), partial(world.start, process)),
            "pause": (partial(world.pause, process), partial(world.unpause, process)),
            "partition": (partial(world.network.cut, process, other), partial(world.network.heal, process, other)),
            "store": (self.store_away, partial(self.store_away, False)),
        }
        name, (begin, end) = draw.choice(list(faults.items()))
        self.counts[f"faults: {name}"] += 1
        self._note(f"{name}: {process.name}")
        begin()
        await self._virtual_delay(draw.uniform(0, FAULT_S))
        end()

    # --- the client and the invariants ----------------------------------------------------------------------

    async def _use(self) -> None:
        def connect(address: str) -> _Connection:
            return _Connection(self.world, self.orchestrator)

        draw = self._draw
        toolkit: Any = SimpleNamespace(
            open_calls=connect,
            open_data=connect,
            community="",
            verify=community.verify,
            as_machine=False,
            random_bytes=bytes,
        )
        async with (
            Requests(ORCHESTRATOR, toolkit, LIMITS) as client,
            client.answers("words", audience="public") as answers,
        ):
            faults = map(self._fault, draw.sample(self.world.processes, draw.randint(0, 3)))
            await asyncio.gather(*faults, *(self._request(answers, draw.uniform(0, FAULTS_S)) for _ in range(4)))
            right = 0
            while right < RIGHT_IN_A_ROW:
                right = right + 1 if await self._request(answers, 0.1 if right else 2.0) else 0
        self._done = True

    async def _request(self, answers: Any, after_s: float) -> bool:
        """Returns whether a response was complete."""
        await self._virtual_delay(after_s)
        draw = self._draw
        text, seed = [*self._prefix[: draw.randint(0, 6)], draw.randrange(VOCABULARY)], draw.getrandbits(8)
        params = CompletionParams(
            prompt=tuple(text), max_tokens=draw.randint(1, 5), sampling=m.Sampling(), seed=seed, privacy=ASKERS
        )
        try:
            async with aclosing(answers.generate(params)) as chunks:
                async for chunk in chunks:
                    for token in chunk.tokens:
                        text.append(token)
                        self.world.servings.check_shown(chunk, seed, text, self._trusted, self._own)
        except DCNRError as error:
            self._note(f"a request fails: {error}")
            self.counts["failed requests"] += 1
            return False
        self.counts["responses"] += 1
        return True

    def _effect(self, process: Process, effect: Effect) -> None:
        if not isinstance(effect, Emit):
            return
        kind, data = effect.kind, effect.data
        self._note(f"{process.name}: {kind} {data}")
        if kind in ("distrusted", "quarantined") and process is self.orchestrator:
            if data["peer"] not in self._kinds:
                raise Violation("Honest", f"{self._name(data['peer'])} is {kind}")
            self.counts[kind] += 1
        elif kind == "serving_failed" and data["reason"].startswith((REFUSED, UNUSABLE)):
            hosts = self._hosts[data["serving"]]
            if self._kinds.keys().isdisjoint((process.peer, hosts[hosts.index(process.peer) - 1])):
                raise Violation("Honest", f"{process.name} contradicts its honest neighbor: {data['reason']}")
            self.counts["contradictions"] += 1

    def _note(self, text: str) -> None:
        self.lines.append(f"{self.world.now_us / 1e6:7.2f} {text}")
