"""Visible text that reaches no passage causes a note, whichever reader has lost it."""

import random

import pytest

from dcnr.documents.readers import extraction
from dcnr.documents.readers.reader import FORMATS
from tests.documents.readers.random_documents import WRITERS, random_document
from tests.documents.readers.test_formatting import seen
from tests.documents.readers.test_mail import body_of, multipart, part

pytestmark = pytest.mark.portable

MISSING = "some of its text is in no passage"
SEEDS = range(4)


def file_of(seed, extension):
    document = random_document(seed)
    if extension in (".xlsx", ".ods", ".pptx"):  # With hidden or struck text, these have that note instead.
        document.runs = [(kind, text) for kind, text in document.runs if "void" not in text]
    return document, WRITERS[extension](document)


@pytest.mark.parametrize("extension", WRITERS)
def test_a_planted_omission_is_named_and_nothing_else(extension, monkeypatch):
    kind = FORMATS[extension]
    reader = extraction._READERS[kind]
    for seed in SEEDS:
        document, data = file_of(seed, extension)
        assert MISSING not in extraction.extract(f"a{extension}", data)[0], seed
        cells = [] if extension == ".rst" else [document.rows[-1][0]]
        # An item's words all occur elsewhere, too.
        lost = random.Random(f"{extension}{seed}").choice([*document.items, document.caption, *cells]).rstrip(".")

        def forgetful(data, lost=lost):
            extracted = reader(data)
            blocks = [
                block._replace(text=block.text.replace(lost, ""), caption=block.caption.replace(lost, ""))
                for block in extracted.blocks
            ]
            return extracted._replace(blocks=blocks)

        with monkeypatch.context() as planted:
            planted.setitem(extraction._READERS, kind, forgetful)
            assert f"{MISSING}, such as “{lost}”" in extraction.extract(f"a{extension}", data)[0], seed


def test_text_that_is_lost_in_cutting_is_named():
    headings = "".join(
        f"{'#' * level} {word} {'long ' * 20}\n" for level, word in enumerate(["Fees", "Adults", "Rowing"], 2)
    )
    assert f"{MISSING}, such as “Fees long" in seen("a.md", f"Rules\n\n{headings}\nPay.")


def test_what_only_the_plain_version_of_a_mail_says_is_named():
    page = part("text/html", "<table><tr><th>Group<th>Fee<tr><td>Adults<td>120</table>")
    table = "[image: logo]\nGroup Fee\nAdults 120"
    assert MISSING not in body_of(multipart("alternative", part("text/plain", table), page))
    assert f"{MISSING}, such as “Boathouse”" in body_of(multipart("alternative", part("text/plain", "Boathouse"), page))
