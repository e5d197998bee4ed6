"""Lists keep their markers and their nesting in every format, and are cut between items."""

import pptx
import pytest

from dcnr.documents.content.document_date import document_date
from dcnr.documents.content.passages import DocumentText
from dcnr.documents.readers.extraction import extract
from dcnr.documents.readers.passages import TOKENS_MOST, Block, cut, tokens
from tests.documents.readers.document_files import pdf, saved
from tests.documents.readers.office_files import line, open_document, word

pytestmark = pytest.mark.portable

LIST = "Do this:\n\n1. Open\n  - Lid\n  - Valve\n    Slowly.\n2. Cut\n\nDone."
SENTENCE = "The boats are stored in the shed behind the old mill until spring."


def read(name, data):
    return DocumentText.from_bytes(extract(name, data.encode() if isinstance(data, str) else data)[1])


def text_of(name, data):
    return "\n".join(passage.text for passage in read(name, data).passages)


def as_docx():
    """As with Word's style "List Bullet 2", the nested list is the first level of another list."""
    numbering = ""
    for key, (kind, text, twips) in enumerate([("decimal", "%1.", 360), ("bullet", "•", 720)]):
        level = f'<start w:val="1"/><numFmt w:val="{kind}"/><lvlText w:val="{text}"/>'
        level += f'<pPr><ind w:left="{twips}" w:hanging="360"/></pPr>'
        numbering += f'<abstractNum w:abstractNumId="{key}"><lvl w:ilvl="0">{level}</lvl></abstractNum>'
        numbering += f'<num w:numId="{key + 1}"><abstractNumId w:val="{key}"/></num>'
    number, bullet = '<numPr><numId w:val="1"/></numPr>', '<numPr><numId w:val="2"/></numPr>'
    body = line("Do this:") + line("Open", number) + "<p/>" + line("Lid", bullet) + line("Valve", bullet)
    return word(
        body + line("Slowly.", '<ind w:left="720"/>') + line("Cut", number) + line("Done."), numbering=numbering
    )


def as_odt():
    styles = """<list-style style:name="L"><list-level-style-number text:level="1" style:num-format="1" style:num-suffix="."/>
        <list-level-style-bullet text:level="2" text:bullet-char="◦"/></list-style>"""
    inner = "<list><list-item><p>Lid</p></list-item><list-item><p>Valve</p><p>Slowly.</p></list-item></list>"
    items = f"<list-item><p>Open</p>{inner}</list-item><list-item><p>Cut</p></list-item>"
    return open_document(f'<p>Do this:</p><list text:style-name="L">{items}</list><p>Done.</p>', styles)


def as_pptx():
    deck = pptx.Presentation()
    frame = deck.slides.add_slide(deck.slide_layouts[1]).placeholders[1].text_frame
    frame.text = "Do this:\nOpen\nLid\nValve\nSlowly.\nCut\nDone."
    markers = "buNone", "buAutoNum", "", "", "buNone", "buAutoNum", "buNone"
    for paragraph, level, marker in zip(frame.paragraphs, (0, 0, 1, 1, 2, 0, 0), markers, strict=True):
        paragraph.level = level
        if marker:
            attributes = {"type": "arabicPeriod"} if marker == "buAutoNum" else {}
            paragraph._pPr.append(paragraph._pPr.makeelement(paragraph._pPr.tag.replace("pPr", marker), attributes))
    return saved(deck)


def as_pdf():
    rows = [
        (60, "Do this:"),
        (70, "1. Open"),
        (90, "- Lid"),
        (90, "- Valve"),
        (102, "Slowly."),
        (70, "2. Cut"),
        (60, "Done."),
    ]
    tops = 700, 686, 672, 658, 636, 622, 600
    return pdf("".join(f"BT /F 11 Tf {x} {y} Td ({text}) Tj ET\n" for (x, text), y in zip(rows, tops, strict=True)))


FILES = {
    "a.md": lambda: "Do this:\n1. Open\n   * Lid\n   * Valve\n\n     Slowly.\n1. Cut\n\nDone.",
    "a.rst": lambda: "Do this:\n\n#. Open\n\n   * Lid\n   * Valve\n\n     Slowly.\n\n#. Cut\n\nDone.",
    "a.html": lambda: "Do this:<ol><li>Open</li><ul><li>Lid<li><p>Valve<br>Slowly.</ul><li>Cut</ol>Done.",
    "a.txt": lambda: "Do this:\n 1. Open\n\t• Lid\n\t• Valve\n\t  Slowly.\n\n 2. Cut\n\nDone.",
    "a.docx": as_docx,
    "a.odt": as_odt,
    "a.pptx": as_pptx,
    "a.pdf": as_pdf,
}


