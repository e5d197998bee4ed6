"""The structure of passages, and the text of excerpts."""

import pytest

from dcnr.documents.content.excerpts import Excerpt
from dcnr.documents.content.outline import outline
from dcnr.documents.content.passages import Passage
from dcnr.documents.language.sentences import sentences

STEPS = "Before you start:\n\n1. Open the vent. It sticks.\n  - Use the pole\n2. Light the kiln\n\nAsk Tom for help."


def tree(*texts):
    def shown(block):
        own = " ".join(texts[number][start:end] for number, (start, end) in block.sentences)
        return [own, *map(shown, block.children)] if block.children else own

    return list(map(shown, outline(texts)))


def test_items_belong_to_the_item_or_paragraph_above_them():
    assert tree(STEPS) == [
        ["Before you start:", ["1. Open the vent. It sticks.", "- Use the pole"], "2. Light the kiln"],
        "Ask Tom for help.",
    ]


def test_a_list_goes_on_in_the_next_passage_also_inside_an_item():
    assert tree("- Bees\n  - Shed 1", "    On Mondays\n  - Shed 2\n- Pond") == [
        ["", ["- Bees", "- Shed 1 On Mondays", "- Shed 2"], "- Pond"]
    ]


def test_a_remark_between_numbered_steps_does_not_end_them():
    assert tree("1. Fill\n2. Heat\n\nIt gets hot.\n\nStand back.\n\n3. Pour\n\nNext day:\n\n1. Clean\n2. Dry") == [
        ["", "1. Fill", "2. Heat It gets hot. Stand back.", "3. Pour"],
        ["Next day:", "1. Clean", "2. Dry"],
    ]


def test_each_row_of_a_table_is_a_block():
    assert tree("Fees\nA: 1 | B: 2\nA: 3 | B: 4\nIn euros") == ["Fees", "A: 1 | B: 2", "A: 3 | B: 4", "In euros"]
    assert tree("A: 1 | B: 2\n\n- x\n- y") == ["A: 1 | B: 2", ["", "- x", "- y"]]


@pytest.mark.parametrize(
    ("chosen", "text"),
    [
        ([0, 1, 2, 3, 4], "Before you start:\n1. Open the vent. It sticks.\n  - Use the pole\n2. Light the kiln"),
        ([1, 3], "1. Open the vent.\n[…]\n  - Use the pole\n[…]"),
        ([4], "[…]\n2. Light the kiln"),
        ([5], "Ask Tom for help."),
    ],
)
def test_an_excerpt_keeps_the_nesting_and_marks_its_gaps(chosen, text):
    spans = sentences(STEPS)
    assert Excerpt(Passage(title="", text=STEPS), tuple(spans[number] for number in chosen)).text == text
