"""Communities of honest PNodes, with the faults of the seeds, as `dcnr bench trust` counts false accusations in them."""

from __future__ import annotations

from dcnr.devtools.bench.trust import honest_session


def test_a_session_finishes_after_another_orchestrator_has_taken_it_over() -> None:
    """The commit of a step begins of which the previous owner had taken a mark."""
    _, violation = honest_session(411)
    assert violation == ""


def test_receipts_that_arrive_after_a_move_count() -> None:
    """The session moves as soon as a step is stored, while a receipt for it is still on its way."""
    _, violation = honest_session(121)
    assert violation == ""


def test_the_state_of_a_base_stays_while_a_session_returns_to_it() -> None:
    _, violation = honest_session(116)
    assert violation == ""
