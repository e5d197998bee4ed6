"""Review, withdrawal and moderation on a phone, while others act too: the page says what the orchestrator has decided."""

import os
from pathlib import Path

import pytest

from dcnr.protocol import messages as m
from tests.gateway.dashboard.accessibility import violations
from tests.gateway.dashboard.browser import browser, overflowing_fonts, shows
from tests.gateway.dashboard.test_join_page import PHONE, Watched
from tests.gateway.serving import Model, served
from tests.gateway.test_people import KEYED
from tests.gateway.test_uploads import RULES, community, read
from tests.orchestrator.test_join_links import EVE, MAX
from tests.orchestrator.test_people import submit

QUESTIONS = "Is there a sauna?", "Who has the keys?", "What is Lena's number?", "When do we row?", "Can I bring a dog?"


async def press(within, name):
    await within.get_by_role("button", name=name, exact=True).first.click()


async def pictured(page, name):
    if folder := os.environ.get("SCREENSHOTS"):
        await page.screenshot(path=Path(folder) / f"review-{name}.png")
    assert (await overflowing_fonts(page), await violations(page)) == ([], [])


async def double_tap(page, name):
    """The second tap comes when the page has shown the reply to the first, and no time has passed for the page."""
    button = page.get_by_role("button", name=name, exact=True)
    await button.click(trial=True)
    await page.clock.pause_at(await page.evaluate("Date.now() / 1000") + 600)
    await button.click()
    await shows(page, QUESTIONS[1])
    await button.click(force=True)
    await page.clock.resume()


async def review(page, club, ids):
    await shows(page, QUESTIONS[0])
    await double_tap(page, "Approve")
    await page.locator(".recent", has_text=QUESTIONS[0]).get_by_text("Now: Approved").wait_for()
    await press(page, "Undo")
    await shows(page, "5 waiting")
    assert club.statuses(MAX) == ["pending"] * 5
    await press(page, "Skip")

    await shows(page, QUESTIONS[1])
    club.review("Cem", ids[1])
    await press(page, "Reject")
    await press(page, "Wrong")
    await page.locator(".outcome", has_text=QUESTIONS[1]).get_by_text("stays approved").wait_for()
    assert not await page.get_by_text("Rejected").count()
    await pictured(page, "overtaken")

    club.review("Cem", ids[2])
    await press(page, "Reject")
    await pictured(page, "reason")
    await press(page, "Private information")
    await shows(page, "Now: Rejected as private")
    await pictured(page, "recent")
    assert [example.submission for example in club.ask(m.ListApproved()).examples] == [ids[1]]

    # A rejection that is canceled during an outage is not sent again.
    await page.route("**/api/v1/review", lambda route: route.abort())
    await press(page, "Reject")
    await page.get_by_role("button", name="Wrong").click(trial=True)
    async with page.expect_event("requestfailed"):
        await press(page, "Wrong")
    await press(page, "Cancel")
    await page.unroute("**/api/v1/review")
    await page.clock.run_for(10_000)
    await press(page, "Skip")
    await shows(page, QUESTIONS[4])
    assert club.statuses(MAX) == ["pending", "approved", "rejected", "pending", "pending"]


async def revise_own(page, club, ids):
    def row(question):
        return page.locator(".submission", has_text=question)

    async def edit(question, answer):
        await press(row(question), "Edit and submit again")
        await page.get_by_label("Question").fill(f"{answer}?")
        await page.get_by_label("Good answer").fill(answer)
        await press(page, "Preview")

    await edit(QUESTIONS[2], "It ends in 123")
    await press(page, "Submit")
    await shows(page, "repeats one that was rejected as private")
    await row("It ends in 123").get_by_text("Rejected as private").wait_for()

    await edit(QUESTIONS[3], "On Mondays")
    club.review("Cem", ids[3])
    await press(page, "Submit")
    await shows(page, "so it stays too")
    await row(QUESTIONS[3]).get_by_text("Approved").wait_for()

    await press(row(QUESTIONS[4]), "Withdraw")
    await page.get_by_role("dialog").get_by_text(QUESTIONS[4]).wait_for()
    club.review("Cem", ids[4])
    await press(page.get_by_role("dialog"), "Withdraw")
    await shows(page, "has been approved meanwhile")
    await press(page, "Close")
    await row(QUESTIONS[4]).get_by_text("Approved").wait_for()


async def upload_private_again(page, club):
    text = "Call Lena on 0171 555 123. She is at home after six."
    id = club.ask(m.UploadDocument(key=MAX, text=read("lena.md", text).to_bytes()))["id"]
    club.ask(m.ReviewSubmission(key="Cem", submission=id, private=True))
    file = {"name": "phones.md", "mimeType": "text/markdown", "buffer": f"{text} Thanks.".encode()}
    await page.locator("input[name=file]").set_input_files(file)
    await page.locator("form:has(input[name=file]) button").click()
    await shows(page, "repeats one that was rejected as private")


async def moderate(page, club):
    def in_use():
        return [info.name for info in club.ask(m.ListDocuments()).documents]

    dialog, upload = page.get_by_role("dialog"), page.locator(".submission", has_text="from Max")
    await page.get_by_label("Kind", exact=True).select_option("documents")
    await shows(page, "club/rules.md")
    await press(upload, "Reopen")
    await dialog.get_by_text("It leaves all answers").wait_for()
    await press(dialog, "Cancel")
    await press(upload, "Delete text")
    await press(dialog, "Duplicate")
    await dialog.get_by_text("club/rules.md from whoever runs the server").wait_for()
    await pictured(page, "deletion")
    assert in_use() == ["new-rules.md"]
    await press(dialog, "Delete text")
    await shows(page, "Text deleted: new-rules.md", "Nothing was found.")
    await page.locator(".entry.document").wait_for(state="detached")
    assert in_use() == []


@pytest.mark.trial
async def test_reviewers_authors_and_organizers_are_told_what_has_happened():
    calls = community()
    club = calls.orchestrator.add("Cem")
    ids = club.ask(submit(MAX, *QUESTIONS))["submissions"]
    (original,) = club.ask(m.ListDocuments()).documents
    text = read("new-rules.md", RULES.replace("60", "80")).to_bytes()
    club.review("Cem", club.ask(m.UploadDocument(key=MAX, text=text, replaces=original.id))["id"])

    async def visit(key, view):
        await page.goto("about:blank")
        await page.goto(f"{url}/#key={key}")
        await page.locator(".who").wait_for()
        await page.goto(f"{url}/#/{view}")

    async with served(Model(), KEYED, Watched(), calls) as url, browser(viewport=PHONE) as page:
        await page.clock.install()
        await visit(EVE, "review")
        await review(page, club, ids)
        await page.evaluate("localStorage.clear()")
        await visit(MAX, "examples")
        await revise_own(page, club, ids)
        await page.evaluate("localStorage.clear()")
        await visit(EVE, "organize/documents")
        await moderate(page, club)
        await page.evaluate("localStorage.clear()")
        await visit(MAX, "documents")
        await upload_private_again(page, club)
