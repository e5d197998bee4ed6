"""A member's page while the only PNode is killed in the middle of an answer, with real processes and a tiny model.

With ``-s``, it prints how long the page took to say why the answer waits.
"""

import asyncio
import signal
import time

import pytest

import dcnr
from dcnr.compute.formats import read_pretrained
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import reciting_model
from tests.e2e.test_members_day import run
from tests.e2e.test_people import press, visit
from tests.gateway.dashboard.browser import browser, shows

pytestmark = pytest.mark.trial(long=True)

WORDS = ("We row", " and row")
STATUS = ".thread > [role=status]"


@pytest.fixture
def local(tmp_path):
    with LocalNetwork(tmp_path / "network", 1, community=True, gateway=("--listen", "127.0.0.1:0")) as network:
        with dcnr.connect(network.address) as net:
            model = reciting_model.write(tmp_path / "tiny", 16384, WORDS, is_endless=True)
            net.add_release(read_pretrained(model), name="tiny")
        yield network


async def lengthen(route):
    """Makes an answer long enough to outlast the test."""
    await route.continue_(post_data=route.request.post_data_json | {"max_tokens": 16000})


async def report(page, event):
    """Waits for a status, and then for the one that names the missing machine."""
    begun = time.monotonic()
    await page.locator(f"{STATUS} p").first.wait_for()
    first_s, first = time.monotonic() - begun, await page.inner_text(STATUS)
    await shows(page.locator(STATUS), "machine is ready")
    cause_s = time.monotonic() - begun
    print(f"{event}: after {first_s:.1f} s {first!r}; after {cause_s:.1f} s that no machine is ready")  # noqa: T201


async def goes_on(page):
    await page.locator(f"{STATUS} p").first.wait_for(state="detached")
    await page.locator(".message:last-child .markdown").wait_for()
    assert await page.locator(".failure").count() == 0


@pytest.mark.parametrize("signal_number", [signal.SIGKILL, signal.SIGSTOP])
async def test_an_answer_says_that_its_machine_is_gone_and_goes_on_when_it_is_back(local, signal_number):
    await run(local, "model", "promote", "tiny")
    ana = await run(local, "people", "add", "Ana", "--json")
    async with browser(locale="en-US") as page:
        await page.route("**/completions", lengthen)
        await visit(page, ana, "chat")
        await page.get_by_label("Your message").fill("What do we do?")
        await press(page, "Send")
        await shows(page, "We row and row")
        local.kill(0, signal_number)
        await report(page, f"{signal_number.name} in mid-answer")
        await asyncio.to_thread(local.start_pnode, 0)
        await goes_on(page)
        await press(page, "Stop")

        local.kill(0, signal_number)
        await page.get_by_label("Your message").fill("And then?")
        await press(page, "Send")
        await report(page, f"{signal_number.name} before the question")
        await asyncio.to_thread(local.start_pnode, 0)
        await goes_on(page)
