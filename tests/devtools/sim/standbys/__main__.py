"""``python -m tests.devtools.sim.standbys A..B [--trace]`` runs seeds with standbys."""

from __future__ import annotations

import json
import sys
from collections import Counter

from dcnr.devtools.simulate import seed_range
from tests.devtools.sim.standbys.script import run_standbys


def main(seeds: str, trace: str = "") -> int:
    """Prints the violations, and in how many seeds each thing has happened."""
    seen: Counter[str] = Counter()
    for seed in seed_range(seeds):
        result = run_standbys(seed, trace=trace == "--trace")
        seen.update(["seeds", *result.stats.keys() - {"events"}] + ["violations"] * (not result.ok))
        seen["two takeovers or more"] += result.stats["takeovers"] > 1
        if trace or not result.ok:
            print(*result.trace[: None if trace else 0], f"seed {seed}: {result.violation or 'ok'}", sep="\n")  # noqa: T201
    print(json.dumps(seen, sort_keys=True))  # noqa: T201
    return int(seen["violations"] > 0)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
