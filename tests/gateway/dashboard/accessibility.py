"""Checks a page with axe-core, which ``tools/axe`` installs. Without it the test is skipped."""

from pathlib import Path

import pytest

AXE = Path(__file__).parents[3] / "build/axe/node_modules/axe-core/axe.min.js"
RUN = """async () => (await axe.run({ resultTypes: ["violations"], preload: false })).violations
    .filter(({ impact }) => ["serious", "critical"].includes(impact))
    .flatMap(({ id, nodes }) => nodes.map((node) => `${id} at ${node.target}: ${node.failureSummary}`))"""


async def violations(page):
    """The serious and critical violations on the page as it is, in the dark and the light scheme. It stays light."""
    if not AXE.exists():
        pytest.skip("needs axe-core: run tools/axe")
    if not await page.evaluate("'axe' in window"):
        await page.evaluate(AXE.read_text("utf-8"))
    found = []
    for scheme in ("dark", "light"):
        await page.emulate_media(color_scheme=scheme)
        found += [f"{scheme}: {violation}" for violation in await page.evaluate(RUN)]
    return found
