"""What people do in a browser's tab."""

import re

from tests.dashboard.browser import shows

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


async def correct(tab, question, better):
    await ask(tab, question)
    await press(tab, "Write a better one")
    await tab.get_by_label("Better answer").fill(better)
    async with tab.expect_response(lambda reply: reply.url.endswith("/submissions") and reply.request.method == "POST"):
        await press(tab, "Submit")
    await shows(tab, "Submitted for review.")


async def switch_to_winner(tab, name):
    """Promotes a release in the organizers' section for the model."""
    await press(tab, "Switch to the winner")
    await press(tab.get_by_role("dialog"), "Switch to the winner")
    await tab.get_by_role("region", name="Current model").get_by_text(name, exact=True).wait_for()
