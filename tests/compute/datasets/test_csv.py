"""csv and tsv files in the forms in which people, spreadsheets and other programs save them."""

from __future__ import annotations

import datetime
import shlex
from decimal import Decimal
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
from pyarrow import parquet

from dcnr.compute.datasets import text_files
from dcnr.compute.datasets.tables import dialect
from dcnr.compute.datasets.tables.files import Table, read_table, read_tables
from dcnr.compute.datasets.tables.prepare import prepare_columns, prepare_tables, table_of
from dcnr.compute.datasets.tables.series import TableOptions
from dcnr.documents.readers import csv_reader
from dcnr.errors import InvalidData, UsageError
from dcnr.model.recipe.dataset import VALIDATION_SPLIT, Manifest

pytestmark = pytest.mark.portable


PLAIN = "x.0,x.1,y\n5.1,3.5,0\n4.9,3.0,1\n"
X = np.array([[5.1, 3.5], [4.9, 3.0]], dtype=np.float32)
Y = np.array([0, 1])


def read(folder: Path, content: str | bytes, name: str = "a.csv", **options: object) -> Table:
    path = folder / name
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    return read_table([path], TableOptions(**options))  # type: ignore[arg-type]


def same(found: Table, **wanted: np.ndarray) -> None:
    assert list(found.arrays) == list(wanted)
    for name, array in wanted.items():
        np.testing.assert_array_equal(found.arrays[name], array, strict=True)


