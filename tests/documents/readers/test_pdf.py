"""A PDF gives what its pages show."""

import math
import re

import pytest

from dcnr.documents.readers.pdf import read_pdf
from dcnr.documents.readers.pdf.tilt import CROOKED
from tests.documents.readers.document_files import lines, pdf, stream

pytestmark = pytest.mark.portable

ROTA = [("Shift", "Monday", "Tuesday"), ("Early", "", "Ann"), ("Late", "Bob and\nhis crew", ""), ("Night", "Cy", "Dan")]
ROTA_LINES = [
    "Shift: Early | Tuesday: Ann",
    "Shift: Late | Monday: Bob and his crew",
    "Shift: Night | Monday: Cy | Tuesday: Dan",
]
PICTURE = "q 500 0 0 700 40 100 cm BI /W 1 /H 1 /BPC 8 /CS /G ID x EI Q\n"


def at(x, y, text, size=10, state=""):
    return f"q BT /F {size} Tf {state} {x} {y} Td ({text}) Tj ET Q\n"


def rule(left, bottom, right, top):
    return f"{left} {bottom} m {right} {top} l S\n"


def table(rows, rules="", top=700):
    """Cells of 100 by 30 points. ``rules`` has "-" for horizontal ones and "|" for vertical ones."""
    content, width = "", len(rows[0])
    for number, row in enumerate(rows):
        for column, text in enumerate(row):
            for line, part in enumerate(text.splitlines()):
                content += at(65 + 100 * column, top - 30 * number - 12 * (line + 1), part)
    if "-" in rules:
        content += "".join(rule(60, top - 30 * n, 60 + 100 * width, top - 30 * n) for n in range(len(rows) + 1))
    if "|" in rules:
        content += "".join(rule(60 + 100 * n, top, 60 + 100 * n, top - 30 * len(rows)) for n in range(width + 1))
    return content


def texts(*pages, **options):
    extracted = read_pdf(pdf(*pages, **options))
    assert not extracted.note
    return [block.text for block in extracted.blocks if block.text.strip()]


@pytest.mark.parametrize("rules", ["", "-", "|", "-|"])
def test_empty_and_wrapped_cells_keep_their_columns(rules):
    assert texts(at(65, 720, "Duties") + table(ROTA, rules) + at(65, 550, "Thanks.")) == [
        "Duties",
        *ROTA_LINES,
        "Thanks.",
    ]


@pytest.mark.parametrize("turn", ["0 1 -1 0 595 0", "-1 0 0 -1 595 842", "0 -1 1 0 0 842", "1 0 0 1 0 0"])
@pytest.mark.parametrize("rotation", [0, 90])
def test_rotated_pages(turn, rotation):
    struck = at(60, 100, "40 55") + rule(60, 103, 71, 103)
    assert texts(f"{turn} cm {table(ROTA, '-|', top=400)}{struck}", page=f"/Rotate {rotation}") == [*ROTA_LINES, "55"]


RENTS = ["Plot Rent Water Key", "Small 120 30 20", "Medium 180 45 30", "Large 260 60 40"]


def recognized(degrees, layer="rotated", rows=RENTS, top=700):
    """A scan's text layer, whose second row was guessed larger if it is tilted."""
    cos, sin = math.cos(math.radians(degrees)), math.sin(math.radians(degrees))
    matrix = f"{cos:f} {sin:f} {-sin:f} {cos:f}" if layer == "rotated" else "1 0 0 1"
    words = []
    for number, row in enumerate(rows):
        size = 11 if degrees and number == 1 else 10
        for column, word in enumerate(row.split()):
            x, y = 130 * column, -15 * number
            place = f"{60 + x * cos - y * sin:f} {top + x * sin + y * cos:f}"
            words.append((column, f"BT 3 Tr /F {size} Tf {matrix} {place} Tm ({word} ) Tj ET\n"))
    if layer == "level columns":
        words.sort(key=lambda word: word[0])
    return "".join(content for _, content in words)


@pytest.mark.parametrize("layer", ["rotated", "level", "level columns"])
@pytest.mark.parametrize("degrees", [0.5, -1, 4])
def test_each_page_of_a_tilted_scan_reads_as_a_straight_one(degrees, layer):
    straight = texts(PICTURE + recognized(0))
    assert straight[-1] == "Plot: Large | Rent: 260 | Water: 60 | Key: 40"
    assert texts(PICTURE + recognized(degrees, layer), PICTURE + recognized(-degrees, layer)) == straight * 2


def test_a_scan_whose_lines_are_not_parallel_has_a_note():
    assert CROOKED in read_pdf(pdf(PICTURE + recognized(2) + recognized(-1, top=400))).note


def test_tilted_print_keeps_its_rules_and_hides_what_is_covered():
    hidden = at(400, 100, "Secret") + "395 95 90 20 re f " + at(60, 200, "40 55") + rule(60, 203, 71, 203)
    assert texts(f"0.9994 0.0349 -0.0349 0.9994 0 0 cm {table(ROTA, '-|')}{hidden}") == [*ROTA_LINES, "55"]


