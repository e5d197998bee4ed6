"""The move to a community's own certificate, and failover to a second one, with the real warnings of Chromium."""

import asyncio
import os
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from dcnr.gateway import plain_port
from dcnr.gateway.https.lan import LanHttps
from tests.gateway.dashboard.accessibility import violations
from tests.gateway.dashboard.browser import PATIENCE_MS, browser, overflowing_fonts, shows
from tests.gateway.dashboard.test_failover_page import POLL, Server, answers, ask
from tests.gateway.dashboard.test_join_page import PHONE, Watched
from tests.gateway.serving import served
from tests.gateway.test_siblings import EXPOSED, TWO_SERVERS, announce
from tests.orchestrator.test_join_links import club, confirm, join
from tests.tcp_server import start_tcp_server

pytestmark = pytest.mark.trial

NAMES = "club.lan", "spare.lan"
LARGE = 4_000_000
FILL = "([name, size]) => localStorage.setItem(name, 'x'.repeat(size))"
SIZES = "Object.fromEntries(Object.entries(localStorage).map(([name, text]) => [name, text.length]))"


class LanServer(Server):
    """A gateway by a name of its own, behind a line on which a listener hears everything."""

    def __init__(self, orchestrator, says, name, home):
        super().__init__(orchestrator, says)
        self.name, self.heard, self._writers = name, bytearray(), []
        self.own = LanHttps(home / name, names=[name], community=True)

    @asynccontextmanager
    async def running(self):
        async def forward(reader, writer):
            self._writers.append(writer)
            with suppress(OSError):
                while data := await reader.read(1 << 16):
                    self.heard += data
                    writer.write(data)
            writer.close()

        async def connected(reader, writer):
            inner_reader, inner_writer = await asyncio.open_connection("127.0.0.1", urlsplit(inner).port)
            await asyncio.gather(forward(reader, inner_writer), forward(inner_reader, writer))

        async with served(self.model, EXPOSED, Watched(), self, own=self.own) as inner:
            self._line = await start_tcp_server(connected)
            place = f"{self.name}:{self._line.sockets[0].getsockname()[1]}"
            self.plain, self.url = f"http://{place}", f"https://{place}"
            try:
                yield
            finally:
                self.turn_off()

    def turn_off(self):
        for end in (self._line, *self._writers):
            end.close()


@asynccontextmanager
async def community(tmp_path, monkeypatch, hosts, **options):
    """Yields two gateways, the key of a member, and her phone."""
    monkeypatch.setattr(plain_port, "_is_from_loopback", lambda scope: False)
    orchestrator, joining = club({}, TWO_SERVERS), join("Zoe")
    for request in (joining, confirm("Zoe")):
        orchestrator.ask(request)
    servers = [
        LanServer(orchestrator, f"From the {n}.", name, tmp_path)
        for n, name in zip(("first", "second"), NAMES, strict=True)
    ]
    async with AsyncExitStack() as stack:
        for server in servers:
            await stack.enter_async_context(server.running())
        arguments = ["--host-resolver-rules=MAP *.lan 127.0.0.1,MAP * ~NOTFOUND", "--no-proxy-server"]
        phone = browser(hosts, profile=tmp_path / "profile", arguments=arguments, viewport=PHONE, **options)
        yield *servers, joining.key, await stack.enter_async_context(phone)


async def pass_warning(page, link):
    """Taps a link that opens a tab, and there does what the pictures show."""
    async with page.context.expect_page() as opened:
        await link.click()
    tab = await opened.value
    tab.set_default_timeout(PATIENCE_MS)
    await tab.locator("#details-button").click()
    await tab.locator("#proceed-link").click(no_wait_after=True)
    return tab


async def pictured(page, name):
    if folder := os.environ.get("SCREENSHOTS"):
        await page.screenshot(path=Path(folder) / f"lan-{name}.png", full_page=True)
    assert (await overflowing_fonts(page), await violations(page)) == ([], [])


async def test_a_member_moves_to_https_with_all_that_she_has_and_fails_over(tmp_path, monkeypatch):
    async with community(tmp_path, monkeypatch, set(NAMES)) as (first, second, key, page):
        announce(first.orchestrator, first.url, second.url)
        first.own.applies = False  # As before the upgrade.
        async with page.expect_response(lambda response: response.request.method == "PUT"):
            await page.goto(f"{first.plain}/#key={key}")
        await ask(page, "Where is the zebra?")
        await answers(page, 1)
        await page.evaluate(FILL, ["dcnr-chat/somebody/large", LARGE])
        assert key.encode() in first.heard
        first.own.applies = True
        await page.evaluate(POLL)
        await shows(page, "Open your personal link")  # The page that is still open takes no further question.
        await page.goto("about:blank")
        first.heard.clear()

        await page.goto(first.plain)
        await shows(page, "your conversations move along", "Tap “Advanced”")
        await pictured(page, "plain")
        await pass_warning(page, page.get_by_role("link", name="Continue"))
        await page.wait_for_url(f"{first.url}/")
        await answers(page, 1)
        await shows(page, "Prepare the standby.")
        # The other tab's writes reach this one's process later, the large one last.
        await page.wait_for_function("size => localStorage['dcnr-chat/somebody/large']?.length === size", arg=LARGE)
        await pictured(page, "spare")

        tab = await pass_warning(page, page.get_by_role("link", name="spare.lan"))
        await shows(tab, "Your browser now accepts this address.")
        await tab.close()
        await page.evaluate(POLL)
        await page.get_by_text("Prepare the standby.").wait_for(state="detached")

        await page.goto(f"{first.plain}/certificate")
        assert await page.evaluate(SIZES) == {}
        assert [cookie["secure"] for cookie in await page.context.cookies()] == [True]
        await page.goto(f"{first.plain}/#key={key}")  # An old link now leads on by itself.
        await answers(page, 1)
        first.turn_off()
        await ask(page, "And now?")
        assert await answers(page, 2) == [" first", "second"]
        for secret in (key, "zebra", "x" * 100):
            assert secret.encode() not in first.heard + second.heard


async def test_what_has_no_room_stays_and_the_old_cookie_signs_in(tmp_path, monkeypatch):
    options = {"ignore_https_errors": True, "locale": "de"}
    async with community(tmp_path, monkeypatch, NAMES[0], **options) as (first, _, key, page):
        for url, name in ((first.url, "dcnr-chat/somebody/new"), (first.plain, "dcnr-chat/somebody/old")):
            await page.goto(f"{url}/certificate")
            await page.evaluate(FILL, [name, LARGE])
        cookie = {"name": f"dcnr-key{urlsplit(first.url).port}", "value": key, "httpOnly": True}
        await page.context.add_cookies([cookie | {"url": f"{first.plain}/api/v1/cookie/"}])
        await page.goto(first.plain)
        await page.get_by_role("link", name="Weiter").click()
        await shows(page, "Einige Chats sind noch hier.")
        assert await page.evaluate(SIZES) == {"dcnr-chat/somebody/old": LARGE}
        await page.get_by_role("link", name="Weiter").click()
        await shows(page, "Zoe")
