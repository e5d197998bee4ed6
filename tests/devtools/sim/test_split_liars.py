"""Lying pipeline stages are caught, honest ones never are, and bugs in the attribution break that."""

from __future__ import annotations

import inspect
import textwrap
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

import pytest

from dcnr.client.completion import Completion
from dcnr.community.trust import chains, stages
from dcnr.devtools.sim.violation import Violation
from tests.devtools.sim.split_liars.liars import KINDS
from tests.devtools.sim.split_liars.scenario import Run

pytestmark = pytest.mark.trial


Edit = tuple[Callable[..., Any], str, str]
WRONG_HOST = stages.StageProof.first_wrong_host
PLANTED: dict[str, tuple[str, str, list[Edit]]] = {
    "blames the first host": ("stage", "Honest", [(WRONG_HOST, "return host", "return self.pipeline.hosts[0]")]),
    "blames the last host": ("stage", "Honest", [(WRONG_HOST, "return host", "return self.pipeline.hosts[-1]")]),
    "blames nobody": ("stage", "Validated", [(WRONG_HOST, "return host", "continue")]),
    "shows tokens at once": ("stage", "Validated", [(Completion.needs_validation, "not reads(", "False and reads(")]),
    "no check of the sender's signature": (
        "forging",
        "Honest",
        [(stages._verified, " or not is_signed(signed, STAGE, verify)", "")],
    ),
    "no comparison with the signed batch": (
        "sent",
        "Honest",
        [(stages.StageSigner.receive, "if earlier and", "if False and")],
    ),
    "no check of the state": ("state", "Honest", [(chains.CutChains._write, "if self._stateful and", "if False and")]),
    "masks are not in the chain": (
        "mask",
        "Honest",
        [(chains.CutChains.advance, " + sample.query", ""), (chains.cut_digest, "slot + query", "slot")],
    ),
}
"""For each bug, the misbehavior that exploits it, the invariant that breaks, and its edits of functions' source."""


def plant(edits: Iterable[Edit], monkeypatch: pytest.MonkeyPatch) -> None:
    for function, old, new in edits:
        source, defined = textwrap.dedent(inspect.getsource(function)), dict[str, Any]()
        assert source.count(old) == 1
        exec(source.replace(old, new), function.__globals__, defined)
        monkeypatch.setattr(function, "__code__", defined[function.__name__].__code__)


def run(seeds: Iterable[int], kind: str = "") -> Counter[str]:
    counts = Counter[str]()
    for seed in seeds:
        try:
            counts += Run(seed, kind).run()
        except Violation as violation:
            violation.add_note(f"python -m tests.devtools.sim.split_liars {seed}..{seed} --trace")
            raise
    return counts


def test_a_wider_split_is_not_ended_and_placed_again_while_the_stricter_one_waits() -> None:
    (seed := Run(421)).run()
    assert 0 < sum("replica_added" in line for line in seed.lines) < 50


def test_a_few_seeds_accuse_only_liars() -> None:
    counts = run([0, 4, 8])
    assert counts["distrusted"]
    assert counts["contradictions"]


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(33), marks=pytest.mark.trial),
        *(pytest.param(range(first, first + 100), marks=pytest.mark.trial(long=True)) for first in range(0, 2000, 100)),
    ],
    ids=str,
)
def test_no_misbehavior_gets_an_honest_pnode_accused(seeds: range) -> None:
    assert run(seeds).keys() >= {"quarantined", *(f"lies: {kind}" for kind in KINDS)}


@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_in_the_attribution_is_found(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    kind, invariant, edits = PLANTED[bug]
    plant(edits, monkeypatch)
    with pytest.raises(Violation, match=f"{invariant}: "):
        run(range(30), kind)
