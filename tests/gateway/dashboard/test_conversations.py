"""Conversations and typed text on the chat page outlast reloads, and move between browsers as a file."""

import json
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.gateway.dashboard.browser import browser, shows
from tests.gateway.serving import Model, served
from tests.gateway.test_people import ANA, KEYED, Orchestrator, Watched

pytestmark = pytest.mark.trial


RELEASED = {
    "id": "1700000000000-abc",
    "model": "current",
    "system": "",
    "temperature": None,
    "at": 1700000000000,
    "messages": [
        {"role": "user", "content": "When do we meet?"},
        {"role": "assistant", "content": "On ＭＯＮＤＡＹＳ [1].", "note": "Stopped.", "id": "1700000000000-abc"},
    ],
}
"""A conversation as released versions of the page store it."""


class Tab:
    """The chat page of Ana, who answers the browser's questions as the test has said."""

    def __init__(self, page):
        self.page, self._replies, self.questions = page, [], []
        page.on("dialog", self._reply)

    async def _reply(self, dialog):
        self.questions.append(dialog.message)
        reply = self._replies.pop()
        await (dialog.dismiss() if reply is False else dialog.accept(None if reply is True else reply))

    async def press(self, name, *, reply=None):
        """Presses a button or Escape. With a ``reply``, the page must ask a question, and otherwise none."""
        asked, self._replies = len(self.questions), [reply]
        button = self.page.get_by_role("button", name=name, exact=True).last
        await (self.page.keyboard.press(name) if name == "Escape" else button.dispatch_event("click"))
        await self.page.evaluate("new Promise((then) => setTimeout(then))")
        assert len(self.questions) - asked == (reply is not None), self.questions

    async def say(self, text):
        answers = await self.page.locator(".assistant .actions").count()
        await self.page.get_by_label("Your message").fill(text)
        await self.press("Send")
        await self.page.locator(".assistant .actions").nth(answers).wait_for()

    async def typed(self, label):
        return await self.page.get_by_label(label).input_value()

    async def titles(self):
        return await self.page.locator(".chats button:first-child").all_inner_texts()

    async def upload(self, content):
        text = content if isinstance(content, str) else json.dumps(content)
        file = {"name": "a.json", "mimeType": "application/json", "buffer": text.encode()}
        async with self.page.expect_file_chooser() as chooser:
            await self.page.get_by_role("button", name="Import").click()
        await (await chooser.value).set_files(file)


@asynccontextmanager
async def chat_page(model, orchestrator, *stored, **options):
    async with served(model, KEYED, Watched(), orchestrator) as url, browser(**options) as page:
        await page.goto(f"{url}/static/icon.svg")
        await page.evaluate(
            "all => all.forEach((one) => localStorage.setItem(`dcnr-chat/ana/${one.id}`, JSON.stringify(one)))",
            list(stored),
        )
        await page.goto(f"{url}/#key={ANA}")
        await page.locator(".composer textarea").wait_for()
        yield Tab(page)


async def keeps_what_is_typed(tab):
    page = tab.page
    await page.get_by_label("Your message").fill("unsent in the old one")
    await tab.press("Edit")
    await page.get_by_label("Edit the message").fill("half an edit")
    await tab.press("New chat")
    await page.get_by_label("Your message").fill("unsent in the new one")
    await tab.press("Settings")
    await page.get_by_label("System prompt").fill("Be brief.")
    await page.reload()
    assert await tab.typed("Your message") == "unsent in the new one"
    await tab.press("When do we meet?")
    await tab.press("New chat")
    await tab.press("Settings")
    assert [await tab.typed(one) for one in ("Your message", "System prompt")] == ["unsent in the new one", "Be brief."]

    await tab.press("When do we meet?")
    await tab.press("Write a better one")
    await page.get_by_label("Better answer").fill("half a correction")
    await page.mouse.click(1, 1)
    await tab.press("Escape", reply=False)
    assert await tab.typed("Better answer") == "half a correction"
    await page.goto(f"{page.url}#/totals")
    await page.go_back()
    await page.reload()
    await page.get_by_role("button", name="Continue your answer").wait_for()
    await tab.press("Retry", reply=False)
    await tab.press("Send again", reply=False)
    await tab.press("Cancel", reply=False)
    await tab.press("Delete When do we meet?", reply=False)
    assert "the text that you have not sent" in tab.questions[-1]
    await tab.press("Continue your answer")
    typed = [await tab.typed(one) for one in ("Your message", "Edit the message", "Better answer")]
    assert typed == ["unsent in the old one", "half an edit", "half a correction"]
    await tab.press("Escape", reply=True)
    await tab.press("Retry")
    await shows(page, "Hello, world!")
    await tab.press("Delete When do we meet?", reply=True)
    assert "half" not in await page.evaluate("JSON.stringify(localStorage)")


