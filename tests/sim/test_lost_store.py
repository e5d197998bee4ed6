"""The store is lost at any moment, its mirror is continued, and the old store and old peers come back."""

from __future__ import annotations

import pytest

from dcnr.devtools.sim import Patch, run_lost_store

COPYING, CONTINUING, STARTING = (f"dcnr.store.mirror.{name}" for name in ("copying", "continuing", "starting"))
SUCCESSION = "dcnr.orchestrator.ownership.succession"
SEEDS = range(40)

PLANTED = {
    "an entry copied before its objects": (
        COPYING,
        "        last = session.stored.state.last\n",
        "        last = session.stored.state.last\n"
        "        for n, data in enumerate(session.waiting, session.copied.state.last + 1):\n"
        "            await objects.first(self._mirror, f'{log_prefix(id)}{n:020d}', data)\n",
        "MirrorOrder",
        8,
    ),
    "a reused id": (CONTINUING, "lineage.renamed(record)", "record", "NewIds", 8),
    "an id reused by a repeated request": (
        "dcnr.orchestrator.requests.creation",
        "sessions.succession.lineage.nonce(message.nonce)",
        "message.nonce",
        "NewIds",
        2,
    ),
    "the old store written again": (STARTING, "unsure=not sure", "unsure=False", "OneHistory", 17),
    "PNodes are not believed": (SUCCESSION, "in statements[:1]:", "in ():", "OneHistory", 2),
}
"""Module, old and new text, the invariant that sees it, and the seed to try first."""


@pytest.mark.parametrize(("seed", "loss"), [(2, "gone"), (5, "eroded"), (8, "alive")])
def test_the_session_ends_with_the_bits_of_the_undisturbed_run(seed: int, loss: str) -> None:
    outcome = run_lost_store(seed)
    assert outcome.ok, outcome.violation
    assert (outcome.stats["ended"], outcome.stats["faults"]) == ("finished", (f"store {loss}",))


def test_a_seed_always_has_the_same_trace() -> None:
    assert run_lost_store(8).trace_digest == run_lost_store(8).trace_digest


@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_bug_is_found(name: str) -> None:
    module, old, new, invariant, first = PLANTED[name]
    patches = [Patch(module=module, old=old, new=new)]
    assert any(run_lost_store(seed, patches=patches).invariant == invariant for seed in (first, *SEEDS))
