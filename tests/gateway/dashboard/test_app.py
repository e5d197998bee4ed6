"""The page as an app in a real browser, over TLS: its name, its installation, and what it does while its gateway is off."""

import asyncio
import base64
import hashlib
import shutil
import socket
from dataclasses import dataclass, replace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from dcnr.gateway import static_files
from dcnr.gateway.web_server import tls_context
from dcnr.protocol import messages as m
from tests.gateway.dashboard.browser import browser, overflowing_fonts, shows
from tests.gateway.proxies import caddy, free_port, nginx, recipe, write_certificate
from tests.gateway.serving import Model, served
from tests.gateway.test_people import ANA, KEYED, Orchestrator, Watched

pytestmark = pytest.mark.trial


STANDBY = "https://standby.example.org"
OFF = "This address does not answer."
CACHED = """async () => {
    const requests = await Promise.all((await caches.keys()).map(async (name) => (await caches.open(name)).keys()));
    return requests.flat().map((request) => request.url);
}"""
SCRIPT_FOLDERS = r"""[...new Set(performance.getEntriesByType("resource").flatMap(
    ({ name }) => name.endsWith(".js") ? name.match(/static(?:\/[0-9a-f]{16})?/) : []))]"""
UNDER_A_PATH = {
    "nginx": {
        "location / ": "location /ai/ ",
        "8000;\n        include": "8000/;\n        include",
        "= /api/": "= /ai/api/",
        "8000;": "8000/api/v1/documents/upload;",
    },
    "caddyfile": {"org {": "org {\nredir /ai /ai/\nhandle_path /ai/* {", ":8000": ":8000\n}"},
}
"""The changes that the guide describes for its recipes."""


@dataclass
class Community(Orchestrator):
    name: str = "Rowing Club"

    async def expect(self, message, kind):
        reply = await super().expect(message, kind)
        return replace(reply, community=self.name) if isinstance(reply, m.DocumentList) else reply

    async def document(self, message):
        return await super().document(message) | {"community": self.name, "gateways": [STANDBY]}


class Site:
    """An address with a certificate, at which gateways come and go, and a phone that trusts it."""

    def __init__(self, folder):
        self.folder, self.port, self.files = folder, free_port(), write_certificate(folder)
        self.url = f"https://localhost:{self.port}/"

    def gateway(self):
        return served(Model(), KEYED, Watched(), Community(), tls_context(*self.files), port=self.port)

    def phone(self, **options):
        key = x509.load_pem_x509_certificate(self.files[0].read_bytes()).public_key()
        digest = hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
        trust = f"--ignore-certificate-errors-spki-list={base64.b64encode(digest).decode()}"
        size = {"width": 390, "height": 740}
        return browser("localhost", profile=self.folder / "profile", arguments=[trust], viewport=size, **options)


@pytest.fixture(autouse=True)
def static(tmp_path, monkeypatch):
    """A copy of the pages' files, which gateways serve and a test may upgrade."""
    monkeypatch.setattr(static_files, "STATIC", shutil.copytree(static_files.STATIC, tmp_path / "static"))
    return static_files.STATIC


async def first_visit(page, url):
    await page.goto(f"{url}#key={ANA}")
    await shows(page, "Ask the model of Rowing Club")
    await page.evaluate("navigator.serviceWorker.ready")


async def opens_while_off(page, url):
    await page.goto("about:blank")
    await (await page.context.new_cdp_session(page)).send("Network.clearBrowserCache")
    await page.goto(url)
    await shows(page, OFF, "Ask the model of Rowing Club")
    assert await page.title() == "Chat · Rowing Club"
    assert await page.get_by_role("link", name="standby.example").get_attribute("href") == f"{STANDBY}/#key={ANA}"
    await page.locator(".brand img").evaluate("image => image.decode()")


async def cached_folders_become(page, folders):
    while {"/".join(url.split("/")[3:5]) for url in await page.evaluate(CACHED)} != set(folders):
        await page.evaluate("new Promise(requestAnimationFrame)")


