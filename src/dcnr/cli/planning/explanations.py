"""Explains where the VNodes and steps of a session ran and why, and why a model is split. The results have the keys of ``dcnr explain --json``."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, replace
from itertools import pairwise, zip_longest
from typing import Any

from dcnr.base.name_lists import fewer, nearest
from dcnr.cli.planning.candidates import as_candidate, readers, unfit_reason
from dcnr.cli.planning.forecast import pipeline_forecast, placement_problem
from dcnr.cli.planning.remarks import idle_remark, privacy_of, session_models
from dcnr.client.blocking import Client
from dcnr.client.description import is_data_parallel
from dcnr.client.requests import ENDED_STATES
from dcnr.errors import UnknownName, UsageError
from dcnr.ids import PeerId, VNodeId
from dcnr.model.rewrite import computed_in
from dcnr.orchestrator.placement.cost import predicted
from dcnr.orchestrator.placement.problem import LINK_BYTES_PER_S, Problem
from dcnr.orchestrator.placement.search import solve
from dcnr.protocol.messages import EventRecord, NodeInfo, SessionInfo
from dcnr.protocol.session.events import StepDone
from dcnr.protocol.session.log import PLACING, Entry, Spot
from dcnr.protocol.session.record import Record

_NOT_NEEDED = "the session does not need it, or it has other work"


def explain_in_session(net: Client, session: str | None, subject: str) -> dict[str, Any]:
    """Explains a VNode or a step of the given session, or of the newest one."""
    if session is not None:
        chosen = net.session(session).info()
    elif sessions := net.sessions():
        chosen = sessions[-1]
    else:
        raise UnknownName("there is no session yet: create one with `dcnr train`")
    found = _explain_step(net, chosen, int(subject)) if subject.isdecimal() else _explain_vnode(net, chosen, subject)
    if chosen.left_out:
        found["readers"] = chosen.left_out
    return found | {"idle": idle_remark(net, chosen)} if found.get("data_parallel") else found


def explain_session(net: Client, info: SessionInfo) -> dict[str, Any]:
    """Says which PNodes work for a session. For an unfinished one, also says which connected ones do not, and why."""
    explanation: dict[str, Any] = {"session": info.session, "state": _waits(info)}
    if info.state in ENDED_STATES:
        return explanation
    working = {spot.peer for spot in info.placement if info.state != "waiting"} | {twin.twin for twin in info.twins}
    unused: dict[str, list[str]] = {}
    for node in readers(net.nodes(), privacy_of(info)):
        peer = node.descriptor.peer
        part = next((part for part in node.contributions if part.session == info.session), None)
        if part is not None and part.computes:
            working.add(peer)
        elif peer not in working and node.colour != "gone":
            unused.setdefault(part.state if part else unfit_reason(node) or node.idle or _NOT_NEEDED, []).append(peer)
    return explanation | {
        "pnodes": ", ".join(sorted(working)),
        "readers": info.left_out or "every connected PNode may read it",
        "unused": "; ".join(f"{', '.join(fewer(peers))}: {why}" for why, peers in unused.items()),
    }


def explain_model(net: Client, name: str) -> dict[str, Any] | None:
    """Says whether a model fits into the PNodes' memory. If clients follow it, also compares its fastest whole replica with its split for
    speed. ``None`` = there is no such model."""
    fit = net.memory_fit(model=name)
    comparison = next((each for each in net.status().splits if name in each.names), None)
    explanation: dict[str, Any] = {"model": name if comparison is None else comparison.names[0]}
    if comparison is None and not fit.least_bytes:
        return None
    nodes = net.nodes()
    if fit.least_bytes:
        obstacle = fit.refusal or fit.unaudited or fit.turns
        explanation |= {"least_memory": fit.least_bytes, "does_not_fit": obstacle}
        if not obstacle and any(node.colour == "green" for node in nodes):
            explanation["fits"] = True
    if fit.left_out:
        explanation["left_out"] = ". ".join(fit.left_out)
    if comparison is None:
        return explanation
    if devices := _devices(nodes, comparison.names):
        explanation["devices"] = devices
    return explanation | {
        "split_for_speed": not comparison.reason,
        "why_not": comparison.reason,
        "typical_request": {
            "prompt_tokens": comparison.prompt_tokens,
            "completion_tokens": comparison.completion_tokens,
        },
        **dict(zip_longest(("whole", "split"), map(asdict, comparison.forecasts))),
    }


def _devices(nodes: Sequence[NodeInfo], names: Sequence[str]) -> list[dict[str, Any]]:
    """Says for each PNode with ``--gpu`` on which device it serves the model with these names, or why it has no replica."""
    devices = []
    for node in nodes:
        if (gpu := node.capabilities.serving_gpu) is None or node.colour != "green":
            continue
        pnode = {"pnode": node.descriptor.peer}
        servings = [state for state in node.servings if state.name in names and not state.is_auditor]
        if states := [serving.gpu for serving in servings if serving.gpu]:
            devices += [{**pnode, **asdict(state), "sentence": state.sentence} for state in states]
            continue
        if gpu.failure:
            reason = gpu.failure
        elif servings:
            reason = "it has no whole replica that is ready"
        else:
            reason = "it would get a replica if the charter and its trust allowed the GPU, it had room, and promised to be much faster"
        devices.append({**pnode, "sentence": f"does not serve it on its GPU: {reason}"})
    return devices


def _expected(
    net: Client, info: SessionInfo, spots: Mapping[VNodeId, PeerId], peer: str | None = None
) -> dict[str, Any]:
    """Predicted and measured times of a session's placement, for ``peer`` or for all PNodes. Empty if a PNode is away."""
    candidates = [as_candidate(node) for node in net.nodes()]
    if not spots or not {c.peer for c in candidates}.issuperset(spots.values()):
        return {}
    recipe, (written, run) = Record.from_bytes(info.record).recipe, session_models(net, info)
    prediction = pipeline_forecast(
        run, recipe, spots, predicted(placement_problem(written, run, recipe, candidates), spots)
    )
    # The measurements belong to the newest placement.
    measured = info.measured if spots == {spot.vnode: spot.peer for spot in info.placement} else ()
    for stage in prediction["stages"]:
        times = [time.forward_s + time.backward_s for time in measured if time.peer == stage["pnode"]]
        if times:
            stage["measured_s"] = sum(times)
    return {
        "predicted_step_s": prediction["step_s"],
        "bubble": prediction["bubble"],
        "stages": [stage for stage in prediction["stages"] if peer in (None, stage["pnode"])],
        "links": [link for link in prediction["links"] if peer in (None, link["from"], link["to"])],
    }


