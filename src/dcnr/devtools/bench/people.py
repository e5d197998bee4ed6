"""``dcnr bench people``: the time of a start, of a review and of freezing a dataset with 10,000 and with 100,000 submissions.

Each size has a real orchestrator on a store in a folder, and the two alternate. All submissions but the newest are approved, each with a
log entry of its own for the submission and for its review. Freezing uses the tokenizer and the chat template of SmolLM2-135M-Instruct.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from statistics import median

from dcnr.client import community_data, fitting, numbering
from dcnr.client.connect import AsyncClient
from dcnr.client.ports import ReadOptions
from dcnr.client.pretrained import pretrained
from dcnr.client.wiring import TOOLKIT, connect, connect_async
from dcnr.community.people.examples import RatedExample
from dcnr.community.people.log import Entry, text_key
from dcnr.community.people.submissions import Submissions
from dcnr.devtools.bench.harness import Figure, Testbed, figure
from dcnr.devtools.bench.processes import peak_bytes
from dcnr.errors import Unavailable
from dcnr.model.graph import json_bytes
from dcnr.protocol import messages as m
from dcnr.runtime.local.supervisor import LocalNetwork

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
SIZES = (10_000, 100_000)
REVIEWS = 100
"""Reviews per round."""
GOAL = 10.0


def fill(store: Path, count: int, pending: int) -> None:
    """Writes the log and the texts of ``count`` submissions into a folder store, without waiting for the disk."""
    state = Submissions()
    for key in (state.key(1), text_key("0")):
        (store / key).parent.mkdir(parents=True, exist_ok=True)

    def append(entry: Entry | None) -> None:
        (store / state.key(state.position + 1)).write_bytes(data := json_bytes(entry))
        state.take(data)

    append(state.require(1, 1))
    for number in range(count):
        question = {"role": "user", "content": f"What is on the agenda of meeting {number} of our club?"}
        example = RatedExample(
            prompt=(question,), chosen=f"In meeting {number} we play {number % 7} games, and then have tea."
        )
        id, text = state.text_of(example, author := f"author-{number % 50}")
        (store / text_key(id)).write_bytes(text)
        append(state.submit(author, {id: True}, 0.0))
        if number < count - pending:
            append({"do": "review", "person": "reviewer", "id": id, "approve": True, "unix_s": 0.0})


async def _restart(network: LocalNetwork) -> float:
    """Kills the orchestrator, and returns the time from the start of a new process to its first answer about submissions."""
    network.kill_orchestrator()
    begun = time.monotonic()
    network.start_orchestrator()
    async with connect_async(network.address) as client:
        while True:
            with suppress(Unavailable):
                await client.document(m.ReviewSubmission(key=""))
                return time.monotonic() - begun


async def _review(client: AsyncClient) -> float:
    """Returns the median time from a verdict to the next submission."""
    reply, times = await client.document(m.ReviewSubmission(key="")), []
    for _ in range(REVIEWS):
        begun = time.monotonic()
        reply = await client.document(m.ReviewSubmission(key="", submission=reply["next"]["id"], approve=True))
        times.append(time.monotonic() - begun)
    return median(times)


async def _freeze(client: AsyncClient) -> float:
    """Returns the time of what ``dcnr train --data community`` does before it creates the session."""
    begun = time.monotonic()
    approved = await community_data.snapshot(client, lambda line: None, None)
    reading = await numbering.like(client, "base", ReadOptions())
    prepared = await fitting.prepare(TOOLKIT, approved.splits, reading, None)
    await approved.record(client, await fitting.upload(client.data, prepared, None))
    return time.monotonic() - begun


async def _round(address: str) -> dict[str, float]:
    async with connect_async(address) as client:
        return {"review": await _review(client), "freezing": await _freeze(client)}


def measure(rounds: int) -> Iterator[Figure]:
    with Testbed() as bed:
        networks = [bed.network(0, name=str(size)) for size in SIZES]
        for size, network in zip(SIZES, networks, strict=True):
            with connect(network.address) as client:
                client.add_release(pretrained(MODEL), "base")
            fill(network.home / "store", size, rounds * REVIEWS + 1)
        replays = [asyncio.run(_restart(network)) for network in networks]
        results = [[asyncio.run(_round(network.address)) for network in networks] for _ in range(rounds)]
        memory = [peak_bytes(network.orchestrators[0].pid) / 2**20 for network in networks]
        starts = [asyncio.run(_restart(network)) for network in networks]
    against = f"{SIZES[0]:,} submissions"
    for name in ("review", "freezing"):
        seconds = [[one[name] for one in pair] for pair in results]
        value = median(large / small for small, large in seconds)
        yield figure(f"time of {name} with {SIZES[1]:,} submissions", value, "ratio", against, seconds, at_most=GOAL)
    yield figure("replay of the log after a start", replays[1], "s", None, replays)
    yield figure("first review after a start with a snapshot", starts[1], "s", None, starts, at_most=5.0)
    yield figure("peak memory of the orchestrator", memory[1], "MiB", None, memory)
