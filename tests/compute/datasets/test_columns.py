"""Columns read from files of every format, and the choice between columns and text."""

from __future__ import annotations

import sys
import zipfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from pyarrow import parquet

from dcnr.client.ports import DataSource, Prepared, ReadOptions
from dcnr.client.wiring import TOOLKIT
from dcnr.compute.datasets import text
from dcnr.compute.datasets.tables.files import read_table, read_tables
from dcnr.compute.datasets.tables.prepare import prepare_columns
from dcnr.compute.datasets.tables.series import TableOptions
from dcnr.errors import InvalidData, UsageError
from dcnr.model.recipe.dataset import Manifest, shard_key

X = np.arange(12, dtype=np.float32).reshape(4, 3)
Y = np.array([3, 1, 2, 0])


def prepare(source: DataSource, **how: Any) -> Prepared:
    return TOOLKIT.prepare(source, ReadOptions(**{"tokenizer": "bytes"} | how), lambda *_: None)


def write(path: Path, content: str | bytes) -> Path:
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    return path


def read_columns(files: Sequence[Path], dtypes: dict[str, str] | None = None) -> dict[str, np.ndarray]:
    return read_table(files, TableOptions(dtypes=dtypes or {})).arrays


def same(found: dict[str, np.ndarray], wanted: dict[str, np.ndarray]) -> None:
    assert list(found) == list(wanted)
    for name, array in wanted.items():
        np.testing.assert_array_equal(found[name], array, strict=True)


