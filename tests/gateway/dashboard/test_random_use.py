"""Three people act at random in a real browser: what a page claims equals the store, and nothing is gone unasked."""

import os
import shutil

import pytest

from dcnr.devtools.sim.violation import Violation
from dcnr.devtools.simulate import seed_range
from dcnr.gateway import static_files
from tests.gateway.dashboard.browser import browser
from tests.gateway.dashboard.random_use.script import FAULTS, Course, run_seed

pytestmark = [pytest.mark.trial, pytest.mark.timeout(600)]

STEPS = 200
REVIEWS = Course({"Max": ("review",)}, faults=("offline",))
EXAMPLES = Course({"Max": ("examples",)}, faults=("lost reply",))


@pytest.mark.parametrize("seed", seed_range(os.environ.get("PAGE_SEEDS", "0..0")))
async def test_pages_and_store_agree_and_nothing_is_gone_unasked(seed):
    async with browser(host=set()) as page:
        counts = await run_seed(page.context.browser, seed, STEPS)
    assert counts["done"]
    if seed == 0:  # CI runs only this seed.
        assert counts.keys() >= {*FAULTS, "double tap", "reload", "submit", "approve", "undo"}


@pytest.mark.trial(long=True)
@pytest.mark.parametrize("course", [REVIEWS, EXAMPLES])
async def test_the_courses_of_the_planted_bugs_pass_without_them(course):
    async with browser(host=set()) as page:
        assert (await run_seed(page.context.browser, 0, STEPS, course))["done"]


@pytest.mark.parametrize(
    ("file", "text", "bug", "course", "invariant"),
    [
        pytest.param("actions.js", 'pointerEvents = "none"', "opacity = 1", REVIEWS, "Unasked", id="second tap"),
        pytest.param("actions.js", "running.current?.abort(), []", "{}, []", REVIEWS, "Unasked", id="retry"),
        pytest.param(
            "views/review.js",
            "verdictOf(submission.approve, isDocument)}",
            "verdictOf(true)}",
            REVIEWS,
            "FalseClaim",
            id="verdict",
        ),
        pytest.param(
            "views/examples.js",
            "if (reply) close(reply);",
            "if (reply) close(reply); else setDraft();",
            EXAMPLES,
            "TextLost",
            id="draft",
        ),
        pytest.param("submitting.js", "planned.unknown.length", "false", EXAMPLES, "CanceledStays", id="cancel"),
    ],
)
async def test_a_planted_bug_is_found(file, text, bug, course, invariant, tmp_path, monkeypatch):
    monkeypatch.setattr(static_files, "STATIC", shutil.copytree(static_files.STATIC, tmp_path / "static"))
    source = (path := static_files.STATIC / file).read_text()
    assert source.count(text) == 1, "the file has changed: plant the bug again"
    path.write_text(source.replace(text, bug))
    async with browser(host=set()) as page:
        with pytest.raises(Violation, match=invariant):
            await run_seed(page.context.browser, 0, STEPS, course)
