"""CSV, XLSX and ODS files give the text that a spreadsheet program shows."""

import io
from datetime import date, time
from zipfile import ZipFile

import pytest
from openpyxl import Workbook
from openpyxl.cell.rich_text import CellRichText, TextBlock
from openpyxl.cell.text import InlineFont
from openpyxl.comments import Comment
from openpyxl.styles import Font, PatternFill
from openpyxl.utils.datetime import MAC_EPOCH, WINDOWS_EPOCH

from dcnr.compute.datasets.chat.files import RecordFile
from dcnr.compute.datasets.tables.dialect import dialect_of
from dcnr.compute.datasets.tables.number_formats import shown
from dcnr.documents.content.passages import DocumentText
from dcnr.documents.readers import sheets
from dcnr.documents.readers.cell_colors import UNEXPLAINED
from dcnr.documents.readers.doubts import COLORED_CELLS, WHITE_TEXT
from dcnr.documents.readers.extraction import extract
from dcnr.documents.readers.reader import read_upload
from dcnr.errors import InvalidData
from tests.documents.readers.office_files import zipped


def read(name, data):
    note, document = extract(name, data)
    passages = DocumentText.from_bytes(document).passages
    return [line for one in passages for line in one.text.splitlines() if line], note


def workbook(*rows):
    book = Workbook()
    for row in rows:
        book.active.append(row)
    return book


def xlsx(book, *replacements):
    book.save(file := io.BytesIO())
    parts = {name: ZipFile(file).read(name).decode() for name in ZipFile(file).namelist()}
    for old, new in replacements:
        assert any(old in text for text in parts.values())
        parts = {name: text.replace(old, new) for name, text in parts.items()}
    return zipped(parts)


def ods(tables, styles=""):
    """Without namespaces, which the reader ignores."""
    body = f"<automatic-styles>{styles}</automatic-styles><body><spreadsheet>{tables}</spreadsheet></body>"
    return zipped({"content.xml": f"<document-content xmlns:table='table'>{body}</document-content>"})


def ods_row(*cells, attributes=""):
    cells = [one if "table-cell" in one else f"<table-cell><p>{one}</p></table-cell>" for one in cells]
    return f"<table-row {attributes}>{''.join(cells)}</table-row>"


FORMATTED = [
    (0.1 + 0.2, "General", "0.3"),
    (491701234567, "General", "491701234567"),
    (2.675, "0.00", "2.68"),
    (-0.001, "CHF 0.00", "CHF 0.00"),
    (0.195, "0.0%", "19.5%"),
    (-1234.5, "#,##0.00\\ [$€-407]", "-1,234.50 €"),
    (-5, '"£"0;[Red]("£"0)', "(£5)"),
    (-5, "0.00;[Red]0.00", "-5.00"),
    (-5, '0;0 "owed"', "5 owed"),
    (0, '0;-0;"free"', "free"),
    (1, '[=1]0 "day";0 "days"', "1 day"),
    (7, ";;;", ""),
    (1067, "00000", "01067"),
    (5551234, "000-0000", "555-1234"),
    (1250000, '0.0,,"M"', "1.3M"),
    (1.5, "# ?/?", "1 1/2"),
    (12345, "0.0E+00", "1.2E+04"),
    (45841, "DD.MM.YYYY;@", "03.07.2025"),
    (45841.75, "ddd d mmmm yy h:mm AM/PM", "Thu 3 July 25 6:00 PM"),
    (1.5, "[h]:mm", "36:00"),
    (425.3 / 86400, "m:ss.0", "7:05.3"),
    ("B", '"Room "@', "Room B"),
]


@pytest.mark.parametrize(("value", "code", "expected"), FORMATTED)
def test_number_formats(value, code, expected):
    assert shown(value, code, WINDOWS_EPOCH) == expected


