"""``dcnr bench backup`` with few submissions and small weights."""

import pytest

from dcnr.devtools.bench import backup


@pytest.mark.trial(long=True)
def test_it_measures_time_and_memory_at_both_sizes(monkeypatch):
    monkeypatch.setattr(backup, "SIZES", (600, 1200))
    monkeypatch.setattr(backup, "WEIGHT_BYTES", 1000)
    figures = list(backup.measure(1))
    assert [figure["unit"] for figure in figures] == ["s", "MiB", "MiB", "s"] * 2
    assert all(figure["value"] > 0 for figure in figures)
    assert all(figure["holds"] for figure in figures if figure["unit"] == "MiB")
