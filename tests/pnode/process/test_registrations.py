"""Whatever happens to single calls, an orchestrator ends up with a PNode's present addresses."""

import asyncio
import random
from contextlib import suppress
from types import SimpleNamespace

import pytest

from dcnr.errors import Unreachable
from dcnr.pnode.process import registrations
from dcnr.pnode.process.registrations import Registrations


class Orchestrator:
    """Takes calls late and out of order, or loses them or their replies, until it is ``calm``."""

    def __init__(self, draw):
        self.draw, self.calm, self.is_linked = draw, False, False
        self.announced, self.known = 0, None
        self.accepted = asyncio.Event()

    async def register(self, address):
        sent = self.announced
        fate = "fine" if self.calm else self.draw.choice(("fine", "lost", "reply lost", "ignored"))
        for _ in range(self.draw.randrange(6)):
            await asyncio.sleep(0)
        if fate in ("fine", "reply lost"):
            self.known = sent
            self.accepted.set()
        if "lost" in fate:
            raise Unreachable("no answer")
        return SimpleNamespace(descriptor=SimpleNamespace(peer="orchestrator", addresses=()))


async def test_a_pnode_learns_new_addresses_of_its_orchestrator_but_none_of_a_stranger_at_the_old_one():
    replies = {"old:1": ("orchestrator", "old:1"), "other:1": ("orchestrator", "old:1")}

    async def register(address):
        peer, announced = replies[address]
        return SimpleNamespace(descriptor=SimpleNamespace(peer=peer, addresses=(announced,)))

    pnode = Registrations(register, lambda peer: True)
    for address in ("other:1", "old:1"):
        await pnode.register(address)
    replies = {"old:1": ("stranger", "wrong:1"), "other:1": ("orchestrator", "new:1")}
    await pnode._repeat("orchestrator")
    assert pnode.orchestrators() == [("old:1", "new:1")]


@pytest.mark.parametrize("seed", range(20))
async def test_the_newest_addresses_arrive_after_any_mix_of_changes_restarts_and_failed_calls(seed, monkeypatch):
    monkeypatch.setattr(registrations, "REPEAT_FIRST_S", 0.001)
    monkeypatch.setattr(registrations, "REPEAT_MAX_S", 0.004)
    draw = random.Random(seed)
    orchestrator = Orchestrator(draw)
    pnode = Registrations(orchestrator.register, lambda peer: orchestrator.is_linked)

    async def connect():
        while not orchestrator.is_linked:
            with suppress(Unreachable):
                await pnode.register("server:1")
                orchestrator.is_linked = True

    async with asyncio.TaskGroup() as group:
        running, connecting = group.create_task(pnode.run()), [group.create_task(connect())]
        for _ in range(30):
            await asyncio.sleep(0)
            if draw.random() < 0.3:
                orchestrator.announced += 1
                pnode.changed()
            if draw.random() < 0.1:
                orchestrator.known, orchestrator.is_linked = None, False
                connecting.append(group.create_task(connect()))
        await asyncio.wait(connecting)
        orchestrator.calm = True
        while orchestrator.known != orchestrator.announced:
            orchestrator.accepted.clear()
            await orchestrator.accepted.wait()
        running.cancel()
    assert pnode.orchestrators() == [("server:1",)]
