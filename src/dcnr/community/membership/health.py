"""Turns a network's status and PNodes into findings, which ``dcnr status`` words for operators, and their page for organizers."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from dcnr.base.limits import LIMITS, VERSION
from dcnr.community.membership.names import name_of, readable
from dcnr.community.membership.versions import numbers
from dcnr.community.trust.expiry import NO_TRUSTED_PNODE, is_charter_ending, is_trust_ending
from dcnr.protocol import messages as m

SERVER, STANDBY, PNODE = "server", "standby", "pnode"
SILENT_S = 15.0
"""Time without a report after which a standby counts as silent. It spans several reporting intervals."""
UNREACHABLE_ADVICE = (
    "Run `dcnr doctor` on that machine, which names the port to forward in its router or to open in its firewall"
)
_DAY_S = 86400
_COPY_OLD_S = 2 * _DAY_S
"""Age from which a copy is reported. A machine at home may be off for a weekend."""
_COPY_CURRENT_S = 120
"""Age up to which a copy that lacks no acknowledged write counts as up to date."""
_EXPIRY_URGENT_S = 7 * _DAY_S
_LOW_SHARE, _LOW_BYTES = 0.05, 10 << 30
"""A disk is nearly full with less free space than both. ``examples/monitoring/alerts.yml`` has the same share."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """Something that needs attention. Its ``kind`` decides which of the values it has."""

    kind: str
    urgent: bool = False
    """Whether members suffer from it, or data is at risk."""
    names: tuple[str, ...] = ()
    """The machines or the domain that it is about."""
    role: str = ""
    count: int = 0
    """A number of things, or of free bytes."""
    unix_s: float = 0.0
    """When it has begun, or when something expires."""
    details: str = ""
    switch_on: tuple[str, ...] = ()
    """The machines that are off or paused, and of which one would help."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """A process of the network that has reported."""

    role: str
    name: str
    version: str
    disk: m.DiskSpace | None
    is_trusted: bool = True
    problem: str = ""
    is_silent: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Copy:
    """A second copy of the store."""

    behind_s: float
    """Age of its newest complete state; negative = it is not known."""
    is_current: bool


def present(nodes: Sequence[m.NodeInfo]) -> list[m.NodeInfo]:
    return [info for info in nodes if info.colour != "gone" and not info.excluded]


def serving(nodes: Sequence[m.NodeInfo]) -> list[m.NodeInfo]:
    """Returns the PNodes that get inference requests, and have a replica that is ready."""
    usable = (info for info in present(nodes) if not (info.distrust or info.quarantine or info.route_problem))
    return [info for info in usable if any(state.state == "ready" and not state.is_auditor for state in info.servings)]


def absent(nodes: Sequence[m.NodeInfo], admitted: Sequence[m.MachineInfo]) -> list[m.MachineInfo]:
    """Returns the trusted machines and those of members that are off or paused, the trusted ones first."""
    working = {info.descriptor.peer for info in present(nodes) if not info.paused}
    missed = [info for info in admitted if info.machine not in working and (info.trusted or info.owner)]
    return sorted(missed, key=lambda info: not info.trusted)


def copies(status: m.Status) -> Iterator[Copy]:
    """Yields the mirror and the standbys' copies. None is up to date while :func:`copy_findings` reports what it lacks."""
    for mirror in status.mirror:
        yield Copy(behind_s=mirror.behind_s, is_current=0 <= mirror.behind_s < _COPY_CURRENT_S and not mirror.problem)
    for state in status.standbys:
        is_whole = status.single_copy is None and not state.problem
        yield Copy(behind_s=state.behind_s, is_current=0 <= state.behind_s < _COPY_CURRENT_S and is_whole)


def domains(status: m.Status) -> list[m.DomainState]:
    return [*status.domains, *(domain for standby in status.standbys for domain in standby.domains)]


