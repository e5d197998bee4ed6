"""``dcnr bench mixed``, with one small model and one other numeric class."""

import pytest

from dcnr.devtools.bench import mixed


@pytest.mark.trial
def test_honest_sums_of_other_kernels_pass_and_scaled_ones_do_not():
    figures = {one["figure"]: one for one in mixed.figures(mixed.measured(10, ["lora"], [mixed.OLD]))}
    assert (figures["false_accusations"]["value"], figures["false_accusations"]["unit"]) == (0, "of 40")
    assert 0 < figures["detected_scaling_lora"]["value"] <= 0.02