async def asks_before_leaving_if_the_storage_is_full(tab):
    await tab.page.evaluate(
        "for (let size = 1 << 23, n = 0; size; ) try { localStorage[n++] = 'x'.repeat(size) } catch { size >>= 1 }"
    )
    leaving = "!dispatchEvent(new Event('beforeunload', { cancelable: true }))"
    assert not await tab.page.evaluate(leaving)
    await tab.page.get_by_label("Your message").fill("no room " * 20)
    await shows(tab.page, "storage is full")
    assert (await tab.typed("Your message"), await tab.page.evaluate(leaving)) == ("no room " * 20, True)


async def test_typed_text_is_never_lost_without_a_question():
    async with chat_page(Model(piece_tokens=50), Orchestrator(), RELEASED) as tab:
        await keeps_what_is_typed(tab)
        await asks_before_leaving_if_the_storage_is_full(tab)


async def test_conversations_are_renamed_searched_exported_and_imported():
    async with chat_page(Model(piece_tokens=50), Orchestrator(), RELEASED) as tab:
        page = tab.page
        await tab.press("New chat")
        await tab.say("Second")
        await tab.press("Rename When do we meet?", reply="<b>Dates</b>")
        await tab.press("Rename Second", reply=False)
        await page.reload()
        for query, titles in {"mondays": ["<b>Dates</b>"], "dATES": ["<b>Dates</b>"], ".*": []}.items():
            await page.get_by_label("Search conversations").fill(query)
            assert await tab.titles() == titles
        await page.get_by_label("Search conversations").fill("")
        async with page.expect_download() as download:
            await tab.press("Export")
        file = json.loads(Path(await (await download.value).path()).read_text())  # noqa: ASYNC240
        second, dates = file["conversations"]

        def having(**changes):
            return file | {"conversations": [second | {"title": "valid"}, dates | changes]}

        question, answer = dates["messages"]
        for content, reason in [
            (json.dumps(file)[:-5], "the file is not JSON, or incomplete"),
            ([dates], "not an export of this page"),
            (having(title={"type": "img"}), 'conversation 2: expected "title" to be of type string'),
            (having(messages=[question]), "a list of questions with their answers"),
            (having(messages=[question, None]), 'conversation 2, message 2: expected the "role" assistant'),
            (having(messages=[question, answer | {"first": 4}]), "the index of an earlier question"),
            (having(messages=[question, answer | {"passages": [1]}]), "a list of ids"),
            (having(messages=[question, answer | {"passages": ["a"], "excerpts": []}]), "for each passage"),
            (having(messages=[question, answer | {"citations": [{"spans": [1]}]}]), 'a list with "spans"'),
            (having(messages=[question, answer | {"quotes": [{"passages": [], "text": 1}]}]), 'expected "quotes" with'),
            (having(messages=[question, answer | {"explanation": {}}]), 'explanation: expected the "role"'),
            (having(messages=[question, answer | {"setting": {}}]), 'expected "setting" to have'),
            (having(messages=[question, answer | {"correction": {"date": 1}}]), 'expected "correction" to have'),
        ]:
            await tab.upload(content)
            await page.locator(".failure", has_text=reason).get_by_text("Nothing was imported").wait_for()
        assert await tab.titles() == ["Second", "<b>Dates</b>"]

        await tab.press("Delete Second", reply=True)
        changed = dates | {"id": RELEASED["id"], "at": 1, "messages": [question, answer | {"content": "<img src=x>"}]}
        await tab.upload(file | {"conversations": [second, dates, changed]})
        await shows(page, "Imported 2 conversations; 1 already here.")
        await page.reload()
        await shows(page, "Second")
        assert await tab.titles() == ["Second", "<b>Dates</b>", "<b>Dates</b>"]
        await tab.press("<b>Dates</b>")
        await shows(page, "<img src=x>")
        await page.locator(".chats button:first-child").nth(1).click()
        await shows(page, RELEASED["messages"][1]["content"])