def machines(status: m.Status, nodes: Sequence[m.NodeInfo]) -> Iterator[Machine]:
    if not status.is_standby:
        yield Machine(role=SERVER, name=status.descriptor.peer[:12], version=status.version, disk=status.disk)
    for state in status.standbys:
        if state.silent_s >= 0:
            version, is_silent = readable(state.version), state.silent_s > SILENT_S
            yield Machine(role=STANDBY, name=state.peer[:12], version=version, disk=state.disk, is_silent=is_silent)
    for info in present(nodes):
        yield Machine(
            role=PNODE,
            name=name_of(info),
            version=readable(info.capabilities.version),
            disk=info.disk,
            is_trusted=not info.untrusted,
            problem=info.home_problem,
        )


def older(status: m.Status, nodes: Sequence[m.NodeInfo]) -> list[Machine]:
    """Returns the machines whose version is older than this program's, or than that of a trusted one."""
    known = list(machines(status, nodes))
    newest = max(map(numbers, (VERSION, *(machine.version for machine in known if machine.is_trusted))))
    return [machine for machine in known if numbers(machine.version) < newest]


def is_alone_on_bucket(status: m.Status) -> bool:
    """Whether a community that may have several servers runs on one. Only then do the findings depend on their number."""
    return bool(status.community) and status.store.startswith("s3:") and not status.others


def findings(status: m.Status, nodes: Sequence[m.NodeInfo], servers: int = 1) -> list[Finding]:
    """Returns all that needs attention. ``servers``: how many the community should have."""
    found = [*copy_findings(status), *_serving_findings(status, nodes), *_expiry_findings(status, nodes)]
    if status.store_full:
        found.append(Finding(kind="store_full", urgent=True))
    with_room = (machine for machine in machines(status, nodes) if not (status.store_full and machine.role == SERVER))
    found += filter(None, map(_disk_finding, with_room))
    if servers > 1 and is_alone_on_bucket(status):
        found.append(Finding(kind="one_server"))
    outdated = older(status, nodes)
    for role in (SERVER, STANDBY, PNODE):
        if names := tuple(machine.name for machine in outdated if machine.role == role):
            found.append(Finding(kind="older", role=role, names=names, count=len(names)))
        if refused := [machine for machine in status.too_old if machine.role == role]:
            names = tuple(sorted(machine.name for machine in refused))
            reason = min(machine.reason for machine in refused)
            found.append(Finding(kind="too_old", role=role, names=names, count=len(names), details=reason))
    return found


def with_remedy(finding: Finding, missed: Sequence[m.MachineInfo]) -> Finding:
    """Adds the machines to a finding that would help if they were on. ``missed``: those that are :func:`absent`."""
    match finding.kind:
        case "no_pnode" | "no_trusted" | "unaudited":
            helpers = [info for info in missed if info.trusted]
        case "serving_limited":
            helpers = list(missed)
        case "no_copy" | "uncopied":
            helpers = [info for info in missed if info.copy]
        case "copy_old":
            helpers = [info for info in missed if info.copy[:12] in finding.names]
        case _:
            helpers = []
    return replace(finding, switch_on=tuple(info.name for info in helpers))


def copy_findings(status: m.Status) -> Iterator[Finding]:
    """Yields the findings about the standbys, and about what they lack."""
    single = status.single_copy
    if single is not None and not (single.everything and status.mirror):
        admitted = (state for state in status.standbys if not state.excluded)
        reporting = tuple(state.peer[:12] for state in admitted if 0 <= state.silent_s <= SILENT_S)
        kind = "no_copy" if single.everything else "uncopied"
        yield Finding(
            kind=kind, urgent=not reporting, names=reporting, count=single.changes, unix_s=single.since_unix_s
        )
    elif status.community and not status.standbys:
        yield Finding(kind="no_standby")
    for state in status.standbys:
        # One that has not reported since the orchestrator's start lacks all that was written since.
        age_s = status.uptime_s if state.silent_s < 0 else max(state.behind_s, state.silent_s)
        if age_s > _COPY_OLD_S and not (single is not None and single.everything):
            yield Finding(kind="copy_old", names=(state.peer[:12],), unix_s=status.unix_s - age_s)
    problems = [*(mirror.problem for mirror in status.mirror), *(state.problem for state in status.standbys)]
    if any(problems):
        yield Finding(kind="copy_failing", details="; ".join(filter(None, problems)))
    if status.set_aside:
        yield Finding(kind="set_aside", count=status.set_aside)
    yield from reachability_findings(status)