class TestFormats:
    def test_npz(self, tmp_path: Path) -> None:
        np.savez(tmp_path / "a.npz", x=X, y=Y)
        same(read_columns([tmp_path / "a.npz"]), {"x": X, "y": Y})

    def test_npy_columns_are_named_by_their_files(self, tmp_path: Path) -> None:
        np.save(tmp_path / "x.npy", X)
        np.save(tmp_path / "y.npy", Y)
        same(read_columns([tmp_path / "x.npy", tmp_path / "y.npy"]), {"x": X, "y": Y})

    def test_csv(self, tmp_path: Path) -> None:
        text = "\ufeffx.0,x.1,label,weight\r\n1,2.5,-7,1e3\r\n\r\n-3,4,+8,0.1\r\n0,0,0, -1E4\r\n"
        same(
            read_columns([write(tmp_path / "a.csv", text)]),
            {
                "x": np.array([[1, 2.5], [-3, 4], [0, 0]], dtype=np.float32),
                "label": np.array([-7, 8, 0]),
                "weight": np.array([1000, 0.1, -10000], dtype=np.float32),
            },
        )

    def test_a_csv_says_no_dtypes_so_one_may_be_asked_for(self, tmp_path: Path) -> None:
        """Also where one file has whole numbers alone and the next has not."""
        files = [
            write(tmp_path / "a.csv", "x.0,x.1,y,z\n1,2,0,1\n16777216,-16777216,1.0,2\n"),
            write(tmp_path / "b.csv", "x.0,x.1,y,z\n0.1,2,1,3\n"),
        ]
        joined = {
            "x": np.array([[1, 2], [2**24, -(2**24)], [0.1, 2]], dtype=np.float32),
            "y": np.array([0, 1, 1], dtype=np.float32),
            "z": np.array([1, 2, 3]),
        }
        same(read_columns(files), joined)
        asked = {"x": "float32", "y": "int64", "z": "float64"}
        wanted = {
            "x": np.array([[1, 2], [2**24, -(2**24)], [0.1, 2]], dtype=np.float32),
            "y": np.array([0, 1, 1]),
            "z": np.array([1.0, 2.0, 3.0]),
        }
        same(read_columns(files, asked), wanted)
        same(
            read_columns(files, {**asked, "x": "float64"}),
            wanted | {"x": np.array([[1, 2], [2**24, -(2**24)], [0.1, 2]])},
        )

    def test_whole_and_real_numbers_of_files_become_real(self, tmp_path: Path) -> None:
        np.savez(tmp_path / "a.npz", x=np.array([1, 2], dtype=np.int16))
        np.savez(tmp_path / "b.npz", x=np.array([2.5]))
        parquet.write_table(pa.table({"x": pa.array([3, 2**40])}), tmp_path / "c.parquet")
        files = [tmp_path / name for name in ("a.npz", "b.npz", "c.parquet")]
        same(read_columns(files), {"x": np.array([1, 2, 2.5, 3, 2**40])})
        same(read_columns([files[0], files[2]]), {"x": np.array([1, 2, 3, 2**40])})
        # Also if they are in different splits.
        train, held = read_tables([files[:1], files[1:2]])
        assert train.arrays["x"].dtype == held.arrays["x"].dtype == np.float64
        write(tmp_path / "d.csv", "x\n16777217\n")
        write(tmp_path / "e.csv", "x\n0.5\n")
        with pytest.raises(InvalidData, match=r"d\.csv: column 'x': found 16777217, which float32 .*--dtype x=float64"):
            read_columns([tmp_path / "d.csv", tmp_path / "e.csv"])
        found = read_columns([tmp_path / "d.csv", tmp_path / "e.csv"], {"x": "float64"})
        same(found, {"x": np.array([16777217, 0.5])})

    def test_parquet(self, tmp_path: Path) -> None:
        table = pa.table(
            {
                "x": pa.FixedSizeListArray.from_arrays(pa.array(X.ravel()), 3),
                "y": Y,
                "deep": pa.array([[[1, 2], [3, 4]]] * 4, type=pa.list_(pa.list_(pa.int16()))),
                "yes": [True, False, True, True],
            }
        )
        # Two row groups: a column comes in pieces.
        parquet.write_table(table, tmp_path / "a.parquet", row_group_size=3)
        wanted = {
            "x": X,
            "y": Y,
            "deep": np.array([[[1, 2], [3, 4]]] * 4, dtype=np.int16),
            "yes": np.array([True, False, True, True]),
        }
        same(read_columns([tmp_path / "a.parquet"]), wanted)

    def test_equal_columns_are_one_dataset_whatever_the_file(self, tmp_path: Path) -> None:
        np.savez(tmp_path / "a.npz", x=X, y=Y)
        np.save(tmp_path / "x.npy", X)
        np.save(tmp_path / "y.npy", Y)
        parquet.write_table(
            pa.table({"x": pa.FixedSizeListArray.from_arrays(pa.array(X.ravel()), 3), "y": Y}), tmp_path / "a.parquet"
        )
        rows = "".join(f"{a}.0,{b},{c},{y}\n" for (a, b, c), y in zip(X.astype(int), Y, strict=True))
        write(tmp_path / "a.csv", "x.0,x.1,x.2,y\n" + rows)
        sources = [
            *([str(tmp_path / f"a.{kind}")] for kind in ("npz", "parquet", "csv")),
            [str(tmp_path / "x.npy"), str(tmp_path / "y.npy")],
            {"x": X, "y": Y},
            {"x": X.astype(">f4"), "y": Y.astype(np.int8)},
        ]
        manifests = {prepare(source, name="same", split=0.3).manifest for source in sources}
        assert len(manifests) == 1

    def test_without_pyarrow_the_extra_is_named(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setitem(sys.modules, "pyarrow", None)
        monkeypatch.setitem(sys.modules, "pyarrow.compute", None)
        with pytest.raises(UsageError, match=r"a\.parquet: parquet needs pyarrow: .*pip install .*pyarrow>="):
            read_columns([write(tmp_path / "a.parquet", b"PAR1")])

    def test_files_of_the_same_columns_continue_each_other(self, tmp_path: Path) -> None:
        np.savez(tmp_path / "1.npz", x=X[:1], y=Y[:1])
        np.savez(tmp_path / "2.npz", y=Y[1:], x=X[1:])
        same(read_columns([tmp_path / "1.npz", tmp_path / "2.npz"]), {"x": X, "y": Y})

    @pytest.mark.parametrize(
        ("arrays", "reason"),
        [
            ({"x": X[:, :2], "y": Y}, r"column 'x': found float32 \[2\], expected float32 \[3\]"),
            ({"x": X.astype(np.float64), "y": Y}, r"column 'x': found float64 \[3\], expected float32 \[3\]"),
            ({"x": X}, r"expected the columns of .*1\.npz, but y is missing"),
            ({"z": Y}, r"expected the columns of .*1\.npz, but x is missing, y is missing, z is new"),
        ],
    )
    def test_files_that_differ_are_named(self, tmp_path: Path, arrays: dict[str, np.ndarray], reason: str) -> None:
        np.savez(tmp_path / "1.npz", x=X, y=Y)
        np.savez(tmp_path / "2.npz", **arrays)
        with pytest.raises(InvalidData, match=rf"2\.npz: {reason}"):
            read_columns([tmp_path / "1.npz", tmp_path / "2.npz"])


class TestDtypes:
    @pytest.mark.parametrize(
        ("values", "dtype", "found"),
        [
            (np.array([1, 2**24 + 1]), "float32", "16777217"),
            (np.array([-(2**63)]), "float32", "-9223372036854775808"),
            (np.array([2**53, 2**53 + 1]), "float64", "9007199254740993"),
            (np.array([1.0, 1.5]), "int64", "1.5"),
            (np.array([np.nan]), "int64", "nan"),
            (np.array([2.0**63]), "int64", r"9.22337203685477\d+e\+18"),
            (np.array([2**63], dtype=np.uint64), "int64", "9223372036854775808"),
            (np.array([1e39]), "float32", r"1e\+39"),
        ],
    )
    def test_a_number_that_would_change_is_refused(
        self, tmp_path: Path, values: np.ndarray[Any, Any], dtype: str, found: str
    ) -> None:
        np.savez(tmp_path / "a.npz", x=values)
        with pytest.raises(InvalidData, match=rf"a.npz: column 'x': ({found}) cannot be converted to {dtype}"):
            read_columns([tmp_path / "a.npz"], {"x": dtype})

    def test_a_number_that_stays_equal_is_accepted(self, tmp_path: Path) -> None:
        np.savez(tmp_path / "a.npz", x=np.array([0.1, 1e38]), y=np.array([3.0]), z=np.array([True]))
        asked = {"x": "float32", "y": "int64", "z": "float32"}
        same(
            read_columns([tmp_path / "a.npz"], asked),
            {"x": np.array([0.1, 1e38], dtype=np.float32), "y": np.array([3]), "z": np.ones(1, np.float32)},
        )

    @pytest.mark.parametrize(
        ("dtypes", "reason"),
        [
            ({"x": "float23"}, "dtype of column 'x': found 'float23', expected 'float32'"),
            (
                {"features": "int64", "x": "int64"},
                "dtype of column 'features': unknown column, expected one of x",
            ),
        ],
    )
    def test_a_dtype_or_column_that_there_is_not(self, tmp_path: Path, dtypes: dict[str, str], reason: str) -> None:
        np.savez(tmp_path / "a.npz", x=np.arange(3))
        with pytest.raises(UsageError, match=reason):
            read_columns([tmp_path / "a.npz"], dtypes)

    def test_text_and_arrays_have_their_own(self, tmp_path: Path) -> None:
        text = write(tmp_path / "a.txt", "abc" * 100)
        with pytest.raises(UsageError, match=r"dtypes.* apply to tables only"):
            prepare(str(text), dtypes={"x": "int64"})
        with pytest.raises(UsageError, match="dtypes apply to files"):
            prepare({"x": X}, dtypes={"x": "float64"})


class TestBadFiles:
    @pytest.mark.parametrize(
        ("text", "reason"),
        [
            ("", r"line 1: found '', expected the columns' names, each once"),
            ("a,a\n1,2\n", r"line 1: found 'a,a', expected the columns' names, each once"),
            ("1,2\n3,4\n", r"line 1: found '1,2', expected the columns' names"),
            ("0,1,2\n5,6,7\n", "as pandas writes them, replace them by names, such as 'x.0,x.1,y'; if they are values"),
            (",0,1\n0,5,6\n", "as pandas writes them, replace them by names, such as ',x,y'; if they are values"),
            ("a,\n1,2\n", r"line 1: found 'a,', expected the columns' names"),
            ("a,b\n1,2\n1\n", "line 3: found 1 fields, expected 2 as in line 1"),
            ("a,b\n1,2,3\n", "line 2: found 3 fields, expected 2"),
            ("a,b\n1,2\n\n3,x\n", "line 4, column 'b': found 'x', expected a number"),
            ("a,b\n1,2\n3,\n", "line 3, column 'b': found '', expected a number, but the value is missing"),
            ("a\n1_0\n", "line 2, column 'a': found '1_0', expected a number"),
            ("a\n1\n9223372036854775808\n", "line 3, column 'a': 9223372036854775808 is beyond int64"),
            ("a\n1.5\n-1e39\n", "line 3, column 'a': -1e39 is beyond float32"),
            ("a\n1.5\n1e400\n", "line 3, column 'a': 1e400 is beyond float32"),
            ('a\n"1\n2\n', "line 3: unexpected end of data"),
            (b"\xc3\xa4\n\x81\n", "line 2: found the byte 0x81, which is invalid"),
        ],
    )
    def test_csv(self, tmp_path: Path, text: str | bytes, reason: str) -> None:
        with pytest.raises(InvalidData, match=reason) as caught:
            read_columns([write(tmp_path / "a.csv", text)])
        assert "a.csv: " in str(caught.value)

    @pytest.mark.parametrize("suffix", ["npz", "npy", "parquet"])
    @pytest.mark.parametrize("data", [b"x", b"PK\x03\x04 and no more", b"\x93NUMPY\x01\x00", b"PAR1PAR1"])
    def test_damaged_files_are_named(self, tmp_path: Path, suffix: str, data: bytes) -> None:
        with pytest.raises(InvalidData, match=rf"a\.{suffix}: cannot be read: ."):
            read_columns([write(tmp_path / f"a.{suffix}", data)])

    @pytest.mark.parametrize("header", [b"{'descr': '<f4', (", b"{'descr': (1,", b"{'shape': 1L 2}", b"{[]: 1}", b"\0"])
    def test_an_array_whose_header_is_damaged_is_named(self, tmp_path: Path, header: bytes) -> None:
        data = b"\x93NUMPY\x01\x00" + (118).to_bytes(2, "little") + header.ljust(117) + b"\n" + bytes(48)
        with pytest.raises(InvalidData, match=r"a\.npy: cannot be read: ."):
            read_columns([write(tmp_path / "a.npy", data)])

    def test_objects_are_not_loaded(self, tmp_path: Path) -> None:
        np.save(tmp_path / "a.npy", np.array([{}, None], dtype=object), allow_pickle=True)
        with pytest.raises(InvalidData, match="Python objects"):
            read_columns([tmp_path / "a.npy"])

    @pytest.mark.parametrize(
        "values", [np.zeros(3, complex), np.array(["a"]), np.zeros(2, "i4,f8"), np.zeros(2, "M8[s]")]
    )
    def test_a_value_that_is_no_number_is_refused(self, tmp_path: Path, values: np.ndarray) -> None:
        np.save(tmp_path / "a.npy", values)
        with pytest.raises(InvalidData, match=r"a\.npy: column 'a': found dtype .*, expected numbers"):
            read_columns([tmp_path / "a.npy"])

    def test_one_under_the_others_name(self, tmp_path: Path) -> None:
        np.save(tmp_path / "a.npy", X)
        np.savez(tmp_path / "b.npz", X)
        (tmp_path / "a.npy").rename(tmp_path / "a.npz")
        (tmp_path / "b.npz").rename(tmp_path / "b.npy")
        with pytest.raises(InvalidData, match=r"rename it to \.npy"):
            read_columns([tmp_path / "a.npz"])
        with pytest.raises(InvalidData, match=r"rename it to \.npz"):
            read_columns([tmp_path / "b.npy"])

    def test_members_that_are_no_arrays(self, tmp_path: Path) -> None:
        with zipfile.ZipFile(tmp_path / "a.npz", "w") as archive:
            archive.writestr("notes.txt", "hello")
        with pytest.raises(InvalidData, match=r"a\.npz: cannot be read: 'notes\.txt' in it is not an array"):
            read_columns([tmp_path / "a.npz"])
        with zipfile.ZipFile(tmp_path / "b.npz", "w"):
            pass
        with pytest.raises(InvalidData, match=r"b\.npz: no columns"):
            read_columns([tmp_path / "b.npz"])

    def test_a_small_file_that_announces_a_huge_array(self, tmp_path: Path) -> None:
        with (tmp_path / "a.npy").open("wb") as file:
            header = {"descr": "<f8", "fortran_order": False, "shape": (10**13,)}
            np.lib.format.write_array_header_1_0(file, header)
            file.write(bytes(100))
        with pytest.raises(InvalidData, match=r"a\.npy: cannot be read"):
            read_columns([tmp_path / "a.npy"])

    def test_a_number_is_no_column(self, tmp_path: Path) -> None:
        np.save(tmp_path / "a.npy", np.float32(1))
        with pytest.raises(InvalidData, match="single number"):
            read_columns([tmp_path / "a.npy"])

    @pytest.mark.parametrize(
        ("column", "reason"),
        [
            ([1, None], "1 missing values"),
            ([[1, 2], [3]], "lists of 1 to 2 elements"),
            (["a", "b"], "type string, expected"),
        ],
    )
    def test_parquet(self, tmp_path: Path, column: list[object], reason: str) -> None:
        parquet.write_table(pa.table({"c": column}), tmp_path / "a.parquet")
        with pytest.raises(InvalidData, match=f"column 'c' has .*{reason}"):
            read_columns([tmp_path / "a.parquet"])


class TestChoice:
    def test_the_toolkit_prepares_either(self, tmp_path: Path) -> None:
        np.savez(tmp_path / "digits.npz", x=np.arange(100), y=np.arange(100.0))
        prepared = prepare(str(tmp_path / "digits.npz"))
        manifest = Manifest.from_bytes(prepared.manifest)
        assert (manifest.name, manifest.kind) == ("digits", "columns")
        assert manifest.train.count + manifest.validation.count == 100
        assert manifest.validation.count == 5
        text = write(tmp_path / "a.txt", "text " * 100)
        assert Manifest.from_bytes(prepare([text]).manifest).kind == "text"

    def test_files_are_looked_for_once(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        """A large folder takes seconds, and what changes meanwhile would be text by one look and columns by another."""
        write(tmp_path / "a.txt", "text " * 100)
        looks: list[object] = []
        found = text.data_files

        def look(given: Sequence[str | Path]) -> list[Path]:
            looks.append(list(given))
            return found(given)

        monkeypatch.setattr(text, "data_files", look)
        manifest = Manifest.from_bytes(prepare(tmp_path).manifest)
        assert (manifest.name, looks) == (tmp_path.name, [[tmp_path]])

    def test_arrays_are_held_out_only_where_a_share_is_asked_for(self) -> None:
        counts = [
            Manifest.from_bytes(prepare({"x": np.arange(100)}, split=split).manifest).train.count
            for split in (None, 0.3)
        ]
        assert counts == [100, 70]


@pytest.mark.parametrize(("split", "held"), [(0.01, 1), (0.1, 2), (0.25, 5), (0.9, 18), (0.99, 19)])
def test_as_many_rows_are_held_out_as_were_asked_for(split: float, held: int) -> None:
    for seed in range(5):
        rows = np.random.default_rng(seed).normal(size=20)
        assert Manifest.from_bytes(prepare({"x": rows}, split=split).manifest).validation.count == held


def test_equal_rows_are_held_out_together() -> None:
    rows = np.array([0.0] * 60 + [1.0] * 4 + [2.0] * 4 + [3.0] * 32)
    manifest = Manifest.from_bytes(prepare({"x": rows}, split=0.1).manifest)
    assert manifest.validation.count == 8, "more than is wanted are alike in the others"
    assert Manifest.from_bytes(prepare({"x": np.ones(9)}, split=0.5).manifest).validation.count == 0


def test_a_table_of_few_different_rows_says_how_many_are_held_out() -> None:
    few = np.tile(np.array([[0.0, 0.0], [0.0, 1.0], [1.0, 0.0], [1.0, 1.0]]), (50, 1))
    told = prepare_columns({"x": few}, name="xor", split=0.05).understood
    assert "of 200 rows, because the table has few different rows" in told["held out"]
    many = np.random.default_rng(0).normal(size=(2000, 2))
    assert "held out" not in prepare_columns({"x": many}, name="many", split=0.05).understood
    assert "held out" not in prepare_columns({"x": few}, name="xor", split=0.0).understood


def test_labels_that_people_may_mean_as_one_class_are_named(tmp_path: Path) -> None:
    path = tmp_path / "iris.csv"
    path.write_text("x,species\n1.5,setosa\n2.5,Setosa\n3.5,setosa.\n4.5,virginica\n", encoding="utf-8")
    told = TOOLKIT.prepare(path, ReadOptions(classes=("species",)), lambda *_: None).understood
    assert told["similar labels"] == "species: 'Setosa' and 'setosa' and 'setosa.' are different classes"
    path.write_text("x,species\n1.5,setosa\n2.5,virginica\n", encoding="utf-8")
    assert "similar labels" not in TOOLKIT.prepare(path, ReadOptions(classes=("species",)), lambda *_: None).understood


def test_known_labels_keep_their_numbers_and_new_ones_come_after_them(tmp_path: Path) -> None:
    """Text in such a column is numbered without being asked for; numbers there stay as they are."""
    path = tmp_path / "more.csv"
    path.write_text("x,kind\n1.5,cat\n2.5,ant\n3.5,dog\n4.5,cat\n", encoding="utf-8")
    known = ReadOptions(split=0.0, labels={"kind": ("bird", "cat", "dog"), "absent": ("a",)})
    prepared = TOOLKIT.prepare(path, known, lambda *_: None)
    manifest = Manifest.from_bytes(prepared.manifest)
    assert [(entry.column, entry.labels) for entry in manifest.classes] == [("kind", ("bird", "cat", "dog", "ant"))]
    (shard,) = manifest.train.shards[[column.name for column in manifest.stored].index("kind")]
    assert np.frombuffer(prepared.objects[shard_key(shard.sha256)], "<i8").tolist() == [1, 3, 2, 1]
    assert prepared.understood["new labels"] == "kind: ant"
    path.write_text("x,kind\n1.5,1\n2.5,2\n", encoding="utf-8")
    assert not Manifest.from_bytes(TOOLKIT.prepare(path, known, lambda *_: None).manifest).classes
