"""Combines an orchestrator's replies and events into the state of the dashboard."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

from dcnr.base.limits import Limits
from dcnr.client.dashboard.journal import Journal
from dcnr.client.dashboard.machines import machine, split_replicas
from dcnr.client.dashboard.runs import WatchedRun
from dcnr.client.requests import ENDED_STATES
from dcnr.community.membership.names import Names
from dcnr.model.recipe.recipe import NOT_REPEATABLE
from dcnr.model.recipe.release_metadata import is_mixed
from dcnr.protocol import messages as m
from dcnr.protocol.session.events import REQUESTED, parse
from dcnr.protocol.session.release import CURRENT, ReleaseInfo, release_in

_UNLISTED = ("recipe", "base_id", "base_name", "base_hub", "base_revision", "examples")
"""Parts of a release's origin that only the page of its provenance shows."""
PRESENT = ("working", "waiting", "silent")
"""States in which a PNode counts toward the dashboard's totals of machines, threads and memory."""
_MAX_POINTS = 240
"""Most points of a loss curve on the dashboard: one for every three pixels. A longer curve is averaged down."""
_MAX_SESSIONS = 8
"""Most ended sessions on the dashboard, the newest ones: more curves cannot be told apart."""


class DashboardState:
    """Builds the dashboard's JSON state from the replies and events that it is given. It does no I/O."""

    def __init__(self, limits: Limits) -> None:
        self.runs: dict[str, WatchedRun] = {}
        self.releases: Sequence[ReleaseInfo] = ()
        self.credits: dict[str, m.Credit] = {}
        self.datasets: dict[str, str] = {}
        """Names of the shown sessions' datasets, by id."""
        self._journal = Journal(limits)
        self._colours: dict[str, int] = {}

    def sessions(self, infos: Sequence[m.SessionInfo]) -> None:
        """Updates the shown sessions from the list of all sessions, which has the newest one last."""
        runs: dict[str, WatchedRun] = {}
        for age, info in enumerate(reversed(infos)):
            if age < _MAX_SESSIONS or info.state not in ENDED_STATES:
                runs[info.session] = self.runs.get(info.session) or WatchedRun(info, _MAX_POINTS)
                runs[info.session].info = info
        self.runs = runs

    def take(self, record: m.EventRecord, *, logged: bool, source: str) -> None:
        """Passes an event to its session (:meth:`WatchedRun.take`) and, if ``source`` names its orchestrator, to the journal."""
        event = parse(record.kind, record.data)
        if record.session in self.runs:
            self.runs[record.session].take(event, record.unix_s, logged=logged)
        if source and (lost := self._journal.take(record, event, source)):
            for id, run in self.runs.items():
                # The event of a lost contributor names no session.
                if id == record.session or (not record.session and run.has_contributors):
                    run.lose(lost)

    def state(self, status: m.Status, nodes: Sequence[m.NodeInfo]) -> dict[str, Any]:
        names = Names(nodes)
        machines = self._machines(nodes, names)
        working = Counter(
            session
            for info in nodes
            if machines[info.descriptor.peer]["state"] == "working"
            for session in _sessions_of(info)
        )
        sessions: dict[str, dict[str, Any]] = {
            id: run.row(names)
            | {"working": working[id] if run.ongoing else 0}
            | {"reason": names.in_text(run.info.reason), "dataset_name": self.datasets.get(run.info.dataset, "")}
            for id, run in self.runs.items()
        }
        here = [row for row in machines.values() if row["state"] in PRESENT]
        totals = {
            "machines": len(here),
            "working": sum(row["state"] == "working" for row in here),
            "threads": sum(row["threads"] for row in here),
            "memory_bytes": sum(row["memory_bytes"] for row in here),
            "flops": sum(row["flops"] for row in machines.values()),
            "sessions": status.sessions_running,
            "tokens_per_s": sum(row.get("per_s", 0) for row in sessions.values() if row["unit"] == "tokens"),
            "examples_per_s": sum(row.get("per_s", 0) for row in sessions.values() if row["unit"] == "rows"),
        }
        return {
            "unix_s": status.unix_s,
            "totals": totals,
            "community": bool(status.community),
            "waits_for": status.waits_for,
            "problems": [names.in_text(text) for text in self._problems(status, machines)],
            "incidents": self._journal.incidents(names),
            "sessions": sessions,
            "machines": machines,
            "split_replicas": split_replicas(nodes),
            "events": self._journal.events(names),
            "releases": list(map(_release, reversed(self.releases))),
            "talk": list(self._chat_models()),
        }

    def _machines(self, nodes: Sequence[m.NodeInfo], names: Names) -> dict[str, dict[str, Any]]:
        peers: list[str] = [info.descriptor.peer for info in nodes]
        self._colours = {peer: self._colours[peer] for peer in peers if peer in self._colours}
        taken = set(self._colours.values())
        free = (number for number in range(len(peers)) if number not in taken)
        self._colours |= {peer: next(free) for peer in peers if peer not in self._colours}
        rows: dict[str, dict[str, Any]] = {}
        for peer, info in zip(peers, nodes, strict=True):
            row = rows[peer] = machine(info, self.runs, self.credits.get(peer))
            row |= {"colour": self._colours[peer], "why": names.in_text(row["why"])}
        counts = Counter(row["name"] for row in rows.values())
        for peer, row in rows.items():
            if counts[row["name"]] > 1:
                row["name"] += f" ({peer[:6]})"
        return rows

    def _problems(self, status: m.Status, machines: dict[str, dict[str, Any]]) -> Iterator[str]:
        """Yields a message for each problem that needs a person's attention."""
        for age, run in enumerate(self.runs.values()):
            info, name = run.info, run.info.name or run.info.shown_model
            if info.state == "waiting":
                yield f"{name} waits: {info.reason}"
            elif not age and info.state in ("failed", "suspended") and info.reason != REQUESTED:
                yield f"{name} {'has failed' if info.state == 'failed' else 'is suspended'}: {info.reason}"
            elif run.ongoing and run.full:
                yield f"The checkpoints of {name} wait for space: {run.full}"
        yield from status.serving_warnings
        if not any(one["state"] in PRESENT for one in machines.values()):
            yield "No machine takes work: `dcnr join` or `dcnr pnode` adds one."

    def _chat_models(self) -> Iterator[dict[str, Any]]:
        """Yields the text models for the chat panel, sessions first. ``chat``: it has a chat template; the others only complete text."""
        chats = {info.id: bool(info.release.chat_template) for info in self.releases}
        for id, run in self.runs.items():
            if (record := run.record) is not None and record.tokenizer and run.info.committed_step:
                title = f"{run.info.name or run.info.shown_model} (step {run.info.committed_step:,})"
                chat = chats.get(release_in(record.init), False)
                yield {"model": id, "title": title, "chat": chat}
        for info in sorted(self.releases, key=lambda info: (not info.current, -info.added_unix_s)):
            if info.release.reads:
                title = f"{info.release.name} ({CURRENT})" if info.current else info.release.name
                yield {"model": info.id, "title": title, "chat": chats[info.id]}


def _sessions_of(info: m.NodeInfo) -> set[str]:
    """The sessions for which a PNode hosts VNodes or computes microbatches."""
    hosted = {entry.partition("/")[0] for entry in info.vnodes}
    return hosted | {part.session for part in info.contributions if part.computes}


def _release(info: ReleaseInfo) -> dict[str, Any]:
    release = info.release
    origin = ", ".join(f"{key} {str(value)[:40]}" for key, value in release.origin.items() if key not in _UNLISTED)
    if is_mixed(release.origin):
        origin += f"; {NOT_REPEATABLE}"
    return {
        "id": info.id,
        "name": release.name,
        "model": info.shown_model,
        "bytes": release.size_bytes,
        "added_unix_s": info.added_unix_s,
        "current": info.current,
        "licence": release.licence,
        "origin": origin,
    }
