"""Moderation with a real community: on the pages of authors, reviewers and producers, on the command line, and beside version 0.3."""

import asyncio
import os
import re
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import dcnr
from dcnr.client.wiring import connect_async
from dcnr.community.membership.invite import Invite
from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.protocol import messages as m
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.processes import Processes
from tests.e2e.test_people import call, fits, press, run, texts_in, visit  # noqa: F401
from tests.e2e.test_standby_pages import Standby
from tests.gateway.dashboard.browser import browser, shows
from tests.waiting import until

pytestmark = pytest.mark.trial


MARKUP = "<img src=x onerror=alert(1)> \x1b[2J"
PHONE = {"width": 360, "height": 740}
RULES = DocumentText(
    name="<b>rules.md",
    title="Rules",
    source_sha256="0" * 64,
    passages=tuple(Passage(title="Rules", heading=f"§ {n}", text=f"Rule {n}: {'Be kind. ' * 60}") for n in range(300)),
)


def example(question, **fields):
    return {"prompt": [{"role": "user", "content": question}], **fields}


@pytest.fixture
def local(tmp_path):
    with LocalNetwork(tmp_path / "network", 0, community=True, gateway=("--listen", "127.0.0.1:0")) as network:
        yield network


async def send(address, message):
    async with connect_async(address) as client:
        return await client.document(message)


async def freeze(address, folder, documents=()):
    """Records a dataset as the first version of the approved examples. It has other content, because a real one needs a model."""
    np.savez(folder / "data.npz", x=np.zeros((4, 1), np.float32))
    async with connect_async(address) as client:
        dataset, position = (
            await client.add_data(folder / "data.npz"),
            (await anext(client.approved_examples())).position,
        )
        record = m.RecordDataset(dataset=dataset, version=1, position=position, held_out=(), documents=documents)
        await client.document(record)


def waits_for(standby):
    with dcnr.connect(standby.commands) as net:
        return net.status().waits_for


async def pictured(page, name):
    """Checks the layout and the words of a view. ``SCREENSHOTS`` names a folder for pictures of it."""
    await fits(page, name)
    assert not re.search("held-out|mirror|frozen|interval", await page.locator("body").inner_text())
    for width in (1400, 360) if (folder := os.environ.get("SCREENSHOTS")) else ():
        await page.set_viewport_size(PHONE | {"width": width})
        for scheme in ("dark", "light"):
            await page.emulate_media(color_scheme=scheme)
            await page.screenshot(path=Path(folder) / f"{name}-{width}-{scheme}.png")


async def is_on_screen(page, name):
    box = await page.get_by_role("button", name=name, exact=True).last.bounding_box()
    return 0 <= box["y"] <= PHONE["height"] - box["height"]


async def review(page, ben):
    await visit(page, ben, "review")
    await page.get_by_role("button", name="Views: Review, 3 to review").wait_for()
    await shows(page, "3 waiting")
    await page.keyboard.press("a")
    await page.get_by_role("button", name="Views: Review, 2 to review").wait_for()
    await page.reload()
    await press(page, "Undo")
    await shows(page, "3 waiting", "On Monday")
    await page.keyboard.press("r")
    await page.get_by_label("Or in your own words").press_sequentially(
        "a s r <i>"
    )  # The shortcuts are only letters here.
    await page.keyboard.press("Escape")
    await page.get_by_role("button", name="Reject").click()
    await pictured(page, "reason")
    assert await is_on_screen(page, "Reject")
    await press(page, "Wrong")
    await shows(page, "2 waiting", "Rejected an example: Wrong: a s r <i>")

    await page.keyboard.press("s")
    await shows(page, "<b>rules.md, 300 passages", "Rule 9:")
    assert not await page.get_by_text("Rule 10:").count()
    assert await is_on_screen(page, "Approve")
    await pictured(page, "document")
    await page.get_by_label("Find in this document").press_sequentially("rule 299")
    await shows(page, "1 of 300 passages", "Rule 299:")
    await page.get_by_role("button", name="Approve").click()
    await shows(page, "You have skipped 1.", "Answers to correct (1)")
    await pictured(page, "corrections")

    await press(page, "Correct")
    await page.get_by_label("Better answer").fill("In the hall.")
    await press(page, "Submit")
    await shows(page, "No answer that was rated Bad waits")


