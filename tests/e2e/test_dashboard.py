"""Pages in a real browser, in front of real networks."""

import asyncio
import json
import re
import signal
import subprocess
import time
from contextlib import asynccontextmanager

import aiohttp
import pytest

import dcnr
from tests.e2e.forked_command import start_command
from tests.e2e.processes import wait_for_nodes
from tests.e2e.test_misbehaving import found_community, processes, trusted_invite
from tests.gateway.dashboard.browser import browser, shows
from tests.gateway.dashboard.crowd import status

__all__ = ["processes"]

pytestmark = [pytest.mark.trial, pytest.mark.timeout(600)]


@asynccontextmanager
async def command(*arguments):
    """Its process, and a function that waits for a line and returns what matches a pattern."""
    process = start_command(*arguments, stdout=subprocess.PIPE)

    async def says(pattern):
        while line := (await asyncio.to_thread(process.stdout.readline)).decode():
            if found := re.search(pattern, line):
                return found[0]
        raise AssertionError(f"it has ended without {pattern!r}")

    try:
        yield process, says
    finally:
        if process.poll() is None:
            process.send_signal(signal.SIGTERM)
            process.send_signal(signal.SIGCONT)
        await asyncio.to_thread(process.communicate)


@pytest.mark.plain_processes
@pytest.mark.trial(long=True)
async def test_the_demo_shows_its_kill_and_its_model_answers(monkeypatch):
    monkeypatch.setenv("PYTHONUNBUFFERED", "1")
    async with browser() as page, command("demo", "--steps", "32") as (demo, says):
        address = await says(r"http://\S+")
        killed = (await says(r"SIGKILL to PNode \d"))[-1]
        demo.send_signal(signal.SIGSTOP)  # Its network goes on, and stays when the session has finished.
        await page.goto(address)
        await shows(page, f"PNode-{killed} dropped out", "Its VNodes went to others", "Nothing was lost.")
        await shows(page, "1.97 million parameters", "dataset python", "of the work", "Step 32 of 32")
        await page.get_by_label("Begin a text").fill("def ")
        await page.keyboard.press("Enter")
        await page.locator("[role=log][aria-busy=false]").wait_for()
        assert await page.locator(".error").count() == 0
        await shows(page, f"PNode-{killed} lost after step", f"{address.rstrip('/')}/v1")
        for curve in ("Loss", "Learning rate", "Speed"):
            await page.get_by_role("img", name=f"{curve} by step").locator(".lost").wait_for()
        await page.get_by_role("link", name="Datasets").click()
        await page.locator(".samples pre").nth(3).wait_for()


async def test_a_volunteer_sees_pauses_and_changes_their_machine(processes, tmp_path):
    address, _ = await asyncio.to_thread(found_community, processes)
    invite = await asyncio.to_thread(trusted_invite, address)
    options = ("--home", str(tmp_path / "home"), "--listen", "127.0.0.1:0", "--threads", "1", "--name", "attic")
    async with browser() as page, command("join", invite, *options, "--http", "127.0.0.1:0") as (_, says):
        await page.goto(own := await says(r"http://\S+"))
        await shows(page, "attic", "The community lab", "the community trains nothing", "0 FLOP")
        assert not await page.locator(".facts").get_by_text("0", exact=True).count()
        async with aiohttp.ClientSession() as other:
            for headers in (
                {"Content-Type": "text/plain"},
                {"Content-Type": "application/json", "Origin": "http://a.test"},
            ):
                assert (
                    await status(
                        other.post(f"{own}api/v1/settings", data=json.dumps({"paused": True}), headers=headers)
                    )
                    == 403
                )
            assert await status(other.post(f"{own}api/v1/settings", json={"memory_bytes": 0, "threads": 1})) == 400
        await page.get_by_role("button", name="Pause").click()
        await says("paused")
        await page.get_by_role("button", name="Resume").click()
        await page.get_by_label("Hours").fill("someday")
        await page.get_by_role("button", name="Apply").click()
        await shows(page, "Nothing was changed. Hours takes days", "found 'someday'")
        await page.wait_for_function(
            "() => document.querySelector('[role=alert]').getBoundingClientRect().bottom <= innerHeight + 1"
        )
        await page.get_by_label("Hours").fill(time.strftime("%a", time.localtime(time.time() + 3 * 86400)))
        await page.get_by_label("Memory").fill("0.5 GiB")
        await page.get_by_label("Only on mains power").uncheck()
        await page.get_by_role("button", name="Apply").click()
        await shows(page, "Resting until", "its hours are")
        await page.get_by_label("Hours").fill("")
        await page.get_by_label("Threads").fill("2")
        await page.get_by_role("button", name="Apply").click()
        await shows(page, "The PNode is starting again.")
        await says("starting this machine's PNode")
        await says("waiting: the community")
        await page.locator("button:enabled", has_text="Apply").wait_for()

        def offered():
            with dcnr.connect(address) as client:
                wait_for_nodes(client, 1)
                return [(node.capabilities.name, node.capabilities.memory_bytes) for node in client.nodes()]

        assert await asyncio.to_thread(offered) == [("attic", 1 << 29)]
        assert not await page.get_by_label("Only on mains power").is_checked()
