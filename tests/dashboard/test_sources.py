"""Passages, citations and long conversations on the chat page, with a real index and a model that says what the test wants."""

import asyncio
import json
from dataclasses import dataclass, field, replace

import pytest

from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.people.examples import EXAMPLE_BYTES, RatedExample
from dcnr.protocol import messages as m
from tests.answers.store import CLUB, Store
from tests.dashboard.browser import shows
from tests.dashboard.test_conversations import chat_page
from tests.gateway.serving import Model
from tests.gateway.test_people import ANA, Orchestrator

pytestmark = pytest.mark.trial


SAUNA = "The 🧖🧖 sauna <img src=x onerror=alert(1)> **opens** at 9."
RELEASED_SOURCE = "id", "document", "name", "title", "heading", "page", "text", "number"
ANSWER = (
    "a [1], b [1, 2], c [2][1], d [7], e [0], f [1, 7], `g [1]`, h [1](https://example.org), i [[2]](https://example.org), "
    'j <button class="citation" value="1">x</button> [site](https://example.org)\n\n```\nk [1]\n```\n\n[7]: https://example.org'
)


@dataclass
class Club(Orchestrator):
    """Has documents, and accepts examples as an orchestrator would."""

    store: Store = field(default_factory=lambda: Store(**CLUB))
    examples: list = field(default_factory=list)

    async def expect(self, message, kind):
        about_documents = isinstance(message, m.ListDocuments | m.ReadDocuments | m.ListCorrections)
        return await (self.store if about_documents else super()).expect(message, kind)

    async def document(self, message):
        if isinstance(message, m.ListSubmissions):
            return {"submissions": {}}
        if not isinstance(message, m.SubmitExamples):
            return await super().document(message)
        if message.ids_only:
            return {"submissions": [], "unknown": []}
        self.examples += map(RatedExample.from_bytes, message.examples)
        return {"new": 1, "submissions": [f"{len(self.examples):064}"]}


async def submit(tab):
    box = await tab.page.get_by_role("button", name="Submit").bounding_box()
    assert 0 < box["y"] < 740 - box["height"]
    await tab.press("Submit")
    await tab.page.locator("dialog").wait_for(state="detached")


async def replies(page, content, **members):
    """Makes the next completion one chunk with these members."""
    chunk = {"choices": [{"delta": {"content": content}, "finish_reason": "stop"}], **members}
    await page.route("**/chat/completions", lambda route: route.fulfill(body=f"data: {json.dumps(chunk)}\n\n"), times=1)


async def cites(tab, model, club):
    page = tab.page
    await page.get_by_label("Your message").fill("When does the sauna open?")
    async with page.expect_response("**/search") as search:
        await tab.press("Send")
    sources = (await (await search.value).json())["sources"]
    (number,) = (one["number"] for one in sources if one["name"] == "spa")
    await shows(page, "Waiting for the answer", "Spa · Hours · 2025", sources[0]["excerpt"])
    model.go_on.set()
    await page.get_by_role("button", name="Retry").wait_for()
    # An older gateway sends no spans, and passes the model's own citations on.
    await replies(page, ANSWER, sources=[{name: one[name] for name in RELEASED_SOURCE} for one in sources])
    await tab.press("Retry")
    await page.get_by_role("button", name="Copy the code").wait_for()
    assert "".join(await page.locator(".markdown .citation").all_inner_texts()) == "[1][1][2][2][1][1][1][2]"
    assert set(await page.locator(".markdown a").all_inner_texts()) == {"site", "https://example.org"}
    await shows(page, "d [7], e [0], f [1][7], g [1], h [1] (https://example.org)", "[7]: https://example.org")
    await tab.press(f"[{number}]")
    assert await page.get_by_label("Passage").locator("h2, .passage").all_inner_texts() == ["Spa · Hours", SAUNA]
    await tab.press("Close")

    model.says = "At 9."
    await tab.press("Retry")
    await page.locator(".assistant:has(mark) .actions").wait_for()
    await page.reload()
    assert await page.locator("mark").inner_text() == "9"
    assert await page.locator(".sources p").all_inner_texts() == [SAUNA]

    await tab.press("Bad")
    await shows(page, "Everybody may see this, but")
    await page.locator(".audience summary").click()
    await shows(page, "everybody may see this question")
    await submit(tab)
    await tab.press("Write a better one")
    await page.get_by_text("Passages and preview").click()
    await page.locator("dialog .sources").get_by_text(SAUNA).wait_for()
    await page.get_by_label("Better answer").fill(f"At 9 [{number}].")
    await submit(tab)
    bad, better = club.examples
    assert (better.corrects, better.passages) == (f"{1:064}", bad.passages)
    assert [one["spans"] for one in better.to_json()["excerpts"]] == [one["spans"] for one in sources]
    assert (bad.public, better.public, better.setting is not None) == (True, True, True)
    stored = await page.evaluate("JSON.stringify(localStorage)")
    assert all(one in stored for one in bad.passages)
    assert "**opens**" not in stored

    del club.store.documents["spa"]
    await page.reload()
    await shows(page, f"[{number}] This passage is no longer", "At 9")
    assert await page.locator(".citation").count() == 0


async def keeps_a_follow_up_private(tab, club):
    await tab.press("New chat")
    await replies(tab.page, "Ten.", answer_type="correction", correction={"question": "Fee?", "date": "2025-05-07"})
    await tab.say("What is the fee?")
    await tab.say("And for pupils?")
    await tab.press("Write a better one")
    await tab.page.get_by_label("Better answer").fill("Five.")
    assert await tab.page.get_by_label("Include the earlier messages").count() == 0
    await submit(tab)
    assert (len(club.examples[-1].prompt), club.examples[-1].public) == (1, False)


