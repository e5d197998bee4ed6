"""Output of ``dcnr session``: a session's fields and its audit coverage."""

from __future__ import annotations

import json as json_module
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from dcnr.protocol.messages import SessionInfo


def session_facts(info: SessionInfo) -> dict[str, Any]:
    from dcnr.session.record import Record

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
    from dcnr.trust.ledger import detection_probability

    intervals, audited = (
        sum(getattr(tally, name) for tally in info.audits) for name in ("intervals", "audited_intervals")
    )
    longest = max((tally.intervals for tally in info.audits), default=0)
    return {
        "steps": sum(tally.steps for tally in info.audits),
        "audited_steps": sum(tally.audited_steps for tally in info.audits),
        "found_if_one_of_10": detection_probability(audited / intervals, 0.1, longest) if audited else 0.0,
        "found_if_one_of_100": detection_probability(audited / intervals, 0.01, longest) if audited else 0.0,
        "unaudited": {each.obstacle: each.steps for each in info.unaudited},
        "pnodes": {tally.peer: {n: v for n, v in asdict(tally).items() if n != "peer"} for tally in info.audits},
    }


def audits_in_words(audits: dict[str, Any]) -> dict[str, str]:
    from dcnr.trust.verdict import OBSTACLES

    reasons = [
        f"{steps:,} step{'s' * (steps != 1)}: {OBSTACLES.get(name, name)}"
        for name, steps in audits["unaudited"].items()
    ]
    not_possible = {"could not be audited": "; ".join(reasons)} if reasons else {}
    if not audits["audited_steps"]:
        if audits["steps"]:
            return {"audits": f"none of {audits['steps']:,} settled steps, counted for each PNode", **not_possible}
        return {"audits": "none: no step is settled yet, or the network has no community", **not_possible}
    share = audits["audited_steps"] / audits["steps"]
    if audits["audited_steps"] == audits["steps"]:
        detection = "certainly, because other PNodes have computed all these steps, too"
    else:
        detection = (
            f"with a probability of {audits['found_if_one_of_10']:.1%} if one of 10 intervals is wrong, and of "
            f"{audits['found_if_one_of_100']:.1%} if one of 100 is"
        )
    return {
        "audits": f"{audits['audited_steps']:,} of {audits['steps']:,} settled steps ({share:.1%}), counted for each PNode",
        **not_possible,
        "wrong results are found": detection,
    }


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
