"""The faults of `dcnr chaos` and their times: a pure function of the seed, so that a run can be repeated."""

from __future__ import annotations

import random
import re
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

from dcnr.errors import UsageError

KINDS = {
    "kill": "SIGKILL; `dcnr up` starts it again a second later",
    "stop": "SIGSTOP, and SIGCONT some seconds later, before or after the network counts the process as lost",
    "restart": "SIGTERM; the process leaves the network, and `dcnr up` starts it again at once",
    "partition": "the process is cut off from the others for as long as a stop, and continues to compute",
}
LASTING = ("stop", "partition")
SHORT_STOP_S = (0.5, 4.0)
LONG_STOP_S = (6.0, 15.0)
"""Range of seconds for a long stop or partition. Short and long ones lie on either side of the 5 s after which a silent PNode is lost."""
UNITS_S = {"": 1.0, "s": 1.0, "m": 60.0, "h": 3600.0}


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedFault:
    """A fault of ``kind`` (one of :data:`KINDS`) in process ``victim``, ``at_s`` seconds after the start."""

    at_s: float
    kind: str
    victim: int
    """Index of the PNode that the fault hits. The index after the last PNode means the orchestrator that owns the session at the time."""
    lasts_s: float
    """Duration of the fault; 0 for faults that end by themselves."""

    @property
    def what(self) -> str:
        """Description of the fault for people, such as ``stop for 6.3 s``."""
        return self.kind + (f" for {self.lasts_s:.1f} s" if self.lasts_s else "")

    def to_json(self) -> dict[str, Any]:
        return asdict(self)


def faults(seed: int, *, for_s: float, every_s: float, kinds: Sequence[str], victims: int) -> tuple[PlannedFault, ...]:
    """Faults for ``for_s`` seconds, one every ``every_s`` seconds on average; gaps vary from 0.5 to 1.5 times that."""
    # Only ``random()`` gives the same values in every version of Python.
    draw = random.Random(seed).random
    planned: list[PlannedFault] = []
    at_s = 0.0
    while True:
        # Draw all values every time, so that other kinds do not change times and victims.
        gap, kind, victim, long, part = draw(), draw(), draw(), draw(), draw()
        at_s += every_s * (0.5 + gap)
        if at_s >= for_s:
            return tuple(planned)
        chosen = kinds[int(kind * len(kinds))]
        least_s, most_s = LONG_STOP_S if long < 0.5 else SHORT_STOP_S
        lasts_s = least_s + part * (most_s - least_s) if chosen in LASTING else 0.0
        planned.append(
            PlannedFault(at_s=round(at_s, 2), kind=chosen, victim=int(victim * victims), lasts_s=round(lasts_s, 2))
        )


def windows(seed: int, *, for_s: float, count: int) -> tuple[float, ...]:
    """Draw ascending times, each of which selects a range of steps to verify: the one that ends with the next committed checkpoint."""
    draw = random.Random(~seed).random
    return tuple(sorted(round(for_s * draw(), 2) for _ in range(count)))


def parse_duration(option: str, text: str) -> float:
    """Parse a positive duration such as ``90``, ``20s``, ``5m`` or ``1h`` into seconds. Raises :class:`UsageError`."""
    match = re.fullmatch(r"\s*(\d+(?:\.\d+)?)\s*([smh]?)\s*", text.lower())
    seconds = float(match[1]) * UNITS_S[match[2]] if match else 0.0
    if not seconds > 0:
        raise UsageError(f"{option} takes a duration such as 20s, 5m or 1h, found {text!r}")
    return seconds


def parse_kinds(text: str | None, *, cuttable: bool) -> tuple[str, ...]:
    """Parse kinds of faults, separated by commas; ``None`` = all that this network allows. Raises :class:`UsageError`."""
    if text is None:
        return tuple(kind for kind in KINDS if cuttable or kind != "partition")
    kinds = tuple(dict.fromkeys(part.strip() for part in text.split(",") if part.strip()))
    if not kinds or any(kind not in KINDS for kind in kinds):
        raise UsageError(f"--faults takes any of {', '.join(KINDS)}, found {text!r}")
    if "partition" in kinds and not cuttable:
        raise UsageError(
            "--faults partition needs a network that was started with `dcnr up --cuttable`: only there do the connections "
            "pass through a relay that can interrupt them"
        )
    return kinds
