"""A table's header follows its content, whatever a default flag or bold type says, in every format."""

import pptx
import pytest
from openpyxl.styles import Font
from openpyxl.worksheet.table import Table

from dcnr.documents.readers.tables import FLAGGED, UNNAMED
from tests.documents.readers.document_files import saved
from tests.documents.readers.office_files import line, open_document, word
from tests.documents.readers.test_document_tables import table
from tests.documents.readers.test_formatting import seen
from tests.documents.readers.test_spreadsheets import workbook, xlsx

pytestmark = pytest.mark.portable


def slide_table(rows):
    deck = pptx.Presentation()
    frame = deck.slides.add_slide(deck.slide_layouts[6]).shapes.add_table(len(rows), len(rows[0]), 0, 0, 10**6, 10**6)
    for row, texts in zip(frame.table.rows, rows, strict=True):
        for cell, text in zip(row.cells, texts, strict=True):
            cell.text = text
    return deck


def filled_in(rows, row, cell):
    return "".join(row.format("".join(map(cell.format, texts))) for texts in rows)


def as_docx(rows):
    style = '<style w:styleId="Grid"><tblStylePr w:type="firstRow"/></style>'
    look = '<tblPr><tblStyle w:val="Grid"/><tblLook w:firstRow="1"/></tblPr>'
    return word(f"<tbl>{look}{filled_in(rows, '<tr>{}</tr>', '<tc>' + line('{}') + '</tc>')}</tbl>", styles=style)


def as_odt(rows):
    templates = "<table-row>{}</table-row>", "<table-cell><p>{}</p></table-cell>"
    header = f"<table-header-rows>{filled_in(rows[:1], *templates)}</table-header-rows>"
    return open_document(f"<table>{header}{filled_in(rows[1:], *templates)}</table>")


def as_xlsx(rows):
    book = workbook(*rows)
    book.active.add_table(Table(displayName="Fees", ref=book.active.dimensions))
    for cell in book.active[1]:
        cell.font = Font(bold=True)
    return xlsx(book)


WRITERS = {
    "a.pptx": lambda rows: saved(slide_table(rows)),
    "a.docx": as_docx,
    "a.odt": as_odt,
    "a.html": lambda rows: f"<table>{filled_in(rows[:1], '<tr>{}', '<th>{}')}{filled_in(rows[1:], '<tr>{}', '<td>{}')}",
    "a.md": lambda rows: filled_in(rows, "{}|\n", "| {} ").replace("\n", f"\n{'|-' * len(rows[0])}|\n", 1),
    "a.xlsx": as_xlsx,
}
FEES = [("Adults", "120 EUR"), ("Students", "60 EUR"), ("Children", "30 EUR")]


@pytest.mark.parametrize("name", WRITERS)
def test_a_flagged_row_that_looks_like_the_others_is_data(name):
    assert seen(name, WRITERS[name](FEES)) == "\n".join(map(" | ".join, FEES)) + f" {{{UNNAMED}}}"
    assert seen(name, WRITERS[name]([("Who", "Dues"), *FEES])).endswith("\nWho: Children | Dues: 30 EUR")


@pytest.mark.parametrize("name", [name for name in WRITERS if name != "a.xlsx"])
def test_a_header_that_rests_on_the_flag_alone_has_a_note(name):
    rows = [("Kitchen", "Maria"), ("Parking", "Ali"), ("Till", "Jon")]
    assert seen(name, WRITERS[name](rows)).endswith(f"Kitchen: Till | Maria: Jon {{{FLAGGED}}}")


@pytest.mark.parametrize(
    ("given", "last"),
    [
        ("Details>,Values>;Tool,Keeper,Deposit,Remark;Saw,Al,20,Dry;Axe,Bo,5,Wet", "Details Tool: Axe | Details Keeper: Bo | Values Deposit: 5 | Values Remark: Wet"),
        ("*Who>,*Dues;First,Last,Yearly;Al,Ott,20;Bo,Li,5", "Who First: Bo | Who Last: Li | Dues Yearly: 5"),
        ("Person>,Club;Name,Role,Place;Al,Cox,Ulm;Bo,Bow,Hof", "Person Name: Bo | Person Role: Bow | Club Place: Hof"),
        ("Who>,Fee;Al,Ott,free;Bo,Li,5;Cy,Alt,6", "Who: Cy | Who: Alt | Fee: 6"),
        ("*Name,*Role;*Ann,*Cox;Ben,Bow", "Name: Ben | Role: Bow"),
        ("*Chair,*Helen;Treasurer,Tom", "Treasurer | Tom"),
        ("*Kids,*free;Men,5;Guests,6", "Guests | 6"),
        ("*Boat:,*Otter;Rack:,top", "Rack: | top"),
        ("*Size,*10,*20,*30;Rope,4,7,9", "Size: Rope | 10: 4 | 20: 7 | 30: 9"),
        ("Who,Fee,Seats;,EUR,-;Al,4,7;Bo,5,6", "Who: Bo | Fee EUR: 5 | Seats: 6"),
    ],
)  # fmt: skip
def test_the_content_decides_how_many_rows_are_the_header(given, last):
    assert table(given)[-1].text == last


@pytest.mark.parametrize("names", [("Pytanie", "Odpowiedź"), ("prompt", "output"), ("Vraag", "Antwoord", "Auteur")])
@pytest.mark.parametrize("step", [1, -1])
def test_words_above_questions_are_a_header_in_any_language(names, step):
    records = ("Where are the boats?", "In the shed", "Ann"), ("Who has the key?", "The warden", "Ben")
    header, *rows = (row[: len(names)][::step] for row in (names, *records))
    expected = "\n".join(" | ".join(map("{}: {}".format, header, row)) for row in rows)
    assert seen("a.csv", "\n".join(map(",".join, (header, *rows)))) == expected


@pytest.mark.parametrize(
    "data", ["Boats,In the shed\nWho rows?,Ann\nWho steers?,Ben", "Club,Riverside\nWhere?,Oxford\nWho?,Ann"]
)
def test_a_first_record_is_no_header_of_questions(data):
    assert ": " not in seen("a.csv", data)


def test_an_answer_in_words_below_answers_with_numbers_begins_no_table():
    rows = "Question,Answer\nWhen is it?,At 7 pm\nHow much?,60 a year\nWho rows?,Ann\nHow many?,12\nWho steers?,Ben"
    assert seen("a.csv", rows).endswith("Question: Who steers? | Answer: Ben")