Events = list[tuple[EventRecord, dict[str, Any]]]
"""Entries of the orchestrator's event log with their data, oldest first."""


def _events(net: Client, *kinds: str) -> Events:
    return [(record, json.loads(record.data)) for record in net.events() if record.kind in kinds]


def _placements(net: Client, info: SessionInfo) -> list[dict[str, Any]]:
    """Placements of a session, oldest first, from the orchestrator's events, or from the log if these lack the current one,
    because the orchestrator has restarted or another one placed the session."""
    placements = [data for record, data in _events(net, "placed") if record.session == info.session]
    current = {spot.vnode: spot.peer for spot in info.placement}
    return placements if placements and placements[-1]["vnodes"] == current else _logged_placements(net, info)


def _logged_placements(net: Client, info: SessionInfo) -> list[dict[str, Any]]:
    """All placements in a session's log, oldest first, with fields of :class:`~dcnr.protocol.session.events.Placed`. Reading a long
    log takes seconds."""
    placements = []
    for entry in map(Entry.from_bytes, net.session(info.session).files().entries):
        if entry.kind in PLACING:
            folded, why = entry.body["folded"], entry.body.get("why", {})
            vnodes = {vnode: Spot.from_json(spot).peer for vnode, spot in folded["placement"].items()}
            placements.append(
                {
                    "index": entry.index,
                    "base_step": folded["base"][0],
                    "vnodes": vnodes,
                    "why": {vnode: why[peer] for vnode, peer in vnodes.items() if peer in why},
                }
            )
    return placements


