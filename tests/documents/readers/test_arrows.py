"""The arrows of a flow chart are read, or a note says that they were dropped."""

import pptx
import pytest
from lxml import etree
from pptx.enum.shapes import MSO_CONNECTOR, MSO_SHAPE
from pptx.oxml.ns import qn
from pptx.util import Cm

from tests.documents.readers.document_files import pdf, saved
from tests.documents.readers.office_files import line, open_document, word
from tests.documents.readers.test_formatting import seen
from tests.documents.readers.test_pdf import at, rule
from tests.documents.readers.test_spreadsheets import ods, ods_row

pytestmark = pytest.mark.portable

CHART = "Storm warning? → Yes → Stay ashore / Storm warning? → No → Go out"
TOP, LEFT, BOTTOM, RIGHT = range(4)


class Slide:
    """A question, with an answer to its right and one below it. Places are in centimeters."""

    def __init__(self):
        self.deck = pptx.Presentation()
        self.shapes = self.deck.slides.add_slide(self.deck.slide_layouts[6]).shapes
        self.question, self.right, self.below = (
            self.shape(MSO_SHAPE.RECTANGLE, x, y, 6, 2, text)
            for text, x, y in [("Storm\nwarning?", 2, 5), ("Stay ashore", 16, 5), ("Go out", 2, 12)]
        )
        for text, x, y in [("Yes", 11, 3.8), ("No", 5.5, 9)]:
            self.shapes.add_textbox(Cm(x), Cm(y), Cm(2), Cm(1)).text = text

    def shape(self, kind, x, y, width, height, text=""):
        shape = self.shapes.add_shape(kind, Cm(x), Cm(y), Cm(width), Cm(height))
        shape.text = text
        return shape

    def line(self, *ends, head=""):
        connector = self.shapes.add_connector(MSO_CONNECTOR.STRAIGHT, *map(Cm, ends))
        if head:
            etree.SubElement(connector.line._get_or_add_ln(), qn(f"a:{head}"), type="triangle")
        return connector

    def glue(self, head):
        for target, start, end in [(self.right, RIGHT, LEFT), (self.below, BOTTOM, TOP)]:
            connector = self.line(0, 0, 1, 1, head=head)
            connector.begin_connect(self.question, start)
            connector.end_connect(target, end)

    def seen(self):
        return seen("a.pptx", saved(self.deck))


@pytest.mark.parametrize(("head", "sign"), [("tailEnd", "→"), ("", "—")])
def test_glued_connectors_join_their_boxes_and_take_the_label_beside_them(head, sign):
    slide = Slide()
    slide.glue(head)
    assert slide.seen() == CHART.replace("→", sign)


def test_loose_arrows_join_the_boxes_that_they_reach_and_a_rule_joins_none():
    slide = Slide()
    slide.line(8.2, 6, 15.7, 6, head="tailEnd")
    slide.line(5, 11.8, 5, 7.1, head="headEnd")
    slide.line(8, 13, 19, 7)
    assert slide.seen() == CHART


def test_block_arrows_point_where_they_are_turned():
    slide = Slide()
    slide.shape(MSO_SHAPE.LEFT_ARROW, 8.5, 5.5, 7, 1).rotation = 180
    slide.shape(MSO_SHAPE.RIGHT_ARROW, 3, 9, 4, 1).rotation = 90
    assert slide.seen() == CHART


def test_an_arrow_that_reaches_no_box_has_a_note():
    slide = Slide()
    slide.glue("tailEnd")
    slide.line(8, 13, 20, 17, head="tailEnd")
    assert slide.seen() == f"{CHART} {{arrows}}"


ODT_STYLE = '<style name="G" family="graphic"><graphic-properties marker-end="Arrow"/></style>'
PDF_NOTE = "drawn arrows are not read (page 1)"
FILES = {
    "head.docx": (
        word(line("Go") + '<p><r><wsp><spPr><ln><tailEnd type="arrow"/></ln></spPr></wsp></r></p>'),
        "arrows",
    ),
    "block.docx": (word(line("Go") + '<p><r><wsp><spPr><prstGeom prst="downArrow"/></spPr></wsp></r></p>'), "arrows"),
    "older.docx": (word(line("Go") + '<p><r><pict><line><stroke endarrow="block"/></line></pict></r></p>'), "arrows"),
    "rule.docx": (word(line("Go") + '<p><r><wsp><spPr><ln><tailEnd type="none"/></ln></spPr></wsp></r></p>'), ""),
    "connector.odt": (open_document("<p>Go<connector/></p>"), "arrows"),
    "head.odt": (open_document('<p>Go<line style-name="G"/></p>', ODT_STYLE), "arrows"),
    "rule.odt": (open_document("<p>Go<line/></p>"), ""),
    "connector.ods": (
        ods(f"<table><shapes><connector/></shapes>{ods_row('Go')}</table>"),
        "pictures or other drawings",
    ),
    "head.pdf": (pdf(at(60, 700, "Go") + rule(90, 600, 150, 600) + "148 596 m 158 600 l 148 604 l f"), PDF_NOTE),
    "block.pdf": (
        pdf(at(60, 700, "Go") + "90 95 m 140 95 l 140 90 l 160 100 l 140 110 l 140 105 l 90 105 l f"),
        PDF_NOTE,
    ),
    "bullet.pdf": (pdf(at(60, 700, "Go") + "148 596 m 158 600 l 148 604 l f"), ""),
}


@pytest.mark.parametrize("name", FILES)
def test_other_formats_name_their_arrows(name):
    data, note = FILES[name]
    assert seen(name, data) == (f"Go {{{note}}}" if note else "Go")
