"""What a member sees in a real browser of each failure, in each language."""

import asyncio
import re
import shutil

import pytest

from dcnr import errors
from dcnr.errors import make_error
from dcnr.gateway import static_files
from dcnr.gateway.static_files import STATIC
from tests.gateway.dashboard.browser import browser, shows
from tests.gateway.dashboard.catalog import CATALOG, JARGON, LANGUAGES, server_reasons
from tests.gateway.serving import Model, served
from tests.gateway.test_people import ANA, KEYED, Orchestrator, Watched

pytestmark = pytest.mark.trial


TECHNICAL = "no replica serves 'current': 1 PNode is <b>paused</b>: run `dcnr model promote --force`"
CLASSES = [name for name, kind in vars(errors).items() if isinstance(kind, type) and issubclass(kind, errors.DCNRError)]
PROXY_PAGE = "<html><h1>Bad Gateway</h1>nginx</html>"
RETRY = """async () => {
    const until = (isDone) => new Promise((then) => new MutationObserver((_, observer) => {
        if (isDone()) then(observer.disconnect());
    }).observe(document.body, { childList: true, subtree: true }));
    const button = () => document.querySelector(".assistant .actions button:last-child");
    const awaited = () => document.querySelector(".thread > [role=status] .failure");
    const old = button();
    const hasEnded = () => button() && button() !== old;
    old.click();
    await until(() => hasEnded() || awaited());
    const [plain, technical] = (awaited() ?? document).querySelectorAll(awaited() ? "p" : ".assistant .failure p");
    const shown = [document.body.innerText, plain?.innerText, technical?.textContent];
    if (awaited()) {
        document.querySelector(".composer button.quiet").click();
        await until(hasEnded);
    }
    return shown;
}"""


class Failing(Model):
    """Raises ``refuses`` before its response has begun."""

    refuses = None

    async def conversation(self, messages, variables):
        if self.refuses:
            raise self.refuses
        return await super().conversation(messages, variables)


@pytest.fixture
def short_pauses(tmp_path, monkeypatch):
    """The page repeats a broken request as often as usual, but sooner."""
    monkeypatch.setattr(static_files, "STATIC", shutil.copytree(STATIC, tmp_path / "static"))
    script, pauses = static_files.STATIC / "resuming.js", "[0, 1000, 2000, 4000]"
    source = script.read_text("utf-8")
    assert source.count(pauses) == 1
    script.write_text(source.replace(pauses, "[0, 100, 100, 100]"), "utf-8")


async def ask(page):
    await page.locator(".composer textarea").fill("Hi")
    await page.keyboard.press("Enter")
    await page.locator(".assistant .actions").first.wait_for()


async def retried(page):
    """Asks again, and stops an answer that waits. Returns the reason whose explanation the page shows in its language, and the
    technical message."""
    visible, plain, technical = await asyncio.wait_for(page.evaluate(RETRY), 120)
    assert not JARGON.search(visible), visible
    language = await page.evaluate("document.documentElement.lang")
    (key,) = (key for key, texts in CATALOG.items() if texts[language] == plain)
    return key.removeprefix("failure."), technical


async def errors_of_the_gateway(page, model):
    for reason in server_reasons():
        model.refuses = errors.Refused(TECHNICAL, reason_code=reason)
        assert await retried(page) == (reason, TECHNICAL)
    fallbacks = {}
    for kind in CLASSES:
        model.refuses = make_error(kind, TECHNICAL)
        fallbacks[kind], technical = await retried(page)
        # The store's errors name the server's paths.
        assert (technical == TECHNICAL) != isinstance(model.refuses, errors.StoreUnavailable)
    model.refuses = RuntimeError(TECHNICAL)
    assert (await retried(page))[0] == "unknown"

    model.refuses = None
    assert fallbacks["StoreFull"] == "server_full"
    for kind, reason in {"NoCapacity": "busy", "StoreUnavailable": "unavailable", "ComputeError": "unknown"}.items():
        model.fails = make_error(kind, TECHNICAL, "of_a_later_version")
        assert (await retried(page))[0] == fallbacks[kind] == reason
    model.fails = RuntimeError("it ends the connection")
    assert (await retried(page))[0] == "broken_stream"
    model.fails = errors.Unavailable(TECHNICAL, reason_code="no_machine")
    assert await retried(page) == ("no_machine", TECHNICAL)


