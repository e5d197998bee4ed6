"""New versions of documents, and the organizers' section for documents, on a phone in front of an orchestrator's state machine."""

import os
from pathlib import Path

import pytest

from dcnr.community.people.examples import RatedExample
from dcnr.protocol import messages as m
from tests.gateway.dashboard.accessibility import violations
from tests.gateway.dashboard.browser import browser, overflowing_fonts, shows
from tests.gateway.dashboard.catalog import CATALOG, LANGUAGES
from tests.gateway.dashboard.crowd import MARKUP
from tests.gateway.dashboard.test_join_page import PHONE, Watched
from tests.gateway.serving import Model, served
from tests.gateway.test_people import KEYED
from tests.gateway.test_uploads import RULES, community, read
from tests.orchestrator.test_join_links import EVE, MAX
from tests.orchestrator.test_versions import ANSWER, QUESTION

DIFFERENCES = """async (pairs) => {
    const { differences } = await import("./static/comparison.js");
    return pairs.map(([before, after]) => differences(before, after).map((place) => [place.before, place.after]));
}"""


def file(name, text):
    return {"name": name, "mimeType": "text/markdown", "buffer": text.encode()}


@pytest.mark.parametrize(
    "language", [pytest.param(language, marks=pytest.mark.trial(long=language == "en")) for language in LANGUAGES]
)
async def test_a_member_and_an_organizer_replace_the_rules_and_a_correction_follows(language):
    calls = community()
    orchestrator, fees = calls.orchestrator, read("rules.md", RULES).passages[0].id
    prompt = ({"role": "user", "content": QUESTION},)
    correction = RatedExample(prompt=prompt, chosen=ANSWER, rejected="60 euros.", passages=(fees,), public=True)
    orchestrator.review(
        EVE, *orchestrator.ask(m.SubmitExamples(key=MAX, examples=(correction.to_bytes(),)))["submissions"]
    )
    orchestrator.ask(m.SubmitQuestion(key=MAX, question=f"Is there a sauna? {MARKUP}"))

    def text(key, **values):
        found = CATALOG[key][language]
        return (found if isinstance(found, str) else found["one"]).format(count=1, **values)

    async def press(key, within):
        await within.get_by_role("button", name=text(key)).first.click()

    async def pictured(name):
        if folder := os.environ.get("SCREENSHOTS"):
            await page.screenshot(path=Path(folder) / f"versions-{name}-{language}.png", full_page=True)
        assert (await overflowing_fonts(page), await violations(page)) == ([], [])

    async def marked(within):
        await within.locator("mark").first.wait_for()
        return await within.locator("mark").all_inner_texts()

    async with served(Model(), KEYED, Watched(), calls) as url, browser(viewport=PHONE, locale=language) as page:
        dialog, changes = page.get_by_role("dialog"), page.get_by_role("region", name=text("versions.what_changed"))
        await page.goto(f"{url}/#key={MAX}")
        await page.goto(f"{url}/#/documents")
        await page.locator("input[type=file]").set_input_files(file("rules.md", RULES.replace("60", "80")))
        await press("upload.for_review", page)
        await shows(page, text("versions.yes", name="club/rules.md"))
        assert await marked(changes) == ["60", "80"]
        await pictured("offer")
        await press("versions.replace_for_review", dialog)
        await shows(page, text("versions.pending", name="rules.md"))

        await page.goto("about:blank")
        await page.goto(f"{url}/#key={EVE}")
        await page.goto(f"{url}/#/review")
        await shows(page, text("versions.review_document"))
        assert await marked(changes) == ["60", "80"]
        await pictured("review")
        await press("review.approve", page)
        await shows(page, text("versions.corrections"), text("versions.old_passage"), text("versions.new_passage"))
        assert await marked(changes) == ["60", "80"]
        await pictured("correction")
        await press("review.approve", page)
        await shows(page, text("review.none"))

        await page.goto(f"{url}/#/organize/documents")
        async with page.expect_file_chooser() as chooser:
            await press("versions.replace", page.get_by_role("listitem", name="rules.md"))
        await (await chooser.value).set_files(file("2028.md", RULES.replace("60", "90") + f"\n```\n{MARKUP}\n```\n"))
        assert await marked(changes) == ["80", "90"]
        await changes.get_by_text(MARKUP).wait_for()
        await pictured("replace")
        await press("versions.replace", dialog)
        await shows(page, text("versions.replaced", name="2028.md"), text("versions.status_changed"))
        entry = page.get_by_role("listitem", name="2028.md")
        await press("library.date", entry)
        await dialog.get_by_role("textbox").fill("soon")
        await press("library.save", dialog)
        await shows(page, text("failure.wrong_date"))
        await pictured("date")
        await dialog.get_by_role("textbox").fill("2028-01")
        await press("library.save", dialog)
        await dialog.wait_for(state="detached")
        assert [(info.name, info.date) for info in orchestrator.ask(m.ListDocuments()).documents] == [
            ("2028.md", "2028-01")
        ]
        await pictured("section")

        await page.goto(f"{url}/#/organize")
        await shows(page, text("library.unanswered"))
        await page.get_by_role("link", name=text("library.changed", question=QUESTION)).click()
        await press("moderation.dismiss", page)
        await shows(page, text("unanswered.none"))
        await press("documents.remove", entry)
        await press("documents.remove", dialog)
        await shows(page, text("documents.removed", name="2028.md"), text("versions.status_outdated"))
        await page.locator("input[name=file]").set_input_files(file("hall.md", "The hall opens at nine."))
        await press("upload.submit", page)
        await shows(page, text("upload.added", name="hall.md"))
        await page.get_by_label(text("moderation.kind"), exact=True).select_option("documents")
        await shows(page, text("moderation.added", name="Eve"))
        await pictured("moderation")

        moved, unrelated = (["a", "b", "c", "d"], ["a", "d", "c", "b"]), (["a"] * 1200, ["b"] * 1100 + ["a"])
        found = await page.evaluate(DIFFERENCES, [moved, unrelated])
        assert found[0] == [[[1, 1], [1, 3]], [[2, 4], [4, 4]]]
        assert sum(end - start for _, (start, end) in found[1]) == 1100
