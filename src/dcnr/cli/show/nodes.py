"""Output of ``dcnr nodes``: the table of PNodes, the remarks below it, and its JSON."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from dcnr.cli.show.guests import standing, with_owner
from dcnr.cli.show.health import print_disks
from dcnr.cli.show.output import Verbose, moment, print_table, printable, say, size, warn
from dcnr.community.membership.reachability import in_words

if TYPE_CHECKING:
    from dcnr.protocol.messages import NodeInfo


def node_facts(info: NodeInfo, owner: str | None) -> dict[str, Any]:
    from dcnr.community.membership.names import name_of

    offered = info.capabilities
    return {
        "peer": info.descriptor.peer,
        "name": name_of(info),
        "addresses": info.descriptor.addresses,
        "colour": info.colour,
        "route_problem": info.route_problem,
        "leaving": info.leaving,
        "paused": info.paused,
        "quarantine": info.quarantine,
        "quarantine_s": info.quarantine_s,
        "distrust": info.distrust,
        "distrust_s": info.distrust_s,
        "silent_s": info.silent_s,
        "cores": offered.cores,
        "threads": offered.threads,
        "memory_bytes": offered.memory_bytes,
        "member_bytes": offered.member_bytes,
        "member_threads": offered.member_threads,
        "memory_free_bytes": info.memory_free_bytes,
        "gflops": offered.gflops,
        "kernel_gflops": offered.kernel_gflops or None,
        "upload_bytes_per_s": info.upload_bytes_per_s or None,
        "upload_source": info.upload_source,
        "numeric_class": offered.numeric_class,
        "class_facts": offered.class_facts,
        "portable_class": offered.portable_class or None,
        "gpu": offered.accelerator or None,
        "gpu_gflops": offered.accelerator_gflops,
        "gpu_memory_bytes": offered.accelerator_bytes,
        "vnodes": info.vnodes,
        "tasks_done": info.tasks_done,
        "servings": [asdict(serving) for serving in info.servings if not serving.is_auditor],
        "auditing": [asdict(serving) for serving in info.servings if serving.is_auditor],
        "responses_reported": info.responses_reported,
        "responses_checked": info.responses_checked,
        "responses_wrong": info.responses_wrong,
        "contributions": [asdict(contribution) for contribution in info.contributions],
        "trusted": not info.untrusted,
        "standing": standing(info),
        "owner": owner,
        "excluded": info.excluded,
        "operator": info.operator,
        "version": offered.version or None,
        "disk": None if info.disk is None else asdict(info.disk),
    }


def present(infos: Sequence[NodeInfo]) -> list[NodeInfo]:
    return [info for info in infos if info.colour != "gone" and not info.excluded]


def lacks_trusted(infos: Sequence[NodeInfo]) -> bool:
    """Whether PNodes are present, but none of them is trusted."""
    return {info.untrusted for info in present(infos)} == {True}


def print_nodes(infos: Sequence[NodeInfo], owners: Mapping[str, str], slower: Sequence[str], may_certify: bool) -> None:
    """Prints the PNodes for a person. ``slower``: advice on sessions. ``may_certify``: the user is an operator."""
    from dcnr.community.membership.names import Names, name_of

    names = Names(infos, ids=Verbose.on)
    if not infos:
        warn("No PNode is connected. `dcnr up`, `dcnr pnode` and `dcnr join` start some.")
    _print_table(infos, owners)
    print_disks(present(infos), names)
    if lacks_trusted(infos):
        if absent := [name_of(info) for info in infos if not (info.untrusted or info.excluded)]:
            advice = f"Switch on {printable(' or '.join(absent))}."
        elif may_certify:
            advice = "Certify a PNode of your own:  dcnr trust issue PNODE"
        else:
            advice = "An operator of the community can certify one."
        warn(f"No PNode is trusted and connected, so nothing trains, and machines only answer their owners. {advice}")
    for remark in _session_remarks(infos):
        say(printable(names.in_text(remark)))
    for advice in slower:
        say(advice)
    for remark in (*_hardware_remarks(present(infos)), *_work_remarks(infos)):
        say(printable(names.in_text(remark)))


def _print_table(infos: Sequence[NodeInfo], owners: Mapping[str, str]) -> None:
    from dcnr.community.membership.names import name_of

    community = any(info.untrusted or info.operator for info in infos)
    brief = ("pnode", "name", "state", "vnodes", *(("whose",) if community else ()))
    rows = (
        (
            info.descriptor.peer,
            name_of(info),
            node_state(info),
            len(info.vnodes),
            *((with_owner(standing(info), owners.get(info.descriptor.peer, "")),) if community else ()),
            in_words(info.descriptor.addresses),
            info.capabilities.threads,
            size(info.memory_free_bytes),
            f"{info.capabilities.int8_gflops:.0f}",
            info.capabilities.numeric_class[:8],
            info.tasks_done,
        )
        for info in infos
    )
    print_table((*brief, "address", "threads", "memory free", "GFLOP/s", "class", "tasks"), rows, brief=len(brief))


def _session_remarks(infos: Sequence[NodeInfo]) -> Iterator[str]:
    """Says for each data-parallel session how many PNodes compute, and which ones update its weights."""
    parts = [part for info in infos for part in info.contributions]
    for session, count in Counter(part.session for part in parts if part.computes).items():
        yield f"{count} PNode{'s compute' if count > 1 else ' computes'} microbatches of session {session[:8]}"
        if updaters := [info for info in infos if any(vnode.startswith(session) for vnode in info.vnodes)]:
            how = "each update its weights" if len(updaters) > 1 else "updates its weights alone"
            yield f"  {' and '.join(f'PNode {info.descriptor.peer}' for info in updaters)} {how}"
        yield from (f"  {part.second_updater}" for part in parts if part.session == session and part.second_updater)


def _hardware_remarks(infos: Sequence[NodeInfo]) -> Iterator[str]:
    for info in infos:
        if gpu := gpu_of(info):
            yield f"PNode {info.descriptor.peer} has a GPU for sessions with --exact mixed: {gpu}"
        if gpu := serving_gpu_of(info):
            yield f"PNode {info.descriptor.peer} has a GPU for serving: {gpu}"
        if info.upload_source and Verbose.on:
            yield f"PNode {info.descriptor.peer} sends {upload_speed(info)}"


def _work_remarks(infos: Sequence[NodeInfo]) -> Iterator[str]:
    """Says what each PNode serves, and why it gets no work."""
    from dcnr.community.membership.health import UNREACHABLE_ADVICE
    from dcnr.protocol.messages.heartbeats import describe_replica

    for info in infos:
        pnode = f"PNode {info.descriptor.peer}"
        if group := group_of(info):
            yield f"{pnode} is {group}"
        if info.route_problem:
            yield f"Clients cannot reach {pnode}: {info.route_problem}. {UNREACHABLE_ADVICE}"
        for serving in info.servings:
            if serving.is_auditor or serving.state != "ready" or not info.route_problem:
                yield f"{pnode} is {describe_replica(serving)}"
        if info.responses_reported:
            checked = f"{info.responses_checked:,} of {info.responses_reported:,}"
            wrong = f", which found {info.responses_wrong:,} wrong" if info.responses_wrong else ""
            yield f"{pnode}: {checked} responses were checked by an audit{wrong}"
        for part in info.contributions:
            if not part.computes:
                yield f"{pnode} computes no microbatches of session {part.session[:8]}: {part.state}"
        if info.quarantine and not info.excluded:
            yield f"{pnode} gets no work until {moment(time.time() + info.quarantine_s)}: {info.quarantine}"
        elif info.distrust and not info.excluded:
            yield f"{pnode} gets no inference requests until {moment(time.time() + info.distrust_s)}: {info.distrust}"
            needs = "a second auditor with free memory, and for a ballot also the end of its vote"
            yield f"Evidence against {pnode} needs {needs}"


def gpu_of(info: NodeInfo) -> str:
    """Describes the GPU of a PNode; '' if it has none that has passed its self-test."""
    offered = info.capabilities
    if not offered.accelerator:
        return ""
    return f"{offered.accelerator[:80]}, {offered.accelerator_gflops:,.0f} GFLOP/s, {size(offered.accelerator_bytes)}"


def serving_gpu_of(info: NodeInfo) -> str:
    """Describes the GPU of a PNode with ``--gpu``; '' without that flag."""
    if (gpu := info.capabilities.serving_gpu) is None:
        return ""
    if gpu.failure:
        return printable(f"none, because {gpu.failure[:300]}")
    memory = f"{size(gpu.memory_bytes)} of unified memory" if gpu.unified else size(gpu.memory_bytes)
    return printable(f"{gpu.name[:80]}, {gpu.gflops:,.0f} GFLOP/s, {memory}")


def group_of(info: NodeInfo) -> str:
    """Describes the group of machines that a PNode leads; '' if it leads none."""
    offered = info.capabilities
    if not offered.member_bytes:
        return ""
    machines, threads = len(offered.member_bytes) + 1, offered.threads + offered.member_threads
    memory = size(offered.memory_bytes + sum(offered.member_bytes))
    return f"a group of {machines} machines, with {threads} threads and {memory} for a session with --parallel data"


def upload_speed(info: NodeInfo) -> str:
    """Describes the uplink that placement assumes for a PNode, and its source; '' for a local connection."""
    sources = {"limited": "the limit of its volunteer", "assumed": "assumed from other PNodes"}
    source = sources.get(info.upload_source, info.upload_source)
    return f"{size(round(info.upload_bytes_per_s))}/s ({source})" if source else ""


def node_state(info: NodeInfo) -> str:
    """The column ``state`` of ``dcnr nodes``. A PNode that the community does not use is never shown as green."""
    states = ["paused" if info.paused else "unreachable" if info.route_problem else info.colour]
    if info.leaving and not info.paused and info.colour != "gone":
        states.append("leaving")
    barred = {
        "distrusted": info.distrust and not info.quarantine,
        "quarantined": info.quarantine,
        "excluded": info.excluded,
    }
    if reasons := [name for name, applies in barred.items() if applies]:
        states = [state for state in states if state != "green"] + reasons
    return ", ".join(states)
