"""What people do in a browser's tab."""

import re

from tests.gateway.dashboard.browser import shows

PHONE = {"width": 390, "height": 844}


async def join(tab, link, name, confirm=None):
    """Joins as a new person, and returns their key. ``confirm`` gets the name and lets the person in, who otherwise goes on waiting."""
    await tab.goto(link)
    await shows(tab, "Chess club")
    await tab.get_by_label("Your name").fill(name)
    await press(tab, "Join")
    await tab.locator(".who", has_text=name).wait_for(state="attached")
    if confirm:
        confirm(name)
        await tab.get_by_label("Your message").wait_for()
    return re.search(r"dcnr-person-[\w-]+", await tab.evaluate("JSON.stringify(localStorage)"))[0]


async def press(tab, name):
    await tab.get_by_role("button", name=name, exact=True).last.click()


async def visit(tab, link, view):
    await tab.goto("about:blank")
    await tab.goto(link)
    if tab.viewport_size == PHONE:
        await tab.locator("header nav button").click()
    await tab.get_by_role("link", name=view).click()


async def ask(tab, question):
    """Returns the complete answer."""
    await press(tab, "New chat")
    await tab.get_by_label("Your message").fill(question)
    await tab.keyboard.press("Enter")
    answer = tab.locator(".message.assistant", has=tab.get_by_role("button", name="Retry"))
    text = await answer.inner_text()
    assert "Write a better one" in text
    assert not await answer.get_by_role("alert").count(), text
    return text


async def expect_quote(tab, question, words):
    """Asks, and checks that the answer's first quote has these words."""
    answer = await ask(tab, question)
    quotes = await tab.locator(".quote blockquote").all_inner_texts()
    assert words in "".join(quotes[:1]), answer


async def explain(tab):
    """Returns the model's own words for the quotes on the page."""
    await press(tab, "Explain")
    explanation = tab.locator(".explanation", has=tab.get_by_role("button", name="Good"))
    assert "The model's own words" in await explanation.inner_text()
    return await explanation.locator(".markdown").inner_text()


async def correct(tab, question, better, answering=""):
    """``answering``: words of the passage that the author chooses as the answer's source."""
    await ask(tab, question)
    await press(tab, "Write a better one")
    await tab.get_by_label("Better answer").fill(better)
    if answering:
        await tab.get_by_text("Choose the text that answers").click()
        await tab.get_by_role("listitem").filter(has_text=answering).get_by_label("This answers it").check()
    async with tab.expect_response(lambda reply: reply.url.endswith("/submissions") and reply.request.method == "POST"):
        await press(tab, "Submit")
    await shows(tab, "Submitted for review.")


async def switch_to_winner(tab, name):
    """Promotes a release in the organizers' section for the model."""
    await press(tab, "Switch to the winner")
    await press(tab.get_by_role("dialog"), "Switch to the winner")
    await tab.get_by_role("region", name="Current model").get_by_text(name, exact=True).wait_for()
