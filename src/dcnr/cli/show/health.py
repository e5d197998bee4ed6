"""Words disk space, and the findings of :mod:`dcnr.community.membership.health`, for operators."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from dcnr.base.platform.shell import quote
from dcnr.cli.show import standbys
from dcnr.cli.show.output import duration, print_table, printable, say, size

if TYPE_CHECKING:
    from dcnr.community.membership.health import Finding
    from dcnr.community.membership.names import Names
    from dcnr.protocol.messages import DiskSpace, NodeInfo, Status

UNKNOWN = "unknown"
"""What is shown for the disk of a machine that has not reported it."""
_NAMES_MOST = 5


def described_disk(disk: DiskSpace | None) -> str:
    return UNKNOWN if disk is None else f"{size(disk.free_bytes)} of {size(disk.size_bytes)} free"


def print_disks(nodes: Sequence[NodeInfo], names: Names) -> None:
    """Prints the versions and disks of PNodes as a second table, because the one with their ids fills a terminal's width."""
    from dcnr.community.membership.names import readable

    rows = [
        (
            names.of(info.descriptor.peer),
            readable(info.capabilities.version),
            described_disk(info.disk),
            f"{size(info.disk.used_bytes)} of {size(info.disk.limit_bytes)}" if info.disk else UNKNOWN,
        )
        for info in nodes
    ]
    if rows:
        say("")
        print_table(("name", "version", "disk", "home"), rows)


def warnings(status: Status, nodes: Sequence[NodeInfo] = (), servers: int = 1) -> list[str]:
    """Returns the warnings about a network, except those that its orchestrator words itself, or that a standby's line has."""
    from dcnr.community.membership.health import findings

    worded = (
        standbys.warning(finding, status) or _warning(finding, status) for finding in findings(status, nodes, servers)
    )
    return [printable(text) for text in worded if text]


def _warning(finding: Finding, status: Status) -> str:
    match finding.kind:
        case "barred":
            subject = "1 PNode is" if finding.count == 1 else f"{finding.count} PNodes are"
            return f"{subject} distrusted or quarantined. `dcnr nodes` says why, and until when"
        case "unreachable":
            outcome = ", so the model does not answer" if finding.urgent else ""
            return f"clients cannot reach {_subject(finding)}{outcome}: {finding.details}"
        case "no_pnode":
            return "no PNode is connected, so the model does not answer. `dcnr invite --trusted` admits a machine of your own"
        case "no_trusted":
            return f"nothing trains, and machines only answer their owners, because {finding.details}"
        case "one_server":
            return (
                "the community's other server does not run, so it now depends on this one. Start that server, or set it up with:  "
                f"dcnr init --store {quote(status.store)} --as-server NAME"
            )
        case "certificate":
            left_s = finding.unix_s - status.unix_s
            expiry = f"expires in {duration(left_s)}" if left_s > 0 else "has expired"
            return f"the certificate of {finding.names[0]} {expiry}. Its renewal has failed, and is retried: {finding.details}"
        case "home":
            return f"PNode {finding.names[0]} takes no new work, because {finding.details}"
        case "store_full":
            return (
                "the server's disk is full, so submissions, uploads, ballots and new people are refused. Enlarge it, or delete what no "
                "release needs:  dcnr store clean"
            )
        case "disk":
            advice = "" if finding.role == "pnode" else ". To delete what no release needs:  dcnr store clean"
            return f"the disk of {_subject(finding)} has only {size(finding.count)} free{advice}"
        case "older":
            return f"an older version of DCNR runs on {_subject(finding)}: see docs/guides/upgrading.md"
        case "too_old":
            effect = "cannot connect" if finding.role == "pnode" else "cannot copy the store"
            return f"{_subject(finding)} {effect}: {finding.details}"
        case _:
            return ""


def _subject(finding: Finding) -> str:
    if finding.role == "server":
        return "the server"
    role = ("PNode" if finding.role == "pnode" else finding.role) + ("s" if len(finding.names) > 1 else "")
    more = len(finding.names) - _NAMES_MOST
    return f"{role} {', '.join(finding.names[:_NAMES_MOST])}" + (f" and {more} more" if more > 0 else "")
