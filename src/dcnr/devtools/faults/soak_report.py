"""The result of ``dcnr chaos --soak``, computed from its records."""

import json
from collections import defaultdict
from itertools import takewhile
from pathlib import Path
from statistics import median
from typing import Any

from dcnr.cli.show.output import print_table, say

Record = dict[str, Any]
ANSWERED_GOAL = 0.999
"""Least share of the chats that must be answered."""


def summarize(file: Path) -> Record:
    """Evaluates the records of a run, also of one that still goes on. Requests that the end of a run has cut off do not count."""
    groups: dict[str, list[Record]] = defaultdict(list)
    records = list(takewhile(lambda record: record["kind"] != "end", map(json.loads, file.read_bytes().splitlines())))
    for record in records:
        groups[record.get("process", record["kind"])].append(record)
    failures = [one for one in (*groups["chat"], *groups["crash"], *groups["recount"]) if one["error"]]
    answered = sum(not chat["error"] for chat in groups["chat"]) / max(len(groups["chat"]), 1)
    recounted = any(not one["error"] for one in groups["recount"])
    return {
        "activities": [_outcomes(group) for group in groups.values() if group and "took_s" in group[0]],
        "processes": [_usage(group) for group in groups.values() if group and "pid" in group[0]],
        "failures": [{name: one[name] for name in ("at_s", "kind", "fault", "error")} for one in failures],
        "seconds": records[-1]["at_s"] if records else 0,
        "faults": len(groups["fault"]),
        "answered": answered,
        "passed": answered >= ANSWERED_GOAL and recounted and not groups["crash"],
    }


def _outcomes(attempts: list[Record]) -> Record:
    times = sorted(one["took_s"] for one in attempts)
    counts = {"attempts": len(attempts), "failed": sum(bool(one["error"]) for one in attempts)}
    return {"activity": attempts[0]["kind"], **counts, "median_s": times[len(times) // 2], "max_s": times[-1]}


def _usage(samples: list[Record]) -> Record:
    """Returns each figure's medians in the four quarters of a process's longest life, followed by its maximum in all lives."""
    lives = [[one for one in samples if one["pid"] == pid] for pid in dict.fromkeys(one["pid"] for one in samples)]
    life = max(lives, key=len)
    quarters = [life[n * len(life) // 4 : (n + 1) * len(life) // 4] or life for n in range(4)]
    usage = {"process": life[0]["process"], "lives": len(lives), "longest_s": round(life[-1]["at_s"] - life[0]["at_s"])}
    for figure in ("rss_mb", "descriptors", "threads", "disk_mb"):
        medians = [median(one[figure] for one in quarter) for quarter in quarters]
        usage[figure] = [round(value, 1) for value in (*medians, max(one[figure] for one in samples))]
    return usage


def show(report: Record) -> None:
    for rows in filter(None, (report["activities"], report["processes"], report["failures"])):
        print_table(rows[0], (row.values() for row in rows))
        say("")
    say("[...]: the medians in the four quarters of the process's longest life, then the maximum of the run")
    say("{answered:.3%} of the chats were answered in {seconds:.0f} s with {faults} faults".format(**report))
    say(
        f"{'passed' if report['passed'] else 'FAILED'}: the goals are {ANSWERED_GOAL:.1%}, no crash, and a recount that finds each submission once"
    )
