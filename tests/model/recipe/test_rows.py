"""The order of a session's rows."""

from __future__ import annotations

from dcnr.model.recipe.rows import RowOrder, microbatch_rows


def test_rows_that_are_read_ahead_are_those_of_the_next_microbatches_up_to_the_last_step() -> None:
    order = RowOrder(total=7, seed=3, batch_size=4, rows=2, steps=3)
    expected = [
        row
        for step in (1, 2, 3)
        for microbatch in (0, 1)
        for row in microbatch_rows(step=step, microbatch=microbatch, batch_size=4, rows=2, total=7, seed=3)
    ]
    assert order.following(12) == tuple(expected)
    assert order.after(2, 1).following(100) == tuple(expected[8:]), "nothing is read that no step needs"
    assert order.after(3, 1).following(100) == ()
