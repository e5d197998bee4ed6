"""``dcnr bench trust``: how soon a lying PNode is quarantined, whether an honest one ever is, and what receipts and audits cost.

Liars and false accusations are simulated, so these figures do not depend on this machine. The cost is measured on three local networks that
train in turn: one without receipts and audits, one with receipts, and one in which every interval is audited.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from functools import partial
from math import ceil, log
from statistics import median
from typing import Any, ClassVar

import psutil

from dcnr.base.limits import LIMITS
from dcnr.cli.show.output import warn
from dcnr.client.blocking import Client
from dcnr.compute.datasets.text import python_corpus
from dcnr.devtools.bench.harness import Figure, Testbed, figure
from dcnr.devtools.bench.processes import cpu_seconds, loopback
from dcnr.devtools.sim import run_seed
from dcnr.devtools.sim.scenario import Scenario
from dcnr.devtools.sim.store import StoreQuirks
from dcnr.model import templates
from dcnr.model.recipe.recipe import AdamW
from dcnr.pnode.audit.misbehaving import KINDS, NOISY_SHARE
from dcnr.pnode.audit.misbehavior_names import NOISE, TEXTS
from dcnr.runtime.local.supervisor import LocalNetwork

SEEDS = 20
INTERVAL = 5
"""Steps between two checkpoints in the simulated sessions with a liar. An audit recomputes one such range."""
MICROBATCHES = 2
STEPS, STEPS_RARE = 20, 100
"""Steps of a simulated session with a lying PNode: usually, and if it lies rarely or is audited rarely."""
LIARS: Mapping[str, tuple[int, ...]] = {"colluding": (0, 1)}
"""Indexes of the lying PNodes, for the kinds of misbehavior that need more than the first PNode."""
CHECKED = 100_000
"""Number of honest results that are audited in sessions with faults. `dcnr bench tolerance` checks more, without sessions."""
PNODES = 5
COST_GOAL = 0.05


def measure(rounds: int) -> Iterator[Figure]:
    with ProcessPoolExecutor(os.cpu_count()) as pool:
        for kind, about in KINDS.items():
            if about.change is not None:  # Others give no wrong results.
                warn(f"{SEEDS} sessions with a PNode that {TEXTS[kind]}")
                yield _detection(pool, kind, trusted=False)
        warn(f"{SEEDS} sessions with a trusted PNode that lies")
        yield _detection(pool, "scaled", trusted=True)
        warn(f"{CHECKED:,} results of honest PNodes")
        yield _accusations(pool)
    yield from _costs(rounds)


# --- liars ---------------------------------------------------------------------------------------------------


def calm(plan: Scenario, kind: str, trusted: bool) -> Scenario:
    """Return the scenario as a long session on five PNodes without faults. Honest PNodes are trusted; with ``trusted``, the liar too."""
    liars = LIARS.get(kind, (0,))
    return replace(
        plan,
        definition=templates.mlp(4, [4] * 4, 4).definition(),
        context=0,
        recipe=replace(
            plan.recipe,
            steps=STEPS_RARE if trusted or kind == NOISE else STEPS,
            batch_size=2 * MICROBATCHES,
            microbatches=MICROBATCHES,
            checkpoint_every=INTERVAL,
            eval_every=0,
            eval_top_k=0,
            columns=(),
        ),
        second=None,
        community=True,
        liars=tuple((number, kind) for number in liars),
        trusted=PNODES if trusted else PNODES - len(liars),
        pnodes=PNODES,
        orchestrators=1,
        classes=1,
        speeds=(1.0,) * PNODES,
        memory_share=0.0,
        scatter=True,
        latency_us=(500, 3_000),
        store_delay_us=(200, 2_000),
        store_quirks=StoreQuirks(),
        compute_us=(20_000, 40_000),
        keep_us=(500, 3_000),
        not_finite=False,
        faults=(),
        breaks_us=(),
        limits=replace(plan.limits, peer_snapshot_least_s=1e9),
    )


def _steps(seed: int, kind: str, trusted: bool) -> tuple[int | None, bool]:
    """Return the steps until the first liar was quarantined, or ``None``, and whether a liar changed any value: some get no work."""
    outcome = run_seed(seed, change=partial(calm, kind=kind, trusted=trusted))
    if outcome.violation:
        raise AssertionError(outcome.summary)
    quarantined: dict[str, int] = outcome.stats["quarantined"]
    return min(quarantined.values(), default=None), bool(quarantined or outcome.stats["wrong"])


def _detection(pool: ProcessPoolExecutor, kind: str, *, trusted: bool) -> Figure:
    """Return the figure of steps until quarantine. The chance of detection in n intervals is 1-(1-pf)^n: p are audited, f contain a lie."""
    results = list(pool.map(partial(_steps, kind=kind, trusted=trusted), range(SEEDS)))
    samples = [steps for steps, lied in results if lied]
    detected = [steps for steps in samples if steps is not None]
    rate = LIMITS.audit_trusted_share if trusted else 1.0
    lies = 1 - (1 - 1 / NOISY_SHARE) ** (INTERVAL * MICROBATCHES) if kind == NOISE else 1.0
    intervals = 1 if rate * lies == 1 else ceil(log(0.5) / log(1 - rate * lies))
    return {
        "figure": f"steps_to_quarantine_{kind}{'_trusted' if trusted else ''}",
        "value": median(detected) if detected else None,
        "unit": "steps",
        "worst": max(detected, default=None),
        "missed": len(samples) - len(detected),
        "without_a_lie": SEEDS - len(samples),
        "calculated": intervals * INTERVAL,
        "against": f"the steps after which half of them are calculated to be found: 1-(1-pf)^n with p = {rate:g} and f = {lies:.2g}, "
        f"in intervals of {INTERVAL} steps. An audit takes some steps more",
        "samples": samples,
    }


# --- honest PNodes -------------------------------------------------------------------------------------------


def honest_session(seed: int) -> tuple[int, str]:
    """Simulate a seed without liars. Returns the number of audited results, and the violation if any, such as a false accusation."""
    outcome = run_seed(
        seed,
        change=lambda plan: replace(
            plan,
            community=True,
            trusted=2,
            scatter=True,
            memory_share=0.0,
            recipe=replace(plan.recipe, batch_size=16, microbatches=16),
        ),
    )
    return outcome.stats["recomputed"], outcome.violation


def _accusations(pool: ProcessPoolExecutor) -> Figure:
    checked, seeds, violations = 0, 0, []
    while checked < CHECKED:
        batch = range(seeds, seeds + 50)
        for count, violation in pool.map(honest_session, batch):
            checked += count
            violations += [violation] if violation else []
        seeds = batch.stop
    against = f"{seeds} simulated sessions with crashes, broken links and other faults, without a liar"
    unit = f"in {checked:,} results"
    return figure("false_accusations", len(violations), unit, against, violations, at_most=0)


# --- what the checks cost ------------------------------------------------------------------------------------


class UncheckedNetwork(LocalNetwork):
    """A local community without receipts and audits."""

    main: ClassVar[str] = "dcnr.devtools.bench.unchecked"


class AuditedNetwork(LocalNetwork):
    """A local community that audits all steps of every PNode, to measure the cost of audits."""

    main: ClassVar[str] = "dcnr.devtools.bench.audited"


MODEL: dict[str, Any] = {"layers": 4, "dim": 256, "heads": 4, "vocab": 256, "context": 128}
TRAINED_STEPS, TRAINED_ROWS = 12, 64


def _costs(rounds: int) -> Iterator[Figure]:
    with Testbed() as bed:
        networks = {
            "none": UncheckedNetwork(bed.folder / "none", 3, 1, community=True),
            # Trusted PNodes are rarely audited.
            "receipts": LocalNetwork(bed.folder / "receipts", 3, 1, community=True),
            "audits": AuditedNetwork(bed.folder / "audits", 3, 1, community=True),
        }
        clients = {}
        for kind, network in networks.items():
            warn(f"starting the network with {kind}")
            clients[kind] = bed.client(bed.enter_context(network))
        spent: dict[str, list[tuple[float, int]]] = {kind: [] for kind in networks}
        for number in range(rounds + 1):
            for kind, network in networks.items():
                warn(f"round {number} of {rounds}: {kind}")
                spent[kind].append(_train(clients[kind], network))
    for index, (name, unit) in enumerate((("compute", "CPU seconds"), ("bytes", "bytes on the loopback interface"))):
        # The first sessions prepare the data and load the code.
        yield _cost(name, {kind: [used[index] for used in each[1:]] for kind, each in spent.items()}, unit)


def _train(net: Client, network: LocalNetwork) -> tuple[float, int]:
    """Train one session until its audits are over. Returns the CPU seconds and the loopback bytes that the network has used for it."""
    model = net.create_network(templates.gpt(**MODEL))
    data = net.add_data(python_corpus()[:20], name="python", tokenizer="bytes")

    def used() -> tuple[float, int]:
        cpu_s = cpu_seconds(child.pid for child in network.children)
        return cpu_s, psutil.net_io_counters(pernic=True)[loopback()].bytes_sent

    before = used()
    net.train(
        model, data, steps=TRAINED_STEPS, batch_size=TRAINED_ROWS, microbatches=8, optimizer=AdamW(), checkpoint_every=4
    ).wait(progress=False)
    after = used()
    return after[0] - before[0], after[1] - before[1]


def _cost(name: str, spent: Mapping[str, list[float]], unit: str) -> Figure:
    """Return the figure of the overhead of receipts, and of audits at the rate for proven PNodes, relative to training without both."""
    none, receipts, audits = (median(spent[kind]) for kind in ("none", "receipts", "audits"))
    signing, auditing = (receipts - none) / none, (audits - receipts) / none
    value = signing + LIMITS.audit_floor * auditing
    against = f"{unit} of the same training without receipts and audits; {LIMITS.audit_floor:.0%} of the intervals are audited"
    parts: dict[str, Any] = {"receipts": round(signing, 4), "audit_of_everything": round(auditing, 4)}
    return figure(f"overhead_{name}", value, "share", against, dict(spent), at_most=COST_GOAL, **parts)
