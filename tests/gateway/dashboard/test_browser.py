"""The page of a gateway in a real browser, in front of a simulated network. Each test starts a browser, so there are few."""

import gc
import json
import socket
import sys
from dataclasses import replace
from itertools import combinations

import pytest

from dcnr.gateway.middleware import Access
from dcnr.protocol import messages as m
from dcnr.protocol.session import events as e
from tests.gateway.dashboard.browser import browser, overflowing_fonts, shows, tab_to
from tests.gateway.dashboard.crowd import MARKUP, Crowd, peer, served
from tests.gateway.serving import Model

VIEWS = ("Model", "Machines", "Runs", "Events", "Datasets", "Releases", "Overview")

pytestmark = [pytest.mark.trial, pytest.mark.timeout(300)]


@pytest.fixture
def port():
    """Nobody else gets it between two servers."""
    with socket.socket() as held:
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]


async def test_a_phone_a_keyboard_texts_of_users_and_a_connection_that_returns(port):
    crowd = Crowd(name=MARKUP + "-and-a-name-that-is-wider-than-any-phone" * 2)
    crowd.names[0], crowd.offers[0] = MARKUP, {"accelerator": MARKUP * 3}
    access = Access(keys=("open-sesame",))
    async with browser(viewport={"width": 360, "height": 740}, color_scheme="dark") as page:
        async with served(crowd, access, port, model=Model(says=f"{MARKUP}é")) as address:
            await page.goto(address)
            await shows(page, "3 machines, 1 session in training")
            assert "machine-1" not in await page.content()
            for key, said in (("wrong", "This link or key is not valid"), ("open-sesame", "machine-1")):
                await page.get_by_label("Link or key").fill(key)
                await page.keyboard.press("Enter")
                await shows(page, said)
            crowd.train(20)
            crowd.tell(e.PNodeLost(peer=peer(0), reason=MARKUP, vnodes=()))
            crowd.tell(e.CheckpointAbandoned(step=3, reason=MARKUP))
            await shows(page, "Step 20 of 100,000", "2,000", "13 h 53 min", "50 % of the work", "Trains 2 of the 6")
            for view in VIEWS:
                await tab_to(page, await page.locator("nav button").get_attribute("aria-label"))
                await page.keyboard.press("Enter")
                await page.get_by_role("link", name=view).wait_for()
                await tab_to(page, view)
                await page.keyboard.press("Enter")
                await page.get_by_role("button", name=f"Views: {view}", expanded=False).wait_for()
                await page.locator("main:focus").wait_for()  # It comes a moment later, and would swallow keys.
                await page.get_by_text("Loading").wait_for(state="detached")
                assert await overflowing_fonts(page) == [], view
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


async def pictured(page, *links):
    """Wait until a picture has exactly these links."""
    await page.get_by_role("img", name="; ".join(links).replace("#", "machine-"), exact=True).wait_for()


async def test_the_table_of_machines_and_the_picture_of_their_exchanges():
    crowd = Crowd(pnodes=4)
    crowd.recipe = replace(crowd.recipe, gradient_bits=8)  # It is a pipeline all the same while several PNodes host it.
    crowd.offers[2] = {"accelerator": "RTX 4090", "accelerator_bytes": 20 << 30, "accelerator_gflops": 9000.0}
    crowd.hosts = dict(zip(crowd.order, map(peer, (2, 2, 0, 0, 1, 2)), strict=True))
    crowd.train(1)
    async with browser(viewport={"width": 360, "height": 740}) as page, served(crowd) as address:
        await page.goto(f"{address}/#/machines")
        await page.get_by_role("button", name="Speed").click()
        first = page.locator("tbody tr:first-child", has_text="machine-2").get_by_role("cell")
        await first.first.wait_for()
        assert [" ".join(text.split()) for text in await first.all_inner_texts()] == [
            "machine-2 Trains 3 of the 6 VNodes of 'tiny'",
            "9,000 GFLOP/s",
            "8 GiB 1 GiB free",
            "GPU RTX 4090 20 GiB",
            "30 % so far",
        ]
        assert await page.locator(".fleet .scroll").evaluate("table => table.scrollWidth == table.clientWidth")
        await pictured(page, "#2 to #0", "#0 to #1", "#1 to #2")
        crowd.twins = {peer(0): peer(3)}
        await pictured(page, "#2 to #0", "#2 to #3", "#0 to #1", "#1 to #3", "#1 to #2")
        crowd.servings = dict.fromkeys((1, 3), (m.ServingState(serving="split", state="ready"),))
        await pictured(page, "#1 with #3")
        crowd.unaudited = (m.UnauditedModel(name="big", reason="add a trusted PNode"),)
        crowd.responses[1] = {"responses_reported": 1200, "responses_checked": 0}
        crowd.responses[0] = {"responses_reported": 3, "responses_checked": 2, "responses_wrong": 1}
        await shows(page, "responses of 'big': add a trusted PNode", "0 of 1,200 responses checked")
        await shows(page, "2 of 3 responses checked, 1 wrong")

        crowd.names, crowd.servings = [f"machine-{number}" for number in range(300)], {}
        crowd.use_data_parallelism()
        await shows(page, "data-parallel, 300 machines", "291 more")
        boxes = [await label.bounding_box() for label in await page.locator(".graph div > :not(.dot)").all()]
        assert (len(boxes), [pair for pair in combinations(boxes, 2) if overlap(*pair)]) == (20, [])
        await page.get_by_label("Find a machine").fill("machine-150")
        await pictured(page, "#150 to #0", "#150 to #1")


