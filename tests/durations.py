"""How long each test file takes: a run begins with the longest ones, and ends by naming them.

``RECORD_DURATIONS=1`` writes the times of a run into ``durations.json``. Files that did not run keep their entries.
"""

from __future__ import annotations

import json
import os
from collections import Counter, defaultdict
from collections.abc import Mapping
from pathlib import Path

import pytest

TABLE = "tests/durations.json"
"""For each file, the seconds of its ``tests`` and of its ``trials``, with their fixtures."""
UNKNOWN_S = 10.0
"""Assumed for a file without an entry."""
SHOWN = 10

Durations = Mapping[str, Mapping[str, float]]


def recorded(root: Path) -> Durations:
    return json.loads((root / TABLE).read_text())


def longest_first(items: list[pytest.Item], durations: Durations, *, trials: bool) -> None:
    """Sorts by file. A long file that began late would still run when the other workers have ended."""

    def key(item: pytest.Item) -> tuple[float, str]:
        file = item.nodeid.partition("::")[0]
        seconds = durations.get(file, {"tests": UNKNOWN_S})
        return -seconds.get("tests", 0.0) - trials * seconds.get("trials", 0.0), file

    items.sort(key=key)


class Recorder:
    """Plugin for the process that receives the reports of all workers."""

    def __init__(self, root: Path, *, second_pass: bool = False) -> None:
        """``second_pass``: all tests count as trials, because a newcomer's `make test` has skipped them."""
        self._root, self._second_pass = root, second_pass
        self._files: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._skipped: set[str] = set()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.skipped:
            self._skipped.add(report.nodeid)
        if report.nodeid not in self._skipped:
            kind = "trials" if self._second_pass or "trial" in report.keywords else "tests"
            self._files[report.nodeid.partition("::")[0]][kind] += report.duration

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if "RECORD_DURATIONS" in os.environ:
            self._record()
        if len(self._files) > SHOWN:
            total = sum(self._files.values(), Counter())
            terminalreporter.section("slowest files: seconds of tests, and of trials")
            slowest = sorted(self._files.items(), key=lambda file: -file[1].total())[:SHOWN]
            for name, seconds in (*slowest, ("all files, summed over the workers", total)):
                terminalreporter.line(f"{seconds['tests']:6.0f} {seconds['trials']:6.0f}  {name}")

    def _record(self) -> None:
        table = {file: dict(seconds) for file, seconds in recorded(self._root).items() if (self._root / file).exists()}
        for file, seconds in self._files.items():
            table.setdefault(file, {}).update({kind: round(value, 1) for kind, value in seconds.items()})
        lines = (f"  {json.dumps(file)}: {json.dumps(table[file], sort_keys=True)}" for file in sorted(table))
        (self._root / TABLE).write_text("{\n" + ",\n".join(lines) + "\n}\n")
