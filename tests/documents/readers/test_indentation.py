"""Items and rows that only their indentation puts into a group keep that group, in every format."""

import pytest
from openpyxl.styles import Alignment

from dcnr.documents.readers.csv_reader import read_csv
from dcnr.documents.readers.row_groups import UNGROUPED
from tests.documents.readers.document_files import pdf, saved
from tests.documents.readers.office_files import line, open_document, word
from tests.documents.readers.test_formatting import seen
from tests.documents.readers.test_header_rows import slide_table
from tests.documents.readers.test_pdf import at, table
from tests.documents.readers.test_spreadsheets import ods, workbook, xlsx

pytestmark = pytest.mark.portable

ITEMS = (
    (0, "Boat gear"),
    (1, "Oars"),
    (1, "Life jackets for all who come along"),
    (2, "Small"),
    (0, "Food"),
    (1, "Water"),
)
LIST = "Bring these: / " + "\n".join(f"{'  ' * level}- {text}" for level, text in ITEMS) + " / See you."
LINES = (0, "Bring these:"), *ITEMS, (0, "See you.")
ODT_MARGINS = "".join(
    f'<style name="P{level}" family="paragraph"><paragraph-properties margin-left="{level}cm"/></style>'
    for level in range(3)
)


def joined(template, entries=LINES):
    return "".join(template(level, text) for level, text in entries)


def outlook_item(level, text):
    font, marker = [("Symbol", "·"), ('"Courier New"', "o"), ("Wingdings", "§")][level]
    return (
        f"<p class=MsoListParagraph style='text-indent:-18.0pt;mso-list:l0 level{level + 1} lfo1'>"
        f"<![if !supportLists]><span style='font-family:{font}'><span style='mso-list:Ignore'>{marker}"
        f"<span>&nbsp;&nbsp; </span></span></span><![endif]>{text}<o:p></o:p></p>"
    )


def around(items, template="<p>{}</p>"):
    return template.format("Bring these:") + items + template.format("See you.")


LISTS = {
    "spaces.txt": lambda: joined(lambda level, text: f"{'  ' * level}{text}\n"),
    "tabs.txt": lambda: joined(lambda level, text: "\t" * level + f"{text}\n\n"),
    "outlook.html": lambda: around(joined(outlook_item, ITEMS)),
    "margins.html": lambda: joined(lambda level, text: f"<p style='margin:0 0 0 {level * 40}px'>\n   {text}"),
    "bullets.html": lambda: around(joined(lambda level, text: f"<p style='padding-left:{level}em'>• {text}", ITEMS)),
    "spaces.html": lambda: joined(lambda level, text: f"{'&nbsp; ' * level}{text}<br>\n"),
    "margins.docx": lambda: word(joined(lambda level, text: line(text, f'<ind w:left="{level * 720}"/>'))),
    "first lines.docx": lambda: word(joined(lambda level, text: line(text, f'<ind w:firstLine="{level * 720}"/>'))),
    "spaces.docx": lambda: word(joined(lambda level, text: line("   " * level + text))),
    "margins.odt": lambda: open_document(
        joined(lambda level, text: f'<p style-name="P{level}">{text}</p>'), ODT_MARGINS
    ),
    "tabs.odt": lambda: open_document(joined(lambda level, text: f"<p>{'<tab/>' * level}{text}</p>")),
    "spaces.odt": lambda: open_document(joined(lambda level, text: f'<p><s c="{level * 4}"/>{text}</p>')),
}


@pytest.mark.parametrize("name", LISTS)
def test_indented_lines_are_a_nested_list(name):
    assert seen(name, LISTS[name]()) == LIST


@pytest.mark.parametrize("marker", ["", "- "])
def test_a_printed_list_begins_and_ends_between_lines_that_look_wrapped(marker):
    prose = "Everybody who comes along on Saturday has to bring these."
    entries = (0, prose), *((level, marker + text) for level, text in ITEMS), (0, "See you.")
    page = "".join(at(60 + 20 * level, 700 - 14 * row, text) for row, (level, text) in enumerate(entries))
    assert seen("a.pdf", pdf(page)) == LIST.replace("Bring these:", prose)


@pytest.mark.parametrize(
    ("name", "data"),
    [
        ("a.txt", "def total(a):\n    b = a\n    return b"),
        ("a.txt", "wlan0 is up\n    RX packets:0 errors:0\n    TX packets:0 errors:0"),
        ("a.txt", "Contents\n        Figures\n        Tables\n   Section 1"),
        ("a.txt", "Kind regards\n    Ann"),
        ("a.txt", "Annual Report\n   Rowing\n      Kiel"),
        ("a.txt", "Ann said\n    We row.\nBen said\n    We sail."),
        ("a.txt", f"Rule\n  {'Boats are kept dry ' * 3}and\n  locked"),
        ("a.html", "<p>Menu<div style='padding:0 20px'><p>Home<p>News</div>"),
        ("a.html", "<p>Menu<p>\n    Home<p>\n    News"),
    ],
)
def test_other_indentation_makes_no_list(name, data):
    assert "- " not in seen(name, data)


