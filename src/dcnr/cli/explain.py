"""``dcnr explain``: the reasons for a VNode's place, a step's time, a session's PNodes, and a model's split."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.cli import pnode_argument
from dcnr.cli.connection import open_client
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.nodes import gpu_of, group_of, node_state, serving_gpu_of, upload_speed
from dcnr.cli.show.output import Verbose, moment, print_fields, print_json, printable, size
from dcnr.errors import UnknownName, UsageError

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.protocol.messages import NodeInfo, SessionInfo

_VNODES_SHOWN = 40
"""Most VNodes of a PNode that are listed by name, unless the output is verbose."""
_SESSION_ID_DIGITS = 8
"""Digits of a session's id that other commands show."""


def explain(
    subject: Annotated[
        str,
        typer.Argument(
            metavar="VNODE|PNODE|STEP|SESSION|MODEL",
            help="A VNode, a PNode's name or id, a step's number, a session's name or id, or a served model.",
        ),
    ],
    session: Annotated[
        str | None,
        typer.Option(metavar="ID", help="Id or name of the session of the VNode or step. Default: the newest session."),
    ] = None,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Explain a VNode, a PNode, a step, a session or a served model.

    For a VNode: why it is on its PNode. For a PNode: what it hosts, why, and its memory budget. For a step: where it was computed, and how long it took.
    For a session: which PNodes work for it, and which are left out, and why.
    For a model: whether it fits into memory, which machines may not read its requests, and while it is served, whether it is split for speed, and the comparison with a whole replica.
    """
    from dcnr.cli.planning.explanations import explain_in_session, explain_model, explain_session
    from dcnr.community.membership.names import Names, name_of

    with open_client(network) as net:
        every = net.nodes()
        nodes = [info for info in every if len(subject) >= 4 and info.descriptor.peer.startswith(subject)]
        named = [info for info in every if name_of(info) == subject]
        try:
            explanation = (
                _explain_pnode(net, nodes[0]) if len(nodes) == 1 else explain_in_session(net, session, subject)
            )
        except UsageError as error:  # Names of machines, sessions and models come last, because they can be anything.
            if run := _session_named(net, subject):  # Its checkpoint is a model too.
                explanation = explain_session(net, run) | (explain_model(net, subject) or {})
            elif not isinstance(error, UnknownName):
                raise
            elif len(named) == 1:
                explanation = _explain_pnode(net, named[0])
            elif model := explain_model(net, subject):
                explanation = model
            elif named:
                raise pnode_argument.ambiguous(subject, named) from None
            else:
                raise UnknownName(f"there is no PNode, session or model {subject!r}, and {error}") from None
    data_parallel = explanation.pop("data_parallel", False)
    if json:
        print_json(explanation)
    else:
        if data_parallel:  # The forecast is that of a pipeline, so it does not apply.
            explanation |= dict.fromkeys(("predicted_step_s", "bubble", "stages", "links"))
            explanation["training"] = (
                "data-parallel: updaters host the VNodes, and all contributors compute microbatches"
            )
        names = Names(every, ids=Verbose.on)
        fields = {name: value for name, value in explanation.items() if value not in ("", None, [])}
        for number, grant in enumerate(fields.pop("budget", ()), 1):
            fields[f"memory {number}"] = _grant_text(grant)
        if not Verbose.on:
            fields.pop("since_log_entry", None)
        print_fields(
            {
                name.removesuffix("_s").removesuffix("_unix").replace("_", " "): names.in_text(_text(name, value))
                for name, value in fields.items()
            }
        )


def _session_named(net: Client, name: str) -> SessionInfo | None:
    """Finds a session by its name, or by enough of its id that no step's number is taken for one."""
    is_id = len(name) >= _SESSION_ID_DIGITS
    return next(
        (info for info in net.sessions() if name == info.name or (is_id and info.session.startswith(name))), None
    )


def _explain_pnode(net: Client, info: NodeInfo) -> dict[str, Any]:
    from dcnr.cli.planning.explanations import explain_pnode

    offered, threads = info.capabilities, info.capabilities.threads
    with_torch = "" if offered.gflops == offered.int8_gflops else f" ({offered.gflops:.0f} with torch)"
    return {
        "pnode": info.descriptor.peer,
        "state": f"{node_state(info)}, heard {info.silent_s:.1f} s ago",
        "offers": f"{offered.int8_gflops:.0f} GFLOP/s{with_torch}, {threads} thread{'s' if threads != 1 else ''}, "
        f"{size(offered.memory_bytes)}, class {offered.numeric_class[:8]}",
        "gpu": gpu_of(info),
        "gpu_for_serving": serving_gpu_of(info),
        "group": group_of(info),
        "free": size(info.memory_free_bytes),
        "budget": [asdict(grant) for grant in info.budget],
        "next_turn": info.next_turn,
        "upload": upload_speed(info),
        "hosts": ", ".join(entry.partition("/")[2] for entry in info.vnodes) or "nothing",
        "serves": ", ".join(
            dict.fromkeys(state.name for state in info.servings if state.state == "ready" and not state.is_auditor)
        ),
        "devices": [
            {"model": state.name, **asdict(state.gpu), "sentence": state.gpu.sentence}
            for state in info.servings
            if state.gpu
        ],
        **explain_pnode(net, info),
    }


def _text(name: str, value: Any) -> str:
    """Formats the field ``name`` of the output of ``dcnr explain`` for the terminal."""
    match name:
        case "stages":
            return "; ".join(map(_stage_text, value))
        case "devices":
            return printable(
                "; ".join(f"{device.get('model') or device['pnode'][:12]} {device['sentence']}" for device in value)
            )
        case "links":
            return "; ".join(
                f"{size(link['bytes_per_step'])} a step from {link['from'][:12]} to {link['to'][:12]}" for link in value
            )
        case "predicted_step_s" | "measured_step_s":
            return f"{value * 1e3:.1f} ms"
        case "loss" | "learning_rate" | "gradient_scale":
            return f"{value:.6g}"
        case "done_unix_s":
            return moment(value)
        case "placement" if not Verbose.on:
            return str(value).partition(": ")[2]  # Before it is the log entry.
        case "why" if not Verbose.on:
            from dcnr.client.description import plain_reasons

            return plain_reasons(str(value))
        case "hosts" if not Verbose.on and len(vnodes := value.split(", ")) > _VNODES_SHOWN:
            return f"{len(vnodes):,} VNodes, from {vnodes[0]} to {vnodes[-1]}"
        case "least_memory":
            return size(value)
        case "split_for_speed" | "fits":
            return "yes" if value else "no"
        case "typical_request":
            return f"{value['prompt_tokens']:,} uncached prompt tokens, {value['completion_tokens']:,} generated"
        case "whole" | "split":
            stages = zip(value["pnodes"], value["shares"], strict=True)
            hosts = ", ".join(f"{share:.0%} on {peer[:12]}" for peer, share in stages)
            return f"first token after {value['first_token_s']:.1f} s, last after {value['response_s']:.1f} s; {hosts}"
        case "bubble":
            return f"{value:.0%} of the slowest PNode's time"
        case _:
            return str(value)


def _grant_text(grant: Mapping[str, Any]) -> str:
    text = f"{size(grant['least_bytes'])} for {grant['name']} (priority: {grant['priority'].replace('_', ' ')})"
    if grant["shared_bytes"]:
        text += f", which shares {size(grant['shared_bytes'])} of weights"
    if grant["cache_bytes"]:
        text += f", and {size(grant['cache_bytes'])} of caches beyond the minimum"
    return text


def _stage_text(stage: Mapping[str, Any]) -> str:
    text = f"{stage['pnode'][:12]} {stage['seconds'] * 1e3:.2f} ms/microbatch predicted, {stage['links_s'] * 1e3:.2f} on links"
    if "measured_s" in stage:
        text += f", {stage['measured_s'] * 1e3:.2f} measured without links"
    return f"{text}, idle for {stage['idle']:.0%} of a step"
