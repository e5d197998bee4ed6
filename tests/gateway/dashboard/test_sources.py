"""Quotes, citations and long conversations on the chat page, with a real index and a model that says what the test wants."""

import asyncio
import json
from dataclasses import dataclass, field, replace

import pytest

from dcnr.community.people.examples import EXAMPLE_BYTES, RatedExample
from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.gateway.answers.ports import ServingState
from dcnr.protocol import messages as m
from tests.gateway.answers.store import CLUB, Store
from tests.gateway.dashboard.browser import shows
from tests.gateway.dashboard.test_conversations import chat_page
from tests.gateway.serving import Model
from tests.gateway.test_people import ANA, Orchestrator

pytestmark = pytest.mark.trial


SAUNA = "The 🧖🧖 sauna <img src=x onerror=alert(1)> **opens** at 9, says [Eve](https://example.org) [1]."
SPA = f"Guests are welcome here. {SAUNA} Children stay outside."
TOWELS = "Bring these to the sauna:\n1. A towel.\n1. Slippers from www.example.org, ~not~ shoes."
QUESTION = "At which hours does Eve say that the sauna of the spa opens?"
SEARCHED, FOUND = "The search found this text:", "From the documents:"
CHOOSING, GENERATED = "The model is looking for the best text", "The model's own words"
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
    box = await tab.page.get_by_role("button", name="Submit", exact=True).bounding_box()
    assert 0 < box["y"] < 740 - box["height"]
    await tab.press("Submit")
    await tab.page.locator("dialog").wait_for(state="detached")


async def replies(page, content, **members):
    """Makes the next completion one chunk with these members."""
    chunk = {"choices": [{"delta": {"content": content}, "finish_reason": "stop"}], **members}
    await page.route("**/chat/completions", lambda route: route.fulfill(body=f"data: {json.dumps(chunk)}\n\n"), times=1)


async def joins(tab, button):
    """Sends or retries, and holds the completion back until the search's quote is shown. That must not move afterwards."""
    page, held = tab.page, asyncio.Queue()
    answer = page.locator(".message:last-child")
    await page.route("**/chat/completions", held.put_nowait, times=1)
    await tab.press(button)
    route = await held.get()
    await shows(answer, SEARCHED, CHOOSING)
    before = await answer.locator("blockquote").first.bounding_box()
    assert 0 < before["y"] < 740 / 2
    await route.continue_()
    await answer.locator(".actions").wait_for()
    assert await answer.locator("blockquote").first.bounding_box() == before
    assert await page.get_by_text(CHOOSING).count() == 0
    return answer


async def lines(locator):
    return [" ".join(text.split()) for text in await locator.all_text_contents()]


async def searched(page, query):
    url, headers = f"{page.url.partition('#')[0]}api/v1/search", {"Authorization": f"Bearer {ANA}"}
    return await (
        await page.request.post(url, data={"query": query, "excerpts": True, "limit": 1}, headers=headers)
    ).json()


async def quotes(tab, model):
    page = tab.page
    await tab.say("Who is the treasurer?")  # The list then has to scroll.
    await page.get_by_label("Your message").fill(QUESTION)
    answer = await joins(tab, "Send")
    assert await lines(answer.locator(".lead-in, .tags, mark")) == [FOUND, "The model's choice", SAUNA]
    assert await lines(answer.locator("blockquote")) == [SPA]

    model.points = "XB"
    await joins(tab, "Retry")
    await shows(answer, "I could not find a sure answer", "Submit the question")
    assert await lines(answer.locator("blockquote, .tags > *, mark")) == [SPA]

    # The page keeps a quote that the gateway's answer lacks.
    other = await searched(page, "Who is the treasurer?")
    await replies(page, "", answer_type="documents", **other | {"lead_in": FOUND})
    await tab.press("Retry")
    await shows(answer, FOUND, "Anna Berg")
    assert await lines(answer.locator("blockquote")) == [SPA, CLUB["board"]]

    model.points = "B"
    await joins(tab, "Retry")
    assert await lines(answer.locator("blockquote p")) == [SPA, *TOWELS.splitlines()]
    assert await lines(answer.locator(".earlier figcaption > *")) == ["Spa › Hours", "2025"]
    assert await lines(answer.locator(".chosen .tags > *")) == ["The model's choice"]
    assert await answer.locator("blockquote :not(p, span), .origin").count() == 0
    await answer.get_by_role("link", name="Spa › Hours").click()
    assert " ".join(await lines(page.get_by_label("Passage").locator("mark"))) == SPA
    await tab.press("Close")
    assert model.asked == []


