"""The target of a link follows its text, if it is of use to a reader."""

import random
import string
import uuid

import docx
import openpyxl
import pptx
import pytest
from docx.opc.constants import RELATIONSHIP_TYPE
from docx.oxml import OxmlElement
from docx.oxml.ns import qn

from dcnr.documents.content.document_date import document_date
from dcnr.documents.readers.link_secrets import without_secrets
from tests.documents.readers.document_files import lines, pdf, saved
from tests.documents.readers.office_files import open_document, run, word
from tests.documents.readers.test_formatting import seen
from tests.documents.readers.test_lists import read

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


TOKEN = "5f0c2a9e-7b41-4d6a-9c13-e8b2d7a40f65"
PERSONAL = "{parts of links that may be personal}"


@pytest.mark.parametrize("name", FILES)
def test_a_token_stays_out_of_a_target_in_every_format(name, monkeypatch):
    monkeypatch.setitem(globals(), "URL", f"https://example.org/s/{TOKEN}")
    assert seen(name, FILES[name]()) == f"Sign up here (https://example.org/s/…) today. {PERSONAL}"


def test_a_token_stays_out_of_cells_titles_and_plain_mail():
    book = openpyxl.Workbook()
    book.active["A1"], book.active["A1"].hyperlink = "here", f"{URL}?t={TOKEN}"
    assert seen("a.xlsx", saved(book)) == f"here ({URL}?t=…) {PERSONAL}"
    mail = f"Subject: {URL}#{TOKEN}\n\nSee {URL}. Leave at <{URL}?t={TOKEN[:22]}\n{TOKEN[22:]}>, please."
    assert seen("a.eml", mail) == f"See {URL}. Leave at <{URL}?t=…>, please. {PERSONAL}"
    assert read("a.eml", mail).title == f"{URL}#…"


@pytest.mark.parametrize(
    ("address", "shared"),
    [
        ("https://x.org/news?page=2&token=abc&lang=de", "https://x.org/news?page=2&token=…&lang=de"),
        ("https://x.org/news?who=ann%40example.org", "https://x.org/news?who=…"),
        ("https://x.org/click?e=3f9a2b7c1d", "https://x.org/click?e=…"),
        ("https://x.org/unsubscribe/48213/a", "https://x.org/unsubscribe/…"),
        ("https://x.org/odhlasit?id=48213", "https://x.org/odhlasit?id=…"),
        (f"请见x.org/s/{TOKEN}，会费为800元。", "请见x.org/s/…，会费为800元。"),
        (f"詳しくはhttps://a:b@x.org/?t={TOKEN}をご覧ください", "詳しくはhttps://x.org/?t=…をご覧ください"),
        (f"https://x.org/2026年度/{TOKEN}", "https://x.org/2026年度/…"),
        ("https://x.org/?action=unsubscribe&id=48213", "https://x.org/?action=unsubscribe&id=…"),
        ("https://x.org/#access_token=abc", "https://x.org/#access_token=…"),
        ("https://x.org/#/join/Zk3pQ9xLm2Rt7Vb", "https://x.org/#/join/…"),
        ("https://x.org/fees;jsessionid=12", "https://x.org/fees;jsessionid=…"),
        ("ftp://ann:secret@x.org/fees", "ftp://x.org/fees"),
        (f"www.x.org/{TOKEN}.", "www.x.org/…."),
        ("https://x.org/go?url=https%3A%2F%2Fy.org%2F%3Fkey%3D1", "https://x.org/go?url=…"),
        ("https://youtu.be/dQw4w9WgXcQ?si=WG0QP1CZ6gkFf18b", "https://youtu.be/dQw4w9WgXcQ?si=…"),
    ],
)
def test_personal_parts_of_an_address_are_cut(address, shared):
    assert seen("a.txt", address) == f"{shared} {PERSONAL}"


@pytest.mark.parametrize(
    "address",
    [
        "https://x.org/files/Minutes_2026-03-17_v2.pdf#page=3",
        "https://x.org/wiki/HowToJoinTheClub?id=48213&utm_source=newsletter",
        "https://x.org/mitgliederversammlung2026/confirmed-dates/2026",
        "https://x.org/infoをご覧ください。連絡はinfo@x.orgへ。",
        "https://x.org/login?next=%2Ffees",
        "https://x.org/go?url=https%3A%2F%2Fy.org%2Ffees",
        "https://www.openstreetmap.org/#map=17/54.32133/10.13489",
        "https://www.youtube.com/watch?v=dQw4w9WgXcQ&t=42",
        "https://docs.google.com/forms/d/e/1FAIpQLSd3k9Xb7Qm2Rt7VbZk3pQ9xLm/viewform",
        "https://x.org/about-us/how-to-pay-the-annual-membership-fee\nDE89370400440532013000",
    ],
)
def test_an_ordinary_address_stays(address):
    assert seen("a.txt", address) == address


def test_random_tokens_are_found_wherever_they_stand():
    rng = random.Random(0)
    alphabets = "0123456789abcdef", string.ascii_letters + string.digits + "-_", string.ascii_uppercase + "234567"
    for _ in range(300):
        tokens = [str(uuid.UUID(int=rng.getrandbits(128))), "".join(rng.choices(rng.choice(alphabets), k=43))]
        for token in tokens:
            address = URL + rng.choice(["/{}", "/{}/view", "?x={}", "?a=1&x={}&b=2", "#{}", "#x={}"]).format(token)
            assert token[:12] not in without_secrets(address, set()), address
