"""Tables that could be read in two ways, or only with a loss, are refused and not guessed."""

from __future__ import annotations

from decimal import Decimal
from pathlib import Path

import numpy as np
import psutil
import pyarrow as pa
import pytest
from pyarrow import parquet

from dcnr.compute.datasets.tables import csv_file, files
from dcnr.compute.datasets.tables.files import Table, read_tables
from dcnr.compute.datasets.tables.prepare import table_of
from dcnr.compute.datasets.tables.series import TableOptions
from dcnr.errors import InvalidData


def read(path: Path, content: str, **options: object) -> Table:
    path.write_text(content)
    return read_tables([[path]], TableOptions(**options))[0]


class TestMarksThatMaySeparateThousands:
    def test_they_may_separate_thousands(self, tmp_path: Path) -> None:
        path = tmp_path / "a.csv"
        content = "Preis;Jahr\n999;2020\n1.234;2021\n12.345;2022\n"
        with pytest.raises(InvalidData, match=r"'Preis': found '1.234', which may be .* separator of thousands"):
            read(path, content)
        found = read(path, content, dtypes={"Preis": "float32"}).arrays
        assert found["Preis"].tolist() == pytest.approx([999, 1.234, 12.345])

    @pytest.mark.parametrize("other", ["0.5", "1.25", "12.3456"])
    def test_another_number_tells_that_they_are_decimal_marks(self, tmp_path: Path, other: str) -> None:
        found = read(tmp_path / "a.csv", f"x;y\n1.234;{other}\n2.345;3\n").arrays
        assert found["x"].tolist() == pytest.approx([1.234, 2.345])

    def test_so_does_a_number_of_four_digits(self, tmp_path: Path) -> None:
        assert read(tmp_path / "a.csv", "x;y\n1.234;1\n2345;3\n").arrays["x"].tolist() == pytest.approx([1.234, 2345])

    def test_so_does_one_that_was_read_long_before(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(csv_file, "ROWS_AT_ONCE", 1)
        found = read(tmp_path / "a.csv", "x;y\n2345;1\n1.234;3\n").arrays
        assert found["x"].tolist() == pytest.approx([2345, 1.234])

    @pytest.mark.parametrize(
        ("name", "content"),
        [
            ("a.tsv", "x\ty\n15.000\t1\n980\t2\n"),
            ("a.tsv", "x\ty\n1.350\tDr. No\n980\tNo. 2\n"),
            ("a.csv", "x;y\n1,350;1\n15,000;2\n980;3\n"),
            ("a.csv", "x;y\n\u22121,350;1\n980;3\n"),
            ("a.csv", 'x,y\n"1,350",1\n980,3\n'),
        ],
    )
    def test_with_every_separator(self, tmp_path: Path, name: str, content: str) -> None:
        with pytest.raises(InvalidData, match=r"line 2, column 'x': found '.*', .* separators? of thousands"):
            read(tmp_path / name, content)

    def test_a_comma_is_a_decimal_mark_on_request(self, tmp_path: Path) -> None:
        content = "x;y\n1,350;1\n15,000;2\n"
        assert read(tmp_path / "a.csv", content, dtypes={"x": "float64"}).arrays["x"].tolist() == [1.35, 15]
        with pytest.raises(InvalidData, match="separator of thousands"):
            read(tmp_path / "a.csv", content, dtypes={"x": "int64"})

    def test_other_files_of_the_dataset_can_tell(self, tmp_path: Path) -> None:
        paths = [tmp_path / name for name in ("a.csv", "b.csv", "c.tsv")]

        def values(*contents: str) -> list[float]:
            for path, content in zip(paths, contents, strict=False):
                path.write_text(content)
            return read_tables([paths[: len(contents)]])[0].arrays["x"].tolist()

        comma, point = "x;y\n2,5;1\n", "x;y\n2.5;1\n"
        assert values("x;y\n1,250;1\n", comma, "x\ty\n3,250\t1\n") == [1.25, 2.5, 3.25]
        assert values("x;y\n1.250;1\n", point) == [1.25, 2.5]
        for content in ("x;y\n1.250;1\n", "x;y\n1.250;2000\n1500;1\n", "x,y\n1.250,1\n"):
            with pytest.raises(InvalidData, match=r"a\.csv: line 2, column 'x': found '1\.250', .* decimal mark every"):
                values(content, comma)
        with pytest.raises(InvalidData, match=r"a\.csv: line 2, column 'x': found '1,250', .* decimal mark every"):
            values("x;y\n1,250;1\n", point)


@pytest.mark.parametrize("first", ["39,State-gov,77516,Bachelors,13", "5.1,3.5,setosa", "setosa,5,1", "setosa,1,2"])
def test_a_first_row_of_values_is_no_header(tmp_path: Path, first: str) -> None:
    message = r"a\.csv: line 1: found .*: write a line with names above it, such as 'x\.0,x\.1,.*y'"
    with pytest.raises(InvalidData, match=message):
        read(tmp_path / "a.csv", f"{first}\n{first}\n")


def test_a_label_that_is_also_the_name_of_its_column_is_refused(tmp_path: Path) -> None:
    """Even if all columns are labels, so that no number in the first line tells that it is a row."""
    with pytest.raises(InvalidData, match=r"line 3, column 'red': found 'red', which is also the name of the column"):
        read(tmp_path / "a.csv", "red,small\nblue,big\nred,big\n", classes=("red",))


@pytest.mark.parametrize("above", ["Sales,2024\nday,amount", "day,amount\nd,EUR"])
def test_a_title_or_units_among_the_rows_are_named(tmp_path: Path, above: str) -> None:
    with pytest.raises(InvalidData, match=r"line 2: found '.*,.*', expected numbers .*remove the line above; .*units"):
        read(tmp_path / "a.csv", f"{above}\n1,20\n2,30\n")


@pytest.mark.parametrize("header", ["name,0,1", "name,1,2", "country,2019,2020", "a,b,c"])
def test_names_may_be_counted_or_years(tmp_path: Path, header: str) -> None:
    found = read(tmp_path / "a.csv", f"{header}\nx,1,2\ny,3,4\n")
    assert list(found.arrays) == header.split(",")[1:]


def test_missing_labels_are_no_classes(tmp_path: Path) -> None:
    content = "x,c\n1,NA\n2,a\n3,n/a\n4,b\n5,?\n"
    with pytest.raises(InvalidData, match=r"line 2, column 'c': found 'NA', expected a label: .*--missing drop"):
        read(tmp_path / "a.csv", content, classes=("c",))
    parquet.write_table(pa.table({"x": range(1, 6), "c": ["NA", "a", None, "b", "null"]}), tmp_path / "a.parquet")
    options = TableOptions(classes=("c",), missing="drop")
    for found in (
        read(tmp_path / "a.csv", content, classes=("c",), missing="drop"),
        read_tables([[tmp_path / "a.parquet"]], options)[0],
        table_of({"x": np.arange(1, 6), "c": np.array(["NA", "a", "", "b", "NaN"])}, options),
    ):
        assert (found.labels["c"], found.arrays["x"].tolist()) == (("a", "b"), [2, 4])


def test_whole_labels_are_the_same_with_a_decimal_zero(tmp_path: Path) -> None:
    """As pandas writes them in a file where one is missing."""
    (tmp_path / "a.csv").write_text("x,y\n1,10.0\n2,\n3,2.0\n")
    (tmp_path / "b.csv").write_text("x,y\n4,2\n5,1\n")
    options = TableOptions(classes=("y",), missing="drop")
    found = read_tables([[tmp_path / "a.csv", tmp_path / "b.csv"]], options)[0]
    assert (found.labels["y"], found.arrays["y"].tolist()) == (("1", "2", "10"), [2, 1, 1, 0])
    # Also if a file has words among them.
    (tmp_path / "b.csv").write_text("x,y\n4,2.0\n5,other\n")
    found = read_tables([[tmp_path / "a.csv", tmp_path / "b.csv"]], options)[0]
    assert (found.labels["y"], found.arrays["y"].tolist()) == (("10", "2", "other"), [0, 1, 1, 2])


@pytest.mark.parametrize("separator", [",", ";"])
def test_quotes_around_whole_lines_make_no_column(tmp_path: Path, separator: str) -> None:
    content = '"x,y"\n"1,2"\n"3,4"\n'.replace(",", separator)
    with pytest.raises(InvalidData, match=r"a\.csv: line 1: found 'x.y' in quotes, like every line: remove the quotes"):
        read(tmp_path / "a.csv", content)
    assert read(tmp_path / "a.csv", '"size, cm"\n5\n').arrays["size, cm"].tolist() == [5]


def test_rows_that_all_have_missing_values_are_named(tmp_path: Path) -> None:
    with pytest.raises(InvalidData, match=r"a\.csv: every row has a missing value: .*--without"):
        read(tmp_path / "a.csv", "x,y\n1,NA\nNA,2\n", missing="drop")


def test_both_spellings_of_a_letter_are_one(tmp_path: Path) -> None:
    """An accented letter is one character or two."""
    one, two = "caf\u00e9", "cafe\u0301"
    (tmp_path / "b.csv").write_text(f"x,{one}\n4,{one}\n")
    (tmp_path / "a.csv").write_text(f"x,{two}\n1,{one}s\n2,{two}s\n3,b\n")
    parquet.write_table(pa.table({"x": [5], two: [f"{two}s"]}), tmp_path / "c.parquet")
    for name in (one, two):
        options = TableOptions(classes=(name,))
        with pytest.raises(InvalidData, match="also the name of the column"):
            read_tables([[tmp_path / "b.csv"]], options)
        found = read_tables([[tmp_path / "a.csv", tmp_path / "c.parquet"]], options)[0]
        assert (found.labels, found.arrays[one].tolist()) == ({one: ("b", f"{one}s")}, [1, 1, 0, 1])


def test_infinity_is_treated_like_a_missing_number(tmp_path: Path) -> None:
    np.savez(tmp_path / "a.npz", x=np.array([1.5, -np.inf]))
    parquet.write_table(pa.table({"x": [1.5, np.inf]}), tmp_path / "a.parquet")
    (tmp_path / "a.csv").write_text("x\n1.5\nInf\n")
    for name, where in (
        ("a.csv", "line 3, column 'x': found 'Inf'"),
        ("a.npz", "-inf in row 2"),
        ("a.parquet", "inf in"),
    ):
        with pytest.raises(InvalidData, match=f"{where}.*--missing drop"):
            read_tables([[tmp_path / name]])
        for missing, left in (("drop", [1.5]), ("zero", [1.5, 0.0])):
            found = read_tables([[tmp_path / name]], TableOptions(missing=missing))[0]
            assert found.arrays["x"].tolist() == left
    with pytest.raises(InvalidData, match=r"line 2, column 'x': 1e400 is beyond float64"):
        read(tmp_path / "a.csv", "x\n1e400\n", missing="zero", dtypes={"x": "float64"})


@pytest.mark.parametrize(
    ("value", "remedy"),
    [
        ("12%", "without the percent sign"),
        ("€5.10", "without the currency"),
        ("$1,200.50", "without the currency"),
        ("1_000", "without underscores"),
        ("5 kg", "without the unit"),
        ("<0.1", "the number alone"),
        ("(12.50)", "a minus sign"),
        ("2024-05-01", "dates and times as numbers"),
        ("12:30", "dates and times as numbers"),
        ("3rd", "--classes x"),
        ("setosa", "--classes x"),
    ],
)
def test_numbers_with_signs_are_no_classes(tmp_path: Path, value: str, remedy: str) -> None:
    with pytest.raises(InvalidData, match=rf"line 4, column 'x': found .*{remedy}") as caught:
        read(tmp_path / "a.csv", f'x,y\n1,1\n2,2\n"{value}",3\n')
    told = read(tmp_path / "a.csv", f'x,y\n"{value}",1\n"{value}",2\n').notes["left out"]
    assert remedy in told
    assert ("--classes" in told) == ("--classes" in str(caught.value)) == ("--classes" in remedy)


def test_the_index_of_pandas_is_left_out(tmp_path: Path) -> None:
    content = "Unnamed: 0.1,Unnamed: 0,x\n0,0,5\n1,1,6\n"
    found = read(tmp_path / "a.csv", content)
    assert (list(found.arrays), found.notes) == (["x"], {"read as": "the index Unnamed: 0.1, Unnamed: 0 is left out"})
    for options in ({"only": ("Unnamed: 0", "x")}, {"named": ("Unnamed: 0",)}):
        assert list(read(tmp_path / "a.csv", content, **options).arrays) == ["Unnamed: 0", "x"]
    np.savez(tmp_path / "a.npz", **{"x": np.arange(2), "__index_level_0__": np.arange(2)})
    parquet.write_table(pa.table({"x": [1, 2], "Unnamed: 0": [0, 1]}), tmp_path / "a.parquet")
    for name in ("a.npz", "a.parquet"):
        found = read_tables([[tmp_path / name]])[0]
        assert list(found.arrays) == ["x"]
        assert "the index" in found.notes["read as"]


@pytest.mark.parametrize(
    ("content", "found"),
    [
        (b"PK\x03\x04\x14\x00\x06\x00", "a zip archive, as are Excel workbooks.*CSV UTF-8"),
        (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "an old Excel workbook"),
        (b"PAR1", "a parquet file"),
        (b"\n<!DOCTYPE html>\n<html>", "a web page"),
    ],
)
def test_other_kinds_named_csv_are_recognized(tmp_path: Path, content: bytes, found: str) -> None:
    (tmp_path / "a.csv").write_bytes(content)
    with pytest.raises(InvalidData, match=rf"a\.csv: not a csv but {found}"):
        read_tables([[tmp_path / "a.csv"]])


@pytest.mark.parametrize("missing", ["refuse", "zero"])
def test_an_empty_label_of_an_array_is_no_class(tmp_path: Path, missing: str) -> None:
    arrays = {"c": np.array(["cat", "", "dog", " "]), "x": np.arange(4.0)}
    np.savez(tmp_path / "a.npz", **arrays)
    options = TableOptions(classes=("c",), missing=missing)
    with pytest.raises(InvalidData, match=r"column 'c': found '' in row 2, expected a label"):
        table_of(arrays, options)
    with pytest.raises(InvalidData, match=r"column 'c': found '' in row 2, expected a label"):
        read_tables([[tmp_path / "a.npz"]], options)
    found = table_of(arrays, TableOptions(classes=("c",), missing="drop"))
    assert (found.arrays["c"].tolist(), found.arrays["x"].tolist()) == ([0, 1], [0.0, 2.0])


def test_decimals_of_parquet_keep_their_digits(tmp_path: Path) -> None:
    path = tmp_path / "a.parquet"

    def write(scale: int, *values: str) -> None:
        column = pa.array([Decimal(value) for value in values], pa.decimal128(38, scale))
        parquet.write_table(pa.table({"x": column}), path)

    write(0, "9007199254740993", "-1")
    found = read_tables([[path]], TableOptions())[0].arrays["x"]
    assert (found.dtype, found.tolist()) == (np.int64, [9007199254740993, -1])
    write(0, "9" * 20)
    with pytest.raises(InvalidData, match="'x' has numbers beyond int64"):
        read_tables([[path]], TableOptions())
    write(2, "0.25", "3.00")
    assert read_tables([[path]], TableOptions())[0].arrays["x"].tolist() == [0.25, 3.0]
    write(2, "9007199254740993.00")
    with pytest.raises(InvalidData, match="--dtype x=float64"):
        read_tables([[path]], TableOptions())
    assert read_tables([[path]], TableOptions(dtypes={"x": "float64"}))[0].arrays["x"].tolist() == [9007199254740992.0]


def test_a_table_that_does_not_fit_into_memory_is_refused_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "a.parquet"
    parquet.write_table(pa.table({"x": np.random.default_rng(0).random(10_000), "y": [1] * 10_000}), path)
    monkeypatch.setattr(files, "MEMORY_FACTOR", 2 * psutil.virtual_memory().total // 80_000)
    monkeypatch.setattr(files, "read_parquet", None)
    with pytest.raises(InvalidData, match=r"reading .* of tables needs about .* GB of memory"):
        read_tables([[path]])
    monkeypatch.undo()
    assert (
        files.uncompressed_bytes(path, TableOptions(only=("y",)))
        < 10_000
        < files.uncompressed_bytes(path, TableOptions())
    )


def test_a_long_text_in_another_column_is_no_hindrance(tmp_path: Path) -> None:
    content = f"x,notes,y\n1.5,short,0\n2.5,{'a' * 135_000},1\n"
    assert read(tmp_path / "a.csv", content, only=("x", "y")).arrays["x"].tolist() == [1.5, 2.5]
