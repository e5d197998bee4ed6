"""What people and operators see of standbys, with real processes and a real browser, while the founder goes and comes back."""

import asyncio
import json
import os
import re
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest

import dcnr
from dcnr.compute.formats import read_pretrained
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import small_qwen3
from tests.e2e.processes import Processes
from tests.e2e.test_monitoring import prometheus, train
from tests.e2e.test_people import call, fits, press, run, visit  # noqa: F401
from tests.gateway.dashboard.browser import browser, shows
from tests.orchestrator.process.metrics.scraping import EXAMPLES, free_address, get, promtool, scrape
from tests.waiting import until

WAITS = "for the main server"


@pytest.fixture
def metrics():
    return free_address()


@pytest.fixture
def local(tmp_path, metrics):
    options = {"community": True, "gateway": ("--listen", free_address()), "metrics": [("--metrics", metrics)]}
    with LocalNetwork(tmp_path / "network", 1, **options) as network:
        with dcnr.connect(network.address) as net:
            net.add_release(read_pretrained(small_qwen3.write(tmp_path / "model")), name="base")
            net.promote("base")
        yield network


class Standby:
    """A running ``dcnr standby``."""

    def __init__(self, stack, home, invite):
        self.home, self.http, self.metrics = home, free_address(), free_address()
        options = "--listen", free_address(), "--http", self.http, "--metrics", self.metrics
        stack.callback((processes := Processes(home.parent)).end)
        self.process = processes.launch(home.name, "standby", invite, *options).process

    @property
    def commands(self):
        return (self.home / "commands").read_text()


async def pictured(page, name):
    """Checks the layout on a phone and on a desktop. ``SCREENSHOTS`` names a folder for pictures of both."""
    for width in (1400, 360):
        await page.set_viewport_size({"width": width, "height": 740})
        await page.locator("nav.tabs" if width == 1400 else "nav.menu").wait_for()
        await fits(page, name)
        if folder := os.environ.get("SCREENSHOTS"):
            await page.screenshot(path=Path(folder) / f"{name}-{width}.png", full_page=True)


async def submit(page, question):
    await page.get_by_label("Question").fill(question)
    await page.get_by_label("Good answer").fill("ok")
    await press(page, "Preview")
    await press(page, "Submit")


async def withdraw(page, question):
    await page.locator(".submission", has_text=question).get_by_role("button", name="Withdraw").click()
    await page.get_by_role("dialog").get_by_role("button", name="Withdraw").click()


