"""Output of ``dcnr nodes``: the table of PNodes, the remarks below it, and its JSON."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dcnr.cli.show.output import printable, size

if TYPE_CHECKING:
    from dcnr.protocol.messages import NodeInfo


def gpu_of(info: NodeInfo) -> str:
    """Describes the GPU of a PNode; '' if it has none that has passed its self-test."""
    offered = info.capabilities
    return (
        offered.accelerator
        and f"{offered.accelerator[:80]}, {offered.accelerator_gflops:,.0f} GFLOP/s, {size(offered.accelerator_bytes)}"
    )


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
    return (
        f"a group of {len(offered.member_bytes) + 1} machines, with {offered.threads + offered.member_threads} threads and "
        f"{size(offered.memory_bytes + sum(offered.member_bytes))} for a session with --parallel data"
    )


def upload_speed(info: NodeInfo) -> str:
    """Describes the uplink bandwidth that placement assumes for a PNode, and its source; '' for a local connection."""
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