@pytest.mark.parametrize("name", FILES)
def test_every_format_gives_the_same_list(name):
    assert text_of(name, FILES[name]()) == LIST


@pytest.mark.parametrize(
    ("name", "data", "expected"),
    [
        ("a.txt", "1. Open\na) Lid\nb) Valve and\ntap\n2. Cut\nDone.", "1. Open\n  a) Lid\n  b) Valve and\n    tap\n2. Cut\n\nDone."),
        ("a.txt", "Bring:\n* Cups\n* Tea\nLeave:\n* Dogs\n* Wine", "Bring:\n\n- Cups\n- Tea\n\nLeave:\n\n- Dogs\n- Wine"),
        ("a.txt", f"1. Aus\n2. {'Danach ' * 8}den\nHahn zudrehen", f"1. Aus\n2. {'Danach ' * 8}den\n  Hahn zudrehen"),
        ("a.txt", " 9. Nine\n10. Ten", "9. Nine\n10. Ten"),
        ("a.txt", "+ cheap\n– slow", "+ cheap\n- slow"),
        ("a.txt", "3. März 2025\n  Kiel\n\nWir sind\n- wie immer - da.", "3. März 2025\nKiel\n\nWir sind\n- wie immer - da."),
        ("a.html", "<p>Bring:<br>\n  • Oars<br>• Caps<p>• Tea", "Bring:\n\n- Oars\n- Caps\n- Tea"),
        ("a.html", "<ul style='list-style:none'><li>Home<li>News</ul>", "Home\n\nNews"),
        ("a.html", "<ul><li><li><ul><li>Deep</ul><li>Flat</ul>", "- Deep\n- Flat"),
        ("a.html", "<table><tr><th>A<th>B<tr><td>1<td><ul><li>Ann<li>Ben</ul></table>", "A: 1 | B: Ann; Ben"),
        ("a.md", "- [x] Paid\n- [ ] Signed", "[x] Paid\n[ ] Signed"),
        ("a.md", "```\n* a\n* b\n```", "* a\n* b"),
    ],
)  # fmt: skip
def test_what_counts_as_a_list(name, data, expected):
    assert text_of(name, data) == expected


def test_an_odt_list_that_is_indented_below_another_is_nested():
    styles = '<style:style style:name="P" style:family="paragraph"><paragraph-properties margin-left="1.27cm"/></style:style>'
    body = ""
    for name, margin in {"Outer": "0.25in", "Inner": "0.5in"}.items():
        level = f'<list-level-style-bullet level="1" bullet-char="•"><alignment margin-left="{margin}"/></list-level-style-bullet>'
        styles += f'<list-style style:name="{name}">{level}</list-style>'
        body += f'<list text:style-name="{name}"><list-item><p>{name}</p></list-item></list>'
    data = open_document(body + '<p text:style-name="P">More</p><p>Done.</p>', styles)
    assert text_of("a.odt", data) == "- Outer\n  - Inner\n    More\n\nDone."


def test_a_date_in_an_item_is_found():
    assert document_date(read("a.md", "# Minutes\n\n- Date: 18 March 2025\n- Present: Ann")) == "2025-03-18"
    assert document_date(read("a.md", "# Board\n\n- 18 March 2025\n- Boathouse")) == "2025-03-18"


def item(depth, sentences=1):
    return Block("- " + " ".join([SENTENCE] * sentences), depth=depth, begins_item=True)


def texts_of(blocks):
    texts = [passage.text for passage in cut(blocks, "Rules")]
    assert all(0 < tokens(text) <= TOKENS_MOST for text in texts)
    return texts


@pytest.mark.parametrize("before", [3, 9, 14, 25])
def test_a_list_that_fits_stays_with_its_introducing_sentence(before):
    texts = texts_of([Block(f"{SENTENCE} " * before + "Do this:"), *[item(1)] * 14, Block(f"{SENTENCE} " * 9)])
    assert any("Do this:\n\n" + "\n".join([item(1).text] * 14) in text for text in texts)


def test_a_longer_list_is_cut_between_its_outermost_items():
    texts = texts_of([item(1), *[item(2)] * 6] * 7)
    assert len(texts) > 2
    assert all(text.startswith("- ") for text in texts)


def test_a_passage_that_begins_inside_an_item_keeps_its_indentation():
    texts = texts_of([item(1), *[item(2, 2)] * 20])
    assert "\n".join(texts) == "\n  ".join([item(1).text, *[item(2, 2).text] * 20])
    _, *rest = texts_of([item(1), item(2, 50)])
    assert rest
    assert all(text.startswith("    The boats") for text in rest)
