"""New rows for a network: from files of every kind, with the numbers that it has learned, and whatever else is in the file."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from pyarrow import parquet

from dcnr.compute.datasets.tables.rows import names_in, read_rows
from dcnr.errors import InvalidData, UsageError

LABELS = {"color": ("blue", "green", "red"), "grade": ("1", "2", "3")}
HEADER = "Id,size,color,remarks,grade,price,empty"


def read(path: Path, alone: Sequence[str] = (), **columns: str | Sequence[str]) -> dict[str, Any]:
    def choose(names: Sequence[str]) -> tuple[Mapping[str, Sequence[str]], Sequence[str]]:
        return {name: (of,) if isinstance(of, str) else of for name, of in columns.items()}, alone

    return {name: values.tolist() for name, values in read_rows(path, LABELS, choose).items()}


def test_labels_get_the_numbers_that_the_network_has_learned(tmp_path: Path) -> None:
    """Also labels that are numbers, and whatever the columns contain that it does not read."""
    new = tmp_path / "new.csv"
    new.write_text(f"{HEADER}\n7,5.5,red,fine,3,120,\n8,6,blue,old,1,none,x\n")
    assert names_in(new) == tuple(HEADER.split(","))
    expected = {"x": [[5.5, 2, 2], [6, 0, 0]]}
    assert read(new, x="size..grade") == read(new, x=["size", "color", "grade"]) == expected
    assert read(new, ["price"], x="size..price") == expected
    assert read(new, ["PRICE"], x="Size..Price") == expected
    assert read(new, x="size", grade="grade") == {"x": [5.5, 6], "grade": [2, 0]}
    parquet.write_table(
        pa.table({"size": [5.5, 6], "color": ["red", "blue"], "grade": [3, 1]}), tmp_path / "new.parquet"
    )
    assert read(tmp_path / "new.parquet", x="size..grade") == expected


@pytest.mark.parametrize(
    ("row", "columns", "said"),
    [
        ("7,5,purple,fine,1,1,", {"x": "size..grade"}, "labels that the model has not learned: color: purple"),
        ("7,5,red,fine,4,1,", {"x": "size..grade"}, "labels that the model has not learned: grade: 4"),
        (
            "7,,red,fine,1,1,",
            {"x": "size..grade"},
            "line 2, column 'size': found '', .* fill it in, or remove the row$",
        ),
        ("7,5,,fine,1,1,", {"x": "size..grade"}, "column 'color': found '', .* fill it in, or remove the row$"),
        ("7,5,red,fine,1,1,", {"x": ["size", "remarks"]}, "column 'remarks' for input 'x' has no numbers"),
        ("7,5,red,fine,1,1,", {"x": "size..kind"}, "new.csv: column x=size..kind: there is no column 'size..kind'"),
    ],
)
def test_a_row_that_the_model_cannot_read_is_named(tmp_path: Path, row: str, columns: Any, said: str) -> None:
    """Without the options of other commands."""
    (tmp_path / "new.csv").write_text(f"{HEADER}\n{row}\n8,6,blue,old,1,2,x\n")
    with pytest.raises(InvalidData, match=said) as caught:
        read(tmp_path / "new.csv", **columns)
    assert "dcnr data add" not in str(caught.value)


def test_arrays_are_what_they_are(tmp_path: Path) -> None:
    """Also with values that a table must not have, and beside others that are no numbers."""
    arrays = {"x": np.array([[1, -np.inf]]), "grade": np.array([2]), "names": np.array(["a"])}
    np.savez(tmp_path / "in.npz", **arrays)  # type: ignore[arg-type]
    assert names_in(tmp_path / "in.npz") == tuple(arrays)
    assert read(tmp_path / "in.npz", a="x", b="grade") == {"a": [[1, -np.inf]], "b": [2]}


def test_files_without_plain_arrays_are_refused(tmp_path: Path) -> None:
    (tmp_path / "text.npz").write_text("no archive")
    np.save(tmp_path / "one.npy", np.ones(3))
    np.savez(tmp_path / "pickled.npz", x=np.array([{}], dtype=object))
    np.savez(tmp_path / "cut.npz", x=np.ones(1000))
    data = (tmp_path / "cut.npz").read_bytes()
    (tmp_path / "cut.npz").write_bytes(data[:500] + bytes(100) + data[600:])
    np.savez_compressed(tmp_path / "squeezed.npz", x=np.arange(1000))
    data = (tmp_path / "squeezed.npz").read_bytes()
    (tmp_path / "squeezed.npz").write_bytes(data[:100] + bytes(100) + data[200:])
    (tmp_path / "broken.parquet").write_text("PAR1")
    (tmp_path / "unnamed.csv").write_text("1,2\n3,4\n")
    for name in ("text.npz", "one.npy", "pickled.npz", "cut.npz", "squeezed.npz", "broken.parquet", "unnamed.csv"):
        with pytest.raises(InvalidData, match=name):
            read(tmp_path / name, x="x")
    with pytest.raises(UsageError, match="input file not found"):
        names_in(tmp_path / "absent.npz")