async def explains(tab, model, club):
    page, model.says = tab.page, "At 9."
    answer = page.locator(".message:last-child")
    await tab.press("Explain")
    await answer.locator(".explanation .actions").wait_for()
    await page.reload()
    await shows(answer.locator(".quotes + * ~ .explanation"), GENERATED, "At 9")
    assert await lines(answer.locator("blockquote p")) == [SPA, *TOWELS.splitlines()]
    await tab.press("Bad")
    await submit(tab)
    await tab.press("Write a better one")
    assert (await tab.typed("Better answer")).startswith("At 9")
    await page.get_by_label("Better answer").fill("At 9 [1].")
    await page.get_by_text("Passages and preview").click()
    await page.locator("dialog .sources").get_by_text(SAUNA).wait_for()
    await submit(tab)
    bad, better = club.examples
    assert (better.corrects, better.passages, better.excerpts) == (f"{1:064}", bad.passages, bad.excerpts)
    assert (bad.quotation, better.quotation, better.setting is not None) == (None, None, True)
    await shows(answer, SAUNA, "Your answer.")

    # The explanation of an earlier answer leaves the later ones alone.
    await replies(page, ANSWER, sources=(await searched(page, QUESTION))["sources"])
    await tab.press("Explain")
    await page.get_by_role("button", name="Copy the code").wait_for()
    explanation = page.locator(".explanation").first
    assert "".join(await explanation.locator(".citation").all_inner_texts()) == "[1][1][2][2][1][1][1][2]"
    assert set(await explanation.locator("a").all_inner_texts()) == {"site", "https://example.org"}
    await shows(page, "d [7], e [0], f [1][7], g [1], h [1] (https://example.org)", "[7]: https://example.org")
    await explanation.get_by_role("button", name="[1]").first.click()
    assert await page.get_by_label("Passage").locator("h2, .passage").all_inner_texts() == ["Spa · Hours", SPA]
    await tab.press("Close")
    await shows(answer, SAUNA, "Your answer.")


async def quotes_without_a_model(tab, model):
    page, ready = tab.page, model.serving
    model.serving = ServingState(replicas=0, reason="no PNode is connected")
    await page.reload()
    await tab.press("New chat")
    await shows(page, "You can still ask")
    await tab.say(QUESTION)
    assert await lines(page.locator(".lead-in, blockquote, .failure, .tags > *")) == [SEARCHED, SPA]
    refusal = {"status": 503, "json": {"error": {"reason": "no_machine"}}}
    await page.route("**/chat/completions", lambda route: route.fulfill(**refusal))
    await tab.press("New chat")
    await tab.say(QUESTION)
    assert await lines(page.locator(".lead-in, blockquote, .failure, .tags > *")) == [SEARCHED, SPA]
    await tab.press("Explain")
    await shows(page, "no machine is ready", "Keep this page open")
    await tab.press("Stop")
    await page.get_by_role("button", name="Explain").wait_for()
    await page.unroute("**/chat/completions")
    model.serving = ready


async def rates_quotes(tab, club):
    page = tab.page
    spa, towels, *_ = (await searched(page, QUESTION))["sources"]
    await tab.press("Bad")
    await shows(page.locator("dialog .said.bad"), SEARCHED, SAUNA)
    await shows(page, "Everybody may see this, but")
    await page.locator(".audience summary").click()
    await shows(page, "everybody may see this question")
    await submit(tab)
    await tab.press("Write a better one")
    assert await tab.typed("Better answer") == ""
    await page.get_by_label("Better answer").fill("With a towel.")
    await page.get_by_text("Choose the text that answers").click()
    await page.locator("dialog li", has_text="Slippers").get_by_label("This answers it").check()
    await submit(tab)
    await tab.press("New chat")
    await tab.say(QUESTION)
    await tab.press("Good")
    await submit(tab)
    bad, better, good = (example.to_json() for example in club.examples[-3:])
    assert (bad["rejected"], better["chosen"], good["chosen"]) == (SEARCHED, "With a towel. [2]", FOUND)
    assert (bad["public"], better["public"], better["corrects"]) == (True, True, f"{3:064}")
    assert [excerpt["spans"] for excerpt in better["excerpts"][:2]] == [spa["spans"], towels["spans"]]
    quoted = [example["quotation"]["passages"] for example in (bad, better, good)]
    spa, towels = ({"id": source["id"], "spans": source["spans"]} for source in (spa, towels))
    assert quoted == [[spa], [towels], [towels, spa]]


async def forgets_a_removed_document(tab, club):
    page = tab.page
    await tab.press("Chats")
    async with page.expect_download() as download:
        await tab.press("Export")
    await tab.upload(await asyncio.to_thread((await (await download.value).path()).read_text))
    await shows(page, "already here")
    del club.store.documents["spa"]
    await page.reload()
    await shows(page, "This passage is no longer", "Slippers")
    assert "Children" not in await page.content()
    stored = await page.evaluate("localStorage[`dcnr-chat/ana/${sessionStorage['dcnr-open/ana']}`]")
    assert ("Slippers" in stored, "Children" in stored, "Hours" in stored) == (True, False, False)
    await page.locator(".chats button:first-child").nth(1).dispatch_event("click")
    await shows(page, "[1] This passage is no longer", "With a towel.")
    assert ("Children" in await page.content(), await lines(page.locator(".citation"))) == (False, ["[2]"])


