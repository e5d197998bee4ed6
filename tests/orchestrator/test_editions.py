"""A document keeps its former passages and its corrected date when its file is read again."""

from dataclasses import replace

import pytest

from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.protocol import messages as m
from tests.orchestrator.test_moderation import moderate
from tests.orchestrator.test_people import Orchestrator, has


def edition(*texts, title="Fees", heading="", file="first"):
    passages = tuple(Passage(title=title, heading=heading, text=text) for text in texts)
    return DocumentText(name="fees.md", title=title, source_sha256=file, passages=passages)


def add(document, reader=0, date=""):
    return m.AddDocument(text=document.to_bytes(), reader=reader, date=date)


def edit(orchestrator, request):
    """Sends a file from the path of the one document."""
    return orchestrator.ask(replace(request, replaces=listed(orchestrator).id))


def listed(orchestrator):
    (info,) = orchestrator.ask(m.ListDocuments()).documents
    return info


def stored(orchestrator):
    return DocumentText.from_bytes(*orchestrator.ask(m.ReadDocuments(ids=(listed(orchestrator).id,))).texts)


def test_the_passages_of_all_earlier_readers_stay_until_the_removal():
    objects = {}
    orchestrator = Orchestrator(objects)
    editions = (
        edition("Pupils 4055.", "Oars."),
        edition("Pupils 55.", "Oars."),
        edition("Pupils 55. Oars.", title="Dues"),
    )
    for reader, one in enumerate(editions, 1):
        assert [orchestrator.ask(add(one, reader))["new"] for _ in range(2)] == [True, False]
    document = stored(Orchestrator(objects))
    assert document.to_json() == editions[-1].to_json()
    assert sorted(one.id for one in document.citable) == sorted({one.id for each in editions for one in each.passages})
    orchestrator.ask(moderate(listed(orchestrator).id, "delete"))
    assert not has(objects, "Pupils")


def test_equal_passages_keep_their_document_and_get_the_new_date():
    orchestrator = Orchestrator({})
    orchestrator.ask(add(edition("Oars.")))
    before = listed(orchestrator)
    orchestrator.ask(add(edition("Oars."), 2, "2025"))
    assert (before.reader, listed(orchestrator)) == (1, replace(before, reader=2, date="2025", seen=3))


@pytest.mark.parametrize("reread", [False, True])
@pytest.mark.parametrize(("heading", "kept"), [("2025", ["Oars are\noiled."]), ("2026", [])])
def test_a_changed_file_keeps_only_the_former_passages_that_it_still_has(reread, heading, kept):
    orchestrator = Orchestrator({})
    orchestrator.ask(add(edition("Oars are\noiled.", "Pupils pay 4", heading="2025")))
    if reread:
        orchestrator.ask(add(edition("Oars are oiled. Pupils pay 4", heading="2025"), 2))
    edit(orchestrator, add(edition("Oars are oiled. Pupils pay 45", heading=heading, file="second"), 2))
    assert [one.text for one in stored(orchestrator).former] == kept


ROWS = "Rota\n\nDay: Monday | Who: Ana\nDay: Friday | Who: Ben"
LINK = "Sign (https://example.org/a_(b)) here."


@pytest.mark.parametrize(
    ("cited", "edited", "is_kept"),
    [
        ("Oars. Boats.", ["Keys. Oars.", "Boats. Lamps."], True),
        ("Allowed:\nDogs.\nForbidden:\nCats.", ["Allowed:\nCats.\nForbidden:\nDogs."], False),
        (ROWS, ["Rota\n\nDay: Monday | Who: Ana", "Rota\n\nDay: Friday | Who: Ben"], True),
        (ROWS, ["Rota\n\nDay: Monday | Who: Ben\nDay: Friday | Who: Ana"], False),
        (LINK, [f"Keys. {LINK}"], True),
        (LINK, ["Sign (https://example.org/c) here."], False),
    ],
)
def test_a_passage_that_an_edit_only_cuts_differently_stays(cited, edited, is_kept):
    orchestrator = Orchestrator({})
    orchestrator.ask(add(edition(cited)))
    edit(orchestrator, add(edition(*edited, file="second")))
    assert [passage.text for passage in stored(orchestrator).former] == [cited] * is_kept


