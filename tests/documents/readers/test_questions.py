"""Spreadsheets of questions, as people save them."""

import datetime

import pytest

from dcnr.documents.readers.questions import read_questions
from dcnr.errors import InvalidData
from tests.documents.readers.test_spreadsheets import ods, ods_row, workbook, xlsx

ROWS = ("Question no.", "Question", "Expected answer"), ("1", "Fee?", "8 € | free"), ("2", "Sauna?", "")
FILES = {
    "typed.csv": "q,a\nFee?,8 €|free\nSauna?\n".encode(),
    "excel.CSV": "Unsere Fragen;\r\n;\r\nFrage;Erwartete Antwort\r\nFee?;8 € | free\r\nSauna?;-\r\n".encode("cp1252"),
    "unicode.txt": "Answer 1\tAnswer 2\tQuestion\n8 €\tfree\tFee?\nn/a\t\tSauna?\n".encode("utf-16"),
    "other.csv": "Question,Answer found in,Answer\nFee?,fees.md,8 €|free\nSauna?,none,\n".encode(),
    "book.xlsx": xlsx(workbook(["Questions and answers"], [], *ROWS)),
    "book.ods": ods(f"<table>{''.join(ods_row(*row) for row in ROWS)}</table>"),
}


@pytest.fixture
def read(tmp_path):
    def written(name, content, **columns):
        (tmp_path / name).write_bytes(content)
        return read_questions(tmp_path / name, columns, print)

    return written


@pytest.mark.parametrize("name", FILES)
def test_every_form_gives_the_same_questions(read, name):
    assert read(name, FILES[name]) == [("Fee?", ["8 €", "free"]), ("Sauna?", [])]


def test_named_columns_with_merged_and_typed_cells(read):
    book = workbook(["Ask", "Gold"], ["When?", datetime.date(2026, 3, 7)], ["Which day?"], ["Fee?", 0])
    book.active.merge_cells("B2:B3")
    found = read("book.xlsx", xlsx(book), question="ask", answer="Gold")
    assert [expected for _, expected in found] == [["2026-03-07"], ["2026-03-07"], ["0"]]


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("a.csv", b"Fee?,8\nAny questions?,Ask a coach\nSauna?,\n", "--column question=NAME"),
        ("a.csv", b"question,answer\nWho?,Ann\nFee?,8,50\n", "row 3 has more cells"),
        ("a.xlsx", b"question,answer", "a.xlsx: it is damaged"),
        ("a.xls", b"", "saved as CSV"),
    ],
)
def test_a_refusal_names_the_cause(read, name, content, message):
    with pytest.raises(InvalidData, match=message):
        read(name, content)