def test_a_missing_rule_merges_cells():
    content = table([ROTA[0], ("Early", "Ann", "Bob"), ("Late", "closed", "")], "-")
    content += rule(160, 700, 160, 610) + rule(260, 700, 260, 640)
    assert texts(content)[-1] == "Shift: Late | Monday: closed | Tuesday: closed"


@pytest.mark.parametrize("rules", ["", "-|"])
@pytest.mark.parametrize("repeated", [[], ROTA[:1]])
def test_a_table_keeps_its_header_on_later_pages(rules, repeated):
    pages = [table(rows, rules, top=200) for rows in (ROTA[:2], [*repeated, ROTA[2]], [*repeated, ROTA[3]])]
    blocks = [block for block in read_pdf(pdf(*pages)).blocks if ":" in block.text]
    assert [(block.page, block.text) for block in blocks] == list(enumerate(ROTA_LINES, 1))


def test_a_second_header_holds_on_later_pages():
    second = [("Shift", "Friday", "Sunday"), ("Early", "Ed", "Flo")]
    pages = [table(rows, "-|", top=200) for rows in (ROTA[:2], [ROTA[3], *second], [("Late", "Gus", "Hal")])]
    assert texts(*pages)[-1] == "Shift: Late | Friday: Gus | Sunday: Hal"


@pytest.mark.parametrize("count", [3, 12])
@pytest.mark.parametrize("is_drawn_across", [False, True])
def test_two_columns_of_prose_are_no_table(count, is_drawn_across):
    parts = [
        (x, 700 - 12 * n, f"and the {what} are checked in week {n}")
        for x, what in ((60, "boats"), (300, "oars"))
        for n in range(count)
    ]
    drawn = sorted(parts, key=lambda part: -part[1]) if is_drawn_across else parts
    assert " ".join(texts("".join(at(*part) for part in drawn))) == " ".join(part[2] for part in parts)


def test_a_numbered_list_is_no_table():
    assert " ".join(texts(table([("1.", "Welcome"), ("2.", "Fees"), ("3.", "Boats")]))) == "1. Welcome 2. Fees 3. Boats"


def test_words_are_whole_across_gaps_and_pages():
    first = at(60, 130, "The committee sets all of the fees for pre-") + at(60, 118, "and post-season accord-")
    second = at(60, 780, "mittee likes.")
    found = " ".join(texts(first + at(60, 90, "ing to what the com-"), second))
    assert found == "The committee sets all of the fees for pre- and post-season according to what the committee likes."


def test_arabic_has_its_ligatures_and_numbers_in_order():
    sentence = "رسوم الاشتراك 120 للأطفال"
    glyphs = re.findall("ل[اأ]|.", sentence.replace("120", "021"))[::-1]
    codes = {glyph: 32 if glyph == " " else 65 + n for n, glyph in enumerate(dict.fromkeys(glyphs))}
    pairs = "".join(f"<{code:02X}> <{glyph.encode('utf-16-be').hex()}>\n" for glyph, code in codes.items())
    mapping = stream(f"begincmap {len(codes)} beginbfchar\n{pairs}endbfchar endcmap")
    content = at(300, 700, "".join(chr(codes[glyph]) for glyph in glyphs))
    assert texts(content, objects=[mapping], font="/ToUnicode 4 0 R") == [sentence]


@pytest.mark.parametrize(
    ("shape", "annotation", "shown"),
    [
        (rule(60, 703, 71, 703), "", "55 euros"),
        ("60 702.5 11 0.6 re f", "", "55 euros"),
        ("", "/StrikeOut", "55 euros"),
        ("", "/Underline", "4055 euros"),
        (rule(60, 699, 71, 699), "", "4055 euros"),
        (rule(10, 703, 500, 703), "", "4055 euros"),
    ],
)
def test_only_struck_text_is_left_out(shape, annotation, shown):
    page = (
        annotation and f"/Annots[<</Subtype{annotation}/Rect[60 698 200 710]/QuadPoints[60 710 71 710 60 698 71 698]>>]"
    )
    assert texts(at(60, 700, "4055 euros") + shape, page=page) == [shown]


@pytest.mark.parametrize(
    "hidden",
    [
        at(60, 600, "Secret", state="3 Tr"),
        at(60, 600, "Secret", state="1 g"),
        at(60, 600, "Secret", size=0.5),
        at(60, 900, "Secret"),
        at(60, 600, "Secret") + "55 595 90 20 re f",
        "55 595 90 20 re f " + at(60, 600, "Secret"),
        f"/OC /L BDC {at(60, 600, 'Secret')} EMC",
    ],
)
def test_invisible_text_is_left_out(hidden):
    layer = {"objects": ["<</Type/OCG/Name(Draft)>>"], "resources": "/Properties<</L 4 0 R>>"}
    assert texts(at(60, 700, "Open") + hidden, catalog="/OCProperties<</OCGs[4 0 R]/D<</OFF[4 0 R]>>>>", **layer) == [
        "Open"
    ]


@pytest.mark.parametrize(("background", "state"), [(PICTURE, "3 Tr"), (PICTURE, "1 g"), ("55 595 400 20 re f ", "1 g")])
def test_recognized_text_and_white_text_on_a_background_are_kept(background, state):
    sentence = "The boats are kept in the shed behind the old mill."
    assert texts(background + at(60, 600, sentence, state=state)) == [sentence]


