"""A PNode's row in the dashboard: its resources, and what it does or why it waits."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from dcnr.client.dashboard.runs import WatchedRun
from dcnr.community.membership.names import name_of
from dcnr.community.membership.reachability import in_words
from dcnr.protocol import messages as m
from dcnr.protocol.messages.heartbeats import describe_replica

STATES = ("working", "waiting", "paused", "silent", "unreachable", "gone", "distrusted", "quarantined", "excluded")
"""The states of a PNode in the dashboard and in an orchestrator's metrics."""


def machine(info: m.NodeInfo, runs: Mapping[str, WatchedRun], credit: m.Credit | None) -> dict[str, Any]:
    """Returns a PNode's row for the dashboard. Its texts may still contain ids of other PNodes."""
    offered = info.capabilities
    state, doing, why = _activity(info, runs)
    row = {
        "name": name_of(info),
        "state": state,
        "doing": doing,
        "why": why,
        "flops": info.computed_flops,
        "gflops": _speed(offered.int8_gflops),
        "architecture": offered.architecture[:20],
        "threads": offered.threads + offered.member_threads,
        "members": len(offered.member_bytes),
        "memory_bytes": offered.memory_bytes + sum(offered.member_bytes),
        "free_bytes": info.memory_free_bytes,
        "upload_bytes_per_s": round(info.upload_bytes_per_s),
        "upload_source": info.upload_source,
        "address": in_words(info.descriptor.addresses),
        "numeric_class": offered.numeric_class[:8],
        "contributes": [part.session for part in info.contributions if part.computes],
        "trust": "untrusted" if info.untrusted else "certified" if info.operator else "local",
    }
    if offered.accelerator:
        row |= {"gpu": offered.accelerator[:80], "gpu_bytes": offered.accelerator_bytes}
        row["gpu_gflops"] = _speed(offered.accelerator_gflops)
    if info.responses_reported:
        row |= {"responses": info.responses_reported, "responses_checked": info.responses_checked}
        row["responses_wrong"] = info.responses_wrong
    if credit is not None:
        row |= {"validated_flops": credit.flops, "audits": credit.passed, "quarantines": credit.quarantines}
    return row


def state_of(info: m.NodeInfo) -> str:
    """Returns a PNode's state in one word, for a caller that does not follow the sessions."""
    state = _activity(info, {})[0]
    return "working" if state == "waiting" and info.vnodes else state


def split_replicas(nodes: Sequence[m.NodeInfo]) -> list[dict[str, Any]]:
    """Returns the name and the PNodes of each inference replica that runs in pipeline stages. The order of the stages is not reported.

    Whole replicas of one model share a ``serving`` id too, but each has measured its speed before it is ready. Later stages never do."""
    stages: dict[str, dict[str, m.ServingState]] = {}
    for info in nodes:
        for serving in info.servings:
            if serving.state == "ready" and not serving.is_auditor:
                stages.setdefault(serving.serving, {})[info.descriptor.peer] = serving
    return [
        {"name": next(iter(hosts.values())).name or id[:12], "machines": list(hosts)}
        for id, hosts in stages.items()
        if len(hosts) > 1 and not all(stage.tokens_per_s for stage in hosts.values())
    ]


def _speed(gflops: float) -> float:
    """Rounds a speed that a PNode claims; 0 if it is absurd, or a number that JSON lacks."""
    return round(gflops, 1) if 0 <= gflops < 1e12 else 0


def _activity(info: m.NodeInfo, runs: Mapping[str, WatchedRun]) -> tuple[str, str, str]:
    """Returns a PNode's state in one word, a description of its activity, and the reason."""
    if info.excluded:
        return "excluded", "Excluded", "The community accepts no connection from it."
    if info.quarantine:
        return "quarantined", "In quarantine", info.quarantine
    if info.distrust:
        return "distrusted", "Gets no inference requests", info.distrust
    if info.paused:
        return "paused", "Paused", "Its volunteer has paused it, or has set a limit that makes it rest."
    if info.colour in ("gone", "red"):
        return "gone", "Gone", "It has left, or it does not answer."
    if info.route_problem:
        return "unreachable", "Clients cannot reach it", f"{info.route_problem.capitalize()}. Run `dcnr doctor` there."
    work, why = [], []

    def name(session: str) -> str:
        return f"'{runs[session].info.name or runs[session].info.shown_model}'" if session in runs else session[:8]

    shared = {part.session: part for part in info.contributions}
    for session, count in Counter(entry.partition("/")[0] for entry in info.vnodes).items():
        if session in shared:
            work.append(f"updates the weights of {name(session)}")
        elif session in runs and runs[session].ongoing:
            work.append(f"trains {count} of the {len(runs[session].info.placement)} VNodes of {name(session)}")
            why.append(runs[session].why.get(info.descriptor.peer, ""))
    work += [f"computes gradients for {name(part.session)}" for part in shared.values() if part.computes]
    if info.servings:
        work.append("is " + "; ".join(map(describe_replica, info.servings)))
    why += [text for part in shared.values() for text in (part.state, part.second_updater)]
    reasons = "; ".join(filter(None, why))
    if info.colour == "yellow":
        return "silent", "Silent for a moment", "If it stays so, others take its work."
    if work:
        text = ", and ".join(work).removeprefix("is ")
        if info.leaving:
            text += ", and hands that over"
        return "working", text[0].upper() + text[1:], reasons
    if info.leaving:
        return "paused", "Takes nothing new", "It is drained, or about to end."
    if info.idle:
        return "waiting", "Waits", f"It is {info.idle}."
    if not any(run.ongoing for run in runs.values()):
        return "waiting", "Waits", "Nothing is trained at the moment."
    needless = "The sessions have enough machines, or need one with more memory or of another type."
    return "waiting", "Waits", reasons or needless
