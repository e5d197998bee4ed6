"""Cutting text into passages."""

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from dcnr.documents.content.passages import DocumentText
from dcnr.documents.readers.passages import BREAK, Block, clean, cut, tokens

pytestmark = pytest.mark.portable

SENTENCES = {
    "Latin": "The boats are stored in the shed behind the old mill until spring. ",
    "Cyrillic": "Лодки хранятся в сарае за старой мельницей до самой весны. ",
    "Chinese": "船只一直存放在老磨坊后面的棚子里，直到春天。",
}


@pytest.mark.parametrize("sentence", SENTENCES.values(), ids=SENTENCES)
def test_a_long_paragraph_is_cut_between_sentences_into_passages_of_200_to_300_tokens(sentence):
    passages = cut([Block(sentence * 100)], "Rules")
    assert all(200 <= tokens(one.text) <= 300 for one in passages[:-2])
    assert all(150 <= tokens(one.text) <= 300 for one in passages[-2:])  # They share the rest.
    assert sum(one.text.count(sentence.strip()) for one in passages) == 100


def test_paragraphs_stay_whole_where_they_fit():
    paragraph = (SENTENCES["Latin"] * 7).strip()
    assert [one.text for one in cut([Block(paragraph)] * 8, "Rules")] == [f"{paragraph}\n\n{paragraph}"] * 4


def test_a_passage_has_the_headings_above_it_and_the_page_on_which_it_begins():
    blocks = [
        *(Block("Rules", 1, 1), Block("Boats", 2, 1), Block("Storage", 3, 1), Block("In the", 0, 1), Block("shed.", 0, 2)),
        *(BREAK, Block("Or outside.", 0, 3), Block("No dogs", 2, 3), Block("Fees", 2, 3), Block("Ten.", 0, 4)),
    ]  # fmt: skip
    assert [(one.heading, one.page, one.text) for one in cut(blocks, "Rules")] == [
        ("Boats › Storage", 1, "In the shed."),
        ("Boats › Storage", 3, "Or outside."),
        ("No dogs", 3, "No dogs"),
        ("Fees", 4, "Ten."),
    ]


def test_control_characters_do_not_survive():
    assert clean("\x1b[32ma\x1b[2J\0b\u202e\tc\xadd\r\n\r\n e\u0301\x9b \ud800") == "a[2Jb cd\né"


@pytest.mark.trial
@settings(max_examples=25, deadline=None)
@given(st.lists(st.tuples(st.text(max_size=12), st.integers(1, 300)), max_size=5))
@example([("x", 5000)])
def test_any_text_is_kept_whole_in_passages_that_can_be_stored(parts):
    blocks = [Block(text * times) for text, times in parts] + [Block("end")]
    document = DocumentText(name="a", title="a", source_sha256="", passages=cut(blocks, "a"))
    assert DocumentText.from_bytes(document.to_bytes()) == document
    assert all(0 < tokens(one.text) <= 300 for one in document.passages)
    kept, given = "".join(one.text for one in document.passages), "".join(clean(one.text) for one in blocks)
    assert "".join(kept.split()) == "".join(given.split())
