"""A community with two servers on a bucket, in virtual time: what it costs while idle, and what must stay fast all the same."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.people.directory import key_sha256
from dcnr.devtools.sim import community, releases, run_seed
from dcnr.devtools.sim.client import TrainingClient
from dcnr.devtools.sim.inference_clients import _Connection
from dcnr.devtools.sim.patching import load
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.run import ScenarioWorld
from dcnr.devtools.sim.scenario import on_a_bucket, scenario
from dcnr.devtools.sim.store import StoreQuirks
from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.gateway.answers.library import Library
from dcnr.gateway.answers.search.database import Threads
from dcnr.gateway.personal_keys import PersonalKeys
from dcnr.gateway.text_models import TextModels
from dcnr.ids import sha256_of
from dcnr.model.recipe.dataset import manifest_key
from dcnr.protocol import machine as e
from dcnr.protocol import messages as m
from dcnr.protocol.session.leases import lease_key
from tests.devtools.sim.occasions import calm
from tests.devtools.sim.standbys.loop import ProcessLoop, elapse

pytestmark = pytest.mark.trial

MONTH_S = 31 * 86_400
MARGIN = 0.8
STANDBY = {"billed": 40_000, "reads": 540_000}
"""The monthly requests for the copy at home, which this world lacks."""
MEASURED_S = 600
"""The longest interval of a poll. The hourly search for left-over texts is made six times as frequent, so that it is counted too."""
NEWS_S = 1 + LIMITS.idle_poll_s + LIMITS.community_interval_s + 1
"""Time within which an idle orchestrator applies the other one's write: a renewal, its reading, a poll, and the store's delays."""


class Club:
    """Two orchestrators and two trusted PNodes with the default limits. Scripts run with :meth:`run`."""

    def __init__(self) -> None:
        limits = replace(LIMITS, text_sweep_s=MEASURED_S - 2 * LIMITS.request_timeout_s)
        plan = calm(scenario(1), orchestrators=2, pnodes=2, community=True, bucket=True, limits=limits)
        recipe = replace(plan.recipe, steps=20, eval_every=0)
        self.plan = replace(
            plan,
            recipe=recipe,
            second=replace(recipe, seed=recipe.seed + 1),
            scatter=False,
            store_quirks=StoreQuirks(),
            latency_us=(1_000, 20_000),
            store_delay_us=(5_000, 20_000),
            compute_us=(2_000, 10_000),
        )
        self.machines = load(())
        self.world = world = ScenarioWorld(self.plan, 1, self.machines, False, checks_delays=False)
        self.servers = [world.add_orchestrator(number) for number in range(2)]
        self.pnodes = [world.add_pnode(number) for number in range(2)]
        peers = [pnode.peer for pnode in self.pnodes]
        world.store.objects |= community.members(peers) | community.certificates(peers) | releases.served(1)
        world.store.objects[manifest_key(world.manifest.id)] = world.manifest.to_bytes()
        world.checker.certified.update(peers)
        world.on_effect = self._count
        self.requests: Counter[tuple[str, str]] = Counter()
        """Numbers of the requests to the store, by kind and by the key's first two parts."""
        self.events: list[str] = []
        for process in world.processes:
            world.start(process)

    def _count(self, process: Process, effect: e.Effect) -> None:
        if isinstance(effect, e.Emit):
            self.events.append(effect.kind)
        elif type(effect).__name__.startswith("Store"):
            key = getattr(effect, "key", "") or getattr(effect, "prefix", "")
            self.requests[type(effect).__name__, "/".join(key.split("/")[:2])] += 1

    def run(self, script: Callable[[], Awaitable[None]]) -> None:
        loop = ProcessLoop(self.world, replace(self.servers[0], name="user"))
        task = loop.create_task(script())
        try:
            assert self.world.run(lambda: 3600 * 10**6, task.done)
            task.result()
        finally:
            loop.end()
            self.world.run(lambda: self.world.now_us, lambda: False)  # The canceled tasks end.

    def client(self, *servers: Process) -> Any:
        by_address = {server.address: server for server in servers}

        def connect(address: str) -> _Connection:
            return _Connection(self.world, by_address[address])

        toolkit = SimpleNamespace(
            open_calls=connect,
            open_data=connect,
            community="",
            verify=community.verify,
            as_machine=False,
            random_bytes=bytes,
        )
        return self.machines.client(",".join(by_address), toolkit, LIMITS)

    def train(self, number: int) -> TrainingClient:
        """Starts a session at the orchestrator with this number."""
        client = self.world.client(self.servers, number, nonce=f"session-{number}", first_orchestrator=number)
        client.start()
        return client

    async def until(self, condition: Callable[[], object]) -> float:
        """Returns the virtual seconds after which the condition holds."""
        begun_us = self.world.now_us
        while not condition():
            await elapse(0.05)
        return (self.world.now_us - begun_us) / 1e6

    def is_idle(self) -> bool:
        living = (server for server in self.servers if server.machine is not None)
        leases = (self.world.store.objects.get(lease_key(server.peer), b"{}") for server in living)
        return all(json.loads(lease).get("duration_s") == LIMITS.idle_lease_s for lease in leases)

    def served(self) -> set[str]:
        """The names of the releases that PNodes have been told to serve."""
        return set(self.world.servings.names.values())