async def test_the_name_is_text_before_sign_in_and_follows_a_renaming():
    community = Community(name='</title><img src=x> "Grün" & {name} ' + "W" * 60)

    class Counted(Watched):
        async def states(self, *, keyed):
            names = "machines", "sessions", "tokens_per_s", "threads", "memory_bytes", "flops"
            yield {"keyed": keyed, "totals": dict.fromkeys(names, 1)}
            await asyncio.Event().wait()

    async with (
        served(Model(), KEYED, Counted(), community) as url,
        browser(viewport={"width": 390, "height": 740}) as page,
    ):
        await page.clock.install()
        await page.goto(url)
        await shows(page.locator(".brand"), community.name)
        assert await page.title() == f"Overview · {community.name}"
        assert await overflowing_fonts(page) == []
        community.name = "Rowers"
        # An app on an iPhone starts without the browser's storage, and links do not open in it.
        await page.locator("input[name=key]").fill(f"{url}/#key={ANA}&standby={STANDBY}")
        async with page.expect_response("**/api/v1/search"):
            await page.keyboard.press("Enter")
        await page.clock.run_for(15_000)
        await shows(page.locator(".brand"), "Rowers")
        assert await page.title() == "Chat · Rowers"


@pytest.mark.parametrize(
    ("proxy", "language"),
    [
        pytest.param(nginx, "nginx", marks=pytest.mark.trial),
        pytest.param(caddy, "caddyfile", marks=pytest.mark.trial(long=True)),
    ],
)
async def test_under_a_proxys_path_the_app_is_installable_and_reopens_with_its_key_after_a_502(
    proxy, language, tmp_path
):
    site, port, text = Site(tmp_path), free_port(), recipe(language)
    url = f"{site.url}ai/"
    for old, new in UNDER_A_PATH[language].items():
        text = text.replace(old, new)
    with proxy(text, tmp_path, site.port, f"127.0.0.1:{port}"):
        async with served(Model(), KEYED, Watched(), Community(), port=port), site.phone() as page:
            await first_visit(page, url.rstrip("/"))
            devtools = await page.context.new_cdp_session(page)
            assert await devtools.send("Page.getInstallabilityErrors") == {"installabilityErrors": []}
            parsed = await devtools.send("Page.getAppManifest")
            assert parsed["errors"] == []
            assert [parsed["manifest"][one] for one in ("name", "startUrl", "scope")] == ["Rowing Club", url, url]
            width = "async ({ href }) => (await createImageBitmap(await (await fetch(href)).blob())).width"
            assert await page.locator("link[rel=apple-touch-icon]").evaluate(width) == 180
            await page.evaluate("localStorage.clear()")
            await page.reload()
            await shows(page, "Ask the model of Rowing Club")
            await shows(page.locator(".brand"), "Rowing Club")
            assert [(cookie["path"], cookie["secure"]) for cookie in await page.context.cookies()] == [
                ("/ai/api/v1/cookie", True)
            ]
        async with site.phone() as page:
            await opens_while_off(page, f"{url}#join=used")  # People come back by the link with which they joined.
            async with served(Model(), KEYED, Watched(), Community(), port=port):
                await page.get_by_label("Your message").fill("Hi")
                await page.keyboard.press("Enter")
                await shows(page, "Hello, world!")
                await page.get_by_text(OFF).wait_for(state="detached")
            files = static_files.StaticFiles("index.html")
            expected = {f"{url}{files.folder}/{name}" for name in (*files.assets, "offline.html")}
            assert set(await page.evaluate(CACHED)) == expected


async def test_the_page_opens_while_its_gateway_is_off_and_follows_an_upgrade(tmp_path, static):
    site = Site(tmp_path)
    async with site.phone() as page:
        async with site.gateway():
            await first_visit(page, site.url)
        [old] = await page.evaluate(SCRIPT_FOLDERS)
        await opens_while_off(page, f"{site.url}#key={ANA}")  # The link names no standby, and none is forgotten.
        with socket.create_server(("127.0.0.1", site.port)):  # A frozen process still accepts connections.
            await opens_while_off(page, site.url)

        with (static / "words.js").open("a") as module:
            module.write("document.body.id = 'upgraded';")
        async with site.gateway():
            await page.locator("#upgraded").wait_for()
            [new] = await page.evaluate(SCRIPT_FOLDERS)
            assert new != old
            await cached_folders_become(page, [new])
        await opens_while_off(page, site.url)
        assert await page.evaluate(SCRIPT_FOLDERS) == [new]