@pytest.mark.parametrize(
    "data",
    [
        'Who,Fee\nZoë,"5,50"\n'.encode("utf-8-sig"),
        "Who;Fee;\r\n;;\r\nZoë;5,50;\r\n".encode("cp1252"),
        "Who\tFee\rZoë\t5,50".encode("utf-16"),
        "sep=:\nWho:Fee\nZoë:5,50".encode(),
    ],
)
def test_csv_dialects(data):
    assert read("a.csv", data)[0] == ["Who: Zoë | Fee: 5,50"]


def test_a_document_and_a_table_have_the_same_dialect(tmp_path):
    for data, row in {
        b"Size, cm;Weight, kg\n1,5;2,5\n3,5;4,5\n": ["1,5", "2,5"],
        b'Fee\tSays\n5\t"Well\n6\tno"\n': ["5", '"Well'],
    }.items():
        (path := tmp_path / "a.csv").write_bytes(data)
        file = RecordFile(path, {"prompt": dialect_of(path).header[0], "completion": dialect_of(path).header[1]})
        (_, record), _ = file.records()
        assert list(record.values()) == row
        assert read("a.csv", data)[0][0] == " | ".join(f"{name}: {cell}" for name, cell in record.items())


def test_csv_doubts():
    assert "wrong header" in read("a.csv", b"Who,Fee,Key\nAnn,5,50,2\n")[1]
    lines, note = read("a.tsv", b'Who\tFee\n"Ann\t5\nBen\t6')
    assert lines[1] == "Who: Ben | Fee: 6"
    assert "quotation marks" in note


LAYOUTS = {
    "gap": ("Who,Fee;Ann,5;;Ben,6", "Who: Ann | Fee: 5;Who: Ben | Fee: 6"),
    "stacked": ("Who,Fee;Ann,5;;Boats;Boat,Price;Otter,2", "Who: Ann | Fee: 5;Boats;Boat: Otter | Price: 2"),
    "side by side": ("Who,Fee,,Boat,Price;Ann,5,,Otter,2", "Who: Ann | Fee: 5;Boat: Otter | Price: 2"),
    "second header": (",1 May;Bar,Ann;Till,Cy;;,8 May;Bar,Ben", "Bar | 1 May: Ann;Till | 1 May: Cy;Bar | 8 May: Ben"),
    "months side by side": ("Day,Who,,Day,Who;1.3.,Ann,,5.4.,Cy", "Day: 1.3. | Who: Ann;Day: 5.4. | Who: Cy"),
    "spacer": ("Who,Fee,,Key,Rack;Ann,5,,1,2", "Who: Ann | Fee: 5 | Key: 1 | Rack: 2"),
    "title and unit": ("Fees;;Who,Fee;Ann,5;All fees in EUR", "Fees;Who: Ann | Fee: 5;All fees in EUR"),
    "sections": ("Who,Fee;Gym;Kids,5;;Pool;Kids,6", "Gym | Who: Kids | Fee: 5;Pool | Who: Kids | Fee: 6"),
}


@pytest.mark.parametrize("case", LAYOUTS)
def test_the_tables_of_a_sheet(case):
    given, expected = LAYOUTS[case]
    assert read("a.csv", given.replace(";", "\n").encode())[0] == expected.split(";")


@pytest.mark.parametrize("variant", ["plain", "strict", "1904"])
def test_xlsx_values(variant):
    book = workbook(["Day", "At", "Paid", "Sum"], [date(2025, 7, 3), time(9, 30), True, "=2+3"])
    book.active["A2"].number_format, book.active["B2"].number_format = "mm-dd-yy", "h:mm"
    changes = [("2+3</f><v></v>", "2+3</f><v>5</v>"), ('ref="A1:D2"', 'ref="A1"')]
    if variant == "strict":
        book.iso_dates = True
        for part in ("spreadsheetml", "officeDocument"):
            changes.append((f"schemas.openxmlformats.org/{part}/2006", f"purl.oclc.org/ooxml/{part}"))
    elif variant == "1904":
        book.epoch = MAC_EPOCH
    assert read("a.xlsx", xlsx(book, *changes)) == (["Day: 2025-07-03 | At: 9:30 | Paid: TRUE | Sum: 5"], "")