def test_a_calculated_amount_is_no_code():
    text = "Juniors\n  Bus 3 x 200 = 600 EUR\n  Kit = €250"
    assert seen("a.txt", text) == "- Juniors\n  - Bus 3 x 200 = 600 EUR\n  - Kit = €250"


def test_a_line_that_introduces_one_group_is_no_item():
    assert seen("a.txt", "Bring:\n   Oars\n   Caps") == "Bring: / - Oars\n- Caps"


HEADER = "Budget", "Plan", "Spent"
ROWS = (
    (0, ("Juniors", "900", "850")),
    (1, ("Travel", "600", "570")),
    (2, ("Bus", "450", "440")),
    (1, ("Equipment", "300", "280")),
    (0, ("Seniors", "400", "390")),
    (1, ("Travel", "400", "390")),
    (0, ("Reserve", "50", "10")),
)
TABLE = (0, HEADER), *ROWS
GROUPS = "", "Juniors | ", "Juniors | Travel | ", "Juniors | ", "", "Seniors | ", ""
ROW_LINES = "\n".join(
    f"{groups}Budget: {key} | Plan: {plan} | Spent: {spent}"
    for groups, (_, (key, plan, spent)) in zip(GROUPS, ROWS, strict=True)
)


def grid(row, cell, first):
    """Fills in the templates of a row and a cell. ``first`` makes a row's first cell from its level and text."""
    return joined(lambda level, texts: row.format(first(level, texts[0]) + "".join(map(cell.format, texts[1:]))), TABLE)


def typed(template, blank, row="{}\n"):
    return grid(row, template, lambda level, text: template.format(blank * level + text))


def as_xlsx(blank=""):
    book = workbook(*((blank * level + key, *values) for level, (key, *values) in TABLE))
    for number, (level, _) in enumerate(TABLE, 1):
        book.active.cell(number, 1).alignment = Alignment(horizontal="left", indent=0 if blank else level)
    return xlsx(book)


def as_ods():
    """LibreOffice converts Excel's steps to these widths."""
    styles = "".join(
        f'<style name="C{level}" family="table-cell"><paragraph-properties margin-left="{width}in"/></style>'
        for level, width in enumerate([0, 0.1043, 0.2083])
    )
    rows = grid(ODF_ROW, ODF_CELL, lambda level, text: f'<table-cell style-name="C{level}"><p>{text}</p></table-cell>')
    return ods(f'<table name="Sheet1">{rows}</table>', styles)


def as_docx():
    rows = grid("<tr>{}</tr>", f"<tc>{line('{}')}</tc>", lambda level, text: f"<tc>{indented(level, text)}</tc>")
    return word(f"<tbl>{rows}</tbl>")


def indented(level, text):
    return line(text, f'<ind w:left="{level * 280}"/>')


def as_odt():
    rows = grid(ODF_ROW, ODF_CELL, lambda level, text: f'<table-cell><p style-name="P{level}">{text}</p></table-cell>')
    return open_document(f"<table>{rows}</table>", ODT_MARGINS)


def as_pptx():
    deck = slide_table([texts for _, texts in TABLE])
    for row, (level, _) in zip(deck.slides[0].shapes[0].table.rows, TABLE, strict=True):
        row.cells[0].text_frame.paragraphs[0].level = level
    return saved(deck)


def printed(rows, rules="", top=700):
    content = table([("", *texts[1:]) for _, texts in rows], rules, top)
    return content + "".join(
        at(65 + 8 * level, top - 12 - 30 * row, key) for row, (level, (key, *_)) in enumerate(rows)
    )