@pytest.mark.parametrize(("row", "is_kept"), [("Friday: Ben | Hall: 2", True), ("Friday: Cem | Hall: 2", False)])
def test_a_row_with_the_header_of_earlier_readers_stays_until_an_edit_touches_its_words(row, is_kept):
    orchestrator, first = Orchestrator({}), "Monday: Ana | Hall: 1"
    orchestrator.ask(add(edition(first, "Monday: Ben | Hall: 2", "Oars.")))
    orchestrator.ask(add(edition(first, "Friday: Ben | Hall: 2", "Oars."), 2))
    edit(orchestrator, add(edition(first, row, "Boats.", file="second"), 2))
    assert [passage.text for passage in stored(orchestrator).former] == ["Monday: Ben | Hall: 2"] * is_kept


@pytest.mark.parametrize("head_start", range(3))
def test_two_producers_who_read_a_file_again_at_once_lose_no_passage(head_start):
    objects, again = {}, add(edition("New."), 2)
    one, other = Orchestrator(objects), Orchestrator(objects)
    one.ask(add(edition("Old.")))
    one.killed_during(again, head_start)
    other.ask(again)
    one.store.settle()
    assert [passage.text for passage in stored(other).citable] == ["New.", "Old."]


def test_an_upload_has_a_date_and_no_passages_that_its_reviewers_do_not_see():
    objects = {}
    orchestrator = Orchestrator(objects).add("Ana", "Ben", "Cem")
    text = replace(edition("Oars."), former=edition("Unseen.").passages, inherited=(("Unseen", 0, 5, 0),)).to_bytes()
    assert "expected a date" in orchestrator.ask(m.UploadDocument(key="Ana", text=text, date="soon")).reason
    id = orchestrator.ask(m.UploadDocument(key="Ana", text=text, date="2025-03"))["id"]
    for reviewer in ("Ben", "Cem"):
        orchestrator.review(reviewer, id)
    assert (listed(orchestrator).date, has(objects, "Unseen")) == ("2025-03", False)


@pytest.mark.parametrize("corrected", ["2024-02-29", ""])
def test_a_corrected_date_lasts_until_the_file_changes(corrected):
    objects = {}
    orchestrator = Orchestrator(objects)
    orchestrator.ask(add(edition("One."), 2, "2025"))
    revision = orchestrator.ask(m.ListDocuments()).revision
    orchestrator.ask(m.SetDocumentDate(document="1", date=corrected))
    assert [one.date for one in Orchestrator(objects).ask(m.ListDocuments(revision=revision)).documents] == [corrected]
    for request, expected in (
        (add(edition("One."), 3, "2025-01"), corrected),
        (add(edition("Two."), 4, "2025-02"), corrected),
        (add(edition("Three.", file="second"), 4, "2025-02"), "2025-02"),
        (add(edition("Four.", file="third"), 4, "2026"), "2026"),
    ):
        edit(orchestrator, request)
        assert listed(orchestrator).date == expected
    assert "replaced or removed" in orchestrator.ask(m.SetDocumentDate(document="1", date="")).reason


def test_kept_sentences_change_the_revision_and_last_until_the_file_changes():
    orchestrator = Orchestrator(objects := {})
    orchestrator.ask(add(edition("One."), 2))
    for keep in (True, False, True):
        revision = orchestrator.ask(m.ListDocuments()).revision
        orchestrator.ask(m.KeepAddressing(document="1", keep=keep))
        (info,) = Orchestrator(objects).ask(m.ListDocuments(revision=revision)).documents
        assert info.keeps_addressing == keep
    for file, kept in (("first", True), ("second", False)):
        edit(orchestrator, add(edition("Two.", file=file), 3))
        assert listed(orchestrator).keeps_addressing == kept


@pytest.mark.parametrize("date", ["2025-02-29", "2025-13", "2025-00", "0000", "3.7.2025", "2025\n", "٢٠٢٥"])
def test_a_date_that_does_not_exist_is_refused(date):
    assert "expected a date" in Orchestrator({}).ask(m.SetDocumentDate(document="1", date=date)).reason