def reachability_findings(status: m.Status) -> Iterator[Finding]:
    """Yields a finding if a community has standbys, but none that machines reach, or none that people reach. Copies serve nobody."""
    standbys = [state for state in status.standbys if not state.copy_only]
    if standbys and not any(state.direct for state in standbys):
        yield Finding(kind="standby_unreachable")
    elif standbys and not any(state.url for state in standbys):
        yield Finding(kind="standby_without_gateway")


def _serving_findings(status: m.Status, nodes: Sequence[m.NodeInfo]) -> Iterator[Finding]:
    barred = tuple(name_of(info) for info in nodes if (info.distrust or info.quarantine) and not info.excluded)
    if barred:
        yield Finding(kind="barred", names=barred, count=len(barred))
    if unreachable := [info for info in present(nodes) if info.route_problem]:
        names, reasons = tuple(map(name_of, unreachable)), dict.fromkeys(info.route_problem for info in unreachable)
        details = f"{'; '.join(reasons)}. {UNREACHABLE_ADVICE}"
        urgent = not serving(nodes)
        yield Finding(kind="unreachable", urgent=urgent, names=names, count=len(names), role=PNODE, details=details)
    if status.community and not status.nodes:
        yield Finding(kind="no_pnode", urgent=True)
    elif (connected := present(nodes)) and all(info.untrusted for info in connected):
        yield Finding(kind="no_trusted", urgent=True, details=NO_TRUSTED_PNODE)
    elif status.replica_warnings:
        yield Finding(kind="serving_limited", urgent=not serving(nodes), details=" ".join(status.replica_warnings))
    if status.unaudited:
        yield Finding(kind="unaudited", details=" ".join(model.warning for model in status.unaudited))


def _expiry_findings(status: m.Status, nodes: Sequence[m.NodeInfo]) -> Iterator[Finding]:
    def expiry(kind: str, unix_s: float, names: tuple[str, ...] = (), details: str = "") -> Finding:
        urgent = unix_s - status.unix_s < _EXPIRY_URGENT_S
        return Finding(kind=kind, urgent=urgent, names=names, count=len(names), unix_s=unix_s, details=details)

    for domain in domains(status):
        if domain.problem:
            yield expiry("certificate", domain.expires_unix_s, (domain.name,), domain.problem)
    ending = [info for info in nodes if not info.excluded and is_trust_ending(info.trusted_until_unix_s, status.unix_s)]
    if ending:
        yield expiry("trust", min(info.trusted_until_unix_s for info in ending), tuple(map(name_of, ending)))
    if status.charter_expires_unix_s and is_charter_ending(status.charter_expires_unix_s, status.unix_s):
        yield expiry("charter", status.charter_expires_unix_s)


def _disk_finding(machine: Machine) -> Finding | None:
    """A PNode's home near its limit is no finding, because caches fill it. The PNode reports a ``problem`` when it has to refuse work."""
    names, role, disk = (machine.name,), machine.role, machine.disk
    if machine.problem:
        return Finding(kind="home", names=names, details=machine.problem)
    if disk is None or disk.free_bytes >= max(
        min(_LOW_SHARE * disk.size_bytes, _LOW_BYTES), LIMITS.home_free_least_bytes
    ):
        return None
    return Finding(kind="disk", urgent=role != PNODE, names=names, role=role, count=disk.free_bytes)
