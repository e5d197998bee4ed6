"""The home of a real PNode returns to its empty size."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

import dcnr
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.following import Following
from tests.e2e.test_contributors import train
from tests.e2e.test_inference import MODEL, tokens
from tests.e2e.test_releases import Half
from tests.waiting import until


@pytest.mark.trial
def test_a_home_is_emptied_of_a_session_and_a_release_that_ended_while_its_pnode_was_off(tmp_path: Path) -> None:
    with LocalNetwork(tmp_path, 1, 1) as network:
        home = network.pnodes[0].home

        def kinds() -> set[str]:
            return {path.relative_to(home).parts[0] for path in home.glob("*/*")}

        def restart_orchestrator() -> None:
            network.kill_orchestrator()
            network.start_orchestrator()

        async def serve() -> None:
            async with dcnr.AsyncClient(network.address) as net:
                await net.add_release(Half(MODEL, b""), name="words")
                async with net.answers("words") as answers:
                    await tokens(answers)

        asyncio.run(serve())
        cached = set(home.glob("serving/*"))
        with dcnr.connect(network.address) as client:
            run = train(client)
            Following(run).until_step(7)
            network.kill(0)
            run.stop()
        assert kinds() >= {"snapshots", "serving"}
        restart_orchestrator()
        network.start_pnode(0)
        until(lambda: kinds() <= {"serving"})
        assert set(home.glob("serving/*")) == cached, "the release still exists"

        network.kill(0)
        with dcnr.connect(network.address) as client:
            client.delete_release("words")
        restart_orchestrator()
        network.start_pnode(0)
        until(lambda: not kinds())