def check_monitoring(folder, metrics, standbys):
    """Every query about standbys in the dashboard and the alert rules has data."""
    targets = {"dcnr-orchestrator": [metrics], "dcnr-pnode": [], "dcnr-gateway": []}
    promtool("check", "metrics", text=get(metrics))
    guide = (EXAMPLES.parents[1] / "docs" / "guides" / "monitoring.md").read_text()
    assert all(f"`{name}`" in guide for name in re.findall(r"# TYPE (dcnr_\w+)", get(metrics)))
    panels = json.loads((EXAMPLES / "dashboard.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    queries += re.findall(r"dcnr_\w+", (EXAMPLES / "alerts.yml").read_text())
    with prometheus(folder, targets) as query:
        until(lambda: all(query(expression) for expression in queries if "dcnr_standby" in expression))
    assert [scrape(address)["dcnr_standbys"] for address in (metrics, standbys[0].metrics)] == [2, 2]


@pytest.mark.trial(long=True)
@pytest.mark.timeout(600)
async def test_people_and_operators_are_told_what_waits(local, run, metrics, tmp_path):  # noqa: F811
    assert "this community has no standby" in await run("status")
    assert scrape(metrics)["dcnr_standbys"] == 0
    invite = (await run("invite", "--json"))["invite"]
    with ExitStack() as stack:
        homes = tmp_path / "first", tmp_path / "second"
        keys = [(await run("identity", "show", "--home", home)).split()[0] for home in homes]
        await run("charter", "propose", "--add-standby", ",".join(keys))
        assert "no standby is directly reachable" in await run("invite")
        first, second = standbys = [Standby(stack, home, invite) for home in homes]
        with dcnr.connect(local.address) as net:
            session = train(net, tmp_path, 3, name="tiny")
            await asyncio.to_thread(session.wait)
            await asyncio.to_thread(until, lambda: all(one.confirmed for one in net.status("work").standbys))
            await asyncio.to_thread(until, lambda: net.status().single_copy is None)
        status = await run("status", "--json")
        assert (status["warnings"], [one["url"] for one in status["standbys"]]) == (
            [],
            [f"http://{one.http}" for one in standbys],
        )
        names = [one["peer"][:12] for one in status["standbys"]]
        await asyncio.to_thread(check_monitoring, tmp_path, metrics, standbys)
        ana, ben = [await run("people", "add", name, "--json") for name in ("Ana", "Ben")]
        assert ana["standby_links"] == [f"http://{one.http}/#key={ana['key']}" for one in standbys]
        assert ana["link"].endswith(f"#key={ana['key']}&standby=http://{first.http}&standby=http://{second.http}")
        assert "every standby has it" in await run("vote", "open", "tiny")
        await call(
            ben, "api/v1/submissions", examples=[{"prompt": [{"role": "user", "content": "Ben's"}], "chosen": "ok"}]
        )
        operator = {"link": f"http://{first.http}/#key={(first.home / 'api-keys').read_text().split()[-1]}"}

        async with browser(viewport={"width": 360, "height": 740}) as page:
            page.on("dialog", lambda dialog: dialog.accept())
            await page.goto(operator["link"])
            await page.locator(".training canvas").first.wait_for()  # The store's curves, through the standby.
            await visit(page, ana, "examples")
            await submit(page, "Regretted")
            second.process.send_signal(signal.SIGSTOP)
            await withdraw(page, "Regretted")
            await shows(page, f"keep the text until they next reach the main server: http://{second.http}.")
            await run("people", "add", "Cem")
            told = await run("people", "remove", "Cem")
            assert [f"standby {name} does not have it yet" in told for name in names] == [False, True]

            for child in (local.gateways[0], local.orchestrators[0]):
                child.kill()
            await page.goto(page.url.replace("examples", "chat"))
            async with page.expect_response(f"http://{first.http}/v1/chat/completions"):
                await page.get_by_label("Your message").fill("Who?")
                await page.keyboard.press("Enter")
            await page.get_by_role("button", name="Write a better one").wait_for()
            await page.route(f"http://{first.http}/**", lambda route: route.abort())  # As if it were too old for CORS.
            await shows(page, "This address does not answer.", "Your conversations stay with this address.")
            await pictured(page, "gone")
            link = await page.get_by_role("link", name=first.http).get_attribute("href")
            await page.unroute_all()
            assert link == ana["standby_links"][0]
            there = ana | {"link": link, "base_url": f"http://{first.http}/v1"}

            await visit(page, there, "chat")
            await page.get_by_label("Your message").fill("When?")
            await page.keyboard.press("Enter")
            await page.get_by_role("button", name="Write a better one").wait_for()
            status, models = await call(there, "v1/models")
            assert (status, [(one["id"], one["max_model_len"] > 0) for one in models["data"]]) == (
                200,
                [("current", True)],
            )
            for view, text in {"review": f"Review waits {WAITS}", "vote": f"Voting waits {WAITS}"}.items():
                await visit(page, there, view)
                await shows(page, text)
                await pictured(page, view)
            await visit(page, there, "totals")
            await shows(page, "1 machine")
            await visit(page, there, "releases")
            await page.get_by_role("link", name="base").click()
            await shows(page, "imported from a folder")
            await visit(page, there, "examples")
            for question in ("Kept", "Dropped"):
                await submit(page, question)
                await page.locator(".submission", has_text=question).get_by_text("Waits for the main server").wait_for()
            await withdraw(page, "Dropped")
            await shows(page, "Withdrawn at this standby.", "Your examples (1)", f"Changing this waits {WAITS}")
            await pictured(page, "examples")
            told = await run("status", "--network", first.commands)
            assert ", a standby" in told
            assert re.search(r"waits for +the machine with the community's store", told)
            await page.goto(operator["link"])
            await shows(page, "This standby serves by itself.")
            await pictured(page, "dashboard")
            await page.goto(f"{page.url}#/datasets")
            await shows(page, "to validate")

            await visit(page, there, "review")
            await shows(page, f"Review waits {WAITS}")
            await asyncio.to_thread(local.start_again, local.orchestrators[0])
            await shows(page, "Ben's")
            await page.goto(page.url.replace("review", "examples"))
            await shows(page, "Waits for review", "Your examples (1)")
            await page.get_by_label("Name me").check()
            await page.goto(page.url.replace("examples", "vote"))
            await shows(page, "Which answer is better?")
