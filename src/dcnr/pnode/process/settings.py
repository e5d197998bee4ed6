"""The settings in a PNode's home: the options of ``dcnr join`` and the volunteer's limits, as they were typed.

``dcnr limits`` and the volunteer's dashboard change the file, and a running PNode reads it again within a second.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from dcnr.base.platform import files
from dcnr.base.platform.durable import read_file, replacing
from dcnr.base.sizes import mb, parse_rate, parse_size_from
from dcnr.errors import UsageError
from dcnr.pnode.limits import DAY_MINUTES, DAYS, WEEK_MINUTES, Hours, VolunteerLimits

SETTINGS = "join.json"
PAUSED = "paused"
"""Name of the file in a PNode's home that pauses the PNode while it exists."""
NEW_VOLUNTEER = {"mains_only": True}
"""The limits with which a machine first joins a community."""
_PERCENT_LEAST = 10
"""Smallest share of processor time. Below it, others would take the PNode for a straggler."""
_CHARACTERS_MOST = 500
_MEMORY_LEAST = 1 << 20
_NO_LIMIT = "", "off", "none", "all", "unlimited", "default"
"""Values that remove a limit, including the words with which a missing one is shown."""
_TIME = r"(\d{1,2})(?::(\d\d))?"


def _share(text: str, option: str) -> float:
    match = re.fullmatch(r"(\d{1,3}(?:\.\d+)?)\s*%?", text, re.ASCII)
    if match is None or not _PERCENT_LEAST <= float(match[1]) <= 100:
        raise UsageError(f"{option} takes a percentage from {_PERCENT_LEAST} to 100, such as 50%, found {text!r}")
    return float(match[1]) / 100


def _hours(text: str, option: str) -> Hours:
    """Parses rules such as ``mon-fri 18:00-8:00; sat,sun``. Times apply to the days before them, and may reach into the next day."""
    rules: list[tuple[list[str], list[str]]] = []
    for part in re.sub(r"\s*[-–]\s*", "-", text.lower()).split(";"):
        rules.append(([], []))
        for word in part.replace(",", " ").split():
            if word[0].isalpha() and rules[-1][1]:
                rules.append(([], []))
            days, times = rules[-1]
            if word[0].isalpha():
                days.append(word)
            else:
                times.append(word)
    minutes: set[int] = set()
    shown = []
    try:
        for days, times in filter(any, rules):
            spans, ranges = [_days(word) for word in days], [_minutes(word) for word in times]
            for day in {day for span in spans for day in span} or range(7):
                for span in ranges or [range(DAY_MINUTES)]:
                    minutes.update((day * DAY_MINUTES + minute) % WEEK_MINUTES for minute in span)
            names = ("-".join(DAYS[day][:3] for day in dict.fromkeys((span[0], span[-1]))) for span in spans)
            clocks = (f"{_clock(span.start)}-{_clock(span.stop)}" for span in ranges)
            shown.append(f"{','.join(names)} {','.join(clocks)}".strip())
        if not minutes:
            raise ValueError(text)
    except ValueError as error:
        raise UsageError(
            f"{option} takes days and 24-hour times, such as '22-7' or 'mon-fri 18:30-8; sat-sun', found {error.args[0]!r}"
        ) from None
    return Hours(minutes=frozenset(minutes), text="; ".join(shown))


def _days(word: str) -> list[int]:
    """Parses ``mon`` or ``fri-mon`` into the numbers of the days. Raises ``ValueError``."""
    names = word.split("-")
    ends = [day for name in names for day in range(7) if len(name) > 1 and DAYS[day].lower().startswith(name)]
    if len(ends) != len(names) or len(ends) > 2:
        raise ValueError(word)
    return [(ends[0] + later) % 7 for later in range((ends[-1] - ends[0]) % 7 + 1)]


def _minutes(word: str) -> range:
    """Parses ``22-7`` or ``8:30-17:00`` into minutes from the midnight before its start. Raises ``ValueError``."""
    if match := re.fullmatch(f"{_TIME}-{_TIME}", word, re.ASCII):
        hour, minute, end_hour, end_minute = (int(number or 0) for number in match.groups())
        start, end = 60 * hour + minute, 60 * end_hour + end_minute
        if max(minute, end_minute) < 60 and start < DAY_MINUTES and end <= DAY_MINUTES and start != end:
            if end < start:  # The span ends on the next day.
                end += DAY_MINUTES
            return range(start, end)
    raise ValueError(word)


