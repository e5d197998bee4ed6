"""The target of a link follows its text, if it is of use to a reader."""

import docx
import openpyxl
import pptx
import pytest
from docx.opc.constants import RELATIONSHIP_TYPE
from docx.oxml import OxmlElement
from docx.oxml.ns import qn

from dcnr.documents.content.document_date import document_date
from tests.data.document_files import lines, pdf, saved
from tests.data.office_files import open_document, run, word
from tests.data.test_formatting import seen
from tests.data.test_lists import read

pytestmark = pytest.mark.portable

URL = "https://example.org/regatta"


def as_docx():
    document = docx.Document()
    paragraph, link = document.add_paragraph("Sign "), OxmlElement("w:hyperlink")
    link.set(qn("r:id"), document.part.relate_to(URL, RELATIONSHIP_TYPE.HYPERLINK, is_external=True))
    link.append(paragraph.add_run("up here")._r)
    paragraph._p.append(link)
    paragraph.add_run(" today.")
    return saved(document)


def as_field():
    begin, separate, end = (f'<r><fldChar w:fldCharType="{kind}"/></r>' for kind in ("begin", "separate", "end"))
    code = f'<r><instrText> HYPERLINK "{URL}" \\h</instrText></r>'
    return word(f"<p>{run('Sign ')}{begin}{code}{separate}{run('up ')}{run('here')}{end}{run(' today.')}</p>")


def as_pptx():
    deck = pptx.Presentation()
    box = deck.slides.add_slide(deck.slide_layouts[6]).shapes.add_textbox(0, 0, 99, 99)
    for text, url in {"Sign ": None, "up ": URL, "here": URL, " today.": None}.items():
        piece = box.text_frame.paragraphs[0].add_run()
        piece.text, piece.hyperlink.address = text, url
    return saved(deck)


def as_pdf():
    link = f"<</Type/Annot/Subtype/Link/Rect[85 777 122 790]/A<</S/URI/URI({URL})>>>>"
    return pdf(lines("Sign up here today."), page=f"/Annots[{link}]")


FILES = {
    "a.md": lambda: f"Sign [up here]({URL}) today.",
    "a.rst": lambda: f"Sign `up here <{URL}>`_ today.",
    "a.html": lambda: f"Sign <a href='{URL}'>up <b>here</b> </a>today.",
    "a.docx": as_docx,
    "field.docx": as_field,
    "a.odt": lambda: open_document(f'<p>Sign <a href="{URL}">up </a><a href="{URL}">here</a> today.</p>'),
    "a.pptx": as_pptx,
    "a.pdf": as_pdf,
}


@pytest.mark.parametrize("name", FILES)
def test_the_target_follows_the_text_in_every_format(name):
    assert seen(name, FILES[name]()) == f"Sign up here ({URL}) today."


def test_a_link_over_two_lines_of_a_pdf_has_one_target():
    areas = "59 763 84 776", "85 777 100 790"
    links = "".join(f"<</Subtype/Link/Rect[{area}]/A<</S/URI/URI({URL})>>>>" for area in areas)
    data = pdf(lines("Sign up", "here today."), page=f"/Annots[{links}]")
    assert seen("a.pdf", data).replace(" / ", " ") == f"Sign up here ({URL}) today."


def test_lines_of_a_cell_stay_apart_after_a_target():
    page = "<table><tr><th>Role<th>Who<tr><td>Chair<td><a href='mailto:ann@example.org'>Ann</a><br>Ben</table>"
    assert seen("a.html", page) == "Role: Chair | Who: Ann (ann@example.org); Ben"


def test_cells_keep_their_targets():
    book = openpyxl.Workbook()
    book.active["A1"], book.active["A1"].hyperlink = "here", URL
    assert seen("a.xlsx", saved(book)) == f"here ({URL})"
    cell = f'<table:table-cell><p><a href="{URL}">here</a></p></table:table-cell>'
    table = f'<table:table table:name="Sheet1"><table:table-row>{cell}</table:table-row></table:table>'
    assert seen("a.ods", open_document(table, kind="spreadsheet")) == f"here ({URL})"


@pytest.mark.parametrize(
    ("url", "text", "added"),
    [
        ("mailto:ann@example.org?subject=Hi", "Ann", " (ann@example.org)"),
        ("tel:+49431123456", "Call", " (+49431123456)"),
        ("tel:+49431123456", "0431 / 12 34 56", ""),
        ("https://www.example.org/", "Example.org", ""),
        ("https://ann:secret@example.org/", "here", ""),
        (f"{URL}?{'x' * 300}", "here", " {very long targets of links}"),
        *((url, "here", "") for url in ("#fees", "../fees.html", "javascript:go()", "data:,a", "file:///a", "")),
    ],
)
def test_only_useful_targets_are_written(url, text, added):
    assert seen("a.html", f"<a href='{url}'>{text}</a>") == text + added


def test_a_wiki_page_does_not_drown_in_its_own_addresses():
    page = "".join(f"<a href='https://wiki.example.org/{number}'>a</a> " for number in range(21))
    expected = f"{'a ' * 21}here ({URL}) {{the targets of many links to one site}}"
    assert seen("a.html", f"{page}<a href='{URL}'>here</a>") == expected


def test_a_date_in_a_target_is_not_that_of_the_document():
    assert document_date(read("a.md", f"# Rules\n\n[Our blog]({URL}/2019-03-07)\n\nRow.")) == ""
