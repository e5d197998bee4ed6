"""Files in and out of ``dcnr forward``."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from dcnr.cli.forward import write_csv, write_npz
from dcnr.cli.main import app
from dcnr.compute.datasets.tables.numpy_files import read_arrays


def test_any_name_is_written_and_read_back(tmp_path: Path) -> None:
    arrays = {name: np.full((2, 3), i, np.float32) for i, name in enumerate(("file", "allow_pickle", "a/b", "ü"))}
    write_npz(tmp_path / "out.npz", arrays)
    found = read_arrays(tmp_path / "out.npz", arrays)
    assert all((found[name] == array).all() for name, array in arrays.items())
    assert [path.name for path in tmp_path.iterdir()] == ["out.npz"]


def test_a_file_that_cannot_be_written_whole_leaves_the_older_one(tmp_path: Path) -> None:
    write_npz(tmp_path / "out.npz", {"x": np.ones(1)})
    with pytest.raises(ValueError, match="allow_pickle"):
        write_npz(tmp_path / "out.npz", {"y": np.array([object()])})
    assert list(read_arrays(tmp_path / "out.npz", ["x"])) == ["x"]
    assert [path.name for path in tmp_path.iterdir()] == ["out.npz"]


@pytest.mark.parametrize(
    ("given", "said"),
    [
        (["absent.npz", "out.npz"], "input file not found: absent.npz"),
        (["in.npz", "out.txt"], "--output must be a .npz or .csv file"),
        (["in.npz", "absent/out.npz"], "--output: folder not found: absent"),
    ],
)
def test_wrong_usage(given: list[str], said: str) -> None:
    result = CliRunner().invoke(app, ["forward", "net", "--input", given[0], "--output", given[1]])
    assert result.exit_code == 2
    assert said in result.stderr


def test_a_table_comes_out(tmp_path: Path) -> None:
    outputs = {"score": np.array([0.1, 0.25], np.float32), "logits": np.array([[1.0, 2.0], [4.0, 3.0]])}
    write_csv(tmp_path / "out.csv", outputs, {"kind": ["dog", "cat, or so"]})
    assert (tmp_path / "out.csv").read_text().splitlines() == [
        "predicted kind,score,logits.0,logits.1",
        "dog,0.1,1.0,2.0",
        '"cat, or so",0.25,4.0,3.0',
    ]