def overlap(one, other):
    sides = ("x", "width"), ("y", "height")
    return all(min(one[at] + one[size], other[at] + other[size]) - max(one[at], other[at]) > 1 for at, size in sides)


async def test_the_curves_and_how_to_connect_and_invite():
    crowd = Crowd()
    crowd.evaluations = [e.Evaluated(step=10, loss=4.0, rows=8)]
    crowd.train(10)
    crowd.tell(e.PNodeLost(peer=peer(1), reason="it was silent", vnodes=()))
    crowd.train(30)
    async with browser() as page, served(crowd) as address:
        await page.goto(address)
        await shows(page, f"{address}/v1", "dcnr people add NAME", "Only a community has invites")
        crowd.community = "lab"
        await shows(page, "--for NAME")
        # From now on, the plot of the loss can be read as `loss`.
        await page.evaluate("""() => { uPlot = new Proxy(uPlot, { construct: (Plot, [options, ...rest]) => {
            const plot = new Plot(options, ...rest);
            return options.height > 200 ? (window.loss = plot) : plot;
        } }) }""")
        for view in ("Runs", "Overview"):
            await page.get_by_role("link", name=view).click()
            await page.locator("main:focus").wait_for()
            for name in ("validation from 4 to 4", "Learning rate by step: tiny from 1 to 0.025", "from 2000 to 2000"):
                line = page.get_by_role("img", name=name).get_by_title("machine-1 lost after step 10")
                await page.wait_for_function(
                    "([name]) => { const line = document.querySelector(`[aria-label*='${name}'] .lost`);"
                    "return line && Math.abs(line.offsetLeft / line.parentNode.clientWidth - 10 / 40) < 0.01 }",
                    arg=[name],
                )
                assert await line.count() == 1
        await page.get_by_label("Smoothing").fill("0")
        await page.wait_for_function("() => loss.data.length == 3 && loss.data[1][1] == 5.1667")
        await page.get_by_label("Smoothing").fill("0.75")  # The second point is (0.75 * 5.5455 + 5.1667) / 1.75.
        await page.wait_for_function("() => loss.data[1][1] == 5.1667 && loss.data[2][1]?.toFixed(3) == 5.329")
        doubling = "(loss.valToPos(2, 'y') - loss.valToPos(4, 'y')) / (loss.valToPos(2.5, 'y') - loss.valToPos(5, 'y'))"
        assert await page.evaluate(doubling) == pytest.approx(0.8)
        await page.get_by_label("Log scale").check()
        await page.wait_for_function(f"() => Math.abs({doubling} - 1) < 0.001")

        await page.route("**/api/v1/events", lambda route: route.fulfill(body=f"data: {json.dumps(state)}\n\n"))
        state = await (await page.request.get(f"{address}/api/v1/state")).json() | {"public_url": "https://a.test/ai"}
        await page.reload()
        await shows(page, "https://a.test/ai/v1")


async def test_the_navigation_is_one_row_with_five_views_and_with_twelve():
    async with browser() as page, served(Crowd()) as address:
        await page.goto(address)
        for titles in (VIEWS[:5], (*VIEWS, "Chat", "Examples", "Review", "Vote", "Provenance")):
            await page.evaluate(
                """async (titles) => {
                    const modules = ["vendor/htm-preact", "parts", "navigation"].map((name) => import(`/static/${name}.js`));
                    const [{ h, render }, { Header }, { Navigation }] = await Promise.all(modules);
                    const navigation = h(Navigation, { views: titles.map((title) => [title, title]), current: titles.at(-1) });
                    render(null, document.body), document.body.replaceChildren();
                    render(h(Header, { live: false }, navigation), document.body);
                }""",
                list(titles),
            )
            button = page.get_by_role("button", name=titles[-1])
            for width in (360, 1280):
                await page.set_viewport_size({"width": width, "height": 640})
                await (button.click() if width == 360 else button.wait_for(state="detached"))
                for title in titles:
                    await page.get_by_role("link", name=title).wait_for()
                    box = await page.get_by_role("link", name=title).bounding_box()
                    assert 0 <= box["x"] <= width - box["width"]
                    assert 44 <= box["height"] <= 640 - box["y"]
                assert await page.evaluate("[document.documentElement.scrollWidth, document.body.offsetHeight]") == [
                    width,
                    52,
                ]
                assert await page.locator("nav div").evaluate("links => links.scrollWidth == links.clientWidth")
                if width == 360:
                    await page.keyboard.press("Tab")
                    await page.keyboard.press("Escape")
                    await page.locator("button:focus[aria-expanded=false] + [hidden]").wait_for(state="attached")


@pytest.mark.trial(long=True)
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
        await page.get_by_role("table").get_by_role("link", name="machine-499").click()
        await shows(page, "Trains 4 of the 2000 VNodes of 'tiny'", "50 GFLOP/s")
        await page.get_by_role("link", name="Events").click()
        before, later = await after(4), await after(16)
        assert later[0] < before[0] + (2 << 20)
        assert later[1] < before[1] + 200
        assert later[2] < before[2] + 20_000, "an event takes some ten blocks"
