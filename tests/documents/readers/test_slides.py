"""On a slide, each text follows its own heading, or a note says that this is unclear."""

import copy

import pptx
import pytest
from pptx.util import Cm, Pt

from tests.documents.readers.document_files import saved
from tests.documents.readers.test_formatting import seen

pytestmark = pytest.mark.portable

YES, NO, ASK = "Dogs\nBicycles", "Fires\nDrones", "Tents\nMusic"
BOTH = "Allowed / Dogs / Bicycles / Forbidden / Fires / Drones"
HEADINGS = [("Allowed", 1, 4, 7, 1), ("Forbidden", 9, 4, 7, 1)]
TEXTS = [(YES, 1, 5, 7, 4), (NO, 9, 5, 7, 4)]
LEFT_HEADINGS = [("Allowed", 1, 4, 7, 3), ("Forbidden", 1, 9, 7, 3)]
RIGHT_TEXTS = [(YES, 9, 4, 7, 3), (NO, 9, 9, 7, 3)]
NOTE = " {it is unclear which text belongs to which heading on slide 1}"
SLIDES = {
    "between wide boxes": ([("Rules", 1, 2, 20, 1), *HEADINGS, *TEXTS, ("Thanks", 1, 15, 20, 1)], f"Rules / {BOTH} / Thanks"),
    "three columns": (
        [*HEADINGS, *TEXTS, ("Ask", 17, 4, 7, 1), (ASK, 17, 5, 7, 4), ("Thanks", 1, 15, 23, 1)],
        f"{BOTH} / Ask / Tents / Music / Thanks",
    ),
    "headings on the left": ([*LEFT_HEADINGS, *RIGHT_TEXTS], BOTH),
    "slight overlap": ([*HEADINGS, (YES, 1, 4.8, 8.5, 4), (NO, 9, 4.8, 7, 4)], BOTH),
    "grouped by row": ([HEADINGS, TEXTS], BOTH),
    "grouped by column": ([LEFT_HEADINGS, RIGHT_TEXTS], BOTH),
    "grouped cards": ([[HEADINGS[1], TEXTS[1]], [HEADINGS[0], TEXTS[0]]], BOTH),
    "rows of cards": (
        [*HEADINGS, *TEXTS, ("Ask", 1, 10, 7, 1), (ASK, 1, 11, 7, 4), ("Free", 9, 10, 7, 1), ("Tea\nJam", 9, 11, 7, 4)],
        f"{BOTH} / Ask / Tents / Music / Free / Tea / Jam",
    ),
    "cards of single lines": (
        [(text, 1 + at % 2 * 8, 2 + at // 2 * 2, 7, 1) for at, text in enumerate(["SAIL", "ROW", "8", "5", "DIVE", "SWIM", "9", "2"])],
        "SAIL: 8 | ROW: 5 / DIVE: 9 | SWIM: 2",
    ),
    "headings in one box": ([("Allowed\tForbidden", 1, 4, 15, 1), *TEXTS], f"Allowed Forbidden / Dogs / Bicycles / Fires / Drones{NOTE}"),
    "wide overlap": (
        [*HEADINGS, (YES, 1, 5, 15, 4), (NO, 9, 5, 7, 4)],
        f"Allowed / Forbidden / Dogs / Bicycles / Fires / Drones{NOTE}",
    ),
}  # fmt: skip


def add(shapes, entries):
    """Adds text boxes, whose places are in centimeters. A list is a group, and capitals are also large."""
    for entry in entries:
        if isinstance(entry, list):
            group = shapes.add_group_shape()
            add(group.shapes, [(text, *(2 * length for length in place)) for text, *place in entry])
            group.left, group.top, group.width, group.height = (
                length // 2 for length in (group.left, group.top, group.width, group.height)
            )
            continue
        text, *place = entry
        box = shapes.add_textbox(*map(Cm, place))
        box.text = text
        if text.isupper():
            box.text_frame.paragraphs[0].runs[0].font.size = Pt(24)


@pytest.mark.parametrize("name", SLIDES)
def test_text_boxes(name):
    deck, (entries, expected) = pptx.Presentation(), SLIDES[name]
    add(deck.slides.add_slide(deck.slide_layouts[6]).shapes, entries)
    assert seen("a.pptx", saved(deck)) == expected


def test_a_footer_does_not_mix_the_columns_of_placeholders():
    deck = pptx.Presentation()
    slide = deck.slides.add_slide(deck.slide_layouts.get_by_name("Comparison"))
    for shape, text in zip(slide.placeholders, ["Grounds", "Allowed", YES, "Forbidden", NO], strict=True):
        shape.text = text
    footer = next(shape for shape in slide.slide_layout.placeholders if shape.name.startswith("Footer"))
    slide.shapes.element.append(copy.deepcopy(footer.element))
    slide.shapes[-1].text = "Meeting"
    assert seen("a.pptx", saved(deck)) == "Allowed / - Dogs\n- Bicycles / Forbidden / - Fires\n- Drones / Meeting"
