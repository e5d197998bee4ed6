"""Output of ``dcnr charter``: a charter's content, the changes of a version, and the user's next step."""

from __future__ import annotations

import datetime
import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dcnr.base.platform.shell import quote
from dcnr.cli.identity import own_key
from dcnr.cli.show.output import say, warn

if TYPE_CHECKING:
    from dcnr.community.trust.charter import Charter
    from dcnr.runtime.home.charter_files import Draft

WIDTH = 15
_QUESTIONS = {
    "trusted": "on trusted PNodes and the asker's own, unless she opens hers",
    "members": "on trusted PNodes and those of all members",
    "public": "on any PNode",
}

_READ_EVERYTHING = "keys", "orchestrators", "producers", "standbys"
"""The lists of a charter whose holders, with their gateways, copies and backups, have all documents, submissions and questions."""


def charter_values(charter: Charter) -> dict[str, Any]:
    optional = "approvals", "vote", "questions", "trusted_documents", "instructions"
    return {**{name: getattr(charter, name) for name in optional}, **json.loads(charter.to_bytes())}


def print_charter(draft: Draft) -> None:
    from dcnr.community.trust.amendments import LISTS

    newest = draft.newest
    charter, me = newest.charter, own_key()
    rows: list[tuple[str, Iterable[str]]] = [
        ("community", [draft.charters.community]),
        ("name", [charter.name]),
        ("version", [f"{charter.version} ({newest.id[:12]}), {'not valid yet' if newest.missing else 'valid'}"]),
        ("signatures", [f"{charter.threshold} of {len(charter.keys)} governors must sign a new version"]),
    ]
    for field, word in LISTS.items():
        rows.append((f"{word}s", _entries(getattr(charter, field), me)))
    rows += [(name.replace("_", " "), [text]) for name, text in _settings(charter).items() if name != "name"]
    for name, texts in rows:
        for number, text in enumerate(texts):
            say(f"{'' if number else name:<{WIDTH}}{text}")


def _entries(entries: tuple[str, ...] | None, me: str) -> Iterable[str]:
    if entries is None:
        return ["all that producers add"]
    return [f"{one} (you)" if one == me else one for one in entries] or ["none"]


def _settings(charter: Charter) -> dict[str, str]:
    """Formats a charter's scalar settings and limits for display, by label."""
    expires = None if charter.expires is None else datetime.datetime.fromtimestamp(charter.expires, datetime.UTC)
    return {
        "name": charter.name,
        "joining": "open to everybody" if charter.open else "by invite",
        "limits": ", ".join(f"{name}={limit}" for name, limit in sorted(charter.limits.items())) or "none",
        "gateway keys": "needed on loopback too" if charter.gateway_keys else "not needed on loopback",
        "approvals": f"{charter.approvals} for each submitted example",
        "promotion": "after winning a vote" if charter.vote else "without a vote",
        "questions": _QUESTIONS[charter.questions],
        "documents": "only on trusted PNodes" if charter.trusted_documents else _QUESTIONS["members"],
        "instructions": repr(charter.instructions) if charter.instructions else "none",
        "standby limit": f"{charter.standby_hours} h after its last complete copy",
        "expires": "never" if expires is None else f"{expires:%Y-%m-%d}",
        "test network": "yes, PNodes may give wrong results on purpose" if charter.test else "no",
    }


def print_changes(draft: Draft) -> None:
    """Prints the changes of the newest charter version, one per line."""
    newest = draft.newest
    if not newest.charter.previous:
        print_charter(draft)
        return
    known = {version.id: version for version in draft.charters.versions}
    say(f"{str(newest).capitalize()} of the charter of {newest.charter.name!r}, community {draft.charters.community}")
    if newest.charter.takeover:
        copy = "a restored server takes over: its backup" if _restores(draft) else "a standby takes over: its copy"
        say(f"  {copy} becomes the store, and the present store is never written again")
    if len(newest.charter.previous) > 1:
        say("It ends a fork: it replaces the versions that compete, and what followed them.")
    for previous in newest.charter.previous:
        say(f"  compared with {known[previous]}:")
        for line in _differences(known[previous].charter, newest.charter):
            say(f"    {line}")


def _differences(old: Charter, new: Charter) -> Iterator[str]:
    """Yields a description of each difference between two charter versions."""
    from dcnr.community.trust.amendments import LISTS

    for field, word in LISTS.items():
        before: tuple[str, ...] | None = getattr(old, field)
        after: tuple[str, ...] | None = getattr(new, field)
        if before is None and after is not None:
            yield f"only these {word}s are allowed:"
        if after is None:
            if before is not None:
                yield f"all {word}s that producers add are allowed"
            continue
        reads = ", which can read all of the community's data" if field in _READ_EVERYTHING else ""
        yield from (f"adds {word} {one}{reads}" for one in after if one not in (before or ()))
        yield from (f"removes {word} {one}" for one in before or () if one not in after)
        if before and not after:
            yield f"names no {word} any more"
    if old.threshold != new.threshold:
        yield f"{new.threshold} governors must sign new versions, before: {old.threshold}"
    settings = _settings(old)
    for name, text in _settings(new).items():
        if text != settings[name]:
            yield f"{name}: {text}, before: {settings[name]}"


def _restores(draft: Draft) -> bool:
    from dcnr.community.trust.takeover import is_restore

    return is_restore(draft.charters, draft.newest.charter)


def say_next(draft: Draft, path: Path) -> None:
    """Prints the user's next step with a charter file: collect signatures, found the community, or publish."""
    file = quote(str(path))
    charter = draft.newest.charter
    if charter.threshold == len(charter.keys) > 1:
        warn("All governors must sign new versions: if one loses the key, nobody can ever change the charter again.")
    if draft.proposal is not None:
        warn(f"It needs {draft.proposal.lacks}.")
        warn(f"Send the file to them. Each adds a signature and sends it back:  dcnr charter sign {file}")
    elif draft.newest.charter.version == 1:
        warn(
            f"Found the community, on the machine of the orchestrator:  dcnr orchestrator --listen 0.0.0.0:50050 --charter {file}"
        )
    elif charter.takeover and _restores(draft):
        warn("It has all signatures. Copy it beside the backup on the new server, and run `dcnr init --restore` there.")
        warn(f"If that has been done with an earlier form of this file:  dcnr charter publish {quote(path.name)}")
    elif charter.takeover:
        warn(f"It has all signatures. On the standby's machine:  dcnr store take-over {file}")
    else:
        warn(f"It has all signatures. Let the network adopt it:  dcnr charter publish {file}")