def add_person(name: str) -> m.ChangePerson:
    return m.ChangePerson(action="add", name=name, key_sha256=key_sha256(name))


@pytest.mark.parametrize("away", ["nothing", "a server", "the PNodes"])
def test_an_idle_month_stays_within_the_budget(away: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def without_thread(self: Threads, function: Callable[..., Any], *arguments: object) -> Any:
        return function(*arguments)

    monkeypatch.setattr(Threads, "run", without_thread)
    club = Club()

    async def script() -> None:
        sessions = [club.train(0), club.train(1)]
        await club.until(lambda: all(session.ended == "finished" for session in sessions))
        first, second = club.servers
        passages = (Passage(title="Rules", text="The pool opens at seven."),)
        document = DocumentText(name="rules.md", title="Rules", source_sha256=sha256_of(b""), passages=passages)
        await club.client(first).expect(add_person("ida"), m.PersonList)
        await club.client(first).expect(m.AddDocument(text=document.to_bytes(), by="producer"), m.Document)
        for pnode in club.pnodes:  # The weights of an older release, about which each inventory asks.
            older = (key for key, data in club.world.store.objects.items() if data.startswith(b"answers two "))
            pnode.weights |= {sha256_of(data): data for data in map(club.world.store.objects.get, older)}
        libraries, gateways = [], []
        for name, client in (("first", club.client(first, second)), ("second", club.client(second, first))):
            libraries.append(Library(client, tmp_path / name))
            gateways += map(
                asyncio.create_task, (libraries[-1].watch(), TextModels(client, None).keep_current_loaded())
            )
        await club.until(lambda: club.served() and all(library.count for library in libraries))
        for process in {"nothing": [], "a server": [first], "the PNodes": club.pnodes}[away]:
            club.world.stop(process, "killed")
        await elapse(3 * LIMITS.ledger_interval_s)  # The ledger gets the work of the sessions.
        await club.until(club.is_idle)
        club.requests.clear()
        await elapse(MEASURED_S)
        assert not any(task.done() for task in gateways)

    club.run(script)
    monthly = Counter(STANDBY)
    for (kind, _), count in club.requests.items():
        monthly["reads" if kind == "StoreGet" else "billed"] += count * MONTH_S // MEASURED_S
    print(dict(monthly), *sorted(club.requests.items()), sep="\n")  # noqa: T201 - for the benchmarks' page
    assert monthly["billed"] <= MARGIN * 500_000
    assert monthly["reads"] <= MARGIN * 3_000_000
    # Any other write would make a standby list the store again.
    assert {kind for kind, _ in club.requests} == {"StoreGet", "StoreList", "StoreHint"}
    assert all(key.startswith("orchestrators/") for kind, key in club.requests if kind == "StoreHint")
    assert "taking_over" not in club.events


def test_decisions_at_one_idle_orchestrator_soon_apply_at_the_other() -> None:
    club = Club()
    first, second = map(club.client, club.servers)

    async def script() -> None:
        await club.until(club.is_idle)
        await first.expect(add_person("ida"), m.PersonList)
        keys = PersonalKeys(second, LIMITS)
        assert await keys.authenticate("ida")
        await first.expect(m.ChangePerson(action="remove", name="ida"), m.PersonList)
        await elapse(LIMITS.people_refresh_s)
        assert await keys.authenticate("ida") is None

        await first.expect(add_person("jan"), m.PersonList)
        gateway = asyncio.create_task(TextModels(second, None).keep_current_loaded())
        await elapse(2 * NEWS_S)
        assert club.served() == {releases.SERVED[0]}
        async with aclosing(first.stream(m.PromoteSession(session="", step=0, release=releases.SERVED[1]))) as replies:
            assert [reply async for reply in replies][-1].releases
        assert await club.until(lambda: releases.SERVED[1] in club.served()) <= NEWS_S

        await elapse(NEWS_S)
        await first.expect(m.BlockPeer(peer=club.pnodes[0].peer, undo=False), m.PeerBlocked)
        assert await club.until(lambda: club.events.count("community_changed") == 2) <= NEWS_S
        assert club.is_idle()
        gateway.cancel()

    club.run(script)


def test_an_idle_orchestrator_counts_as_alive_until_its_link_has_been_down_for_a_while() -> None:
    club = Club()
    first, second = club.servers

    async def others() -> tuple[str, ...]:
        status: m.Status = await club.client(second).expect(m.GetStatus(), m.Status)
        return status.others

    async def script() -> None:
        await club.until(club.is_idle)
        for _ in range(round(LIMITS.idle_lease_s / 10)):
            await elapse(5)
            assert await others() == (first.address,)
        lease = club.world.store.objects[lease_key(first.peer)]
        await club.client(first).expect(add_person("ida"), m.PersonList)
        await club.until(lambda: club.world.store.objects[lease_key(first.peer)] != lease)
        club.world.stop(first, "killed")  # The other one has not read its last renewal yet.
        await elapse(LIMITS.idle_after_s + LIMITS.idle_poll_s + 1)
        assert await others() == ()
        club.world.start(first)
        await elapse(5 * LIMITS.gossip_interval_s)  # It is noticed by its link, long before the next listing.
        assert await others() == (first.address,)

    club.run(script)


def test_an_idle_orchestrator_reports_a_stalled_store() -> None:
    club = Club()

    async def script() -> None:
        club.world.stop(club.servers[0], "killed")
        await club.until(club.is_idle)
        club.world.store.away = True
        assert await club.until(lambda: "store_stalled" in club.events) < LIMITS.create_patience_s
        club.world.store.away = False
        await club.until(lambda: "store_recovered" in club.events and club.is_idle())

    club.run(script)


@pytest.mark.parametrize("steps", [0, 5])
def test_a_session_that_began_under_slow_leases_is_taken_over_within_a_fast_one(steps: int) -> None:
    """With no step, the owner hangs when the first host has its ticket, and its last lease may be a slow one."""
    club = Club()
    first = club.servers[0]

    async def script() -> None:
        await club.until(club.is_idle)
        await elapse(LIMITS.idle_lease_s / 4)
        session = club.train(0)
        await club.until(lambda: "placed" in session.events and session.seen >= steps)
        assert session.checkers.acquires == 1
        club.world.pause(first)  # Unlike a kill, this closes no link.
        assert LIMITS.lease_s - 1 <= await club.until(lambda: session.checkers.acquires == 2) <= LIMITS.lease_s + 2
        club.world.stop(first, "killed")
        await club.until(lambda: session.ended == "finished" and club.is_idle())

    club.run(script)


@pytest.mark.parametrize("seed", range(6))
def test_seeds_with_several_orchestrators_on_a_bucket(seed: int) -> None:
    def change(plan: Any) -> Any:
        return on_a_bucket(seed, plan)

    with_several = [number for number in range(40) if scenario(number).orchestrators > 1]
    assert not run_seed(with_several[seed], change=change).violation
