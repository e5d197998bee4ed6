"""Several columns of a table become one, whatever the file, as if its header had numbered them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from pyarrow import parquet

from dcnr.client.ports import Prepared, ReadOptions
from dcnr.client.wiring import TOOLKIT
from dcnr.compute.datasets.tables.combined import sources
from dcnr.compute.datasets.tables.files import Table, read_table, read_tables
from dcnr.compute.datasets.tables.prepare import prepare_columns, table_of
from dcnr.compute.datasets.tables.series import TableOptions
from dcnr.errors import InvalidData, UsageError
from dcnr.model.recipe.dataset import Column, Manifest

ROWS = "0,5.1,3.5,16777217,rose,7\n1,4.9,3,2,iris,8\n"


def prepare(source: Any, **how: Any) -> Prepared:
    return TOOLKIT.prepare(source, ReadOptions(**{"split": 0.0, "name": "same"} | how), lambda *_: None)


def read(folder: Path, content: str, **options: Any) -> Table:
    path = folder / "a.csv"
    path.write_text(content)
    return read_table([path], TableOptions(**options))


@pytest.mark.parametrize(
    ("given", "header"),
    [
        ("b..c", "a,x.0,x.1,d,e,f"),
        (["c", "b"], "a,x.1,x.0,d,e,f"),
        (["a", "c..d"], "x.0,b,x.1,x.2,e,f"),
        ("b..d", "a,x.0,x.1,x.2,e,f"),
        # Text is left out, between others, too.
        ("d..f", "a,b,c,x.0,e,x.1"),
        (["b..b"], "a,x,c,d,e,f"),
    ],
)
def test_it_is_the_dataset_of_a_numbered_header(tmp_path: Path, given: Any, header: str) -> None:
    """To the last bit, also where one whole number needs float64."""
    (tmp_path / "named.csv").write_text(f"a,b,c,d,e,f\n{ROWS}")
    (tmp_path / "numbered.csv").write_text(f"{header}\n{ROWS}")
    for dtypes in ({}, {"x": "float64"}):
        found = prepare(tmp_path / "named.csv", columns={"x": given}, dtypes=dtypes)
        assert found.manifest == prepare(tmp_path / "numbered.csv", dtypes=dtypes).manifest


def test_every_kind_of_table(tmp_path: Path) -> None:
    arrays = {"a": np.array([1, 2], np.int16), "b": np.array([0.5, 1.5], np.float32), "c": np.array([True, False])}
    np.savez(tmp_path / "a.npz", **arrays)  # type: ignore[arg-type]
    parquet.write_table(pa.table(arrays), tmp_path / "a.parquet")
    for name, values in arrays.items():
        np.save(tmp_path / f"{name}.npy", values)
    options = TableOptions(columns={"x": ("a..c",), "y": ("b",)})
    wanted = np.array([[1, 1], [2, 0]])
    for found in (
        read_table([tmp_path / "a.npz"], options),
        read_table([tmp_path / "a.parquet"], options),
        read_table([tmp_path / f"{name}.npy" for name in "abc"], options),
        table_of(arrays, options),
    ):
        assert list(found.arrays) == ["x", "y"]
        np.testing.assert_array_equal(found.arrays["x"], wanted, strict=True)
        np.testing.assert_array_equal(found.arrays["y"], arrays["b"], strict=True)


def test_numbered_text_is_a_feature(tmp_path: Path) -> None:
    """With the same numbers in all files, whose labels are kept."""
    for name, rows in (("1", "5,red,b\n6,blue,a\n"), ("2", "7,green,a\n")):
        (tmp_path / f"{name}.csv").write_text(f"size,color,kind\n{rows}")
    options = TableOptions(columns={"x": ("size..color",), "y": ("kind",)}, classes=("color", "kind"))
    train, held = read_tables([[tmp_path / "1.csv"], [tmp_path / "2.csv"]], options)
    assert (train.arrays["x"].tolist(), held.arrays["x"].tolist()) == ([[5, 2], [6, 0]], [[7, 1]])
    assert train.labels == held.labels == {"y": ("a", "b"), "color (in x)": ("blue", "green", "red")}
    assert (train.arrays["color (in x)"].tolist(), held.arrays["color (in x)"].tolist()) == ([2, 0], [1])
    with pytest.raises(InvalidData, match=r"column x=size..color: expected numbers, found color .*`--classes color`"):
        read_tables([[tmp_path / "1.csv"]], TableOptions(columns={"x": ("size..color",)}))


@pytest.mark.parametrize("given", ["size..color", "size..kind", ["size", "kind..color"]])
@pytest.mark.parametrize("named", [False, True])
def test_a_range_leaves_out_what_something_else_reads(tmp_path: Path, given: Any, named: bool) -> None:
    """Above all the target. Whoever wants a column twice names it by itself."""
    (tmp_path / "a.csv").write_text("size,kind,color\n5,b,red\n6,a,blue\n")
    columns = {"x": given} if named else {"x": given, "y": "kind"}
    prepared = prepare(
        tmp_path / "a.csv", classes=("kind", "color"), columns=columns, named=("x", "kind") if named else ()
    )
    shapes = {column.name: column.shape for column in Manifest.from_bytes(prepared.manifest).stored}
    assert shapes["kind" if named else "y"] == ()
    assert shapes["x"] == (() if given == "size..kind" else (2,))
    twice = read(tmp_path, "a,b,c\n1,2,3\n", columns={"x": ("a..c", "b"), "y": ("b",)})
    assert {name: values.tolist() for name, values in twice.arrays.items()} == {"x": [[1, 3, 2]], "y": [2]}
    with pytest.raises(InvalidData, match=r"column x=a\.\.b: other inputs and targets read all of these columns"):
        read(tmp_path, "a,b\n1,2\n", columns={"x": ("a..b",), "y": ("b",), "z": ("a",)})


def test_class_numbers_that_become_real_keep_their_labels() -> None:
    arrays = {"grade": np.array(["2", "3", "1", "3"]), "size": np.array([4.0, 5.0, 6.0, 7.0])}
    for held in (None, arrays):
        table = table_of(arrays, TableOptions(classes=("grade",)))
        prepared = prepare_columns(table.arrays, name="a", labels=table.labels, validation=held and table.arrays)
        assert prepared.with_columns is not None
        made = prepared.with_columns({"grade": Column(name="grade", dtype="float32", shape=(1,))})
        manifest = Manifest.from_bytes(made.manifest)
        assert [(column.name, column.dtype) for column in manifest.stored] == [
            ("grade", "float32"),
            ("size", "float64"),
            ("grade (in grade)", "int64"),
        ]
        assert manifest.labels_in("grade") == {"": ("1", "2", "3")}


def test_a_name_may_contain_the_mark_of_a_range(tmp_path: Path) -> None:
    """R writes such names."""
    content = "Length..cm.,b,Width..cm.\n1,2,3\n"
    for given, wanted in (("Length..cm.", 1), ("Length..cm...Width..cm.", [1, 2, 3]), ("b..Width..cm.", [2, 3])):
        assert read(tmp_path, content, columns={"x": (given,)}).arrays["x"].tolist() == [wanted]


def test_a_new_column_replaces_another_one_of_its_name(tmp_path: Path) -> None:
    found = read(tmp_path, "x,a,b\n1,2,3\n", columns={"x": ("a..b",)})
    assert {name: values.tolist() for name, values in found.arrays.items()} == {"x": [[2, 3]]}
    assert found.notes["read as"] == "x of the files is left out"


@pytest.mark.parametrize(
    ("columns", "error", "said"),
    [
        ({"x": ("a..z",)}, InvalidData, r"column x=a..z: there is no column 'a..z', found a, b, c"),
        ({"x": ("c..a",)}, InvalidData, r"column x=c..a: there is no column 'c..a'"),
        ({"x": ()}, UsageError, r"column 'x': expected the names of the columns"),
    ],
)
def test_mistakes_are_named(tmp_path: Path, columns: Any, error: type[Exception], said: str) -> None:
    with pytest.raises(error, match=said):
        read(tmp_path, "a,b,c\n1,2,3\n", columns=columns)


class TestNumberedNames:
    """``x.0``, ``x.1``, ... are one column, and nothing else is."""

    @pytest.mark.parametrize(
        ("header", "names"),
        [
            ("x.0,x.1,x.2", ["x"]),
            ("x.2,x.0,x.1", ["x"]),
            ("sales.2022,sales.2023,sales.2024", ["sales.2022", "sales.2023", "sales.2024"]),
            ("x.1,x.2,x.3", ["x.1", "x.2", "x.3"]),
            ("x.0,x.2,x.3", ["x.0", "x.2", "x.3"]),
            ("x.0,x.1,x.01", ["x.0", "x.1", "x.01"]),
            ("x,x.0,x.1", ["x", "x.0", "x.1"]),
            # As pandas names columns that were there more than once.
            ("x,x.1,x.2", ["x", "x.1", "x.2"]),
        ],
    )
    def test_names(self, tmp_path: Path, header: str, names: list[str]) -> None:
        assert list(read(tmp_path, f"{header}\n1,2,3\n4,5,6\n").arrays) == names

    def test_a_value_is_still_no_name(self, tmp_path: Path) -> None:
        with pytest.raises(InvalidData, match="write a line with names above it"):
            read(tmp_path, "5.1,NA,3\n4.9,1,2\n")

    def test_classes_of_an_element_can_be_asked_for_as_the_message_says(self, tmp_path: Path) -> None:
        content = "x.0,x.1,y\n1,red,0\n2,blue,1\n"
        with pytest.raises(InvalidData, match=r"column 'x\.1': found 'red', .*`--classes x\.1` numbers its values"):
            read(tmp_path, content)
        with pytest.raises(InvalidData, match=r"column 'x': found x\.0, x\.1, expected one label per row"):
            read(tmp_path, content, classes=("x",))
        found = read(tmp_path, content, classes=("x.1",), columns={"x": ("x.0..x.1",)})
        assert {name: found.arrays[name].tolist() for name in "xy"} == {"x": [[1, 1], [2, 0]], "y": [0, 1]}
        told = read(tmp_path, "x.0,x.1,y\na,red,0\nb,blue,1\n").notes["left out"]
        assert "`--classes x.0`" in told
        assert "`--classes x.1`" in told


@pytest.mark.trial
def test_no_message_lists_hundreds_of_columns(tmp_path: Path) -> None:
    names = ["label", *(f"pixel{number}" for number in range(784))]
    wide = tmp_path / "wide.csv"
    wide.write_text(f"{','.join(names)}\n{','.join('1' * 785)}\n")
    prepared = prepare(wide)
    assert len(Manifest.from_bytes(prepared.manifest).stored) == 785
    assert "775 more" in prepared.understood["columns"]
    assert "775 more" in prepared.understood["first row"]
    words = tmp_path / "words.csv"
    words.write_text(f"{','.join(names)}\n1{',word' * 784}\n")
    assert "774 more" in prepare(words).understood["left out"]
    assert len(prepare(words, classes=tuple(names[1:])).understood) < 20
    other = tmp_path / "wide2.csv"
    other.write_text(f"{','.join(names[:-1])}\n{','.join('1' * 784)}\n")
    repeated = tmp_path / "repeated.csv"
    repeated.write_text(f"{','.join([*names, 'label'])}\n")
    np.savez(tmp_path / "a.npz", **{name: np.arange(2 + (name == "label")) for name in names})  # type: ignore[arg-type]
    for source, how in (
        (wide, {"classes": ("kind",)}),
        (wide, {"columns": {"x": "a..b"}}),
        ([wide, other], {}),
        (repeated, {}),
        (tmp_path / "a.npz", {}),
    ):
        with pytest.raises((InvalidData, UsageError)) as caught:
            prepare(source, **how)
        assert len(str(caught.value)) < 600 + 4 * len(str(tmp_path))


@pytest.mark.parametrize("dtype", [object, str])
def test_text_in_arrays_is_numbered_as_the_message_says(dtype: type) -> None:
    arrays = {"size": np.array([5.0, 6.0]), "color": np.array(["red", "blue"], dtype=dtype)}
    with pytest.raises(InvalidData, match=r"column 'color': found text such as 'red', .*: classes='color' numbers"):
        prepare(arrays)
    found = table_of(arrays, TableOptions(classes=("color",), columns={"x": ("size..color",)}))
    np.testing.assert_array_equal(found.arrays["x"], np.array([[5.0, 1.0], [6.0, 0.0]]), strict=True)


def test_elements_that_are_one_column_are_explained() -> None:
    with pytest.raises(
        InvalidData, match=r"there is no column 'x\.0\.\.x\.1', found x, y\. x\.0, x\.1 and so on are one column, 'x'"
    ):
        sources({"features": ["x.0..x.1"]}, ["x", "y"])