ODF_ROW, ODF_CELL = "<table-row>{}</table-row>", "<table-cell><p>{}</p></table-cell>"
TABLES = {
    "margins.xlsx": as_xlsx,
    "spaces.xlsx": lambda: as_xlsx("\xa0\xa0"),
    "margins.ods": as_ods,
    "spaces.ods": lambda: ods(f'<table name="Sheet1">{typed(ODF_CELL, "<s/><s/>", ODF_ROW)}</table>'),
    "spaces.csv": lambda: typed("{};", "  "),
    "spaces.txt": lambda: typed("{:16}", "  "),
    "spaces.md": lambda: typed("| {} ", "  ").replace("\n", "\n|-|-|-|\n", 1),
    "entities.md": lambda: typed("| {} ", "&emsp;").replace("\n", "\n|-|-|-|\n", 1),
    "spaces.html": lambda: "<table>" + typed("<td>{}", "&nbsp;&nbsp;", "<tr>{}"),
    "padding.html": lambda: (
        "<table>"
        + grid("<tr>{}", "<td>{}", lambda level, text: f"<td style='padding:2px 4px 2px {4 + 8 * level}px'>{text}")
    ),
    "margins.docx": as_docx,
    "tabs.docx": lambda: word(joined(lambda level, texts: indented(level, "</t><tab/><t>".join(texts)), TABLE)),
    "margins.odt": as_odt,
    "levels.pptx": as_pptx,
    "ruled.pdf": lambda: pdf(printed(TABLE, "-|")),
    "aligned.pdf": lambda: pdf(printed(TABLE)),
}


@pytest.mark.parametrize("name", TABLES)
def test_indented_rows_name_their_groups(name):
    assert seen(name, TABLES[name]()) == ROW_LINES


@pytest.mark.parametrize(
    ("given", "last", "note"),
    [
        ("Indoor,/  Men,8/  Kids,4/Outdoor,/  Men,5/  Kids,3", "Outdoor | Kids | 3", ""),
        ("No,Item,Fee/1,Gym,9/2,  Men,5/3,  Kids,4", "Gym | No: 3 | Item: Kids | Fee: 4", ""),
        ("Item,Fee/Gym,/  Men,5/  Kids,4/Total,9", "Gym | Item: Total | Fee: 9", ""),
        ("Item,Fee/Men,5/Kids,4/    Total,9", "Item: Total | Fee: 9", ""),
        ("Item,Fee/Men,5/ Kids,4", "Item: Kids | Fee: 4", ""),
        ("No,Who/100,Ann/  1,Ben", "No: 1 | Who: Ben", ""),
        ("Item,Fee/Veterans,5/    Kids,4/     Men,3", "Item: Men | Fee: 3", ""),
        ("Item,Fee/  Men,5/Gym,5/  Kids,4/Pool,4", "Item: Pool | Fee: 4", UNGROUPED),
        ("Item,Fee/Gym,9/  Men,9/,/Pool,4/  Kids,4", "Pool | Item: Kids | Fee: 4", ""),
    ],
)
def test_a_row_gets_only_the_groups_to_which_it_belongs(given, last, note):
    blocks, _, doubts, *_ = read_csv(given.replace("/", "\n").encode())
    assert (blocks[-1].text, doubts) == (last, note)


def test_a_bold_group_is_no_header_and_ends_no_section():
    rows = "<th>Area<th>Name", "<td colspan=2>House", "<th>Kitchen<th>Mira", "<td>&emsp;Dishes<td>Jon"
    rows += "<th>Shed<th>Karl", "<td>&emsp;Tools<td>Ruth"
    assert seen("a.html", "<table><tr>" + "<tr>".join(rows)).endswith("House | Shed | Area: Tools | Name: Ruth")


def test_a_printed_table_begins_with_the_name_of_its_first_group():
    rows = [(0, ("Indoor", "")), (1, ("Men", "8")), (1, ("Kids", "4")), (0, ("Outdoor", "")), (1, ("Men", "5"))]
    page = "".join(
        at(65 + 8 * level, 700 - 13 * row, key) + at(200, 700 - 13 * row, fee)
        for row, (level, (key, fee)) in enumerate(rows)
    )
    assert seen("a.pdf", pdf(page)) == "Indoor | Men | 8\nIndoor | Kids | 4\nOutdoor | Men | 5"


def test_a_table_without_rules_goes_on_past_the_names_of_nested_groups():
    rows = (0, ("Room", "Seats", "Rent")), (0, ("House", "", "")), (1, ("Loft", "", "")), (2, ("Hall", "90", "8"))
    assert seen("a.pdf", pdf(printed(rows))) == "House | Loft | Room: Hall | Seats: 90 | Rent: 8"


def test_a_group_goes_on_over_several_pages():
    pages = printed(TABLE[:4], "-|", 150), printed(TABLE[4:6], "-|", 150), printed(TABLE[6:], "-|")
    assert seen("a.pdf", pdf(*pages)) == ROW_LINES


def test_centered_cells_are_not_indented():
    page = table([("", "Fee"), ("", "5"), ("", "4"), ("", "3")], "-|")
    for row, (text, width) in enumerate([("Who", 20.6), ("Old members", 59.5), ("Kids", 19.5), ("Men", 19.5)]):
        page += at(110 - width / 2, 688 - 30 * row, text)
    assert seen("a.pdf", pdf(page)) == "Who: Old members | Fee: 5\nWho: Kids | Fee: 4\nWho: Men | Fee: 3"
