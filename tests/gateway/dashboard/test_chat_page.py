"""The chat page in a real browser, in front of a model that says what the test wants."""

import asyncio

import pytest

from dcnr.gateway.answers.ports import ServingState
from tests.family_templates import QWEN3_5
from tests.gateway.dashboard.browser import browser, shows
from tests.gateway.scripted import Scripted
from tests.gateway.serving import Model, served
from tests.gateway.test_people import ANA, KEYED, Orchestrator, Watched

pytestmark = pytest.mark.trial


ANSWER = (
    "**bold** [link](https://example.org) [bad](javascript:alert(1)) ![picture](https://example.org/a.png) a<script>b<img src=x>\n\n"
    "<style>p{}</style><img src=x onerror=alert(1)>\n\n```python\nprint('<b>' * 1000000000000000000000000000000000000000000000000)\n```"
)


async def test_a_person_keeps_conversations_retries_edits_and_reads_markdown():
    model = Model(says=ANSWER, context=4096, piece_tokens=50, serving=ServingState(replicas=0, progress=0.4))

    def prompt():
        setting, _, rest = bytes(model.asked[-1]["prompt"]).decode().partition("\n\n")
        assert "Today is" in setting
        return rest

    async def answered(count):
        await page.wait_for_function("n => document.querySelectorAll('.assistant .actions').length === n", arg=count)

    async def say(text, answers):
        await page.get_by_label("Your message").fill(text)
        await page.keyboard.press("Enter")
        await answered(answers)

    async with (
        served(model, KEYED, Watched(), Orchestrator()) as url,
        browser(viewport={"width": 360, "height": 740}) as page,
    ):
        await page.goto(f"{url}/#key={ANA}")
        await shows(page, "can read your messages", "The model is loading: 40 %")
        model.serving = ServingState()
        await page.get_by_role("button", name="Settings").click()
        await page.get_by_label("System prompt").fill("Be brief.")
        await page.get_by_label("Temperature").fill("0.3")
        await page.get_by_role("button", name="Settings").click()
        await say("<i>one</i>", 1)
        assert (prompt(), model.asked[-1]["sampling"].temperature) == ("Be brief.\nuser: <i>one</i>\n", 0.3)
        assert await page.get_by_text("the documents").count() == 0
        tags = await page.evaluate(
            "[...document.querySelectorAll('.message :is(.markdown, p) *')].map((one) => one.localName)"
        )
        assert set(tags) == {"p", "strong", "a", "pre", "button", "code"}
        assert await page.evaluate("[...document.querySelectorAll('.markdown a')].map((one) => one.href)") == [
            "https://example.org/",
            "",
        ]
        await shows(page, "a<script>b<img src=x>", "<img src=x onerror=alert(1)>", "print('<b>'")
        assert await page.evaluate(
            "[document.documentElement, document.querySelector('.messages')].every((one) => one.scrollWidth <= one.clientWidth)"
        )

        await page.get_by_role("button", name="Write a better one").click()
        await page.get_by_label("Better answer").fill("A line.\n" * 30)
        for height in (400, 740):  # With a keyboard on the screen, and without.
            await page.set_viewport_size({"width": 360, "height": height})
            box = await page.get_by_role("button", name="Submit").bounding_box()
            assert box["y"] + box["height"] <= height
        page.once("dialog", lambda dialog: dialog.dismiss())
        await page.get_by_role("button", name="Cancel").click()
        assert await page.get_by_label("Better answer").input_value() == "A line.\n" * 30
        page.once("dialog", lambda dialog: dialog.accept())
        await page.get_by_role("button", name="Cancel").click()

        await say("two", 2)
        assert prompt().endswith(f"assistant: {ANSWER}\nuser: two\n")
        await page.reload()
        await answered(2)
        model.says, model.chat_template = "<think>pondering</think>again", "<think>"
        await page.get_by_role("button", name="Retry").click()
        await shows(page, "again")
        await page.get_by_text("Reasoning").click()
        await shows(page, "pondering")
        page.once("dialog", lambda dialog: dialog.accept())  # The second question will be deleted.
        await page.get_by_role("button", name="Edit").first.click()
        await page.get_by_label("Edit the message").fill("edited")
        await page.keyboard.press("Enter")
        await answered(1)
        assert prompt() == "Be brief.\nuser: edited\n"

        await page.get_by_role("button", name="New chat").click()
        model.says, model.piece_tokens, model.go_on = "slow", 1, asyncio.Event()
        await page.get_by_label("Your message").fill("other")
        await page.keyboard.press("Enter")
        await model.computes(1)
        await page.get_by_role("button", name="Stop").click()
        await model.computes(0)
        await shows(page, "Stopped.")
        await page.reload()
        await page.get_by_role("button", name="Chats").click()
        assert await page.locator(".chats button:first-child").all_inner_texts() == ["other", "edited"]
        await page.get_by_role("button", name="edited", exact=True).click()
        await shows(page, "again")


async def test_thinking_is_off_until_its_switch_is_on_which_only_some_models_have():
    model = Scripted(script=["At once.", "Let me see.\n</think>\n\nAfter all."], chat_template=QWEN3_5)

    async def say(text, answer):
        await page.get_by_label("Your message").fill(text)
        await page.keyboard.press("Enter")
        await shows(page, answer)
        await page.get_by_role("button", name="Send").wait_for()

    async with served(model, KEYED, Watched(), Orchestrator()) as url, browser() as page:
        await page.goto(f"{url}/#key={ANA}")
        await say("one", "At once.")
        await page.get_by_label("Think").check()
        await say("two", "After all.")
        prompts = [bytes(one["prompt"]).decode() for one in model.asked]
        assert [prompt.rpartition("<think>")[2] for prompt in prompts] == ["\n\n</think>\n\n", "\n"]
        assert await page.locator(".reasoning p").all_text_contents() == ["Let me see."]
        model.chat_template, model.serving = "no switch", ServingState(name="plain-v1")
        await page.reload()
        await page.get_by_role("button", name="Settings").click()
        await shows(page, "plain-v1")
        assert await page.get_by_label("Think").count() == 0


async def test_a_page_without_its_gateway_offers_only_links_to_other_web_addresses():
    class Founder(Orchestrator):
        async def document(self, message):
            hostile = ["javascript:alert(1)//", "data:text/html,x", "//c.example.org", "https://a@d.example.org"]
            return await super().document(message) | {"gateways": [url, "https://b.example.org/chat", *hostile]}

    async def offered():
        await shows(page, "Your conversations stay with this address.")
        return await page.evaluate("[...document.querySelectorAll('.banners a')].map((one) => one.href)")

    founder = Founder(away=True)
    async with served(Model(), KEYED, Watched(), founder) as url, browser() as page:
        await page.goto(f"{url}/#key={ANA}&standby=https://a.example.org&standby=javascript:alert(1)//")
        assert await offered() == [f"https://a.example.org/#key={ANA}"]
        await page.locator(".banners").get_by_text("Technical details").click()
        await shows(page, "Personal keys cannot be checked now")
        founder.away = False
        await page.reload()
        await shows(page, "Ana")
        await page.route("**/*", lambda route: route.abort())
        await page.get_by_label("Your message").fill("Hi")
        await page.keyboard.press("Enter")
        # The fixture checks that no other host was asked.
        assert await offered() == [f"https://b.example.org/chat/#key={ANA}"]
