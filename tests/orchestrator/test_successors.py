"""The passage that a correction is offered in place of its changed one says what the correction is about."""

import pytest

from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.ids import sha256_of
from dcnr.protocol import messages as m
from tests.orchestrator.test_versions import Club

ADULTS = "Adults pay 60 euros a year. Their fee includes a locker, the insurance and the use of all boats."
STUDENTS, DEARER = "Students pay 25 euros a year.", "Students pay 30 euros a year."
DUE = "Fees are due on 31 January."
GUESTS = "Guests pay 5 euros a day, or 40 euros a year."


def prices(*texts):
    passages = tuple(Passage(title="Prices", heading="Fees", text=text) for text in texts)
    return DocumentText(
        name="prices.md", title="Prices", source_sha256=sha256_of(str(texts).encode()), passages=passages
    )


@pytest.mark.parametrize(
    ("before", "after", "successor"),
    [
        pytest.param(
            [f"{ADULTS} {STUDENTS}", DUE],
            [f"Rowing is fun. {ADULTS}", f"{DEARER} {DUE}"],
            f"{DEARER} {DUE}",
            id="its sentence moves to the next passage",
        ),
        pytest.param([STUDENTS, GUESTS], [GUESTS], None, id="only a neighbor is left"),
        pytest.param([STUDENTS, DEARER], [DEARER], DEARER, id="a neighbor says nearly the same"),
        pytest.param([f"{ADULTS} {STUDENTS}", GUESTS], [ADULTS, GUESTS], ADULTS, id="its sentence is deleted"),
    ],
)
def test_the_successor_of_a_passage(before, after, successor):
    club, first = Club(), prices(*before)
    id = club.ask(m.AddDocument(text=first.to_bytes()))["id"]
    correction = club.correct(passages=[first.passages[0].id], excerpts=[])
    club.review("Ana", club.ask(m.UploadDocument(key="Ben", text=prices(*after).to_bytes(), replaces=id))["id"])
    (change,) = club.organize(m.SearchSubmissions(submission=correction))["submissions"][0]["changes"]
    assert (change["new"] and change["new"]["text"]) == successor
