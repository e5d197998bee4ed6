"""Predictions for PNodes that compute microbatches side by side."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from dcnr.ids import PeerId
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.templates import gpt
from dcnr.orchestrator.placement.data_parallel import step_estimator
from dcnr.orchestrator.placement.problem import Candidate, Placement, Problem, bytes_needed, training_problem
from dcnr.orchestrator.placement.search import solve
from dcnr.protocol.session.shards import sum_bytes

MODEL = rewritten(analyse(gpt(layers=2, dim=64, heads=2, vocab=512, context=64).definition()), TRAINING)
PARAMETERS = sum(p.elements for info in MODEL.vnodes.values() for p in info.parameters)
FAST = 1e12


def problem(*speeds: float, link: float = FAST, memory: int = 1 << 30) -> Problem:
    """PNodes with these GFLOP/s."""
    candidates = (
        Candidate(
            peer=PeerId(f"p{n}"),
            numeric_class="a",
            contributing_class="a",
            gflops=speed,
            memory_bytes=memory,
            link_bytes_per_s=link,
        )
        for n, speed in enumerate(speeds)
    )
    return training_problem(MODEL, Recipe(steps=1, batch_size=64, microbatches=16), candidates, window_extra=2)


def test_the_second_updater_has_the_class_and_the_memory_and_is_lost_on_its_own() -> None:
    def second(*changes: dict[str, Any]) -> str | None:
        """The PNodes are in the order of their speed."""
        plain = replace(problem(40, 30, 20), gradient_bits=8)
        found = solve(
            replace(plain, candidates=tuple(replace(c, **x) for c, x in zip(plain.candidates, changes, strict=False)))
        )
        assert isinstance(found, Placement)
        assert set(found.spots.values()) == {"p0"}
        return found.standbys.get(PeerId("p0"))

    assert second({}) is None
    assert second({}, {}, {}) == "p1"
    for obstacle in ({"contributing_class": "b"}, {"memory_bytes": 1 << 20}, {"trusted": False}, {"operator": "one"}):
        assert second({"operator": "one"}, obstacle, {"operator": "other"}) == "p2"
        assert second({"operator": "one"}, obstacle) == ("p1" if "operator" in obstacle else None)
    assert second({"hostname": "one"}, {"hostname": "one"}, {"hostname": "other"}) == "p2"
    assert second({"hostname": "one"}, {"hostname": "one"}) == "p1"


def sharing(found: Problem):
    made = step_estimator(found, 8)
    assert made is not None
    return made


def test_equal_pnodes_share_the_microbatches_and_the_time() -> None:
    alone, four = sharing(problem(10.0)).step(16), sharing(problem(10.0, 10.0, 10.0, 10.0)).step(16)
    assert four.microbatches == {PeerId(f"p{n}"): 4 for n in range(4)}
    assert four.compute_s == pytest.approx(alone.compute_s / 4, rel=0.1)  # The update is not shared.


def test_faster_pnodes_compute_more_and_useless_ones_nothing() -> None:
    found = sharing(problem(30.0, 10.0, 0.01)).step(16)
    assert found.microbatches == {PeerId("p0"): 12, PeerId("p1"): 4}


def test_slow_lines_pay_with_larger_steps_alone() -> None:
    alone_s = sharing(problem(10.0)).step(1000).step_s / 1000
    link = PARAMETERS / (10 * alone_s)  # Sums take as long as 10 microbatches, and round trips as 12 more.
    slow = sharing(problem(10.0, 10.0, link=link))
    assert list(slow.step(16).microbatches) == [PeerId("p0")]
    assert slow.worthwhile(alone_s, 16) == 64
    assert sharing(problem(10.0, 10.0, link=link / 1e6)).worthwhile(alone_s, 16) == 0


def test_with_adders_a_hundred_pnodes_exchange_about_as_long_as_ten() -> None:
    ten, hundred = (sharing(problem(*[10.0] * n, link=1e4)).step_with(n, 8 * n) for n in (10, 100))
    assert hundred.sent_bytes == pytest.approx(ten.sent_bytes, rel=0.2)


def test_two_updaters_only_send_each_other_their_sums() -> None:
    assert sharing(problem(10.0, 10.0)).step_with(2, 16).sent_bytes == sum_bytes(PARAMETERS, 8, 8)
    assert sharing(problem(10.0, 10.0)).step_with(1, 16).sent_bytes == 0


def test_a_model_that_fits_on_no_pnode_cannot_be_shared() -> None:
    assert step_estimator(problem(10.0, 10.0, memory=PARAMETERS * 4), 8) is None


def test_strangers_and_other_classes_do_not_take_part() -> None:
    found = problem(10.0, 10.0, 10.0, 10.0)
    first, second, third, fourth = found.candidates
    unfit = replace(second, trusted=False), replace(third, contributing_class="b"), replace(fourth, memory_bytes=1)
    assert list(sharing(replace(found, candidates=(first, *unfit))).step(16).microbatches) == [first.peer]


def test_a_pipeline_says_why_the_batch_is_not_shared() -> None:
    whole = bytes_needed(
        MODEL, Recipe(steps=1, batch_size=64, microbatches=16), 1, dict.fromkeys(MODEL.vnodes, PeerId("a")), {}
    )
    found = solve(replace(problem(10.0, 10.0, memory=whole[PeerId("a")]), gradient_bits=8))
    assert isinstance(found, Placement)
    assert not found.data_parallel
    assert all("training is not data-parallel, because none has the " in why for why in found.why.values())
