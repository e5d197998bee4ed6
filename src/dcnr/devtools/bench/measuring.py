"""Helpers that several benchmarks share."""

from __future__ import annotations

import resource
import sys
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from dcnr.session.events import StepDone


def figure(
    bench: str, name: str, value: float, unit: str, against: str | None, samples: Any, **more: Any
) -> dict[str, Any]:
    """Return one JSON line of a benchmark, with ``value`` rounded to four places. ``against`` describes the baseline.

    ``more`` has further keys. ``at_least`` or ``at_most`` among them becomes the keys ``goal`` and ``holds``, which default to ``None``.
    """
    line = {"bench": bench, "figure": name, "value": round(value, 4), "unit": unit, "against": against}
    line |= {"goal": None, "holds": None, "samples": samples}
    if (goal := more.pop("at_least", None)) is not None:
        line |= {"goal": goal, "holds": value >= goal}
    if (goal := more.pop("at_most", None)) is not None:
        line |= {"goal": goal, "holds": value <= goal}
    return line | more


def step_speeds(events: Iterable[Any], dropped: int) -> Iterator[float]:
    """Follow a session's events, and yield the tokens per second of each step after the first ``dropped`` ones."""
    before = time.monotonic()
    for event in events:
        if isinstance(event, StepDone):
            now = time.monotonic()
            if event.step > dropped:
                yield event.tokens / (now - before)
            before = now


def random_tokens(vocab: int, context: int, sequences: int) -> dict[str, Any]:
    """Return the columns ``tokens`` and ``targets`` of a language-model dataset with random tokens, the same in every call."""
    import numpy as np  # Measured processes set their thread limits before it is loaded.

    tokens = np.random.default_rng(0).integers(0, vocab, (sequences, context + 1))
    return {"tokens": tokens[:, :-1], "targets": tokens[:, 1:]}


def peak_bytes(pid: int | str = "self") -> int:
    """Return the peak resident memory of a process, in bytes. That of another process is only known on Linux."""
    status = Path(f"/proc/{pid}/status")
    if not status.exists() and pid == "self":
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
    # On Linux, getrusage() includes the process that started this one.
    (line,) = (line for line in status.read_text().splitlines() if line.startswith("VmHWM:"))
    return int(line.split()[1]) * 1024
