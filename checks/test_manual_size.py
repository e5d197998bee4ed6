"""The manual stays small enough to choose a page from, and to read."""

from tests.sources import ROOT

DOCS = ROOT / "docs"
MAX_GUIDES = 34
MAX_WORDS = 60_000
GENERATED = {DOCS / "reference" / "commands.md", DOCS / "reference" / "node-types.md"}


def test_there_are_few_guides() -> None:
    guides = len(list((DOCS / "guides").rglob("*.md")))
    assert guides <= MAX_GUIDES, "Add a section to the guide of that topic, or merge two guides"


def test_the_written_pages_have_few_words() -> None:
    """Words are counted as by ``wc -w``."""
    pages = {page for folder in ("tutorials", "guides", "reference") for page in (DOCS / folder).rglob("*.md")}
    words = sum(len(page.read_text("utf-8").split()) for page in pages - GENERATED)
    assert words <= MAX_WORDS, "Delete what another page or --help already says. Do not make sentences denser"