def omissions_xlsx():
    fee = CellRichText(TextBlock(InlineFont(strike=True), "40"), "55")
    book = workbook(["Who", "PIN", "Fee"], ["Ann", 1, fee], ["Old", 2, 3], ["Ben", 3, 9], ["All", 4, "=C2"])
    sheet = book.active
    sheet.column_dimensions["B"].hidden = sheet.row_dimensions[3].hidden = True
    sheet["C4"].font, sheet["A2"].comment = Font(strike=True), Comment("Ask", "Ben")
    book.create_sheet("Secret").append(["secret"])
    book["Secret"].sheet_state = "hidden"
    return xlsx(book)


def omissions_ods():
    struck = '<style name="s" family="{}"><text-properties text-line-through-{}/></style>'
    styles = struck.format("text", 'type="single"') + struck.format("table-cell", 'style="solid"')
    rows = [
        '<table-column/><table-column visibility="collapse"/>',
        ods_row("Who", "PIN", "Fee"),
        ods_row("Ann", "1", '<span style-name="s">40</span>55'),
        ods_row("Old", "2", "3", attributes='visibility="filter"'),
        ods_row("Ben", "3", '<table-cell style-name="s"><annotation><p>Ask</p></annotation><p>9</p></table-cell>'),
        ods_row("All", "4", '<table-cell formula="of:=[.C2]"/>'),
    ]
    tables = f'<table>{"".join(rows)}</table><table style-name="h">{ods_row("secret")}</table>'
    return ods(tables, styles + '<style name="h" family="table"><table-properties display="false"/></style>')


@pytest.mark.parametrize(("name", "write"), [("a.xlsx", omissions_xlsx), ("a.ods", omissions_ods)])
def test_what_is_left_out_is_named(name, write):
    lines, note = read(name, write())
    assert lines == ["Who: Ann | Fee: 55", "Who: Ben", "Who: All"]
    assert note == f"{sheets.UNCOMPUTED}; left out: comments, hidden cells or sheets, struck text"


@pytest.mark.trial
async def test_a_huge_merge_and_a_far_cell_fit_the_sandbox():
    book = workbook(["Who", "Fee", "Key"], ["Ann", "free"])
    book.active.merge_cells("B2:C2")
    book.create_sheet("Far")["XFD1048576"] = "End"
    document, _ = await read_upload("a.xlsx", xlsx(book, ("B2:C2", "B2:XFD1048576")))
    expected = [("Sheet", "Who: Ann | Fee: free | Key: free"), ("Far", "End")]
    assert [(one.heading, one.text) for one in document.passages] == expected


def test_the_rows_around_styled_empty_ones_are_kept():
    book = workbook(["Who", "Fee"], *[[]] * 250, ["Ann", 5])
    for row in range(2, 252):
        book.active.cell(row, 1).font = Font(bold=True)
    empty = '<table:table-row><table:table-cell table:style-name="a"/></table:table-row>' * 250
    table = f"<table>{ods_row('Who', 'Fee')}{empty}{ods_row('Ann', '5')}</table>"
    assert read("a.xlsx", xlsx(book)) == read("a.ods", ods(table)) == (["Who: Ann | Fee: 5"], "")


def test_ods_repeats_only_what_has_text():
    million = 'number-rows-repeated="1000000"'
    rows = ods_row("Who", "Fee", "Key") + ods_row('<table-cell number-columns-repeated="16384"/>', attributes=million)
    rows += ods_row("Ann", '<table-cell number-columns-repeated="2"><p>5 €</p></table-cell>')
    assert read("a.ods", ods(f"<table>{rows}</table>")) == (["Who: Ann | Fee: 5 € | Key: 5 €"], "")
    with pytest.raises(InvalidData, match="divide it"):
        read("a.ods", ods(f"<table>{ods_row('text ' * 50, attributes=million)}</table>"))