def test_a_footnote_mark_is_no_digit_of_a_number():
    assert texts("BT /F 10 Tf 60 700 Td (It is 50) Tj /F 6 Tf 4 Ts (1) Tj /F 10 Tf 0 Ts (, or more) Tj ET") == [
        "It is 50¹, or more"
    ]


def test_form_fields_and_drawn_boxes_stand_beside_their_labels():
    fields = [
        "/FT/Tx/T(a)/V(Ann)/Rect[93 696 200 712]",
        "/FT/Ch/Ff 131072/T(b)/V(s)/Opt[[(a)(Adult)][(s)(Student)]]/Rect[93 676 200 692]",
        "/FT/Btn/T(c)/V/Yes/AS/Yes/Rect[46 658 56 668]",
        "/FT/Btn/T(d)/V/Off/AS/Off/Rect[46 638 56 648]",
        "/FT/Tx/T(e)/V(Secret)/F 2/Rect[93 500 200 512]",
    ]
    labels = "".join(
        at(60, 700 - 20 * n, text) for n, text in enumerate(["Name:", "Class:", "Key", "Rack", "Gym", "Bar"])
    )
    boxes = "46 618 10 10 re 46 598 10 10 re S " + rule(47, 619, 55, 627)
    references = " ".join(f"{4 + n} 0 R" for n in range(len(fields)))
    form = {"page": f"/Annots[{references}]", "catalog": f"/AcroForm<</Fields[{references}]>>"}
    found = texts(labels + boxes, objects=[f"<</Subtype/Widget{one}>>" for one in fields], **form)
    assert " ".join(found) == "Name: Ann Class: Student [x] Key [ ] Rack [x] Gym [ ] Bar"


@pytest.mark.parametrize(
    ("content", "doubt"),
    [
        (PICTURE + at(60, 50, "Scanned by the office"), "text in pictures"),
        (lines(r"\001\003\004\005"), "a font does not name"),
        (table([("Class", "Fee"), ("Adult\nChild", "40\n20")], "-|"), "values of a table"),
    ],
)
def test_doubts_name_their_page(content, doubt):
    assert re.fullmatch(rf"{doubt}.* \(page 2\)", read_pdf(pdf(lines("Fine."), content)).note)


def test_one_string_may_be_spread_over_several_cells():
    content = table([ROTA[0], ("Early", "", "")], "-|") + at(165, 658, "12", state="95 Tc")
    assert texts(content) == ["Shift: Early | Monday: 1 | Tuesday: 2"]


def test_a_table_goes_on_past_a_footnote_and_a_header_of_two_lines():
    header = at(60, 810, "Rowing club") + at(60, 798, "Duties")
    first = header + table(ROTA[:2], "-|", top=200) + at(60, 100, "Swaps are allowed.", size=7)
    assert texts(first, header + table(ROTA[2:], "-|"))[-2:] == ROTA_LINES[1:]


def test_a_header_without_inner_rules_is_not_merged():
    content = table(ROTA, "-") + "".join(rule(x, 700 if x in (60, 360) else 670, x, 580) for x in (60, 160, 260, 360))
    assert texts(content) == ROTA_LINES


def test_the_time_and_address_that_a_browser_prints_are_left_out():
    margins = at(25, 820, "12/31/26, 5:02 AM Fees", 8) + at(25, 17, "https://club.example/fees 1/1", 8)
    assert texts(at(60, 700, "3/5/26, 9:00 Race") + margins) == ["3/5/26, 9:00 Race"]


def test_a_number_on_the_right_of_its_cell_stays_apart_from_the_next_cell():
    content = at(60, 700, "Day") + at(153, 700, "No") + at(180, 700, "Who") + at(260, 700, "Fee")
    content += at(60, 685, "Mon") + at(155, 685, "11") + at(172, 685, "Ann") + at(260, 685, "50")
    content += at(60, 670, "Tue") + at(155, 670, "12") + at(260, 670, "60")
    assert texts(content)[0] == "Day: Mon | No: 11 | Who: Ann | Fee: 50"


def test_short_columns_of_unequal_length_are_no_table():
    parts = [(60, 700 - 12 * n, "Boote und Riemen liegen neben den") for n in range(5)]
    parts += [(300, 700 - 12 * n, "alten Stegen am Ufer und bei den") for n in range(3)]
    assert " ".join(texts("".join(at(*part) for part in parts))) == " ".join(part[2] for part in parts)


def test_digits_below_each_other_are_not_one_number():
    """LibreOffice Calc may draw a column's numbers one after the other."""
    names = "".join(at(65, 700 - 13 * row, name) for row, name in enumerate(["Voice", "Alto", "Bass", "Tenor"]))
    numbers = "".join(at(200, 700 - 13 * row, number) for row, number in enumerate(["Count", "7", "9", "8"]))
    assert texts(names + numbers) == ["Voice: Alto | Count: 7", "Voice: Bass | Count: 9", "Voice: Tenor | Count: 8"]
