"""The logbook that all members read: who has decided what about people, and who has switched the model."""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from typing import Any

from dcnr.community.people.directory import Change, Directory
from dcnr.orchestrator.releases import StoredReleases
from dcnr.protocol.session.release import Switch

_PAGE = 100
"""Entries in one reply."""


async def logbook_page(directory: Directory, releases: StoredReleases, before: int) -> dict[str, Any]:
    """Returns the entries with numbers below ``before`` (0 = all), the newest first. ``by`` is ``None`` for a producer or governor."""

    def name_of(person: str) -> str:
        known = directory.present_or_removed(person)
        return "" if known is None else known.name

    await releases.fresh()
    logs: list[Sequence[Change | Switch]] = [directory.changes, releases.state.switches]
    entries = list(heapq.merge(*logs, key=lambda entry: entry.unix_s))
    end = min(before - 1, len(entries)) if before > 0 else len(entries)
    begin = max(end - _PAGE, 0)
    changes = [
        {
            "number": number,
            "action": entry.action,
            "name": name_of(entry.person) if isinstance(entry, Change) else await releases.name_of(entry.release),
            "by": name_of(entry.organizer) if entry.organizer else None,
            "unix_s": entry.unix_s,
        }
        for number, entry in enumerate(entries[begin:end], begin + 1)
    ]
    return {"changes": changes[::-1], "more": begin > 0, "organizers": directory.organizer_names()}
