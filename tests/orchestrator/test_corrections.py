"""To which states a session can return after a wrong result."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from dcnr.orchestrator.session.corrections import Corrections


@pytest.mark.parametrize(
    ("commits", "checkpoint_every", "expected"),
    [
        ([], 5, [0]),
        ([5, 10], 5, [0, 5, 10]),
        ([20, 25], 5, [20, 25]),  # Older ones were deleted. A late finding must not undo all training.
        ([], 0, []),
    ],
)
def test_the_initial_state_counts_while_it_is_near(
    commits: list[int], checkpoint_every: int, expected: list[int]
) -> None:
    owner: Any = SimpleNamespace(
        state=SimpleNamespace(commits=[SimpleNamespace(step=step) for step in commits]),
        recipe=SimpleNamespace(checkpoint_every=checkpoint_every),
    )
    assert Corrections(owner, None, None).kept(3) == expected
