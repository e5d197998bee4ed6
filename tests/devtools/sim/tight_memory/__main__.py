"""``python -m tests.devtools.sim.tight_memory A..B [--trace]`` runs seeds with tight memory."""

from __future__ import annotations

import json
import sys
from collections import Counter

from dcnr.devtools.sim.violation import Violation
from dcnr.devtools.simulate import seed_range
from tests.devtools.sim.tight_memory.scenario import Run


def main(seeds: str, trace: str = "") -> int:
    """Prints the violations, and how often each thing has happened."""
    counts = Counter[str]()
    for seed in seed_range(seeds):
        run = Run(seed)
        try:
            counts += run.run()
        except Violation as violation:
            counts["violations"] += 1
            print(f"seed {seed}: {violation}", flush=True)  # noqa: T201
        if trace == "--trace":
            print(*run.lines, sep="\n")  # noqa: T201
    print(json.dumps(counts, sort_keys=True))  # noqa: T201
    return int(counts["violations"] > 0)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
