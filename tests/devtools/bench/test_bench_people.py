"""``dcnr bench people`` with few submissions and a tiny model."""

import pytest

from dcnr.devtools.bench import people
from tests import small_qwen3


@pytest.mark.trial
def test_it_times_review_and_freezing_at_both_sizes(monkeypatch, tmp_path):
    for name, value in {"MODEL": str(small_qwen3.write(tmp_path / "model")), "SIZES": (30, 300), "REVIEWS": 5}.items():
        monkeypatch.setattr(people, name, value)
    review, freezing, *_ = people.measure(1)
    for figure in (review, freezing):
        ((small, large),) = figure["samples"]
        assert figure["value"] == round(large / small, 4)
