"""A community's documents in a real browser, with real processes and tiny models: from an upload to the vote on a new base.

With ``SCREENSHOTS=FOLDER``, it saves each view at 360 and 1,400 pixels, light and dark.
"""

import asyncio
import itertools
import json
import os
import re
from pathlib import Path

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.compute.formats import read_pretrained
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import other_base, reciting_model
from tests.e2e.test_people import call, fits, press, visit
from tests.gateway.dashboard.browser import browser, shows

CONTEXT = 1024
"""Context length of the old model, for which each byte of a question is a token."""
PHONE, DESKTOP = {"width": 360, "height": 740}, {"width": 1400, "height": 900}
JARGON = re.compile(r"held.out|mirror|frozen|interval", re.IGNORECASE)
PASSAGE = "The club meets on Tuesdays at 7 in the <b>old mill</b>, and never on Fridays."
RULES = f"# Club rules\n\n## Meetings\n\n{PASSAGE.replace('<', '&lt;')}\n\n## Fees\n\nThe fee is 60 euros a year.\n"
QUESTION, CORRECTION = "When does the club meet?", "On Tuesdays at 7 [1]."
ALL_TEXT = """() => [document.body.textContent, ...[...document.querySelectorAll("body *")].flatMap(
    (one) => ["aria-label", "title", "placeholder"].map((name) => one.getAttribute(name)))].join(" ")"""


@pytest.fixture
def local(tmp_path):
    with LocalNetwork(tmp_path / "network", 1, community=True, gateway=("--listen", "127.0.0.1:0")) as network:
        with dcnr.connect(network.address) as net:
            net.add_release(read_pretrained(reciting_model.write(tmp_path / "old", CONTEXT)), name="old")
        yield network


async def run(local, *words):
    done = await asyncio.to_thread(CliRunner().invoke, app, list(map(str, words)), env={"DCNR_NETWORK": local.address})
    assert done.exit_code == 0, (done.output, done.exception)
    return json.loads(done.stdout) if "--json" in words else done.output


async def look(page, view, *texts):
    """Waits for the texts, and checks that the view fits a phone and has no jargon."""
    await shows(page, *texts)
    await fits(page, view)
    assert not JARGON.findall(await page.evaluate(ALL_TEXT)), view
    if folder := os.environ.get("SCREENSHOTS"):
        for size, scheme in itertools.product((DESKTOP, page.viewport_size), ("dark", "light")):
            await page.set_viewport_size(size)
            await page.emulate_media(color_scheme=scheme)
            await page.screenshot(path=Path(folder) / f"{view}-{size['width']}-{scheme}.png")


async def say(page, text, expected="We meet on Tuesdays"):
    answers = await page.locator(".assistant .actions").count()
    await page.get_by_label("Your message").fill(text)
    await page.keyboard.press("Enter")
    await page.locator(".assistant .actions").nth(answers).wait_for()
    assert expected in await page.locator(".assistant").last.inner_text()


async def submit(page):
    box = await page.get_by_role("button", name="Submit", exact=True).bounding_box()
    assert 0 < box["y"] < PHONE["height"] - box["height"]
    await press(page, "Submit")
    await page.locator("dialog").wait_for(state="detached")


async def upload_and_review(page, ana, ben):
    await visit(page, ana, "documents")
    await page.locator("[type=file]").set_input_files(
        {"name": "rules.md", "mimeType": "text/markdown", "buffer": RULES.encode()}
    )
    await press(page, "Upload for review")
    await look(page, "upload", "rules.md waits for review", "Who can read it")
    assert (await call(ana, "api/v1/search", query=QUESTION))[1]["sources"] == []
    await visit(page, ben, "review")
    await look(page, "review-document", PASSAGE)
    await page.keyboard.press("a")
    await shows(page, "Nothing waits for your review.")


async def ask_and_correct(page, ana):
    await visit(page, ana, "chat")
    await look(page, "welcome", "Use the documents")
    await say(page, QUESTION, PASSAGE)
    await look(page, "answer", "Club rules", "Meetings")
    await page.locator(".quote").get_by_role("link", name="Meetings").click()
    await page.get_by_label("Passage").get_by_text(PASSAGE).wait_for()
    await look(page, "passage")
    await press(page, "Close")
    await press(page, "Bad")
    await look(page, "bad", "among the answers to correct")
    await submit(page)
    await press(page, "Write a better one")
    await page.get_by_label("Better answer").fill(CORRECTION)
    await page.get_by_text("Passages and preview").click()
    await page.get_by_role("dialog").get_by_role("list", name="Sources").get_by_text(PASSAGE).wait_for()
    await look(page, "correction")
    await submit(page)
    await shows(page, "Your answer. Submitted for review.")


