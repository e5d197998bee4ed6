"""Sizes and durations as users type and read them."""

from __future__ import annotations

import re

from dcnr.base.limits import LIMITS
from dcnr.errors import UsageError

UNITS = {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40}


def parse_size(text: str, what: str = "a size") -> int:
    """Parses a size such as ``2GiB``, ``512M`` or ``1000000`` into bytes. Units are binary. Raises :class:`UsageError`."""
    match = re.fullmatch(r"\s*(\d+(?:\.\d+)?)\s*([kmgt]?)i?b?\s*", text.lower())
    if match is None:
        raise UsageError(f"{what} is a number with an optional unit K, M, G or T, found {text!r}")
    count = float(match[1]) * UNITS[match[2]]
    if count >= LIMITS.integer_most:
        raise UsageError(f"{what} must be less than {LIMITS.integer_most // UNITS['t']}T, found {text!r}")
    return int(count)


def parse_size_from(least: str, why: str, text: str, option: str) -> int:
    """Parses a size, and refuses one below ``least`` with the reason ``why``."""
    if (count := parse_size(text, option)) < parse_size(least):
        raise UsageError(f"{option} {text}: expected at least {least}, because {why}")
    return count


def parse_rate(text: str, option: str) -> int:
    """Parses a limit of all traffic, such as ``500K`` or ``2MiB/s``, into bytes per second."""
    return parse_size_from("1000", "keepalives need some of it", text.strip().removesuffix("/s"), option)


def size(count: float) -> str:
    """Format a number of bytes in binary units."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if abs(count) < 1024:
            return f"{count:.0f} {unit}" if unit == "B" else f"{count:.1f} {unit}"
        count /= 1024
    return f"{count:.1f} TiB"


def duration(seconds: float) -> str:
    """Format a duration in its two largest units."""
    whole = int(seconds)
    parts = ((whole // 86400, "d"), (whole // 3600 % 24, "h"), (whole // 60 % 60, "min"), (whole % 60, "s"))
    first = next((i for i, (count, _) in enumerate(parts) if count), len(parts) - 1)
    return " ".join(f"{count} {unit}" for count, unit in parts[first : first + 2])


def mb(size_bytes: int) -> str:
    """Formats a size in MiB, for messages."""
    return f"{size_bytes / 2**20:,.1f} MiB"
