"""The PNodes that a plan may use: those of a network, or hypothetical ones from a file."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path

import yaml

from dcnr.base.decoding import decoded
from dcnr.base.sizes import duration, parse_size
from dcnr.community.membership.reachability import is_local, networks_of
from dcnr.community.membership.roster import reclaimable_bytes
from dcnr.community.trust.readers import Privacy, Reader, may_read
from dcnr.errors import InvalidData, UsageError
from dcnr.ids import NetworkId, PeerId
from dcnr.orchestrator.placement.problem import LINK_BYTES_PER_S, Candidate, candidate
from dcnr.protocol.messages import NodeInfo, ServingGpu

PNODES_KEYS = ("name", "memory", "gflops", "threads", "numeric_class", "link", "gpu_gflops", "gpu_memory")
USABLE = ("green", "yellow")
HOME_UPLINK_BYTES_PER_S = 10e6 / 8
"""Upload speed that a plan assumes for a PNode outside a LAN until it is measured."""


def read_pnodes(file: Path) -> tuple[Candidate, ...]:
    """Read the hypothetical PNodes of ``dcnr plan --pnodes``: YAML entries with :data:`PNODES_KEYS`. Raises :class:`UsageError`."""
    try:
        entries = yaml.safe_load(decoded(file.read_bytes())[0])
    except (OSError, InvalidData, ValueError, RecursionError, yaml.YAMLError) as error:
        raise UsageError(f"{file}: {' '.join(str(error).split())}") from error
    if not isinstance(entries, list) or not entries:
        raise UsageError(f"{file}: expected a list of {{name, memory, gflops}}")
    candidates: dict[str, Candidate] = {}
    for number, entry in enumerate(entries, start=1):
        where = f"{file}: PNode {number}"
        if not isinstance(entry, dict):
            raise UsageError(f"{where}: found {entry!r}, expected {{name, memory, gflops}}")
        for key in entry:
            if key not in PNODES_KEYS:
                raise UsageError(f"{where}: unknown key {key!r}, expected one of {', '.join(PNODES_KEYS)}")
        name, gflops = str(entry.get("name", f"pnode-{number}")), entry.get("gflops")
        if "memory" not in entry or not isinstance(gflops, int | float) or not 0 < gflops < float("inf"):
            raise UsageError(f"{where}: found {entry}, expected a memory (2GiB) and gflops above 0")
        threads = entry.get("threads", 1)
        if type(threads) is not int or threads < 1:
            raise UsageError(f"{where}: found threads {threads!r}, expected an integer above 0")
        link = parse_size(str(entry["link"])) if "link" in entry else LINK_BYTES_PER_S
        if link < 1:
            raise UsageError(f"{where}: found link {entry['link']!r}, expected bytes per second (100M) above 0")
        gpu_gflops = entry.get("gpu_gflops", 0)
        if not isinstance(gpu_gflops, int | float) or not 0 <= gpu_gflops < float("inf"):
            raise UsageError(f"{where}: found gpu_gflops {gpu_gflops!r}, expected a number above 0")
        if bool(gpu_gflops) != ("gpu_memory" in entry):
            raise UsageError(f"{where}: a GPU needs both gpu_gflops and gpu_memory (8GiB)")
        if name in candidates:
            raise UsageError(f"{where}: the name {name!r} is used twice")
        gpu_bytes = parse_size(str(entry.get("gpu_memory", 0)))
        candidates[name] = Candidate(
            peer=PeerId(name),
            # The number of threads changes the order of sums, and thereby the bits.
            numeric_class=str(entry.get("numeric_class", f"{threads} thr")),
            # A data-parallel contributor computes each microbatch with one thread.
            contributing_class=str(entry.get("numeric_class", "1 thr")),
            gflops=float(gflops),
            threads=threads,
            memory_bytes=parse_size(str(entry["memory"])),
            link_bytes_per_s=link,
            gpu_gflops=float(gpu_gflops),
            gpu_bytes=gpu_bytes,
            serving_gpu=ServingGpu(memory_bytes=gpu_bytes, gflops=gpu_gflops) if gpu_gflops else None,
        )
    return tuple(candidates.values())


def as_candidate(info: NodeInfo) -> Candidate:
    found = candidate(
        info.descriptor.peer,
        info.capabilities,
        info.memory_free_bytes,
        trusted=not info.untrusted,
        upload_bytes_per_s=info.upload_bytes_per_s,
    )
    return replace(found, operator=info.operator)


def unfit_reason(info: NodeInfo) -> str:
    """Returns the reason why no session can place anything new on a PNode, or '' if it is usable."""
    if info.quarantine:
        return f"it is quarantined for {duration(info.quarantine_s)}: {info.quarantine}"
    if info.excluded:
        return "it is excluded from the community"
    if info.colour not in USABLE:
        return f"it is {info.colour}: nothing is placed on it"
    return "it is paused, drained or about to end: nothing is placed on it" if info.leaving else ""


def usable(nodes: Iterable[NodeInfo], int8_base: NetworkId | None = None) -> list[Candidate]:
    """The PNodes on which a session can be placed, with its room on them. ``int8_base``: the model on whose int8 weights it trains."""

    def room(info: NodeInfo) -> int:
        reclaimable = reclaimable_bytes(info, int8_base, None)
        return info.memory_free_bytes + max(reclaimable, info.kept_bytes)  # Both may be the same replica's.

    fit = [replace(info, memory_free_bytes=room(info)) for info in nodes if not unfit_reason(info)]
    near = _in_main_lan(fit)
    return [as_candidate(info if info.descriptor.peer in near else _on_home_link(info)) for info in fit]


def readers(nodes: Iterable[NodeInfo], privacy: Privacy) -> list[NodeInfo]:
    """Returns the PNodes that may read data of this privacy."""
    return [info for info in nodes if may_read(Reader(trusted=not info.untrusted, person=info.person), privacy)]


def idle_candidates(nodes: Iterable[NodeInfo]) -> list[Candidate]:
    """The usable PNodes with all their memory, whatever has reserved it."""
    return usable(
        replace(node, memory_free_bytes=node.capabilities.memory_bytes, kept_bytes=0, servings=(), packed=())
        for node in nodes
    )


def _on_home_link(info: NodeInfo) -> NodeInfo:
    """Gives a PNode whose uplink is not measured that of a home connection, or the best rate at which it has sent."""
    if info.upload_source in ("measured", "assumed"):
        return info
    assumed = max(HOME_UPLINK_BYTES_PER_S, info.sent_bytes_per_s)
    return replace(info, upload_bytes_per_s=min(assumed, info.upload_bytes_per_s or assumed))


def _in_main_lan(nodes: Sequence[NodeInfo]) -> set[PeerId]:
    """The PNodes of the LAN or machine that has more than half of all; none if there is no such one."""
    members: defaultdict[tuple[str, str], set[PeerId]] = defaultdict(set)
    for info in nodes:
        peer, addresses = info.descriptor.peer, info.descriptor.addresses
        members["machine", info.capabilities.hostname].add(peer)
        for network in networks_of(addresses):
            members["lan", network].add(peer)
        if addresses and all(map(is_local, addresses)):  # As in a network without a community.
            members["lan", ""].add(peer)
    largest = max(members.values(), key=len, default=set())
    return largest if 2 * len(largest) > len(nodes) else set()
