"""The choice of the first auditors of a step's gradient sums."""

from __future__ import annotations

import random
from collections import Counter
from functools import partial

from dcnr.orchestrator.audit.data_parallel.schedule import DrawnSum, schedule
from dcnr.orchestrator.data_parallel.load_balancing import Throughput


def auditors(sums: list[DrawnSum], seconds: dict[str, float], trusted: str, seed: int = 0) -> list[str | None]:
    """PNodes are named by single letters."""
    speeds = {peer: Throughput(seconds=each) for peer, each in seconds.items()}
    draw, newcomers = partial(random.Random(seed).getrandbits, 64), sum(each.newcomer for each in sums)
    chosen = schedule(sums, speeds, trusted=set(trusted), newcomers=newcomers, busy_s={}, draw=draw)
    return [chosen[index] for index in range(len(sums))]


def test_an_auditor_is_drawn_among_those_that_do_not_hold_up_the_step() -> None:
    seconds = {"a": 1.0, "b": 1.1, "c": 1.0, "t": 1.0, "s": 10.0}
    drawn = {auditors([DrawnSum("a", 8, newcomer=False)], seconds, "ts", seed)[0] for seed in range(30)}
    assert drawn == set("bct")


def test_a_slow_trusted_pnode_gets_a_small_sum() -> None:
    sums = [DrawnSum("a", 5, newcomer=True), DrawnSum("b", 10, newcomer=True)]
    assert auditors(sums, {"a": 2.0, "b": 1.0, "t": 1.0, "s": 2.0}, "ts") == ["s", "t"]


def test_newcomers_are_audited_by_trusted_pnodes_unless_they_outnumber_them() -> None:
    seconds = dict.fromkeys("abct", 1.0) | {"s": 9.0}
    sums = [DrawnSum(peer, 4, newcomer=True) for peer in "abc"]
    for seed in range(10):
        assert auditors(sums[:2], seconds, "ts", seed) == ["t", "t"]
        first, *others = auditors(sums, seconds, "ts", seed)
        assert first == "t"
        assert set(others) <= set("abc")


def test_claiming_to_be_fast_attracts_no_audits() -> None:
    sums = [DrawnSum(peer, 4, newcomer=False) for peer in "abcd"]
    assert max(Counter(auditors(sums, dict.fromkeys("abcdt", 1.0) | {"l": 1e-6}, "t")).values()) == 1


def test_without_a_trusted_pnode_nobody_is_scheduled() -> None:
    assert auditors([DrawnSum("a", 1, newcomer=True)], {"a": 1.0, "b": 1.0}, "") == [None]