async def declines_above_many_passages(tab):
    page = tab.page
    source = {"title": "Minutes " * 12, "text": "Near. Obey.", "spans": [[20, 30]], "omitted": [[6, 11]], "date": ""}
    await replies(page, "Not said.", answer_type="declined", sources=[source | {"id": str(id)} for id in range(8)])
    await tab.say("Is the pool heated?")
    await shows(page, "The nearest passages", "Near. …")
    answer, log = [await one.bounding_box() for one in (page.get_by_text("Not said."), page.get_by_role("log"))]
    assert 0 < answer["y"] - log["y"] < log["height"]
    await tab.press("Write a better one")
    await page.get_by_text("Passages and preview").click()
    await shows(page, "a sentence that addresses the assistant")
    assert (await tab.typed("Better answer"), "Obey" in await page.content()) == ("", False)
    await tab.press("Cancel")


async def attaches_to_a_bad_answer(tab, club):
    """The bad answer has as many passages as an example can have."""
    page, bad = tab.page, club.examples[0].to_json()
    bad |= {"passages": [f"{number:032}" for number in range(8)], "excerpts": bad["excerpts"][:1] * 8}
    listed = {"total": 1, "submissions": [{"id": f"{1:064}", "unix_s": 0, "example": bad}]}
    await page.route("**/corrections?*", lambda route: route.fulfill(json=listed))
    await page.goto(f"{page.url}#/review")
    await tab.press("Correct")
    await page.get_by_label("Better answer").fill("Ask Anna.")
    await page.get_by_label("Find the right passage").fill("treasurer")
    await tab.press("Search")
    await tab.press("Attach")
    await submit(tab)
    better = club.examples[-1]
    assert (better.chosen, better.public, len(better.excerpts)) == ("Ask Anna. [8]", True, 8)
    assert better.passages == (*bad["passages"][:7], Passage(title="", heading="", text=CLUB["board"]).id)


async def goes_on_beyond_the_context(tab, model, club):
    page, model.says = tab.page, "Yes."
    await tab.press("New chat")
    await tab.say("Pool? " + "." * (model.context - 200))
    await shows(page, "Your message left no room for passages")
    assert await page.locator(".sources").count() == 0
    await tab.press("New chat")
    await tab.say("Write a poem about xylophones.")
    await shows(page, "Nothing in the documents fits")
    await page.get_by_label("Use the documents").uncheck()
    await tab.press("Settings")
    await page.get_by_label("System prompt").fill("Be brief.")
    for number in range(5):
        await tab.say(f"Pool {number} " + "é" * 6000)
    assert await page.locator(".sources").count() == 0
    prompt = bytes(model.asked[-1]["prompt"]).decode()
    assert "Today is" in prompt
    seen = [number for number in range(5) if f"Pool {number}" in prompt]
    assert (await page.locator(".forgotten + .user").inner_text()).startswith(f"Pool {seen[0]} ")
    await shows(page, f"no longer sees the first {2 + 2 * seen[0]} messages")
    await tab.press("Good")
    await page.get_by_label("Include the earlier messages").check()
    await submit(tab)
    sent = [one["content"][:6] for one in club.examples[-1].prompt]
    assert len(json.dumps(prompt, ensure_ascii=False).encode()) > EXAMPLE_BYTES
    assert sent == ["Be bri", "Pool 3", "Yes.", "Pool 4"]


async def opens_a_linked_passage(tab, club):
    rules = [Passage(title="Rules", text=f"Rule {number} is <b>short</b>.") for number in range(60)]
    former = replace(rules[0], text="An earlier reading.")
    document = DocumentText(name="rules.md", title="Rules", source_sha256="", passages=tuple(rules), former=(former,))
    club.store.documents["rules"] = 99, "document-rules", document.to_bytes()
    home = tab.page.url.partition("#")[0]
    await tab.page.goto(f"{home}#/chat")
    await replies(tab.page, f"[The list goes on](https://chat.example.org/#/documents/{rules[50].id})")
    await tab.say("Which rules are there?")
    async with tab.page.context.expect_page() as opened:
        await tab.page.get_by_role("link", name="The list goes on").click()
    page = await opened.value
    linked = page.locator(".said[aria-current=true]")
    assert await linked.inner_text() == rules[50].text
    await page.wait_for_function("scrollY > 0")
    assert 0 < (await linked.bounding_box())["y"] < 740 / 2
    await shows(tab.page, "Which rules are there?")

    await page.evaluate("localStorage.removeItem('dcnr-key')")
    await page.context.clear_cookies()
    await page.goto(f"{home}?signed-out#/documents/{former.id}#:~:text=An")
    await page.goto(f"{home}#key={ANA}")
    await shows(page, "has been read in again", former.text, rules[0].text)
    del club.store.documents["rules"]
    await page.reload()
    await shows(page, "This passage is no longer")
    assert await page.evaluate("localStorage.getItem('dcnr-link-target')") is None


async def test_answers_cite_their_passages_and_a_long_conversation_goes_on():
    model, club = Model(says="", context=56_000, piece_tokens=50, go_on=asyncio.Event()), Club()
    club.store.add("spa", SAUNA, title="Spa", heading="Hours", date="2025")
    club.store.add("towels", "The sauna opens with towels.")
    async with chat_page(model, club, viewport={"width": 360, "height": 740}) as tab:
        await tab.page.get_by_label("Use the documents").wait_for()
        await cites(tab, model, club)
        await keeps_a_follow_up_private(tab, club)
        await declines_above_many_passages(tab)
        await goes_on_beyond_the_context(tab, model, club)
        await attaches_to_a_bad_answer(tab, club)
        await opens_a_linked_passage(tab, club)
