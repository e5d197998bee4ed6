"""Quotation marks in csv and tsv files: around cells, within them, and where they mean nothing."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from dcnr.compute.datasets.tables.files import Table, read_table
from dcnr.compute.datasets.tables.series import TableOptions
from dcnr.errors import InvalidData


def read(folder: Path, content: str, name: str = "a.tsv", **options: object) -> Table:
    path = folder / name
    path.write_text(content)
    return read_table([path], TableOptions(**options))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "cells",
    [
        ['"Well, he said', "three", 'and left"'],
        ['"Well, he said', "three", "and left"],
        ['"Well," he said', '5" pipe', '"'],
        ['"Well" "', "", '"""'],
    ],
)
@pytest.mark.parametrize("separator", ["\t", "|"])
def test_without_quoting_every_line_is_a_row(tmp_path: Path, cells: list[str], separator: str) -> None:
    rows = [*((str(number), cell, str(number % 2)) for number, cell in enumerate(cells)), ("3", "four", "1")]
    content = "".join(f"{separator.join(row)}\n" for row in [("id", "sentence", "y"), *rows])
    found = read(tmp_path, content)
    assert (found.arrays["id"].tolist(), found.arrays["y"].tolist()) == ([0, 1, 2, 3], [0, 1, 0, 1])
    assert "quotation marks are part of the text" in found.notes["read as"]
    labels = read(tmp_path, content, classes=("sentence",), missing="drop").labels["sentence"]
    assert labels == tuple(sorted({cell for _, cell, _ in rows if cell}))


def test_a_cell_that_spans_lines_is_told(tmp_path: Path) -> None:
    for name, separator in (("a.tsv", "\t"), ("a.csv", ",")):
        rows = ['1,"one\ntwo\n\nthree",5', "2,four,6", '3,"five\nsix",7', '4,"say ""seven""",8']
        content = "\n".join(["id,text,y", *rows, ""]).replace(",", separator)
        found = read(tmp_path, content, name)
        np.testing.assert_array_equal(found.arrays["y"], [5, 6, 7, 8])
        assert "a cell in quotation marks spans lines 2 to 5 (2 such cells)" in found.notes["read as"]
    # Commas are frequent in text, so a complete line can be a part of a cell.
    found = read(tmp_path, 'id,text,y\n1,"a,5\n2,b",6\n', "a.csv")
    assert (found.arrays["id"].tolist(), found.arrays["y"].tolist()) == ([1], [6])
    assert "a cell in quotation marks spans lines 2 to 3" in found.notes["read as"]


@pytest.mark.parametrize("cell", ['"12"3', '""3', '"12" 3', '"1""2"3'])
def test_text_after_a_closing_mark_is_an_error(tmp_path: Path, cell: str) -> None:
    with pytest.raises(InvalidData, match=r"a\.csv: line 3: ',' expected after '\"'"):
        read(tmp_path, f"x,y\n1,2\n{cell},4\n", "a.csv")


def test_regular_marks_are_removed(tmp_path: Path) -> None:
    content = 'x\tc\n"1"\t"say ""a"""\n2\t"b\tc"\n"3"\t""""\n'
    found = read(tmp_path, content, classes=("c",))
    np.testing.assert_array_equal(found.arrays["x"], [1, 2, 3])
    assert found.labels == {"c": ('"', "b\tc", 'say "a"')}
    assert "read as" in found.notes
    assert "quotation" not in found.notes["read as"]