async def reject_and_reopen(page, local, ana, ben):
    await visit(page, ben, "review")
    await shows(page, "2 waiting")
    await page.keyboard.press("a")  # The Bad rating.
    await look(page, "review-correction", "1 waiting", CORRECTION, "Club rules · Meetings")
    await page.keyboard.press("r")
    await page.get_by_label("Or in your own words").fill("I thought it was at 8")
    await look(page, "reason")
    await press(page, "Reject")
    await look(page, "to-correct", "Nothing waits for your review.")
    await visit(page, ana, "examples")
    await page.get_by_text("I thought it was at 8").scroll_into_view_if_needed()
    await look(page, "rejected", "Rejected")

    key = (local.home / "gateway" / "api-keys").read_text().split()[-1]
    await page.goto(f"http://{local.gateways[0].address}/#key={key}")
    await page.get_by_text("Live", exact=True).wait_for()
    await page.goto(f"{page.url}#/moderation")
    await press(page, "Reopen")
    await page.locator(".state", has_text="Waits for review").wait_for()
    await look(page, "moderation")
    await visit(page, ben, "review")
    await shows(page, "1 waiting", CORRECTION)
    await page.keyboard.press("a")
    await shows(page, "Nothing waits for your review.", "No answer that was rated Bad waits")


async def talk_beyond_the_context(page, ben):
    await visit(page, ben, "chat")
    await say(page, "Write a poem about xylophones.")
    await look(page, "nothing-fits", "Nothing in the documents fits")
    turns = [f"{number}. " + "What is the fee? " * 12 for number in range(15)]
    assert len("".join(turns)) >= 3 * CONTEXT
    for turn in turns:
        await say(page, turn, "The fee is 60 euros a year.")
    await say(page, "Write a poem about drums.")
    await shows(page, "The model no longer sees the first")
    await page.locator(".forgotten").scroll_into_view_if_needed()
    await look(page, "long", "The model's memory begins here")
    remembered = await page.locator(".forgotten ~ .user p").all_inner_texts()
    assert 0 < len("".join(remembered)) < CONTEXT
    assert await page.locator(".message.user").count() == 2 + len(turns)
    await press(page, "Chats")
    await look(page, "chats", "Conversations are kept in this browser.")


async def train_a_new_base(local, ana, ben, folder):
    examples = [{"prompt": [{"role": "user", "content": f"Is {n} there?"}], "chosen": "yes"} for n in range(12)]
    for submission in (await call(ana, "api/v1/submissions", examples=examples))[1]["submissions"]:
        assert (await call(ben, "api/v1/review", submission=submission, approve=True))[0] == 200
    options = "--name", "move", "--steps", 12, "--lr", 0.03, "--batch-size", 4
    await run(local, "model", "import-hf", other_base.write(folder), "--name", "new")
    shown = await run(local, "train", "new", "--data", "community", "--lora", "--vote", *options)
    assert "13 approved examples" in shown
    assert re.search(r"candidate +move-v1\nagainst +old\noutcome +open", shown)


async def vote(page, person, number):
    """Casts a ballot against the old model's only sentence. Returns whether the vote is still open."""
    await page.get_by_label("Your question").fill(f"Is {person['name']} {number} there?")
    await press(page, "Ask both")
    old_is_a = "Fridays" in await page.get_by_label("Answer A").inner_text()
    await press(page, "B is better" if old_is_a else "A is better")
    await shows(page, f"All {number} of your ballots are in" if number > 1 else "Your ballot is in")
    return bool(await page.get_by_text("Which answer is better?").count())


@pytest.mark.trial
@pytest.mark.timeout(600)
async def test_from_an_upload_and_a_cited_answer_to_the_vote_on_a_new_base(local, tmp_path):
    ana, ben = [await run(local, "people", "add", name, "--json") for name in ("Ana", "Ben")]
    assert (await call(ana, "api/v1/serving"))[1]["error"]["reason"] == "no_model"
    await run(local, "model", "promote", "old")
    await call(ana, "api/v1/serving")  # The model loads meanwhile.
    async with browser(viewport=PHONE) as page:
        await upload_and_review(page, ana, ben)
        await ask_and_correct(page, ana)
        await reject_and_reopen(page, local, ana, ben)
        await talk_beyond_the_context(page, ben)
        await train_a_new_base(local, ana, ben, tmp_path / "new")

        await visit(page, ben, "vote")
        await page.get_by_label("a vote is open").first.wait_for()
        await page.get_by_label("Your question").fill(QUESTION)
        await press(page, "Ask both")
        await look(page, "ballot", "Answer A", "Club rules · Meetings")
        assert await page.locator(".pair .citation").count() >= 1
        await press(page, "Tie")
        await shows(page, "Your ballot is in")
        await page.get_by_label("Your question").fill(QUESTION)
        await press(page, "Ask both")
        await look(page, "refused", "You have voted on this question: ask another one.")  # The orchestrator's reason.
        await visit(page, ana, "vote")
        for number in itertools.count(1):
            if not await vote(page, ana, number):
                break
        await look(page, "tally", "The candidate has won")

        await run(local, "model", "promote", "move-v1")
        await visit(page, ana, "releases")
        await page.get_by_role("link", name="move-v1").click()
        await look(page, "provenance", "community-v1, handle", "Number 1: The candidate has won")
        await visit(page, ana, "totals")
        await page.locator(".figures").wait_for()
        await look(page, "totals")

        # The correction has brought its passage into the dataset.
        assert "community-v1" in await run(local, "documents", "remove", "rules.md")
        await visit(page, ana, "chat")
        await look(page, "removed", "[1] This passage is no longer")