def _clock(minute: int) -> str:
    if minute > DAY_MINUTES:
        minute -= DAY_MINUTES
    return f"{minute // 60:02}:{minute % 60:02}"


PARSERS: dict[str, Callable[[str, str], Any]] = {
    "cpu": _share,
    "memory": partial(parse_size_from, "1", "a PNode without memory cannot host anything"),
    "disk": partial(parse_size_from, "64M", "logs and the smallest sessions need that"),
    "up": parse_rate,
    "down": parse_rate,
    "traffic": partial(parse_size_from, "1M", "heartbeats alone need that in an hour"),
    "hours": _hours,
}
"""The parser of each limit that has a value. It gets the text, and the option's name for errors."""
SWITCHES = "mains_only", "idle_only", "keep_awake", "keep_serving"
LIMIT_NAMES = (*PARSERS, *SWITCHES)
"""The names of all limits, which are the fields of :class:`~dcnr.pnode.limits.VolunteerLimits`."""


def parse_limits(settings: Mapping[str, Any]) -> VolunteerLimits:
    """Parses the limits among the settings. Raises :class:`UsageError`."""
    named = (name for name in LIMIT_NAMES if name in settings)
    return VolunteerLimits(**{name: _parse(name, settings[name], _option(name)) for name in named})


def _option(name: str) -> str:
    return f"--{name.replace('_', '-')}"


def _parse(name: str, value: Any, subject: str) -> Any:
    if name in SWITCHES and isinstance(value, bool):
        return value
    if name in PARSERS and isinstance(value, str) and len(value) <= _CHARACTERS_MOST:
        return PARSERS[name](value.strip(), subject)
    expected = "true or false" if name in SWITCHES else f"a text of up to {_CHARACTERS_MOST} characters"
    raise UsageError(f"{subject}: found {value!r:.40}, expected {expected}")


def load(home: Path, forget: Collection[str] = ()) -> dict[str, Any]:
    """Returns the settings of a home, without those to ``forget``. Raises ``OSError``, and :class:`UsageError` if the file is damaged
    and nothing is to be forgotten."""
    try:
        saved = dict(json.loads(read_file(home / SETTINGS)))
    except FileNotFoundError:
        return {}
    except (ValueError, TypeError) as error:
        if forget:
            return dict(NEW_VOLUNTEER)
        raise UsageError(
            f"{home / SETTINGS}, which has the limits and the options of earlier starts, is damaged: --defaults forgets them"
        ) from error
    return {name: value for name, value in saved.items() if name not in forget}


def merged(settings: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Applies changes to settings. ``None`` changes nothing, and a value such as ``off`` removes a limit."""
    chosen = {**settings, **{name: value for name, value in changes.items() if value is not None}}
    removed = [name for name in PARSERS if str(chosen.get(name)).strip().lower() in _NO_LIMIT]
    # A switch that is off is kept, because it overrides the default of a new volunteer.
    return {name: value for name, value in chosen.items() if name not in removed and (value or name in SWITCHES)}


def check_change(name: str, value: Any, subject: str) -> None:
    """Raises :class:`UsageError`, whose message begins with ``subject``, unless this machine can have a new value for a limit."""
    import psutil

    if name not in merged({}, {name: value}):
        return
    parsed = _parse(name, value, subject)
    if name == "memory" and parsed > (total_bytes := psutil.virtual_memory().total):
        raise UsageError(f"{subject} {value}: this machine has only {mb(total_bytes)}")
    if name == "memory" and parsed < _MEMORY_LEAST:
        raise UsageError(f"{subject} {value} is less than 1MiB: expected a unit, as in 4GiB")


def change(home: Path, settings: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Saves and returns the settings with the volunteer's changes of limits. Raises :class:`UsageError` and ``OSError``."""
    for name in (name for name in LIMIT_NAMES if name in changes):
        check_change(name, changes[name], _option(name))
    save(home, chosen := merged(settings, changes))
    return chosen


def save(home: Path, settings: Mapping[str, Any]) -> None:
    """Replaces the settings of a home. Raises :class:`UsageError` for an invalid limit, and ``OSError``."""
    parse_limits(settings)
    files.make_private_folder(home)
    with replacing(home / SETTINGS, durable=True) as file:
        file.write(json.dumps(settings).encode())