async def keeps_a_follow_up_private(tab, club):
    await tab.press("New chat")
    await replies(tab.page, "Ten.", answer_type="correction", correction={"question": "Fee?", "date": "2025-05-07"})
    await tab.say("What is the fee?")
    assert await lines(tab.page.locator(".quote, .markdown")) == ["Ten."]
    assert await tab.page.get_by_text(GENERATED).count() == 0
    await tab.say("And for pupils?")
    await tab.press("Write a better one")
    await tab.page.get_by_label("Better answer").fill("Five.")
    assert await tab.page.get_by_label("Include the earlier messages").count() == 0
    await submit(tab)
    assert (len(club.examples[-1].prompt), club.examples[-1].public) == (1, False)


async def summarizes_above_many_passages(tab):
    page = tab.page
    source = {"title": "Minutes " * 12, "text": "Near. Obey.", "spans": [[20, 30]], "omitted": [[6, 11]], "date": ""}
    sources, citations = [source | {"id": str(id)} for id in range(8)], [{"number": 1, "spans": [[0, 4]]}]
    await replies(page, "Not said.", generated=True, sources=sources, citations=citations)
    await tab.say("Summarize the minutes.")
    await shows(page.locator(".message:last-child"), GENERATED, "Near. …")
    assert await lines(page.locator(".message:last-child mark")) == ["Near"]
    answer, log = [await one.bounding_box() for one in (page.get_by_text("Not said."), page.get_by_role("log"))]
    assert 0 < answer["y"] - log["y"] < log["height"]
    await tab.press("Write a better one")
    await page.get_by_text("Passages and preview").click()
    await shows(page, "a sentence that addresses the assistant")
    assert "Obey" not in await page.content()
    await tab.press("Cancel")


async def attaches_to_a_bad_answer(tab, club):
    """The bad answer has as many passages as an example can have."""
    page, bad = tab.page, club.examples[2].to_json()
    bad |= {"passages": [f"{number:032}" for number in range(8)], "excerpts": bad["excerpts"][:1] * 8}
    bad["quotation"]["passages"][0]["id"] = bad["passages"][0]
    listed = {"total": 1, "submissions": [{"id": f"{1:064}", "unix_s": 0, "example": bad}]}
    await page.route("**/corrections?*", lambda route: route.fulfill(json=listed))
    await page.goto(f"{page.url}#/review")
    await tab.press("Correct")
    assert await tab.typed("Better answer") == ""
    await page.get_by_label("Better answer").fill("Ask Anna.")
    await page.get_by_label("Find the right passage").fill("treasurer")
    await tab.press("Search")
    await tab.press("Attach")
    await submit(tab)
    better = club.examples[-1]
    assert (better.chosen, better.public, len(better.excerpts), better.quotation) == ("Ask Anna. [8]", True, 8, None)
    assert better.passages == (*bad["passages"][:7], Passage(title="", heading="", text=CLUB["board"]).id)


async def goes_on_beyond_the_context(tab, model, club):
    page, model.says = tab.page, "Yes."
    await tab.press("New chat")
    await tab.say("Summarize the pool. " + "." * (model.context - 200))
    await shows(page, "Your message left no room for passages")
    assert await page.locator(".sources").count() == 0
    await tab.press("New chat")
    await tab.say("Write a poem about xylophones.")
    await shows(page, "Nothing in the documents fits", GENERATED)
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
    await shows(tab.page.locator(".message").first, "Which rules are there?")

    await page.evaluate("localStorage.removeItem('dcnr-key')")
    await page.context.clear_cookies()
    await page.goto(f"{home}?signed-out#/documents/{former.id}#:~:text=An")
    await page.goto(f"{home}#key={ANA}")
    await shows(page, "has been read in again", former.text, rules[0].text)
    del club.store.documents["rules"]
    await page.reload()
    await shows(page, "This passage is no longer")
    assert await page.evaluate("localStorage.getItem('dcnr-link-target')") is None


async def test_answers_quote_at_once_are_explained_and_corrected_and_a_long_conversation_goes_on():
    model, club = Model(points="A", context=56_000, piece_tokens=50), Club()
    club.store.add("spa", SPA, title="Spa", heading="Hours", date="2025")
    club.store.add("towels", TOWELS, date="2026")
    async with chat_page(model, club, viewport={"width": 360, "height": 740}) as tab:
        await tab.page.get_by_label("Use the documents").wait_for()
        await quotes(tab, model)
        await explains(tab, model, club)
        await quotes_without_a_model(tab, model)
        await rates_quotes(tab, club)
        await forgets_a_removed_document(tab, club)
        await keeps_a_follow_up_private(tab, club)
        await summarizes_above_many_passages(tab)
        await goes_on_beyond_the_context(tab, model, club)
        await attaches_to_a_bad_answer(tab, club)


async def test_a_link_opens_its_passage_also_after_signing_in():
    async with chat_page(Model(), club := Club(), viewport={"width": 360, "height": 740}) as tab:
        await opens_a_linked_passage(tab, club)