def _why(placing: Mapping[str, Any], vnode: str) -> str:
    unknown = f"the reason is not in log entry {placing['index']}, which an older version of DCNR wrote"
    return str(placing["why"].get(vnode, unknown))


def _explain_vnode(net: Client, info: SessionInfo, name: str) -> dict[str, Any]:
    vnode, held = VNodeId(name), {spot.vnode: spot.peer for spot in info.placement}
    inside = ""
    if vnode not in held:
        written, run = session_models(net, info)
        if vnode not in run.vnodes:
            absorbed = computed_in(written, run)
            if vnode not in absorbed:
                known = tuple(sorted({*run.vnodes, *absorbed}))
                raise UnknownName(
                    f"unknown VNode {vnode!r} in session {info.session[:8]}: expected {nearest(vnode, known)}"
                )
            vnode, rewrite = absorbed[vnode]
            inside = f"{name} is computed inside {vnode} (rewrite {rewrite})"
        if vnode not in held:
            why = _waits(info) + ", and has never been placed"
            return {"vnode": vnode, "computed_inside": inside, "session": info.session, "pnode": "", "why": why}
    placings = _placements(net, info)
    last, hosts = placings[-1], [placing["vnodes"].get(vnode) for placing in placings]
    explanation = {
        "vnode": vnode,
        "computed_inside": inside,
        "session": info.session,
        "pnode": held[vnode],
        "since_log_entry": last["index"],
        "why": _why(last, vnode),
        "loaded_from": f"the checkpoint of step {last['base_step']}" if last["base_step"] else "its initial weights",
        "moves": sum(a != b for a, b in pairwise(hosts)),
        "data_parallel": is_data_parallel(last["why"]),
    }
    if info.state == "waiting":
        # Its previous PNode does not say where it will be.
        return explanation | {"pnode": "", "was_on": held[vnode], "why": _waits(info)}
    return explanation | _expected(net, info, held, held[vnode])


def _waits(info: SessionInfo) -> str:
    state = "waits" if info.state == "waiting" else f"is {info.state}"
    reason = f": {info.reason}" if info.reason else ""
    return f"session {info.session[:8]} {state}{reason}"


def explain_pnode(net: Client, info: NodeInfo) -> dict[str, Any]:
    """Explains why a PNode has its work, or none, and predicts the times of its stages."""
    peer, here = info.descriptor.peer, {entry.partition("/")[0] for entry in info.vnodes}
    lost = [data["reason"] for _, data in _events(net, "pnode_lost") if data["peer"] == peer]
    sessions = net.sessions()
    runs = [run for run in sessions if run.session in here]
    why, data_parallel = {}, []
    for run in runs:
        last = _placements(net, run)[-1]
        data_parallel.append(is_data_parallel(last["why"]))
        mine = [vnode for vnode, host in last["vnodes"].items() if host == peer]
        if mine:  # Otherwise its VNodes have just moved.
            why[run.session] = _why(last, mine[0])
    expected = [_expected(net, run, {spot.vnode: spot.peer for spot in run.placement}, peer) for run in runs]
    contributed = {one.session for one in info.contributions}
    return {
        "why": "; ".join(f"session {session[:8]}: {reason}" for session, reason in sorted(why.items()))
        or ("" if info.vnodes or info.contributions else _why_unused(net, info, sessions)),
        "microbatches": "; ".join(f"session {one.session[:8]}: {one.state}" for one in info.contributions),
        "idle": "; ".join(filter(None, (idle_remark(net, run) for run in sessions if run.session in contributed))),
        "lost": "; ".join(lost),
        "data_parallel": bool(runs) and all(data_parallel),
        "stages": [stage for each in expected for stage in each.get("stages", ())],
        "links": [link for each in expected for link in each.get("links", ())],
    }


