"""The scan that detects the encoding reads a large CSV file once."""

from __future__ import annotations

from pathlib import Path

import pytest

from dcnr.compute.datasets import text_files
from dcnr.compute.datasets.tables.dialect import dialect_of
from dcnr.compute.datasets.tables.files import read_tables
from dcnr.compute.datasets.tables.series import TableOptions

pytestmark = pytest.mark.portable


def test_a_large_file_is_scanned_once_for_each_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    scanned, scan = [], text_files._read_encoding
    monkeypatch.setattr(text_files, "READ_BYTES", 64)
    monkeypatch.setattr(text_files, "_read_encoding", lambda path: scanned.append(path) or scan(path))
    path, text = tmp_path / "a.csv", "x,KIND\n" + "1.5,Käse\n2.5,Brot\n" * 20
    path.write_bytes(text.encode("cp1252"))
    read_tables([[path]], TableOptions(classes=("kind",)))
    assert (dialect_of(path).encoding, scanned) == ("cp1252", [path])
    path.write_bytes(text.encode())
    assert dialect_of(path).encoding == "utf-8"
