"""The place in the queue on the chat and vote pages, in front of a replica whose messages the test sends."""

import asyncio
from dataclasses import dataclass, field

import aiohttp
import pytest

from dcnr.compute.completions.outputs import DECODING
from dcnr.gateway.answers.ports import ServingState
from tests.gateway.dashboard.browser import browser, shows
from tests.gateway.dashboard.test_vote_page import Voting
from tests.gateway.serving import Model, Piece, served
from tests.gateway.test_people import ANA, BEN, CHAT, KEYED, Watched

pytestmark = pytest.mark.trial


DONE = Piece(tokens=tuple(b"Done."), finish="stop")


@dataclass(kw_only=True)
class Replica(Model):
    arrived: asyncio.Queue = field(default_factory=asyncio.Queue)
    """For each request, the function that sends its next message."""
    patient_requests: int = 0

    async def stream(self, params):
        self.patient_requests += params.patient
        pieces, piece = asyncio.Queue(), Piece()
        self.arrived.put_nowait(pieces.put_nowait)
        while not piece.finish:
            yield (piece := await pieces.get())


async def test_the_place_counts_down_through_the_fair_queue_the_loading_and_the_replicas_queue():
    replica, cem = Replica(serving=ServingState(replicas=0, progress=0.4)), f"{ANA}-cem"

    async def program(key):
        headers = {"Authorization": f"Bearer {key}"}
        async with session.post("/v1/chat/completions", json=CHAT | {"stream": True}, headers=headers) as response:
            return await response.text()

    async with (
        served(replica, KEYED, Watched(), Voting(keys=[ANA, BEN, cem]), max_num_seqs=1) as url,
        aiohttp.ClientSession(url) as session,
        browser(viewport={"width": 390, "height": 740}) as page,
    ):
        programs, others = [], []
        for key in ("operator", BEN, cem):  # The two people take both slots.
            programs.append(asyncio.create_task(program(key)))
            others.append(await replica.arrived.get())
        await page.goto(f"{url}/#key={ANA}")
        await page.get_by_label("Your message").fill("When?")
        await page.keyboard.press("Enter")
        await shows(page, "You are number 4 in the queue.")
        await shows(page, "The model is loading: 40 %")
        assert (replica.patient_requests, replica.arrived.qsize()) == (0, 0)

        replica.serving = ServingState()
        others[0](Piece(tokens=(65,)))
        await shows(page, "number 3 in")
        others[1](DONE)
        own = await replica.arrived.get()
        assert replica.patient_requests == 1
        await shows(page, "number 2 in")
        own(Piece(queue_place=1))  # Its prompt is shorter than the one before it.
        others[2](Piece(queue_place=2))
        await shows(page, "You are next.")
        own(Piece(queue_place=DECODING))
        for send in (own, others[0], others[2]):
            send(DONE)
        await shows(page, "Done.")
        assert all("Done." in text and "place" not in text for text in await asyncio.gather(*programs))

        await page.goto(f"{url}/#/vote")
        await page.get_by_label("Your question").fill("How much?")
        await page.get_by_role("button", name="Ask both").click()
        sides = [await replica.arrived.get() for _ in "ab"]
        for send, place in zip(sides, (7, 6), strict=True):
            send(Piece(queue_place=place))
        await shows(page, "number 7 in")
        for send in sides:
            send(DONE)
        await shows(page, "Answer B")
        assert replica.patient_requests == 3