async def edit(page, ana, store):
    await visit(page, ana, "examples")
    await page.get_by_label("Question").fill("Half a thought")
    await shows(page, "Your examples and documents (3)", "Reason: Wrong: a s r <i>")
    await page.locator(".submission", has_text="Rejected").scroll_into_view_if_needed()
    await pictured(page, "own")
    await page.locator(".submission", has_text="Rejected").get_by_role("button", name="Edit and submit again").click()
    await shows(page, "Edit your example")
    await press(page, "Preview")
    await shows(page, "Nothing has changed yet")
    await page.get_by_label("Good answer").fill("On Tuesday")
    await pictured(page, "edit")
    await press(page, "Preview")
    await page.route("**/api/v1/submissions", lambda route: route.fulfill(status=429), times=1)
    await press(page, "Submit")
    await shows(page, "Too much is going on")
    assert b"On Monday" in texts_in(store)
    assert await is_on_screen(page, "Submit")
    await press(page, "Submit")
    await page.locator(".submission", has_text="On Tuesday").wait_for()
    assert b"On Monday" not in texts_in(store)
    await page.reload()
    assert await page.get_by_label("Question").input_value() == "Half a thought"


async def moderate(page, link):
    await page.goto(link)
    await page.get_by_role("button", name="Views: Overview").click()
    await page.get_by_role("link", name="Moderate").click()
    await shows(page, "In the hall.", "from Ben")
    await page.get_by_label("Search the texts").fill("tuesday")
    await press(page, "Search")
    await page.get_by_text("In the hall.").wait_for(state="detached")
    await press(page, "Remove")
    await page.get_by_label("Or in your own words").fill(MARKUP)
    await page.get_by_role("dialog").get_by_role("button", name="Remove").click()
    await shows(page, "(page): <img src=x onerror=alert(1)>")
    await pictured(page, "moderation")
    await press(page, "Reopen")
    await page.locator(".state", has_text="Waits for review").wait_for()
    await page.get_by_label("Search the texts").fill("rule 250")
    await page.get_by_label("Kind").select_option("Documents")
    await shows(page, "approved by Ben")
    await press(page, "Delete text")
    await press(page, "Private information")
    await page.get_by_role("dialog").get_by_role("button", name="Delete text").click()
    await shows(page, "Text deleted: <b>rules.md", "These datasets still hold its text: community-v1")


async def test_an_author_a_reviewer_and_a_producer_revise_their_decisions_on_the_pages(local, run, tmp_path):  # noqa: F811
    ana, ben = [await run("people", "add", name, "--json") for name in ("Ana", "Ben")]
    cited = [RULES.passages[0].id]
    examples = [example(f"When? {MARKUP}", chosen="On Monday", passages=cited), example("Where?", rejected="Nowhere.")]
    _, bad = (await call(ana, "api/v1/submissions", examples=examples))[1]["submissions"]
    rules = await send(local.address, m.UploadDocument(key=ana["key"], text=RULES.to_bytes()))
    async with browser(viewport=PHONE) as page:
        await review(page, ben)
        assert (await call(ben, "api/v1/submissions"))[1]["submissions"][0]["example"]["corrects"] == bad
        await edit(page, ana, local.home / "store")
        assert (await call(ana, "api/v1/submissions"))[1]["submissions"][0]["example"]["passages"] == cited
        minutes = replace(RULES, name="minutes.md", source_sha256="1" * 64, passages=RULES.passages[:1]).to_bytes()
        uploaded = await send(local.address, m.UploadDocument(key=ana["key"], text=minutes))
        await freeze(local.address, tmp_path, (rules["id"], uploaded["id"]))
        await page.reload()
        await page.locator(".submission", has_text="minutes.md").get_by_role("button", name="Withdraw").click()
        await page.get_by_role("dialog").get_by_role("button", name="Withdraw").click()
        await shows(page, "Withdrawn. These datasets still hold its text: community-v1")
        await page.get_by_role("button", name="Views: Examples").click()
        await pictured(page, "menu")
        assert not await page.get_by_role("link", name="Moderate").count()
        key = (local.home / "gateway" / "api-keys").read_text().split()[-1]  # The one that `dcnr up` prints.
        await moderate(page, f"http://{local.gateways[0].address}/#key={key}")
    assert b"Rule 250" not in texts_in(local.home / "store")


