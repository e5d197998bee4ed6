"""Output of ``dcnr up``: its network, and the news of its processes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dcnr.cli.show.output import say, warn

if TYPE_CHECKING:
    from dcnr.runtime.local.supervisor import Child, LocalNetwork


def print_network(net: LocalNetwork, threads: int, store: str | None) -> None:
    pnodes, orchestrators = len(net.pnodes), len(net.orchestrators)
    summary = f"{pnodes} PNode{'s' if pnodes > 1 else ''} of {threads} thread{'s' if threads > 1 else ''}"
    if orchestrators > 1:
        summary = f"{orchestrators} orchestrators, {summary}"
    say(f"network at {net.address}: {summary}, home {net.home}" + (f", store {store}" if store else ""))


def report_start(child: Child) -> None:
    from dcnr.pnode.process.gpu import GpuReport

    # On standard error, so that the first line of the output is the network's address.
    if child.ready:
        folder = f", folder {child.name}" if child.title != child.name else ""
        warn(f"{child.title} is ready at {child.address}{folder}")
        report_log(child)
        if (gpu := GpuReport.load(child.home)) is not None and not gpu.failure:
            warn(f"{child.title}: {gpu.name} has passed its self-test, and computes in sessions with --exact mixed")
    else:
        warn(f"starting {child.title} (process {child.pid})")


def report_log(child: Child) -> None:
    """Prints a child's new log messages: an orchestrator's on its store and mirror, a PNode's on its GPU's failures."""
    marker, subject = (" store: ", "") if child.pnode_name is None else ("GPU: ", f"{child.title}: ")
    for line in child.new_log_lines():
        if report := line.partition(marker)[2]:
            warn(subject + report)
