"""An organizer undoes a replacement, chooses between two documents, and restores and removes versions, on a phone."""

import os
from pathlib import Path

import pytest

from dcnr.protocol import messages as m
from tests.gateway.dashboard.accessibility import violations
from tests.gateway.dashboard.browser import browser, overflowing_fonts, shows
from tests.gateway.dashboard.catalog import CATALOG
from tests.gateway.dashboard.test_join_page import PHONE, Watched
from tests.gateway.dashboard.test_versions_page import file
from tests.gateway.serving import Model, served
from tests.gateway.test_people import KEYED
from tests.gateway.test_uploads import RULES, community, read
from tests.orchestrator.test_join_links import EVE


def text(key, **values):
    return CATALOG[key]["en"].format(**values)


@pytest.mark.trial
async def test_no_tap_of_an_organizer_destroys_a_document_unasked():
    calls = community()
    orchestrator = calls.orchestrator

    def listed():
        return [(info.name, info.date) for info in orchestrator.ask(m.ListDocuments()).documents]

    async def press(key, within):
        await within.get_by_role("button", name=text(key), exact=True).click()

    async def date(entry, typed):
        await press("library.date", entry)
        await dialog.get_by_role("textbox").fill(typed)
        await press("library.save", dialog)

    (first,) = orchestrator.ask(m.ListDocuments()).documents
    orchestrator.ask(m.UploadDocument(key=EVE, text=read("own.md", "The hall opens at nine.").to_bytes()))
    async with served(Model(), KEYED, Watched(), calls) as url, browser(viewport=PHONE, locale="en") as page:
        dialog, documents, versions = (
            page.get_by_role("dialog"),
            page.locator("li.document"),
            page.locator("li.version"),
        )
        await page.goto(f"{url}/#key={EVE}")
        await page.goto(f"{url}/#/organize/documents")
        await shows(page, text("library.others_review"))
        assert await page.get_by_role("link", name=text("library.to_review")).count() == 0
        await shows(page, "club/rules.md")
        cards = ("organize.attention", "documents.all", "upload.title", "unanswered.title", "moderation.title")
        assert await page.locator("main h2").all_inner_texts() == [text(card) for card in cards]

        await page.locator("input[name=file]").set_input_files(file("copy.md", RULES))
        await press("upload.submit", page)
        await shows(page, text("failure.duplicate_document"))

        await date(documents, "2205")
        await shows(page, text("failure.far_date"))
        orchestrator.ask(m.SetDocumentDate(document=first.id, date="2025"))
        await dialog.get_by_role("textbox").fill("2024")
        await press("library.save", dialog)
        await shows(page, text("failure.overtaken_document_changed"), "dated 2025")
        await press("common.close", dialog)

        await documents.locator("input[type=file]").set_input_files(file("prices.md", RULES.replace("60", "80")))
        await press("versions.replace", dialog)
        await shows(page, text("versions.replaced", name="prices.md"), "It is kept for 30 more days.")
        assert listed() == [("prices.md", "")]
        await press("history.undo", page)
        await shows(page, text("history.undone", name="prices.md"))
        assert listed() == [("club/rules.md", "2025")]
        await press("history.restore", versions.filter(has_text="prices.md"))
        await shows(page, text("history.restored", name="prices.md"))
        assert await page.get_by_text(text("history.undone", name="prices.md")).count() == 0

        await page.locator("input[name=file]").set_input_files(file("prices.md", "Tea costs one euro."))
        await press("upload.submit", page)
        await dialog.get_by_label(text("versions.no")).check()
        await press("upload.submit", dialog)
        await shows(page, text("history.namesakes"), "prices.md #3", "prices.md #4")
        assert (await overflowing_fonts(page), await violations(page)) == ([], [])
        if folder := os.environ.get("SCREENSHOTS"):
            await page.screenshot(path=Path(folder) / "history.png", full_page=True)
        await press("history.choose", documents.filter(has_text="#3"))
        await press("history.choose", dialog)
        await versions.filter(has_text="prices.md #4").wait_for()
        assert listed() == [("prices.md", "")]

        await press("documents.remove", documents)
        await dialog.get_by_text("prices.md #4").wait_for()
        goes = [line.partition(",")[0] for line in await dialog.get_by_role("listitem").all_inner_texts()]
        assert goes == ["prices.md #3", "club/rules.md #1", "prices.md #4"]
        await press("documents.remove", dialog)
        await shows(page, text("documents.removed", name="prices.md"))
        assert (listed(), orchestrator.ask(m.ListHistory())["versions"]) == ([], [])

        orchestrator.ask(m.AddDocument(text=read("elsewhere.md", "The key is at the bar.").to_bytes()))
        await page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")  # It polls at once.
        await documents.filter(has_text="elsewhere.md").wait_for()
