"""A correction outlasts newer readers and edits elsewhere, but neither a change of its text nor new text on its matter."""

from dataclasses import replace

import pytest

from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.documents.readers.extraction import extract
from dcnr.documents.readers.reader import READER_VERSION
from dcnr.ids import sha256_of
from dcnr.protocol import messages as m
from tests.gateway.answers.test_corrections import QUESTION, Club
from tests.orchestrator.test_moderation import moderate
from tests.orchestrator.test_people import has

FILES = {
    "fees.md": """# Club
## Fees
The fees are:

- Adults pay 200 euros.
- Students pay 95 euros with [this form](https://example.org/form).
  - Bring your card.

## Boats
Oars are oiled in March.
""",
    "news.md": """# News
- Students pay 80 euros for [the trip](https://example.org/trip).
- It rained. [Call](tel:+4930123456) or [write](mailto:a@example.org).

The roof leaks.
""",
}
RELEASED = {
    "fees.md": {
        "Fees": "The fees are:\n\nAdults pay 200 euros.\n\nStudents pay 95 euros with this form.\n\nBring your card.",
        "Boats": "Oars are oiled in March.",
    },
    "news.md": {"": "Students pay 80 euros for the trip.\n\nIt rained. Call or write.\n\nThe roof leaks."},
}
"""The passages that the readers of version 0.5 make of the files, by their headings."""


def read(name, text):
    return DocumentText.from_bytes(extract(name, text.encode())[1])


class UpgradedClub(Club):
    """A club with the documents of version 0.5, and a correction that cites the fees."""

    def __init__(self):
        super().__init__()
        for number in (1, 2):
            self.ask(moderate(number, "remove"))
        for name, title in (("news.md", "News"), ("fees.md", "Club")):
            passages = tuple(Passage(title=title, heading=key, text=text) for key, text in RELEASED[name].items())
            sha256 = sha256_of(FILES[name].encode())
            self.store_document(DocumentText(name=name, title=title, source_sha256=sha256, passages=passages), 2)
        self.correction = self.correct(chosen="95 euros. [1]", passages=[passages[0].id])

    def store_document(self, document, reader=READER_VERSION):
        self.run_for(1)
        same_path = (info.id for info in self.ask(m.ListDocuments()).documents if info.name == document.name)
        return self.ask(m.AddDocument(text=document.to_bytes(), reader=reader, replaces=next(same_path, "")))

    def edit(self, name, old="", new=""):
        return self.store_document(read(name, FILES[name].replace(old, new)))

    async def served(self, folder):
        """The correction that a gateway which has just started serves."""
        async with self.finder(folder) as find:
            return await find(QUESTION)


async def test_a_correction_outlasts_the_rereading_of_its_own_and_other_documents_and_later_edits(tmp_path):
    club = UpgradedClub()
    for edit in (("fees.md",), ("news.md",), ("fees.md", "March", "May"), ("news.md", "leaks", "is mended")):
        assert [club.edit(*edit)["new"] for _ in range(2)] == [True, False]
        found = await club.served(tmp_path)
        assert [source.passage.text for source in found.sources] == [RELEASED["fees.md"]["Fees"]]
    for version in club.ask(m.ListHistory())["versions"]:
        club.ask(moderate(version["id"], "delete"))
    assert not has(club.objects, "March")
    assert not has(club.objects, "leaks")


@pytest.mark.parametrize(
    ("name", "old", "new", "is_served"),
    [
        ("fees.md", "March", "May", True),
        ("fees.md", "## Boats", "Lockers cost 30 euros.\n\n# Boats", True),
        ("news.md", "leaks", "is mended", True),
        ("fees.md", "95", "110", False),
        ("fees.md", "  - Bring your card.", "", False),
        ("fees.md", "## Fees", "## Former fees", False),
        ("fees.md", "in March.", "in March.\n\nStudents pay 110 euros from May.", False),
        ("news.md", "trip).", "trip). That is 110 from May.", False),
    ],
)
async def test_an_edit_that_comes_with_the_upgrade_only_counts_if_it_is_about_the_matter(
    tmp_path, name, old, new, is_served
):
    club = UpgradedClub()
    club.edit(name, old, new)
    assert bool(await club.served(tmp_path)) == is_served


async def test_new_text_stays_newer_than_the_correction_in_later_editions(tmp_path):
    club, news = UpgradedClub(), read("news.md", FILES["news.md"] + "\nStudents pay 110 euros.")
    club.store_document(news)
    club.store_document(replace(news, passages=(Passage(title="News", text="Students pay: 110"),)), READER_VERSION + 1)
    assert await club.served(tmp_path) is None
