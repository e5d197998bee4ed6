"""Exported files are whole or not there."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import numpy as np
import pytest
from safetensors import safe_open
from typer.testing import CliRunner

import dcnr
from dcnr.cli import export
from dcnr.cli.main import app
from dcnr.compute.formats.exporting import write_card
from dcnr.compute.formats.model_card import Provenance, model_card


class Weights:
    """Of a model with two layers, the second stored in bfloat16. ``broken``: reading it fails, as when the disk is full."""

    name, step, tokenizer, chat_template, licence = "small", 7, b"", "", ""
    generation: dict[str, Any] = {}  # noqa: RUF012
    origin: dict[str, Any] = {}  # noqa: RUF012
    lora = base = None

    def __init__(self, broken: bool = False) -> None:
        g = dcnr.Graph("small")
        hidden = g.linear(g.input("x", [3]), out_dim=2, id="first")
        g.cost("mse", g.linear(hidden, out_dim=1, id="second", precision="bf16"), target="y")
        self.definition = g.definition()
        self.vnodes = ("first", "second")
        self.broken = broken

    def read_stored(self, vnode: str) -> dict[str, Any]:
        if vnode == "second" and self.broken:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        if vnode == "second":
            return {"second.weight": np.full((1, 2), 0x3FC0, "<u2"), "second.bias": np.full(1, 0x3F80, "<u2")}
        return {"first.weight": np.full((2, 3), 1.5, "<f4"), "first.bias": np.ones(2, "<f4")}


def test_names_and_bytes(tmp_path: Path) -> None:
    told: list[tuple[str, int, int]] = []
    dtype = export.write_weights(tmp_path / "a.safetensors", Weights(), lambda *progress: told.append(progress))  # type: ignore[arg-type]
    assert dtype == "float32"
    assert [done for _, done, _ in told] == [0, 32, 38]
    assert told[-1][1] == told[-1][2]
    with safe_open(tmp_path / "a.safetensors", "pt") as found:
        assert found.metadata() == {"format": "dcnr-1", "name": "small", "step": "7"}
        assert {name: found.get_tensor(name).float().unique().tolist() for name in found.keys()} == {  # noqa: SIM118
            "first.weight": [1.5],
            "first.bias": [1.0],
            "second.weight": [1.5],
            "second.bias": [1.0],
        }
        dtypes = {name: str(found.get_tensor(name).dtype) for name in ("first.weight", "second.weight", "second.bias")}
    # A single bfloat16 number would move what follows to an odd place.
    assert dtypes == {
        "first.weight": "torch.float32",
        "second.weight": "torch.bfloat16",
        "second.bias": "torch.float32",
    }


def test_a_full_disk_leaves_what_was_there(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class Network:
        def __enter__(self) -> Network:
            return self

        def __exit__(self, *_: object) -> None:
            return

        def weights(self, name: str) -> Weights:
            return Weights(broken=True)

    monkeypatch.setattr(export, "open_client", lambda network: Network())
    old = tmp_path / "old.safetensors"
    old.write_bytes(b"old")
    for file in ("old.safetensors", "new.safetensors"):
        result = CliRunner().invoke(app, ["model", "export", "small", str(tmp_path / file), "--force"])
        assert result.exit_code == 1
        assert result.stderr == f"error: {tmp_path / file}: {os.strerror(errno.ENOSPC)}\n"
    assert [path.name for path in tmp_path.iterdir()] == ["old.safetensors"]
    assert old.read_bytes() == b"old"


def test_a_folder_is_replaced_as_a_whole(tmp_path: Path) -> None:
    folder = tmp_path / "model"
    folder.mkdir()
    for name in (
        "model-00001-of-00002.safetensors",
        "model.safetensors.index.json",
        "notes.txt",
        "Config.json",
        "tokenizer.json",
    ):
        (folder / name).write_text("old")
    with pytest.raises(OSError), export.whole_folder(folder) as fresh:  # noqa: PT012
        (fresh / "config.json").write_text("half")
        raise OSError(errno.ENOSPC, "full")
    assert (folder / "Config.json").read_text() == "old"
    with export.whole_folder(folder) as fresh:
        (fresh / "config.json").write_text("new")
        (fresh / "model.safetensors").write_text("new")
    assert {path.name: path.read_text() for path in folder.iterdir()} == {
        "notes.txt": "old",
        "config.json": "new",
        "model.safetensors": "new",
    }
    assert [path.name for path in tmp_path.iterdir()] == ["model"]


@pytest.mark.parametrize(
    ("readme", "kept"),
    [("# Our club", True), ("---\nlicense: mit\n---\n", False), (model_card(Provenance(), "", library="peft"), False)],
    ids=["own", "of version 0.2", "exported"],
)
def test_only_an_exported_readme_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, readme: str, kept: bool
) -> None:
    def save(_weights: object, folder: Path, *_: object, merge: bool) -> str:
        write_card(folder, Provenance(name="new"), "", library="peft")
        return "float32"

    monkeypatch.setattr(export, "open_client", lambda network: MagicMock(**{"__exit__.return_value": False}))
    monkeypatch.setattr("dcnr.client.pretrained.save_pretrained", save)
    (tmp_path / "README.md").write_text(readme)
    result = CliRunner().invoke(app, ["model", "export-hf", "small", str(tmp_path), "--force"])
    assert result.exit_code == 0, result.output
    assert ((tmp_path / "README.md").read_text() == readme, "is kept" in result.stderr) == (kept, kept)


@pytest.mark.parametrize(("step", "named"), [(7, "small, step 7"), (0, "small")])
def test_only_a_session_has_a_step(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: int, named: str) -> None:
    weights, net = Weights(), MagicMock()
    weights.step = step
    net.__enter__.return_value.weights.return_value = weights
    monkeypatch.setattr(export, "open_client", lambda network: net)
    file = tmp_path / "a.safetensors"
    result = CliRunner().invoke(app, ["model", "export", "small", str(file)])
    assert result.stdout == f"{file}: {named}, {file.stat().st_size} B in float32\n"
