"""A quoted sentence comes with its writer and the reply, and without the date of the document that quotes it."""

from contextlib import aclosing

import pytest

from dcnr.gateway.answers.library import Library
from tests.documents.readers.test_lists import SENTENCE, read
from tests.documents.readers.test_quotations import CLAIM, HEADER, REPLY, WROTE, mail
from tests.gateway.answers.store import CLUB, Store
from tests.gateway.answers.test_findings import QUESTION, find, reply

QUOTED = "> The locker fee is 30 euros."
FILLER = f"{SENTENCE} " * 4


def store_with(body):
    store = Store(**CLUB)
    store.add("reply", *(passage.text for passage in read("a.eml", mail(body)).passages), title="Re", date="2026-11-10")
    return store


@pytest.mark.parametrize(
    ("body", "writer"),
    [
        (f"{WROTE}\n> {FILLER}\n\nTrue.\n\n> {CLAIM} {FILLER}\n\n{REPLY}", WROTE),
        (f"Hi Tom,\n\n{REPLY}\n\nIda\n\n{WROTE}\n> {FILLER} {CLAIM}", WROTE),
        ("\n".join((REPLY, "", *HEADER, "", FILLER, CLAIM)), f"> {HEADER[0]}\n> {HEADER[1]}"),
        (f"> {CLAIM} {FILLER}\n>\n> — Tom, 2019\n\n{REPLY}", "> — Tom, 2019"),
    ],
    ids=["between", "above", "header", "signed"],
)
async def test_a_quoted_sentence_is_not_served_alone(tmp_path, body, writer):
    (found,) = await find(store_with(body), tmp_path, QUESTION)
    async with aclosing(Library(store_with(body), tmp_path, background=False)) as library:
        await library.refresh(wait=True)
        searched = await library.search(QUESTION, 1)
    for excerpt in reply(found).sources[0].excerpt.text, searched[0].excerpt.text:
        assert {QUOTED, REPLY, *writer.splitlines()} <= set(excerpt.splitlines())


async def test_a_quotation_does_not_overrule_by_the_date_of_the_reply(tmp_path):
    store = store_with(f"{WROTE}\n> {CLAIM}")
    store.add("rules", "The locker fee is 25 euros.", title="Rules", date="2024")
    (found,) = await find(store, tmp_path, QUESTION)
    rule, claim = reply(found).quotes
    assert [(quote.label, quote.date) for quote in (rule, claim)] == [("Rules", "2024"), ("Re", "")]
    assert QUOTED in claim.markdown