async def test_a_producer_lists_removes_and_reopens_examples_on_the_command_line(local, run, tmp_path):  # noqa: F811
    ana, ben = [await run("people", "add", name, "--json") for name in ("Ana", "Ben")]
    examples = [example(f"Question {n}? {MARKUP}", chosen=f"Answer {n}.\nreopen  forged") for n in range(1, 26)]
    ids = (await call(ana, "api/v1/submissions", examples=examples))[1]["submissions"]
    for number, id in enumerate(ids, 1):
        await call(ben, "api/v1/review", submission=id, approve=number > 1, reason=f"Unclear {MARKUP}" * (number == 1))

    listed = await run("examples", "list")
    assert [line.split()[0] for line in listed.splitlines()[1:]] == [str(number) for number in range(25, 0, -1)]
    assert (await run("examples", "list", "--search", "ANSWER 7.", "--json"))["id"] == ids[6]
    assert (await run("examples", "list", "--status", "rejected", "--json"))["author"] == "Ana"
    assert "expected pending, approved" in await run("examples", "list", "--status", "bad", code=2)
    assert "there is no submission '26'" in await run("examples", "show", 26, code=2)

    assert "number 1 is pending" in await run("examples", "reopen", 1, "--reason", "It is clear")
    shown = await run("examples", "show", ids[0])
    assert re.search(r"reject +Ben +Unclear <img.*\n.* reopen +\S+ +It is clear\n", shown)
    assert not re.search("\x1b|^reopen", listed + shown, re.MULTILINE)

    await freeze(local.address, tmp_path)
    removed = await run("examples", "remove", 2, "--reason", "Outdated")
    assert "number 2 is removed\nfrozen datasets that still hold its text: community-v1" in removed
    own = (await call(ana, "api/v1/submissions?before=3"))[1]["submissions"][0]
    assert (own["status"], own["reasons"]) == ("removed", ["Outdated"])
    assert b"Answer 2." in texts_in(local.home / "store")
    assert (await run("examples", "remove", 2, "--delete", "--json"))["submission"]["status"] == "withdrawn"
    assert b"Answer 2." not in texts_in(local.home / "store")
    assert re.search(r"remove .*Outdated\n.* delete ", await run("examples", "show", 2))
    assert "its text is gone" in await run("examples", "reopen", 2, code=1)
    await run("examples", "remove", 3, "--private")
    assert re.search(r"^3 +rejected \(private\)", await run("examples", "list"), re.MULTILINE)


@pytest.mark.trial(long=True)
async def test_a_standby_says_why_it_does_not_moderate(local, run, tmp_path):  # noqa: F811
    home = tmp_path / "standby"
    await run("charter", "propose", "--add-standby", (await run("identity", "show", "--home", home)).split()[0])
    with ExitStack() as stack, dcnr.connect(local.address) as net:
        standby = Standby(stack, home, (await run("invite", "--json"))["invite"])
        await asyncio.to_thread(until, lambda: any(one.confirmed for one in net.status("people").standbys))
        async with browser(viewport=PHONE) as page:
            await page.goto(f"http://{standby.http}/#key={(home / 'api-keys').read_text().split()[-1]}")
            await page.goto(f"http://{standby.http}/#/moderation")
            await shows(page, "Moderation needs the community's store at", "and this is a standby")
            local.orchestrators[0].kill()
            await asyncio.to_thread(until, lambda: waits_for(standby))
            await page.reload()
            await shows(page, "Moderation waits for the machine with the community's store")


@pytest.mark.trial(long=True)
async def test_the_gateway_of_a_producer_moderates_and_that_of_somebody_else_says_why_not(tmp_path, monkeypatch):
    processes, keys = Processes(tmp_path), tmp_path / "keys"

    async def search(name):
        options = ("--network", address, "--listen", "127.0.0.1:0", "--api-key-file", str(keys))
        gateway = processes.start(name, "gateway", *options)
        operator = {"base_url": f"http://{gateway.address}/v1", "key": keys.read_text().split()[-1]}
        return await call(operator, "api/v1/moderation/search", status="approved")

    with LocalNetwork(tmp_path / "network", 0, community=True) as network, dcnr.connect(network.address) as net:
        created = net.invite(1, 600)
        address = str(Invite(community=created.community, addresses=created.addresses))
        try:
            assert await search("founder") == (200, {"submissions": [], "before": 0})
            monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))  # Another user, with another identity.
            status, reply = await search("other")
        finally:
            processes.end()
    assert status == 403
    assert "is for producers of the community" in reply["error"]["message"]
    assert "dcnr charter propose --add-producer" in reply["error"]["message"]