def _why_unused(net: Client, info: NodeInfo, sessions: Sequence[SessionInfo]) -> str:
    if not any(readers([info], privacy_of(run)) for run in sessions if run.audience) and info.untrusted and info.idle:
        return info.idle
    return _too_slow(net, info, sessions) or _idle(info, sessions)


def _too_slow(net: Client, info: NodeInfo, sessions: Iterable[SessionInfo]) -> str:
    """Describes the running sessions that would use a PNode if all connections were local, but not at their real bandwidth."""

    def uses(problem: Problem) -> bool:
        solution = solve(problem)
        return not isinstance(solution, str) and info.descriptor.peer in solution.stages

    if not info.upload_source or unfit_reason(info):
        return ""
    nodes, reasons = [node for node in net.nodes() if not unfit_reason(node)], []
    for run in sessions:
        if run.state != "running":
            continue
        hosts = {spot.peer for spot in run.placement}
        # The memory of its hosts is not free, because the session itself uses it.
        offers = [
            replace(node, memory_free_bytes=node.capabilities.memory_bytes) if node.descriptor.peer in hosts else node
            for node in readers(nodes, privacy_of(run))
        ]
        problem = placement_problem(
            *session_models(net, run), Record.from_bytes(run.record).recipe, map(as_candidate, offers)
        )
        local = tuple(replace(one, link_bytes_per_s=LINK_BYTES_PER_S) for one in problem.candidates)
        if uses(replace(problem, candidates=local)) and not uses(problem):
            reasons.append(
                f"the connections are too slow for session {run.session[:8]}: sending tensors would cost more time than this PNode saves"
            )
    return "; ".join(reasons)


def _idle(info: NodeInfo, sessions: Iterable[SessionInfo]) -> str:
    if unfit := unfit_reason(info):
        return unfit
    waiting = [_waits(session) for session in sessions if session.state == "waiting"]
    return "; ".join(waiting) or "no running session needs it, or using it would not make the slowest stage faster"


def _explain_step(net: Client, info: SessionInfo, step: int) -> dict[str, Any]:
    if not 1 <= step <= info.step:
        raise UsageError(f"step {step} of session {info.session[:8]}: unknown step; {info.step} steps are done")
    event = next(e for e in net.session(info.session).events(step - 1) if isinstance(e, StepDone) and e.step == step)
    placed: dict[str, Any] = {}
    before_unix_s = done_unix_s = None
    for record, data in _events(net, "placed", "step_done"):
        if record.session == info.session and record.kind == "placed":
            placed = data
        elif record.session == info.session and data["step"] == step - 1:
            before_unix_s = record.unix_s
        elif record.session == info.session and data["step"] == step:
            done_unix_s = record.unix_s
            break
    if done_unix_s is None or not placed:
        # The orchestrator has restarted since, and only has the events since then.
        placed = next((entry for entry in reversed(_logged_placements(net, info)) if entry["base_step"] < step), {})
    hosts = Counter(placed.get("vnodes", {}).values())
    return {
        "step": step,
        "session": info.session,
        "loss": event.loss,
        "learning_rate": event.learning_rate,
        "gradient_scale": event.grad_scale,
        "tokens": event.tokens,
        "data_parallel": is_data_parallel(placed.get("why", {})),
        "done_unix_s": done_unix_s,
        "measured_step_s": done_unix_s - before_unix_s if done_unix_s and before_unix_s else None,
        "placement": f"log entry {placed['index']}: "
        + ", ".join(f"{count} VNodes on {host[:12]}" for host, count in sorted(hosts.items()))
        if placed
        else "",
    } | _expected(net, info, placed.get("vnodes", {}))