async def errors_on_the_way(page):
    async def reason_for(**reply):
        async with await page.route("**/completions", lambda route: route.fulfill(**reply)):
            return (await retried(page))[0]

    sources = "".join(path.read_text("utf-8") for path in STATIC.parent.glob("*.py"))
    statuses = {int(status) for status in re.findall(r"(?:, |status_code=)(4\d\d|50\d)[,)]", sources)}
    assert {408, 413} < statuses
    for status in statuses | {502, 504}:
        assert (await reason_for(status=status, body=PROXY_PAGE) == "unknown") == (status == 500), status
    assert await reason_for(body=PROXY_PAGE) == "broken_stream"
    assert await reason_for(body="data: {\n\n") == "unknown"


@pytest.mark.usefixtures("short_pauses")
@pytest.mark.parametrize("language", LANGUAGES)
async def test_every_failure_is_explained_and_its_message_is_one_tap_away(language):
    model = Failing(context=4096, piece_tokens=20)
    async with (
        served(model, KEYED, Watched(), Orchestrator(), person_requests_per_minute=10_000) as url,
        browser(locale=language) as page,
    ):
        await page.goto(f"{url}/#key={ANA}")
        await ask(page)
        await errors_on_the_way(page)
        await errors_of_the_gateway(page, model)
        model.fails = errors.Unavailable(TECHNICAL, reason_code="model_changed")
        await ask(page)
        await page.locator(".assistant .actions").nth(1).wait_for()
        await page.reload()
        await shows(page, CATALOG["failure.model_changed"][language])
        await page.get_by_text(CATALOG["common.details"][language]).click()
        await shows(page, TECHNICAL)

        refusal = {"error": {"message": TECHNICAL}}
        await page.route(re.compile(r"/api/v1/(?!me$)"), lambda route: route.fulfill(status=500, json=refusal))
        views = await page.locator("nav a").evaluate_all("links => links.map((link) => link.hash)")
        # These send no request when they are opened.
        views = [view for view in views if view not in ("#/devices", "#/help", "#/sign-out")]
        for view in reversed(views):
            await page.goto(f"{url}/{view}")
            await page.locator(f'[aria-current][href="{view}"]').wait_for(state="attached")
            if view == "#/data":
                await page.get_by_role("button", name=CATALOG["own_data.download"][language]).click()
            await page.locator(".failure:not(.assistant *)").first.wait_for()
            visible = await page.inner_text("body")
            assert not JARGON.search(visible), visible


async def test_a_write_that_meets_a_full_disk_is_not_repeated():
    async def refuse(route):
        requests.append(route.request)
        await route.fulfill(status=503, json={"error": {"message": TECHNICAL, "reason": "server_full"}})

    requests = []
    async with served(Model(), KEYED, Watched(), Orchestrator()) as url, browser() as page:
        await page.goto(f"{url}/#key={ANA}")
        await page.route("**/api/v1/submissions", refuse)
        assert await page.evaluate(SUBMIT) == "server_full"
    assert len(requests) == 1


SUBMIT = """async () => {
    const script = performance.getEntriesByType("resource").find(({ name }) => name.endsWith("/live.js")).name;
    return (await import(script)).send("/api/v1/submissions", {}).catch((error) => error.reason);
}"""
BLOCKED = """for (const name of ["localStorage", "sessionStorage"])
    Object.defineProperty(window, name, { get() { throw new DOMException("Access is denied", "SecurityError"); } })"""
FULL = """for (let size = 2 ** 22; size >= 1; size /= 2)
    try { localStorage.setItem(size, "x".repeat(size)); } catch {}"""


@pytest.mark.parametrize(
    "reason", ["storage_blocked", pytest.param("storage_full", marks=pytest.mark.trial(long=True))]
)
async def test_a_member_chats_without_the_storage_of_the_browser(reason):
    async with served(Model(context=4096), KEYED, Watched(), Orchestrator()) as url, browser() as page:
        await page.add_init_script(BLOCKED if reason == "storage_blocked" else FULL)
        await page.goto(f"{url}/#key={ANA}")
        await ask(page)
        await shows(page, "Hello, world!", CATALOG[f"failure.{reason}"]["en"])
