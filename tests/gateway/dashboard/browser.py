"""Headless Chromium, without the functions that iOS 15.4 lacks. Without it or the extra ``clients`` its tests are skipped."""

import atexit
import importlib.util
import os
import shutil
import tempfile
from contextlib import asynccontextmanager, suppress
from functools import cache
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.fonts import SANS, font_variables
from tests.gateway.dashboard.oldest_safari import REMOVE_NEWER_FUNCTIONS

PATIENCE_MS = 120_000


@cache
def _fonts():
    folder = tempfile.mkdtemp(prefix="dcnr-fonts-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return font_variables(Path(folder))


@asynccontextmanager
async def browser(host="127.0.0.1", launcher=str, profile=None, arguments=(), **options):
    """A page. Afterwards, no script has failed, and only ``host``, or a set of them, was asked. ``launcher`` maps Chromium's path to the program to start.
    ``profile``: a folder that keeps the browser's storage for its next start. ``arguments``: further ones for Chromium."""
    program = shutil.which("chromium") or shutil.which("chromium-browser")
    if not profile:  # The shell starts in a third of the time, but cannot install apps.
        program = shutil.which("chromium-headless-shell") or program
    if program is None or importlib.util.find_spec("playwright") is None:
        pytest.skip("needs chromium, and pip install -e '.[clients]'")
    from playwright.async_api import Error, async_playwright

    async with async_playwright() as playwright:
        settings = {
            "executable_path": launcher(program),
            "args": ["--disable-gpu", "--disable-quic", *arguments],
            "env": os.environ | _fonts(),
            "timeout": PATIENCE_MS,
        }
        if profile:
            chromium = await playwright.chromium.launch_persistent_context(profile, **settings, **options)
            page = chromium.pages[0]
        else:
            chromium = await playwright.chromium.launch(**settings)
            page = await (await chromium.new_context(**options)).new_page()
        await page.context.add_init_script(REMOVE_NEWER_FUNCTIONS)
        errors, hosts = [], set()
        page.set_default_timeout(PATIENCE_MS)
        page.on("pageerror", lambda error: errors.append(error))
        page.on("console", lambda said: errors.append(said.text) if "Content Security Policy" in said.text else None)
        page.on("request", lambda request: hosts.add(urlsplit(request.url).hostname))
        try:
            yield page
        except Error as error:
            with suppress(Error):
                error.add_note(f"The page's errors: {errors}. Its text:\n{await page.inner_text('body', timeout=5000)}")
            raise
        finally:
            await chromium.close()
        assert (errors, hosts) == ([], {host} if isinstance(host, str) else host)


async def shows(page, *texts):
    """Wait until it has all."""
    for text in texts:
        await page.get_by_text(text).first.wait_for()


async def overflowing_fonts(page):
    """The font families in which the page is wider than its window."""
    return await page.evaluate(
        """(families) => families.filter((family) => {
            document.body.style.fontFamily = family;
            const overflows = document.documentElement.scrollWidth > innerWidth;
            document.body.style.fontFamily = "";
            return overflows;
        })""",
        list(SANS),
    )


async def tab_to(page, name):
    """Press the tab key until the focus is on something with this text or label."""
    for _ in range(40):
        await page.keyboard.press("Tab")
        if name == await page.evaluate("document.activeElement.ariaLabel ?? document.activeElement.innerText"):
            return
    raise AssertionError(f"the keyboard does not reach {name!r}")
