"""The status file in a PNode's home: what the PNode does, and what it has given over all its starts."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path

from dcnr.base.platform.durable import read_file, replace_durably

STATUS = "status.json"


@dataclass(slots=True, kw_only=True)
class Totals:
    """What a PNode has given since ``first_unix_s``, and its newest status."""

    first_unix_s: float = 0.0
    running_s: float = 0.0
    working_s: float = 0.0
    """Time in which the PNode had work."""
    processor_s: float = 0.0
    sent_bytes: int = 0
    received_bytes: int = 0
    month: str = ""
    month_bytes: int = 0
    """Bytes sent and received in the calendar month ``month``, which is written as ``2026-12``."""
    disk_bytes: int = 0
    rests: list[float] = field(default_factory=list)
    """Unix times at which the newest rests began."""
    doing: str = ""
    doing_unix_s: float = 0.0
    busy: bool = False
    """Whether other programs make the PNode rest, or would without its other reasons."""
    warning: str = ""
    """Why a limit cannot be applied; '' = all are."""

    def add_traffic(self, month: str, sent_bytes: int, received_bytes: int) -> None:
        self.sent_bytes += sent_bytes
        self.received_bytes += received_bytes
        self.month_bytes = (self.month_bytes if month == self.month else 0) + sent_bytes + received_bytes
        self.month = month

    def save(self, home: Path) -> None:
        """Raises ``OSError``."""
        replace_durably(home / STATUS, json.dumps(asdict(self)).encode())

    @staticmethod
    def load(home: Path) -> Totals:
        """Reads the totals of a home. Those that are missing or damaged start from zero."""
        totals = Totals()
        try:
            saved = dict(json.loads(read_file(home / STATUS)))
        except (OSError, ValueError, TypeError):
            return totals
        for name in (each.name for each in fields(totals)):
            if type(saved.get(name)) is type(getattr(totals, name)):
                setattr(totals, name, saved[name])
        totals.rests = [began for began in totals.rests if isinstance(began, float)]
        return totals


def has_current_status(home: Path) -> bool:
    """Whether the PNode of a home has saved its status since its last start."""
    try:
        return (home / STATUS).stat().st_mtime >= (home / "lock").stat().st_mtime
    except FileNotFoundError:
        return False
