"""Several sessions at once from one client: from threads, and from asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import dcnr
from dcnr.compute.oracle import Trainer
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol.session.events import Finished, Waiting
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.processes import wait_for_nodes
from tests.e2e.test_exact import text_like_columns, train

pytestmark = pytest.mark.trial


RATES = (0.001, 0.01, 0.1)
STEPS = 10
ROOM = 5 << 20
"""On each of two PNodes: both hold one session of :func:`~tests.e2e.test_exact.train`, and not two."""


def network() -> dcnr.Graph:
    g = dcnr.Graph("plane")
    g.cost("mse", g.linear(g.tanh(g.linear(g.input("x", [2]), out_dim=8)), out_dim=1), target="y")
    return g


def data() -> dict[str, Any]:
    x = np.random.default_rng(0).normal(size=(200, 2))
    return {"x": x, "y": x @ [[2.0], [3.0]]}


def options(rate: float) -> dict[str, Any]:
    return {"steps": STEPS, "batch_size": 16, "microbatches": 2, "optimizer": dcnr.AdamW(lr=rate)}


@pytest.fixture
def local(tmp_path: Path) -> Iterator[LocalNetwork]:
    with LocalNetwork(tmp_path, 2, 1) as local:
        yield local


def test_a_sweep_gives_what_single_sessions_give(local: LocalNetwork) -> None:
    with dcnr.connect(local.address) as client:

        def blocking(rate: float) -> dict[int, float]:
            run = client.train(network(), data(), **options(rate))
            assert isinstance(run.wait(), Finished)
            return run.losses

        with ThreadPoolExecutor(len(RATES)) as pool:
            from_threads = list(pool.map(blocking, RATES))

        async def gathered() -> list[dict[int, float]]:
            async with dcnr.AsyncClient(local.address) as client:

                async def one(rate: float) -> dict[int, float]:
                    run = await client.train(network(), data(), **options(rate))
                    assert isinstance(await run.wait(), Finished)
                    return run.losses

                return await asyncio.gather(*map(one, RATES))

        from_asyncio = asyncio.run(gathered())
        assert (len(client.networks()), len(client.datasets()), len(client.sessions())) == (1, 1, 6)
    alone = [Trainer(network(), Recipe(**options(rate)), data()).run(STEPS) for rate in RATES]
    expected = [{result.step: result.loss for result in results} for results in alone]
    assert from_threads == from_asyncio == expected


@pytest.mark.timeout(300)
def test_a_session_without_room_waits_for_its_turn(tmp_path: Path) -> None:
    columns = text_like_columns()
    with LocalNetwork(tmp_path, 2, 1, memory_bytes=ROOM) as local, dcnr.connect(local.address) as client:
        wait_for_nodes(client, 2)
        with ThreadPoolExecutor(3) as pool:
            found = list(pool.map(lambda _: list(train(client, columns, STEPS)), range(3)))
    assert all(isinstance(events[-1], Finished) for events in found)
    reasons = [{event.reason for event in events if isinstance(event, Waiting)} for events in found]
    assert any("held by session" in reason for told in reasons for reason in told)
