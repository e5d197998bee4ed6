"""``dcnr simulate``: runs the real state machines in virtual time, with faults drawn from a seed."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated

import typer

from dcnr.cli.options import JsonOption
from dcnr.cli.show.output import EXIT_FAILURE, print_json, say
from dcnr.errors import UsageError


def seed_range(text: str) -> range:
    """Parse ``A..B`` (inclusive) or a single seed. Raises :class:`UsageError`."""
    first, dots, last = text.partition("..")
    try:
        seeds = range(int(first), int(last if dots else first) + 1)
    except ValueError:
        raise UsageError(f"--seeds takes A..B or one number, found {text!r}") from None
    if not seeds or seeds.start < 0:
        raise UsageError(f"--seeds {text} contains no seed")
    return seeds


def simulate(
    seeds: Annotated[str, typer.Option(help="A range A..B, both included, or one seed.")] = "0..19",
    jobs: Annotated[int, typer.Option(min=1, help="Number of processes.")] = 1,
    trace: Annotated[bool, typer.Option("--trace", help="Print the complete trace of every seed.")] = False,
    only: Annotated[str, typer.Option(help="Run only this part of a seed, as printed for a failing seed.")] = "",
    contributors: Annotated[
        bool, typer.Option("--contributors", help="Simulate data-parallel training, as with --parallel data.")
    ] = False,
    lost_store: Annotated[
        bool, typer.Option("--lost-store", help="Lose the store at some moment, and continue from its mirror.")
    ] = False,
    json: JsonOption = False,
) -> None:
    """Simulate networks with faults, and check every invariant.

    Each seed gives another network. Exits with 1 if an invariant is violated.

    A failing seed is reduced: the smallest part that violates the same invariant is printed.
    """
    from dcnr.devtools import sim

    failed = 0
    part = sim.Only.parse(only)
    if contributors:
        part = replace(part, contributors=1)
    kind = {"one": sim.run_lost_store} if lost_store else {}
    for result in sim.run(seed_range(seeds), jobs, trace, part, **kind):
        failed += not result.ok
        shrunk = None if result.ok or only or lost_store else sim.shrink(result)
        if json:
            fields = {"seed": result.seed, "ok": result.ok, "violation": result.violation, "stats": result.stats}
            replay = {"replay": shrunk.outcome.replay} if shrunk else {}
            print_json(fields | {"trace_digest": result.trace_digest} | replay)
            continue
        if trace or not result.ok:
            for line in result.trace:
                say(f"  {line}")
        say(f"seed {result.seed}: {'ok' if result.ok else 'FAILED'}  {result.summary}")
        if not result.ok:
            say(f"  replay it with: {result.replay}")
        if shrunk is not None:
            say(f"  smallest failing part, of {shrunk.runs} tried: {shrunk.outcome.violation}")
            for fault in shrunk.faults:
                say(f"    {fault}")
            say(f"  replay that with: {shrunk.outcome.replay}")
    if failed:
        raise typer.Exit(EXIT_FAILURE)
