"""Starts on a disk that keeps filling get room, and leave half of the reserve for withdrawals."""

import shutil
from types import SimpleNamespace

import pytest

from dcnr.runtime.store.reserve import RESERVE, release_if_full

MIB = 1 << 20


@pytest.mark.parametrize(("free_mib", "left_mib"), [(0, [7, 6, 5, 4, 4, 4]), (1, [8] * 6)])
def test_a_start_takes_only_what_it_lacks(tmp_path, monkeypatch, free_mib, left_mib):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=1000 * MIB, free=free_mib * MIB))
    (tmp_path / RESERVE).write_bytes(bytes(8 * MIB))
    for expected in left_mib:
        release_if_full(tmp_path)
        assert (tmp_path / RESERVE).stat().st_size == expected * MIB