@pytest.mark.parametrize("part", ["worksheet", "workbook"])
def test_xml_entities_are_refused(part):
    declaration = f"<{part} ", f'<!DOCTYPE {part} [<!ENTITY fee "5">]><{part} '
    with pytest.raises(InvalidData, match="XML entities"):
        read("a.xlsx", xlsx(workbook(["Fee", 5]), declaration))


@pytest.mark.parametrize(("fills", "note"), [("WW", WHITE_TEXT), ("RR", ""), ("RW", ""), ("RB", COLORED_CELLS)])
def test_colors_of_white_text_and_of_an_empty_cell_beside_it(fills, note):
    book, styles = workbook(["Loft", None]), ""
    for cell, fill in zip(book.active[1], fills, strict=True):
        color = {"W": "FFFFFF", "R": "FF0000", "B": "0000FF"}[fill]
        cell.font, cell.fill = Font(color="FFFFFF"), PatternFill("solid", color)
        styles += f"""<style name="{cell.coordinate}" family="table-cell"><text-properties color="#ffffff"/>
            <table-cell-properties background-color="#{color}"/></style>"""
    row = ods_row('<table-cell style-name="A1"><p>Loft</p></table-cell>', '<table-cell style-name="B1"/>')
    assert read("a.xlsx", xlsx(book)) == read("a.ods", ods(f"<table>{row}</table>", styles)) == (["Loft"], note)


@pytest.mark.parametrize("has_legend", [True, False])
def test_a_legend_gives_colors_their_meaning(has_legend):
    rows = [
        ["Room", "Mon", "Tue"],
        ["Hall", "#FF0000", "Yoga#00FF00"],
        ["Loft", "Judo", "Chess"],
        ["Gym", "Darts", "Golf"],
    ]
    if has_legend:
        rows += [[], ["#FF0000", "closed"], ["#00FF00", "= full"]]
    book, styles, table = Workbook(), "", ""
    for number, row in enumerate(rows, 1):
        cells = []
        for column, content in enumerate(row, 1):
            text, _, color = content.partition("#")
            cell = book.active.cell(number, column, text or None)
            cell.data_type, cell.fill = "s", PatternFill("solid", color or "FFFFFF")
            styles += f"""<style name="{cell.coordinate}" family="table-cell">
                <table-cell-properties background-color="#{color or "ffffff"}"/></style>"""
            cells.append(f'<table-cell style-name="{cell.coordinate}">{text and f"<p>{text}</p>"}</table-cell>')
        table += ods_row(*cells)
    lines, note = read("a.xlsx", xlsx(book))
    assert read("a.ods", ods(f"<table>{table}</table>", styles)) == (lines, note)
    if has_legend:
        assert (lines[0], note) == ("Room: Hall | Mon: closed | Tue: Yoga (full)", "")
    else:
        assert (lines[0], note) == ("Room: Hall | Tue: Yoga", f"{UNEXPLAINED}; {COLORED_CELLS}")


def test_ods_keeps_a_sign_that_only_the_color_shows():
    row = ods_row("Balance", '<table-cell value-type="float" value="-5"><p>5.00</p></table-cell>')
    assert read("a.ods", ods(f"<table>{row}</table>"))[0] == ["Balance | -5.00"]


@pytest.mark.parametrize(("locale", "is_foreign"), [("407", True), ("809", False), ("F800", False)])
def test_months_of_another_language_are_a_doubt(locale, is_foreign):
    book = workbook([date(2025, 5, 13)])
    book.active["A1"].number_format = f"[$-{locale}]d mmmm"
    assert ("in English" in read("a.xlsx", xlsx(book))[1]) == is_foreign
