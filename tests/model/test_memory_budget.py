"""The rule that divides a PNode's memory."""

from hypothesis import given, settings
from hypothesis import strategies as st

from dcnr.model.memory_budget import Caches, Demand, Priority, budget, needed_bytes

LARGE = Caches(kv_bytes=10_000)


def demand(priority, least_bytes, **fields):
    return Demand(name="", priority=priority, least_bytes=least_bytes, **fields)


def test_minimums_are_granted_by_priority_whatever_came_first():
    order = Priority.TRAINING, Priority.REQUESTED, Priority.CURRENT_AUDITOR, Priority.CURRENT
    demands = {priority: demand(priority, 100, most=LARGE) for priority in order}
    for count in range(5):
        plan = budget(100 * count + 10, demands)
        assert list(plan.grants) == sorted(order)[:count]
        assert plan.missing == dict.fromkeys(sorted(order)[count:], 90)


def test_mapped_weights_count_once():
    base = {"weights": "base", "weights_bytes": 3000}
    current, training = demand(Priority.CURRENT, 3400, **base), demand(Priority.TRAINING, 4000, **base)
    assert needed_bytes([current, training]) == 4400
    assert needed_bytes([current, demand(Priority.TRAINING, 4000, weights="other", weights_bytes=3000)]) == 7400


def test_a_cache_is_kept_while_it_fits_and_shrinks_for_any_minimum_or_headroom():
    current = demand(Priority.CURRENT, 100, most=LARGE, held=Caches(450), pinned=True)

    def cache_beside(*others):
        plan = budget(1000, dict(enumerate((current, *others))))
        assert not plan.missing
        return plan.grants[0].caches.kv_bytes

    assert cache_beside(demand(Priority.CONTRIBUTOR, 450)) == 450
    assert cache_beside(demand(Priority.CONTRIBUTOR, 500)) == 200
    assert cache_beside(demand(Priority.CONTRIBUTOR, 900)) == 0
    assert cache_beside(demand(Priority.TRAINING, 400, headroom_bytes=100)) == 200
    evaluation = demand(Priority.TRAINING, 100, in_headroom=True)
    assert cache_beside(demand(Priority.TRAINING, 350, headroom_bytes=100), evaluation) == 450


def test_running_work_that_cannot_be_evicted_comes_first():
    demands = {"current": demand(Priority.CURRENT, 100), "training": demand(Priority.TRAINING, 100, pinned=True)}
    assert budget(150, demands).missing == {"current": 50}


SIZES = st.integers(0, 1000)
CACHES = st.builds(Caches, SIZES, SIZES)
DEMANDS = st.builds(
    demand, st.sampled_from(Priority), SIZES, most=CACHES, held=st.none() | CACHES, headroom_bytes=SIZES
)


@settings(max_examples=40)
@given(st.integers(0, 4000), st.lists(DEMANDS, max_size=4))
def test_no_more_than_the_memory_is_granted_and_what_is_needed_suffices(memory_bytes, demands):
    plan = budget(memory_bytes, dict(enumerate(demands)))
    granted_bytes = sum(grant.least_bytes + sum(grant.caches) for grant in plan.grants.values())
    assert 0 <= plan.free_bytes == memory_bytes - granted_bytes
    assert not budget(needed_bytes(demands), dict(enumerate(demands))).missing
