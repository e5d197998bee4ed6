"""Output of ``dcnr session``: a session's fields and its audit coverage."""

from __future__ import annotations

import json as json_module
from collections.abc import Iterable, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from dcnr.cli.show.output import print_result, warn

if TYPE_CHECKING:
    from dcnr.protocol.messages import NodeInfo, SessionInfo

_ALMOST_ALL = 0.999
"""The largest share that is shown with one decimal and does not read as 100 %."""


def print_created(session: str, remarks: Iterable[str], *, json: bool, bare: bool) -> None:
    """Prints the remarks on a new session, and its id. ``bare``: without a word before it, for scripts."""
    for remark in filter(None, remarks):
        warn(remark)
    print_result(json, {"session": session}, session if bare else f"session {session}")


def session_facts(info: SessionInfo) -> dict[str, Any]:
    from dcnr.protocol.session.record import Record

    return {
        "session": info.session,
        "name": info.name,
        "state": info.state,
        "reason": info.reason,
        "network": info.network,
        "network_name": info.network_name,
        "model_name": info.shown_model,
        "dataset": info.dataset,
        "step": info.step,
        "steps": info.steps,
        "loss": info.loss if info.step and info.loss == info.loss else None,
        "learning_rate": info.learning_rate or Record.from_bytes(info.record).recipe.optimizer.lr,
        "validation": json_module.loads(info.validation) if info.validation else None,
        "committed_step": info.committed_step,
        "epoch": info.epoch,
        "owner": info.owner,
        "owner_addresses": list(info.owner_addresses),
        "created_unix_s": info.created_unix_s,
    }


def audit_facts(info: SessionInfo) -> dict[str, Any]:
    """Returns a session's audit coverage, and the chance of catching a PNode that cheats in 10 % or 1 % of its auditable step ranges."""
    from dcnr.community.trust.ledger import detection_probability
    from dcnr.protocol.session.record import Record

    intervals, audited = (
        sum(getattr(tally, name) for tally in info.audits) for name in ("intervals", "audited_intervals")
    )
    longest = max((tally.intervals for tally in info.audits), default=0)
    return {
        "session_steps": info.step,
        "settled_steps": min(info.settled_steps, info.step),
        "mixed": Record.from_bytes(info.record).recipe.mixed,
        "steps": sum(tally.steps for tally in info.audits),
        "audited_steps": sum(tally.audited_steps for tally in info.audits),
        "found_if_one_of_10": detection_probability(audited / intervals, 0.1, longest) if audited else 0.0,
        "found_if_one_of_100": detection_probability(audited / intervals, 0.01, longest) if audited else 0.0,
        "unaudited": {each.obstacle: each.steps for each in info.unaudited},
        "pnodes": {tally.peer: {n: v for n, v in asdict(tally).items() if n != "peer"} for tally in info.audits},
    }


def audits_in_words(audits: dict[str, Any], nodes: Sequence[NodeInfo] = ()) -> dict[str, str]:
    """Describes the :func:`audit_facts` of a session. ``nodes``: the PNodes of its network."""
    from dcnr.community.trust.verdict import OBSTACLES

    reasons = [
        f"{steps:,} step{'s' if steps != 1 else ''}: {OBSTACLES.get(name, name)}"
        for name, steps in audits["unaudited"].items()
    ]
    not_possible = {"could not be audited": "; ".join(reasons)} if reasons else {}
    steps, settled = audits["session_steps"], audits["settled_steps"]
    if not audits["steps"]:
        in_community = any(node.operator or node.untrusted for node in nodes)
        other_cause = "" if in_community else ", or the network has no community"
        return {"audits": f"none: no step is settled yet{other_cause}", **not_possible}
    counts = f"{audits['audited_steps']:,} audited of {audits['steps']:,} settled steps, counted for each PNode"
    if not settled:  # The session has returned to its beginning.
        words = {"audits": f"{counts}; the session has {steps:,} steps"}
    else:
        share = audits["audited_steps"] / audits["steps"] * settled / steps
        words = {"audits": f"{_percent(share)} of the work of {steps:,} step{'s' if steps != 1 else ''} ({counts})"}
        if settled < steps:
            words["not settled"] = (
                f"{steps - settled:,} of {steps:,} steps, whose audits are not over, were cancelled, or were not recorded before an orchestrator ended"
            )
    trusted = {node.descriptor.peer for node in nodes if node.operator and not node.untrusted}
    if by_trusted := sum(tally["steps"] for peer, tally in audits["pnodes"].items() if peer in trusted):
        words["trusted work"] = (
            f"PNodes that are trusted now have computed {by_trusted:,} of the {audits['steps']:,} settled steps"
        )
    words |= not_possible
    if audits["audited_steps"]:
        words["wrong results are found"] = _detection(audits)
    return words


def _detection(audits: dict[str, Any]) -> str:
    """Says how likely the audits of a session have found a PNode that cheats."""
    whole = audits["settled_steps"] == audits["session_steps"]
    if audits["audited_steps"] < audits["steps"]:
        return (
            f"{'' if whole else 'in the settled steps, '}with a probability of {_percent(audits['found_if_one_of_10'], certain=False)} "
            f"if one of 10 ranges of steps is wrong, and of {_percent(audits['found_if_one_of_100'], certain=False)} if one of 100 is"
        )
    if not whole:
        return "so far only in the settled steps, all of which other PNodes have computed, too"
    beyond = " beyond the tolerance" if audits["mixed"] else ""
    return f"certainly{beyond}, unless a PNode and its auditor cheat alike: other PNodes have computed all steps, too"


def _percent(share: float, *, certain: bool = True) -> str:
    """Formats a share, without rounding it up to 100 %. ``certain``: a share of 1 is exact, and not a rounded probability."""
    return "100%" if certain and share == 1 else f"{min(share, _ALMOST_ALL):.1%}"


def in_words(value: object) -> str:
    """Formats a JSON value as plain text, without brackets and quotes."""
    match value:
        case None | "":
            return "none"
        case bool():
            return "yes" if value else "no"
        case float():
            return f"{value:g}"
        case dict():
            parts = (f"{name.replace('_', ' ')} {in_words(one)}" for name, one in value.items())
            return "; ".join(part.removeprefix("kind ") for part in parts)
        case list() | tuple():
            return ", ".join(map(in_words, value)) or "none"
        case _:
            return str(value)