class TestForms:
    @pytest.mark.parametrize(
        "content",
        [
            PLAIN,
            PLAIN.replace("\n", "\r\n"),
            PLAIN.replace("\n", "\r"),
            PLAIN.rstrip(),
            PLAIN.replace(",", ", "),
            PLAIN.replace(",", " , "),
            PLAIN.replace(",", ";"),
            PLAIN.replace(",", "\t"),
            PLAIN.replace(",", " | "),
            "x.0;x.1;y\n5,1;3,5;0\n4,9;3;1\n",
            "x.0\tx.1\ty\n5,1\t3,5\t0\n4,9\t3,0\t1\n",
            'x.0,x.1,y\n"5,1","3,5",0\n"4,9","3,0",1\n',
            '"x.0","x.1","y"\n"5.1","3.5","0"\n"4.9","3.0","1"\n',
            'x.0, "x.1", y\n5.1, "3.5", 0\n4.9, 3, 1\n',
            "Measurements of May\n" + PLAIN,
            "Measurements of May,,\n,,\n" + PLAIN,
            "Measurements, May 2024\n\n" + PLAIN,
            "sep=,\n" + PLAIN,
            "sep=;\r\nx.0;x.1;y\r\n5,1;3,5;0\r\n4,9;3,0;1\r\n",
            ",x.0,x.1,y\n0,5.1,3.5,0\n1,4.9,3.0,1\n",
            ",x.0,x.1,y\nfirst,5.1,3.5,0\nsecond,4.9,3.0,1\n",
            "x.0,x.1,y,\n5.1,3.5,0,\n4.9,3.0,1,\n",
            "\n\nx.0,x.1,y\n\n5.1,3.5,0\n,,\n4.9,3.0,1\n,,\n , , \n",
            "x.0,x.1,y\n5.1,3.5,FALSE\n4.9,3.0,True\n",
            "x.1,x.0,y\n3.5,5.1,0\n3.0,4.9,1\n",
            "x.0,x.1,y\n51e-1,+3.5,-0\n 4.9,3.,01\n",
        ],
    )
    @pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
    def test_the_same_table(self, tmp_path: Path, content: str, encoding: str) -> None:
        same(read(tmp_path, content.encode(encoding)), x=X, y=Y)

    def test_a_tsv_needs_no_second_column_to_be_separated_by_tabs(self, tmp_path: Path) -> None:
        same(read(tmp_path, "x\ty\n1\t2\n", "a.tsv"), x=np.array([1]), y=np.array([2]))
        same(read(tmp_path, "x\n1\n2\n", "a.tsv"), x=np.array([1, 2]))

    def test_detected_properties_of_a_file_are_reported(self, tmp_path: Path) -> None:
        found = read(tmp_path, "Mai\n;a;b\n0;1,5;2\n".encode("utf-16"))
        assert found.notes == {
            "read as": "UTF-16, separated by semicolons, decimal commas, the names of the columns are in line 2, "
            "the first column has no name and is left out"
        }
        assert not read(tmp_path, PLAIN).notes

    @pytest.mark.parametrize(
        "content", ["Größe\n\nx,y\n1,2\n3,4\n", "\ufeffx,\ty\n1,\t2\n3,\t4\n", "sep=|\nx|y\n1|2\n3|4\n"]
    )
    def test_a_file_has_the_dataset_id_that_stores_know_it_by(self, tmp_path: Path, content: str) -> None:
        (path := tmp_path / "a.csv").write_bytes(content.encode())
        prepared = prepare_tables([[path]], TableOptions(), name="a", split=VALIDATION_SPLIT)
        assert prepared.id == "5b75012b0f8f12434347ea2ed1bfc2e53c6c949fc9b9042e9ed8feba357dc17a"

    def test_names_are_those_of_the_file(self, tmp_path: Path) -> None:
        same(read(tmp_path, ' "Größe, cm" ;ß\n1;2\n'), **{"Größe, cm": np.array([1]), "ß": np.array([2])})

    def test_a_line_without_end_is_not_read(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(dialect, "LINE_CHARACTERS_MOST", 1000)
        with pytest.raises(InvalidData, match=r"found a line of 1,000 characters or more"):
            read(tmp_path, "x" * 5000)

    def test_windows_1252_is_read_with_a_note(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(text_files, "READ_BYTES", 64)
        late = "n;Ort\r\n" + "1;Bonn\r\n" * 200 + "2;Köln\r\n3;„Mühle“ 5 €\r\n"
        found = read(tmp_path, late.encode("cp1252"), classes=("Ort",))
        assert found.labels == {"Ort": ("Bonn", "Köln", "„Mühle“ 5 €")}
        assert "cp1252 (guessed" in found.notes["read as"]
        assert "guessed" not in read(tmp_path, late, classes=("Ort",)).notes["read as"]
        same(read(tmp_path, "Größe,y\n1,2\n".encode("cp1252")), Größe=np.array([1]), y=np.array([2]))

    @pytest.mark.parametrize(
        ("label", "encoding"), [("Gdzie są łodzie?", "cp1250"), ("Москва", "cp1251"), ("東京都", "shift_jis")]
    )
    def test_a_table_has_the_letters_that_it_has_as_a_document(self, tmp_path: Path, label: str, encoding: str) -> None:
        content = f"n,city\n1,{label}\n".encode(encoding)
        assert read(tmp_path, content, classes=("city",)).labels == {"city": (label,)}
        assert label in "".join(block.text for block in csv_reader.read_csv(content).blocks)

    @pytest.mark.parametrize(
        "content",
        [
            "n,city\n1,Köln\n".encode("cp1252") + "2,Mühle\n".encode(),
            b"n,city\n1,K\xf6ln\x00\x01\n",
        ],
    )
    def test_mixed_encodings_and_binary_data_are_refused(self, tmp_path: Path, content: bytes) -> None:
        with pytest.raises(
            InvalidData, match=r"a\.csv: line 2: found the byte 0x.., which is invalid.*save it as UTF-8"
        ):
            read(tmp_path, content)


class TestNamesInOptions:
    TABLE = "ID,Sepal\u00a0Length,WIDTH,Depth\u200b,SPECIES\n7,5.1,3,1,setosa\n8,4.9,2,0,virginica\n"

    def test_letter_case_and_invisible_characters_may_differ(self, tmp_path: Path) -> None:
        options = {"classes": ("species",), "without": ("id",), "columns": {"x": ("sepal length..width",)}}
        found = read(tmp_path, self.TABLE, dtypes={"depth": "float64"}, **options)
        assert {name: str(array.dtype) for name, array in found.arrays.items()} == {
            "x": "float32",
            "Depth\u200b": "float64",
            "SPECIES": "int64",
        }
        assert found.labels == {"SPECIES": ("setosa", "virginica")}
        same(read(tmp_path, self.TABLE, only=("width",)), WIDTH=np.array([3, 2]))

    def test_labels_that_were_learned_keep_their_numbers(self, tmp_path: Path) -> None:
        found = read(tmp_path, self.TABLE, labels={"species": ("virginica", "setosa")})
        assert found.arrays["SPECIES"].tolist() == [1, 0]

    def test_in_parquet_npz_and_arrays(self, tmp_path: Path) -> None:
        columns, options = {"N": [1, 2], "Kind": ["b", "a"]}, TableOptions(classes=("kind",), without=("n",))
        parquet.write_table(pa.table(columns), tmp_path / "a.parquet")
        np.savez(tmp_path / "a.npz", **columns)
        for found in (*(read_table([path], options) for path in tmp_path.iterdir()), table_of(columns, options)):
            same(found, Kind=np.array([1, 0]))

    def test_the_exact_name_wins_and_nothing_is_guessed(self, tmp_path: Path) -> None:
        same(read(tmp_path, "ab,AB\n1,2\n", only=("AB",)), AB=np.array([2]))
        with pytest.raises(UsageError, match="column 'Ab': unknown column"):
            read(tmp_path, "ab,AB\n1,2\n", only=("Ab",))


@pytest.mark.parametrize(
    ("values", "last"),
    [
        ("16777217\n0.5", "=float32"),
        ("9007199254740993\n0.5", "=float64"),
        ("1.234\n2.345", "=float32"),
        ("1\n2\n3\ntwo", ""),
    ],
)
def test_commands_in_messages_are_quoted_for_the_shell(tmp_path: Path, values: str, last: str) -> None:
    rows = "".join(f"{value};1\n" for value in values.split())
    try:
        said = read(tmp_path, f"petal width (cm);y\n{rows}").notes["read as"]
    except InvalidData as error:
        said = str(error)
    command = shlex.split(said.partition("`dcnr")[2].partition("`")[0])
    assert command[-1] == f"petal width (cm){last}"


class TestDigits:
    def test_a_whole_number_among_real_ones_makes_the_column_float64(self, tmp_path: Path) -> None:
        found = read(tmp_path, "x.0,x.1,y,z\n16777217,0.5,16777217.0,16777216\n1700000001,0.5,0.5,0.5\n")
        same(
            found,
            x=np.array([[16777217, 0.5], [1700000001, 0.5]]),
            y=np.array([16777217, 0.5]),
            z=np.array([16777216, 0.5], dtype=np.float32),
        )
        assert (
            "x is float64, because float32 would change 16777217 (`dcnr data add --dtype x=float32` rounds it)"
            in found.notes["read as"]
        )

    def test_float32_is_rounded_on_request(self, tmp_path: Path) -> None:
        same(read(tmp_path, "x\n16777217\n0.5\n", dtypes={"x": "float32"}), x=np.array([2**24, 0.5], dtype=np.float32))

    @pytest.mark.parametrize("number", [2**53 + 1, 2**64 + 1, 2**63 - 1])
    def test_an_integer_beyond_float64_is_refused(self, tmp_path: Path, number: int) -> None:
        with pytest.raises(
            InvalidData, match=rf"column 'x': {number} has more digits than float64 .*dcnr data add --dtype x=float64"
        ):
            read(tmp_path, f"x\n{number}\n0.5\n")
        same(read(tmp_path, f"x\n{number}\n0.5\n", dtypes={"x": "float64"}), x=np.array([float(number), 0.5]))

    def test_measured_numbers_stay_float32(self, tmp_path: Path) -> None:
        same(read(tmp_path, "x\n1e11\n0.1\n"), x=np.array([1e11, 0.1], dtype=np.float32))

    @pytest.mark.parametrize(
        ("content", "found"),
        [
            ("x;y\n1.234,5;1\n", "1.234,5"),
            ("x;y\n0,5;1\n1.234;1\n", "1.234"),
            ("x\ty\n1,234\t1\n", "1,234"),
            ('x,y\n"1,234.5",1\n', "1,234.5"),
            ("x;y\n1 234 567;1\n", "1 234 567"),
            ("x;y\n5.1;0,5\n", "5.1"),
        ],
    )
    def test_ambiguous_numbers_are_refused(self, tmp_path: Path, content: str, found: str) -> None:
        with pytest.raises(InvalidData, match=rf"line \d, column 'x': found '{found}', expected .*decimal mark"):
            read(tmp_path, content)


class TestMissing:
    @pytest.mark.parametrize("cell", ["", " ", "NaN", "nan", "NA", "N/A", "#N/A", "null", "None"])
    def test_refused_dropped_or_zero(self, tmp_path: Path, cell: str) -> None:
        content = f"x.0,x.1,y\n1,0.5,1\n2,{cell},2\n3,0.5,\n"
        with pytest.raises(
            InvalidData, match=rf"a\.csv: line 3, column 'x\.1': found '{cell.strip()}'.*--missing drop"
        ):
            read(tmp_path, content)
        dropped = read(tmp_path, content, missing="drop")
        same(dropped, x=np.array([[1, 0.5]], dtype=np.float32), y=np.array([1]))
        assert dropped.notes == {"missing": "2 rows with missing values are left out"}
        zeros = read(tmp_path, content, missing="zero")
        same(zeros, x=np.array([[1, 0.5], [2, 0], [3, 0.5]], dtype=np.float32), y=np.array([1, 2, 0]))
        assert zeros.notes == {"missing": "0 takes the place of missing values in 2 rows"}

    def test_arrays(self, tmp_path: Path) -> None:
        np.savez(tmp_path / "a.npz", x=np.array([[1.0, 2.0], [3.0, np.nan]]), y=Y)
        with pytest.raises(InvalidData, match=r"a\.npz: column 'x': found NaN in row 2: `dcnr data add --missing drop"):
            read_table([tmp_path / "a.npz"])
        same(read_table([tmp_path / "a.npz"], TableOptions(missing="drop")), x=np.array([[1.0, 2.0]]), y=Y[:1])
        same(read_table([tmp_path / "a.npz"], TableOptions(missing="zero")), x=np.array([[1.0, 2.0], [3.0, 0.0]]), y=Y)

    def test_columns_in_several_files_lose_the_same_rows(self, tmp_path: Path) -> None:
        np.save(tmp_path / "x.npy", np.array([1.0, np.nan, 3.0]))
        np.save(tmp_path / "y.npy", np.array([1, 2, 3]))
        found = read_table([tmp_path / "x.npy", tmp_path / "y.npy"], TableOptions(missing="drop"))
        same(found, x=np.array([1.0, 3.0]), y=np.array([1, 3]))


class TestText:
    CONTENT = "x,label,remarks\n0.5,setosa,checked\n1.5,virginica,\n2.5,setosa,17\n3.5,Iris,again\n"

    def test_it_is_left_out_and_named(self, tmp_path: Path) -> None:
        found = read(tmp_path, self.CONTENT)
        assert list(found.arrays) == ["x"]
        assert found.notes["left out"] == (
            "label (text such as 'setosa'; `--classes label` numbers its values), "
            "remarks (text such as 'checked'; `--classes remarks` numbers its values)"
        )

    def test_classes_are_numbered_in_order(self, tmp_path: Path) -> None:
        found = read(tmp_path, self.CONTENT, classes=("label",))
        np.testing.assert_array_equal(found.arrays["label"], [1, 2, 1, 0])
        assert found.labels == {"label": ("Iris", "setosa", "virginica")}
        assert read(tmp_path, "a,b\n10,x\n9,x\n-2,x\n", classes=("a",)).labels == {"a": ("-2", "9", "10")}

    def test_a_missing_label_is_no_class(self, tmp_path: Path) -> None:
        for missing in ("refuse", "zero"):
            with pytest.raises(InvalidData, match=r"line 3, column 'remarks': found '', expected a label"):
                read(tmp_path, self.CONTENT, classes=("remarks",), missing=missing)
        found = read(tmp_path, self.CONTENT, classes=("remarks",), missing="drop", without=("label",))
        np.testing.assert_array_equal(found.arrays["remarks"], [2, 0, 1])
        assert found.labels == {"remarks": ("17", "again", "checked")}

    def test_files_and_parts_have_the_same_classes(self, tmp_path: Path) -> None:
        for name, labels in (("1", "b"), ("2", "d"), ("3", "ca")):
            (tmp_path / f"{name}.csv").write_text("x,y\n" + "".join(f"1,{label}\n" for label in labels))
        files = [tmp_path / f"{name}.csv" for name in "123"]
        train, validation = read_tables([files[:2], files[2:]], TableOptions(classes=("y",)))
        assert train.labels == validation.labels == {"y": ("a", "b", "c", "d")}
        np.testing.assert_array_equal(train.arrays["y"], [1, 3])
        np.testing.assert_array_equal(validation.arrays["y"], [2, 0])

    def test_one_word_among_numbers_is_an_error(self, tmp_path: Path) -> None:
        with pytest.raises(
            InvalidData, match=r"line 4, column 'y': found 'l', expected a number \(`dcnr data add --without y"
        ):
            read(tmp_path, "x,y\n1,1\n2,2\n3,l\n")

    def test_selection(self, tmp_path: Path) -> None:
        for options in ({"only": ("x",)}, {"without": ("label", "remarks")}):
            found = read(tmp_path, self.CONTENT, **options)
            assert (list(found.arrays), dict(found.notes)) == (["x"], {})
        with pytest.raises(UsageError, match="--only: column 'y': unknown column"):
            read(tmp_path, self.CONTENT, only=("x", "y"))
        with pytest.raises(UsageError, match="classes of column 'lable': unknown column, expected 'label'"):
            read(tmp_path, self.CONTENT, classes=("lable",))


class TestParquet:
    def test_a_column_without_numbers_is_left_out(self, tmp_path: Path) -> None:
        table = pa.table(
            {
                "x": pa.array([1.5, None, 2.5]),
                "price": pa.array([Decimal("1.25"), Decimal("2.50"), Decimal("3.00")]),
                "label": pa.array(["b", "a", "b"]).dictionary_encode(),
                "day": pa.array([datetime.date(2024, 5, 1)] * 3),
                "image": pa.array([b"\x89PNG"] * 3),
                "tags": pa.array([["a"], [], ["b"]]),
                "nothing": pa.nulls(3),
            }
        )
        path = tmp_path / "a.parquet"
        parquet.write_table(table, path)
        with pytest.raises(InvalidData, match=r"column 'x' has 1 missing values, the first in row 2: `dcnr data add"):
            read_table([path])
        found = read_table([path], TableOptions(missing="drop", classes=("label",)))
        same(found, x=np.array([1.5, 2.5]), price=np.array([1.25, 3.0]), label=np.array([1, 1]))
        assert found.labels == {"label": ("a", "b")}
        assert [part.partition(" ")[0] for part in found.notes["left out"].split("), ")] == [
            *("day", "image", "tags", "nothing"),
        ]

    def test_the_index_of_pandas_is_left_out(self, tmp_path: Path) -> None:
        metadata = {"pandas": '{"index_columns": ["__index_level_0__"], "columns": []}'}
        table = pa.table({"x": [1, 2], "__index_level_0__": [7, 9]}).replace_schema_metadata(metadata)
        parquet.write_table(table, tmp_path / "a.parquet")
        found = read_table([tmp_path / "a.parquet"])
        same(found, x=np.array([1, 2]))
        assert found.notes == {"read as": "the index __index_level_0__ is left out"}


class TestArrays:
    """Arrays from Python have the same options as files."""

    def test_options(self) -> None:
        arrays = {"x": np.array([0.5, np.nan, 1.5]), "y": ["b", "a", "b"], "z": [1, 2, 3]}
        found = table_of(arrays, TableOptions(classes=("y",), missing="drop", without=("z",)))
        same(found, x=np.array([0.5, 1.5]), y=np.array([1, 1]))
        assert found.labels == {"y": ("a", "b")}
        with pytest.raises(InvalidData, match="column 'x': found NaN in row 2"):
            table_of(arrays, TableOptions(without=("y",)))

    def test_a_class_is_one_label_per_row(self, tmp_path: Path) -> None:
        np.savez(tmp_path / "a.npz", x=np.ones((2, 2)), y=np.ones((2, 2), dtype=int), z=["a", "b"])
        parquet.write_table(pa.table({"x": [1, 2], "y": [[1], [2]]}), tmp_path / "a.parquet")
        (tmp_path / "a.csv").write_text("x,y.0,y.1\n1,a,b\n")
        for name in ("a.npz", "a.parquet", "a.csv"):
            with pytest.raises(InvalidData, match=f"{name}: column 'y': found .*, expected one label per row"):
                read_table([tmp_path / name], TableOptions(classes=("y",)))
        with pytest.raises(InvalidData, match="column 'y': found float64"):
            table_of({"y": [0.5, 1.5]}, TableOptions(classes=("y",)))
        found = read_table([tmp_path / "a.npz"], TableOptions(classes=("z",), only=("z",)))
        assert found.labels == {"z": ("a", "b")}

    def test_train_and_test_in_one_file(self, tmp_path: Path) -> None:
        arrays = {"x_train": np.arange(4), "y_train": np.arange(4), "x_test": np.arange(2), "y_test": np.arange(2)}
        np.savez(tmp_path / "a.npz", **arrays)  # type: ignore[arg-type]
        parts, choice = [[tmp_path / "a.npz"]], TableOptions(only=("x_train", "y_train"))
        with pytest.raises(
            InvalidData, match=r"different numbers of rows: .*'x_test': 2.*in two files, or select .*--only"
        ):
            prepare_tables(parts, TableOptions(), name="a", split=0.0)
        assert Manifest.from_bytes(prepare_tables(parts, choice, name="a", split=0.0).manifest).train.count == 4

    def test_lists_are_no_classes(self, tmp_path: Path) -> None:
        found = read(tmp_path, "x,y\n[0.5 1.5],0\n[2.5 3.5],1\n")
        assert "write each element in a column of its own, named x.0, x.1" in found.notes["left out"]

    def test_whole_numbers_are_shown_exactly(self) -> None:
        assert prepare_columns({"id": [2**53 + 1]}, name="a").understood["first row"] == "id = 9007199254740993"

    def test_the_report_says_how_a_table_was_read(self) -> None:
        arrays = {
            "x": np.arange(20.0).reshape(2, 10) + 16777217,
            "y": np.array([0.1, 5], dtype=np.float32),
            "z": [3, 4],
        }
        prepared = prepare_columns(arrays, name="a", labels={"z": [str(n) for n in range(10)]})
        assert prepared.understood == {
            "kind": "table",
            "columns": "x float64 [10], y float32, z int64",
            "classes of z": "0 0, 1 1, 2 2, 3 3, 4 4, 5 5, 6 6, 7 7, ... (10 in all)",
            "split": "2 rows for training, 0 for validation",
            "first row": "x = [16777217, 16777218, 16777219, 16777220, 16777221, 16777222, 16777223, 16777224, ... (10 in all)], "
            "y = 0.1, z = 3",
        }


def test_a_missing_label_is_reported_in_a_column_with_braces_in_its_name(tmp_path: Path) -> None:
    with pytest.raises(InvalidData, match=r"line 3, column '\{y\}': found '', expected a label"):
        read(tmp_path, "x,{y}\n1,cat\n2,\n", classes=("{y}",))
