"""The page of a gateway in a real browser, in front of a simulated network. Each test starts a browser, so there are few."""

import gc
import socket
import sys

import pytest

from dcnr.gateway.middleware import Access
from dcnr.session import events as e
from tests.dashboard.browser import browser, shows, tab_to
from tests.dashboard.crowd import MARKUP, Crowd, peer, served
from tests.gateway.serving import Model

VIEWS = ("Model", "Machines", "Runs", "Events", "Datasets", "Releases", "Overview")

pytestmark = pytest.mark.timeout(300)


@pytest.fixture
def port():
    """Nobody else gets it between two servers."""
    with socket.socket() as held:
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]


async def test_a_phone_a_keyboard_texts_of_users_and_a_connection_that_returns(port):
    crowd = Crowd(name=MARKUP + "-and-a-name-that-is-wider-than-any-phone" * 2)
    crowd.names[0] = MARKUP
    access = Access(keys=("open-sesame",))
    async with browser(viewport={"width": 360, "height": 740}, color_scheme="dark") as page:
        async with served(crowd, access, port, model=Model(says=f"{MARKUP}é")) as address:
            await page.goto(address)
            await shows(page, "3 machines, 1 session in training")
            assert "machine-1" not in await page.content()
            for key, said in (("wrong", "does not know that key"), ("open-sesame", "machine-1")):
                await page.get_by_label("API key").fill(key)
                await page.keyboard.press("Enter")
                await shows(page, said)
            crowd.train(20)
            crowd.tell(e.CheckpointAbandoned(step=3, reason=MARKUP))
            await shows(page, "Step 20 of 100,000", "2,000", "13 h 53 min", "50 % of the work", "Trains 2 of the 6")
            for view in VIEWS:
                await tab_to(page, view)
                await page.keyboard.press("Enter")
                await page.locator("[aria-current=page]", has_text=view).wait_for()
                await page.locator("main:focus").wait_for()  # It comes a moment later, and would swallow keys.
                await page.get_by_text("Loading").wait_for(state="detached")
                assert await page.evaluate("document.documentElement.scrollWidth") == 360, view
                assert await page.locator("main img").count() == 0
            await tab_to(page, "Begin a text")
            await page.keyboard.type("Hi\n")
            await shows(page, f"Hi{MARKUP}é")
            dark = await page.evaluate("getComputedStyle(document.body).backgroundColor")
            await page.emulate_media(color_scheme="light")
            assert await page.evaluate("getComputedStyle(document.body).backgroundColor") != dark
        await shows(page, "The connection is broken", "Not connected", "Step 20 of")
        crowd.names[1] = "renamed"
        crowd.train(1)
        async with served(crowd, access, port):
            await shows(page, "Step 21 of", "renamed")
            assert await page.get_by_text("The connection is broken").count() == 0
            crowd.away = True
            await shows(page, "No orchestrator answers", "Step 21 of")
            assert await page.get_by_text("all is well").count() == 0


@pytest.mark.trial
async def test_500_pnodes_2000_vnodes_and_100_000_events_leave_the_memory_flat():
    crowd = Crowd(pnodes=500, vnodes=2000)
    async with browser() as page, served(crowd) as address:
        inside = await page.context.new_cdp_session(page)

        async def after(rounds):
            """Bytes and elements in the browser, and blocks of memory here."""
            for _ in range(rounds):
                crowd.train(2500)
                for number in range(2500):
                    kind = "pnode_gone" if number % 2 else "contribution_refused"
                    crowd.emit(kind, peer=peer(number % 500), reason=f"reason {number} at step {crowd.step}")
                await shows(page, f"reason 2499 at step {crowd.step}")
            await inside.send("HeapProfiler.collectGarbage")
            heap, elements = await inside.send("Runtime.getHeapUsage"), await inside.send("Memory.getDOMCounters")
            gc.collect()
            return heap["usedSize"], elements["nodes"], sys.getallocatedblocks()

        await page.goto(f"{address}/#/model")
        await shows(page, "2,000 VNodes, float32, on 500 machines")
        await page.locator("summary", has_text="linear_4").first.click()
        await page.get_by_role("cell", name="machine-2").wait_for()
        await page.get_by_role("link", name="Machines").click()
        await page.get_by_label("Find a machine").fill("machine-499")
        await page.get_by_role("link", name="machine-499").click()
        await shows(page, "Trains 4 of the 2000 VNodes of 'tiny'", "50 GFLOP/s")
        await page.get_by_role("link", name="Events").click()
        before, later = await after(4), await after(16)
        assert later[0] < before[0] + (2 << 20)
        assert later[1] < before[1] + 200
        assert later[2] < before[2] + 20_000, "an event takes some ten blocks"
