"""The charter version by which a standby or a restored server becomes the store, and the rule that fences every other store by it."""

from __future__ import annotations

from dataclasses import replace

from dcnr.community.trust.amendments import as_next_version
from dcnr.community.trust.charter import Charter, Charters, Version

DELIVERY_DAYS = 30
"""Time after a takeover in which the replaced store may deliver what only it has. A rented disk may be in other hands later."""
_Rank = tuple[bool, int, str]


def takeover_charter(charters: Charters, key: str, unix_s: float) -> Charter:
    """Returns the next charter version, whose only orchestrator has this key. It also ends a fork."""
    old = charters.current
    return replace(
        as_next_version(old, charters),
        orchestrators=(key,),
        standbys=tuple(other for other in old.standbys if other != key),
        takeover=int(unix_s),
    )


def has_taken_over(charters: Charters, key: str) -> bool:
    """Whether the holder of this key is an orchestrator because it has taken over as a standby."""
    takeovers = (one.charter for one in charters.versions if one.charter.takeover)
    return key in charters.current.orchestrators and any(key in charter.orchestrators for charter in takeovers)


def is_restore(charters: Charters, takeover: Charter) -> bool:
    """Whether a takeover is by a server that is restored from a backup, and not by a standby."""
    standbys = {key for version in charters.versions for key in version.charter.standbys}
    return standbys.isdisjoint(takeover.orchestrators)


def expects_standby(charters: Charters) -> bool:
    """Whether a community counts on a second disk: its charter names a standby, or has lost the last one by a takeover."""
    named = [version.charter.version for version in charters.versions if version.charter.standbys]
    takeovers = {version.charter.version for version in charters.versions if version.charter.takeover}
    return bool(charters.current.standbys) or (bool(named) and max(named) + 1 in takeovers)


def replacement_of(charters: Charters, key: str) -> Version | None:
    """Returns the charter version by which another store has replaced that of the orchestrator with this key, if there is one.

    Two takeovers that do not know of each other fork the charter. Every side ranks the competing versions alike, so only one store goes on:
    that of the earliest takeover.
    """
    takeovers = [one for one in charters.versions if one.charter.takeover]
    if key not in charters.current.orchestrators:
        named = (one.charter.version for one in charters.versions if key in one.charter.orchestrators)
        last = max(named, default=float("inf"))
        later = (one for one in takeovers if one.charter.version >= last and key not in one.charter.orchestrators)
        return next(later, None)
    fork = charters.fork
    if not fork or not any(one.charter.version >= min(each.charter.version for each in fork) for one in takeovers):
        return None
    winner = min(fork, key=lambda version: _rank(version, charters))
    return None if winner is fork[0] else winner


def _own_rank(version: Version) -> _Rank:
    return not version.charter.takeover, version.charter.takeover, version.id


def _rank(version: Version, charters: Charters) -> tuple[_Rank, _Rank]:
    """Returns the sort key of a competing charter version. One that has ended a fork inherits the best rank in that fork, because the
    stores that have lost to that rank have ended for good. Its own rank decides between two that have ended the same fork."""
    ended = [other for other in charters.versions if other.id in version.ends]
    return min(map(_own_rank, (version, *ended))), _own_rank(version)


def replaced_at(charters: Charters, key: str) -> int:
    """Returns the Unix time of the takeover that has replaced the orchestrator with this key, or of its own that has lost; 0 = none."""
    by_id, times = {version.id: version.charter for version in charters.versions}, [0]
    for version in charters.versions:
        if version.charter.takeover and version.follows and key not in charters.current.orchestrators:
            named = *by_id[version.follows].orchestrators, *version.charter.orchestrators
            times.append(version.charter.takeover if key in named else 0)
    return max(times)
