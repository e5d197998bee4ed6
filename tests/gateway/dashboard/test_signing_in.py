"""What a person was signed in with stays until its replacement has succeeded."""

import asyncio

import pytest

from tests.gateway.dashboard.browser import browser, shows
from tests.gateway.dashboard.test_join_page import PHONE, Watched, pictured
from tests.gateway.serving import Model, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_people import KEYED
from tests.orchestrator.test_join_links import EVE, MAX

pytestmark = pytest.mark.trial


async def test_a_key_is_only_replaced_by_one_that_the_gateway_accepts():
    async def is_signed_in(name, key):
        await page.locator(".who", has_text=name).wait_for(state="attached")
        assert await page.evaluate("localStorage['dcnr-key']") == key

    async def is_refused():
        await shows(page.get_by_role("dialog"), "is not valid", "keeps the sign-in")
        await page.get_by_role("button", name="Close").click()
        await is_signed_in("Eve", EVE)

    async def enter(text):
        await page.get_by_label("Link or key").fill(text)
        await page.keyboard.press("Enter")

    async with served(Model(), KEYED, Watched(), Calls()) as url, browser(viewport=PHONE) as page:
        # The refusal of a mistyped key arrives after the right link.
        late = asyncio.get_running_loop().create_future()
        await page.goto(url)
        await page.get_by_label("Link or key").wait_for()
        await page.route("**/api/v1/events", late.set_result, times=1)
        await enter("mistyped")
        await late
        await page.evaluate("key => { localStorage['dcnr-key'] = key }", MAX)
        async with page.expect_request("**/api/v1/events"):
            await late.result().fulfill(status=401)
        assert await page.evaluate("localStorage['dcnr-key']") == MAX

        await page.evaluate("localStorage.clear()")
        await page.reload()
        async with page.expect_response(lambda response: response.request.method == "PUT"):
            await enter(f"{url.removeprefix('http://')}/#key={EVE}")
        await is_signed_in("Eve", EVE)
        for cut_off in (MAX[:-1], MAX[:6]):
            await page.goto(f"{url}/#key={cut_off}")
            await is_refused()

        await page.evaluate("localStorage.clear()")  # As Safari does. The cookie still has her key.
        await page.goto("about:blank")
        await page.goto(f"{url}/#key={MAX}-old")
        await is_refused()

        await page.route("**/api/v1/me", lambda route: route.abort())
        await page.goto(f"{url}/#key={MAX}")
        await shows(page, "The link or key was not used")
        await pictured(page, "link-not-used")
        assert await page.evaluate("localStorage['dcnr-key']") == EVE
        await page.unroute("**/api/v1/me")
        await page.get_by_role("dialog").get_by_role("button", name="Try again").click()
        await is_signed_in("Max", MAX)

        await page.get_by_role("navigation").get_by_role("button").click()
        await page.get_by_role("link", name="Sign out").click()
        await page.get_by_role("heading", name="Sign out").wait_for()
        await pictured(page, "sign-out-view")
