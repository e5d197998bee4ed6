"""The PNodes that an orchestrator knows: what they offer, what is reserved on them, and how reliable they were."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Literal

from dcnr.base.limits import Limits
from dcnr.community.membership.liveness import Colour, Pulse
from dcnr.community.membership.reachability import is_direct, networks_of, routes
from dcnr.ids import Incarnation, NetworkId, PeerId, SessionId
from dcnr.model.model import Model
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant

_PROBATION_FIRST_S = 60.0
"""Probation of a PNode that was lost twice, in which it only gets VNodes as a last resort. Every further loss doubles
it."""
_CONNECTION_CHANGE_FACTOR = 1.5
"""Least factor by which a measured speed must change before placement uses it, so that noise moves no session."""
_NEAR_ROUND_TRIP_S = 0.003
"""Round trip below which a PNode counts as being in the orchestrator's LAN. Home connections have 5 ms and more."""


@dataclass(slots=True, kw_only=True)
class Node:
    """A PNode as this orchestrator sees it."""

    descriptor: m.Descriptor
    capabilities: m.Capabilities
    pulse: Pulse
    linked: bool = False
    linked_at: Instant = Instant(0.0)
    moved_at: Instant = Instant(0.0)
    """When the PNode's addresses have last changed."""
    unanswered_at: Instant | None = None
    """When a client has last reported that the PNode's replica does not respond; ``None`` = it was reached since."""
    local: bool = False
    """Whether the PNode registered from a loopback address."""
    knocking: bool = False
    """Whether the orchestrator is probing the port of this unlinked local PNode, or soon will again. A refusal proves that it is dead."""
    gone: bool = False
    hung: str = ""
    """Why the PNode does not compute, from its newest heartbeat: a task hangs, or it is paused. Until that ends, it is not used again."""
    rival: m.HomeCopied | None = None
    """Notice that another process with the PNode's identity was refused; it is reported with the next heartbeat."""
    rival_nonce: str = ""
    """Nonce of the newest refused process with the PNode's identity, so that each one is reported once."""
    leaving: bool = False
    """Whether the PNode is being drained or is leaving, so that nothing new is placed on it."""
    drain_ordered: bool | None = None
    """A drain (``True``) or its undoing that the PNode's heartbeats have yet to confirm."""
    drain_repeat_at: Instant = Instant(0.0)
    exiting: bool = False
    """Whether the PNode's process is about to end, even if no other one can take its VNodes."""
    paused: bool = False
    """Whether the PNode's volunteer has paused it."""
    home_problem: str = ""
    """Why the PNode cannot write to its home, from its newest heartbeat."""
    disk: m.DiskSpace | None = None
    secret: bytes = field(default=b"", repr=False)
    """Key of the upload grants for the PNode (:mod:`dcnr.protocol.session.grants`)."""
    inventory_at: Instant = Instant(0.0)
    """Earliest time at which the orchestrator checks the PNode's next list of stored files for what it may delete: a rate limit."""
    inventory_idle_until: Instant = Instant(0.0)
    """Time until which an idle orchestrator only checks such a list if it names something that the PNode may not read."""
    restart: tuple[int, Instant] = (0, Instant(0.0))
    """Number of the PNode's last worker restart that the orchestrator emitted as an event, and the earliest time for the next one."""
    quarantine: str = ""
    """Why the PNode is quarantined and gets no work; '' = it is not."""
    memory_free_bytes: int = 0
    tasks_done: int = 0
    reserved: dict[SessionId, int] = field(default_factory=dict)
    updates: SessionId | None = None
    """The data-parallel session of which the PNode is an updater. It can be that for one at a time."""
    unreachable: dict[PeerId, Instant] = field(default_factory=dict)
    """PNodes that this one cannot reach, with the time since which its heartbeats say so."""
    obstacles: dict[PeerId, tuple[Instant, str]] = field(default_factory=dict)
    """PNodes that this one could not reach, with the time of the last heartbeat that said so, and the reason."""
    invite: str = ""
    """Id of the invite with which the PNode has joined the community."""
    operator: str = ""
    """Key of the operator who certifies the PNode (:mod:`dcnr.community.trust.operators`); '' = untrusted. Kept current in communities only."""
    person: str = ""
    """Id of the confirmed person who owns the PNode; '' = nobody does."""
    trusted_until_unix_s: int = 0
    """When the last of the PNode's certificates expires or has expired; 0 = it has none."""
    operator_known: bool = False
    """Whether ``invite``, ``operator`` and ``person`` were read from the store already."""
    foreign_bytes: int = 0
    """Memory in use for sessions of other orchestrators and for served models, from the PNode's newest heartbeat."""
    servings: tuple[m.ServingState, ...] = ()
    """The models that the PNode serves for inference, from its newest heartbeat."""
    packed: tuple[m.PackedWeights, ...] = ()
    """The packed int8 weights that are reserved on the PNode, from its newest heartbeat."""
    budget: tuple[m.MemoryGrant, ...] = ()
    """The division of the PNode's memory, from its newest heartbeat; empty if it has no work."""
    speeds: dict[str, float] = field(default_factory=dict)
    """Measured decode speed of a single request in tokens/s, by model and precision."""
    prefill_speeds: dict[str, float] = field(default_factory=dict)
    """Best measured prefill speed in tokens/s, by model and precision. After a slow prompt, the PNode may get none that corrects it."""
    gpu_speedups: dict[str, tuple[float, float]] = field(default_factory=dict)
    """The newest :attr:`~dcnr.model.requests.GpuState.speedup` that the PNode has reported and its expiry, by model and precision."""
    trains: bool = False
    """Whether the PNode's newest heartbeat reports work for a session of any orchestrator."""
    sessions: frozenset[SessionId] = frozenset()
    """The sessions that the PNode trains for any orchestrator, from its newest heartbeat."""
    latency_s: float = 0.0
    """Round-trip time between the PNode and this orchestrator; 0 = not measured."""
    links: dict[PeerId, m.LineSpeed] = field(default_factory=dict)
    """Speed and round trip of the PNode's connection to each linked peer, as it has measured them."""
    sent_bytes_per_s: float = 0.0
    """Rounded peak speed at which the PNode has sent to PNodes of other machines. It outlasts the links."""
    saturated: bool = False
    """Whether a connection to another machine was saturated, so that ``sent_bytes_per_s`` is more than a lower bound."""

    @property
    def usable(self) -> bool:
        return self.linked and not self.gone

    @property
    def available(self) -> bool:
        """Whether the PNode may get VNodes, states and audits."""
        return self.usable and not self.leaving and not self.quarantine

    @property
    def has_route(self) -> bool:
        """Whether the PNode has an address or a relay at which clients can connect to it."""
        return bool(routes(self.descriptor.addresses))

    def works_with(self, other: Node) -> bool:
        """Whether both PNodes have a part of the same session or served model."""
        served = {state.serving for state in self.servings}
        shares_model = any(state.serving in served for state in other.servings)
        return shares_model or not self.reserved.keys().isdisjoint(other.reserved)

    def is_idle(self, but: SessionId | None = None) -> bool:
        """Whether the PNode is available, has no inference requests, loads no model, and works for no session ``but`` this one."""
        serves = any(state.open or state.waiting or state.state == "loading" for state in self.servings)
        return self.available and not serves and {*self.sessions, *self.reserved} <= {but}


@dataclass(frozen=True, slots=True, kw_only=True)
class UploadSpeed:
    """A PNode's uplink speed. 0 = nothing says that it is slower than a local connection."""

    bytes_per_s: float = 0.0
    source: Literal["", "measured", "limited", "assumed"] = ""
    """Origin of the speed. ``limited``: the volunteer's limit. ``assumed``: the median of measured PNodes, as it has sent nothing yet."""


class Roster(dict[PeerId, Node]):
    """Every PNode by its id, also lost ones for a while. ``now`` gives the current instant."""

    def __init__(self, limits: Limits, now: Callable[[], Instant]) -> None:
        super().__init__()
        self.computed: dict[PeerId, float] = {}
        """FLOP that each PNode has computed in completed steps, for display. It outlasts restarts of the PNode."""
        self.computed_for: dict[SessionId, set[PeerId]] = {}
        """The PNodes that have computed in completed steps of each session, for the provenance of its releases."""
        self.responses_reported, self.responses_checked = Counter[PeerId](), Counter[PeerId]()
        self.responses_wrong = Counter[PeerId]()
        self.parted: dict[frozenset[PeerId], Instant] = {}
        """Pairs of PNodes of which one is wrong, but an audit could not say which, with the time until which placement keeps them apart."""
        self.cut_off: dict[frozenset[PeerId], Instant] = {}
        """Pairs of PNodes that could not reach each other, and until when others are preferred to one of the two."""
        self.contradicted: dict[str, set[PeerId]] = {}
        """The distrusted PNodes, by the session or response in which a trusted PNode has contradicted them."""
        self.promised: dict[PeerId, str] = {}
        """The PNodes whose memory is being freed, each with the id of the model version, auditor or session whose turn it is."""
        self._distrusted: dict[PeerId, Instant] = {}
        self._limits = limits
        self._now = now
        self._lost_at: dict[PeerId, list[Instant]] = {}
        self._doubted: dict[PeerId, Instant] = {}
        self._usual_bytes_per_s = 0.0
        """Median measured upload speed of the PNodes, which is assumed for those that have sent nothing yet; 0 = none was measured."""

    # --- joining --------------------------------------------------------------------------------------------

    def other_process(self, known: Node, descriptor: m.Descriptor) -> str:
        """Returns why this incarnation of a known PNode is refused as a duplicate; '' = it is accepted.

        A home folder has a lock, so two processes with one identity run in two copies of it. The first one stays, because it has VNodes.
        Only its next heartbeat proves that it is still alive, so the copy is not reported before.
        """
        here, there = known.descriptor.incarnation, descriptor.incarnation
        at_work = known.usable and known.pulse.colour(self._now(), self._limits) is Colour.GREEN
        if here == there or not at_work:
            return ""
        where = ", ".join((known.capabilities.hostname, *known.descriptor.addresses))
        return (
            f"start {here.boot} of PNode {descriptor.peer[:12]} is running on {where}, and this is start {there.boot}: one of "
            "the two home folders is a copy of the other. Give this process its own folder with --home, or end the other one"
        )

    @staticmethod
    def old_start(known: Node, descriptor: m.Descriptor) -> str:
        """Returns why a known PNode's boot counter is stale, or '': its home was restored from a backup, or copied from an ended one."""
        here, there = known.descriptor.incarnation, descriptor.incarnation
        if here == there or there.boot > here.boot:
            return ""
        return f"start {there.boot} of PNode {descriptor.peer[:12]} is old: start {here.boot} is known"

    # --- reliability ----------------------------------------------------------------------------------------

    def usable(self, peer: PeerId) -> Node | None:
        """The PNode, if it can be commanded now."""
        node = self.get(peer)
        return node if node is not None and node.usable else None

    def route_problem(self, node: Node) -> str:
        """Why clients cannot reach a PNode that is connected to this orchestrator; '' = nothing says so."""
        if not node.has_route:
            return "it has neither a relay nor an address that accepts connections"
        # A report that closely follows a new link or address is about the time before, when the orchestrator itself may have been away.
        reported_at, settled_at = node.unanswered_at, max(node.linked_at, node.moved_at) + self._limits.red_most_s
        if reported_at is not None and reported_at >= max(settled_at, self._now() - self._limits.serving_retry_s):
            return "a gateway or producer has repeatedly got no response from it"
        return ""

    def lost(self, peer: PeerId) -> None:
        """Record that a PNode in use was lost."""
        self._lost_at.setdefault(peer, []).append(self._now())

    def forget(self, peer: PeerId) -> None:
        """Drop a PNode that has long been gone. It stays in :attr:`computed_for`."""
        responses = self.responses_reported, self.responses_checked, self.responses_wrong
        for by_peer in (self, self.computed, *responses, self._lost_at, self._doubted):
            by_peer.pop(peer, None)

    def doubt(self, peer: PeerId) -> None:
        """Record that a PNode did not answer another one. If it is dead, that will be known within ``red_after_s``."""
        self._doubted[peer] = Instant(self._now() + self._limits.red_after_s)

    def in_doubt(self, peer: PeerId) -> bool:
        return self._doubted.get(peer, self._now()) > self._now()

    def on_probation(self, peer: PeerId) -> bool:
        """Whether other PNodes are preferred to this one, because it may be dead or was often lost recently."""
        limits = self._limits
        if self.in_doubt(peer):
            return True
        recent = [at for at in self._lost_at.get(peer, ()) if self._now() - at < limits.probation_most_s]
        self._lost_at[peer] = recent
        if len(recent) < 2:
            return False
        lasts_s = min(_PROBATION_FIRST_S * 2.0 ** (len(recent) - 2), limits.probation_most_s)
        return self._now() - recent[-1] < lasts_s

    def distrust(self, peer: PeerId, for_s: float) -> None:
        """Exclude a PNode from inference and audit all of its training, because a result of it contradicts a trusted PNode."""
        self._distrusted[peer] = Instant(self._now() + for_s)

    def distrusted_s(self, peer: PeerId) -> float:
        """For how much longer a PNode is distrusted."""
        return max(0.0, self._distrusted.get(peer, self._now()) - self._now())

    def trust_again(self, peer: PeerId) -> None:
        self._distrusted.pop(peer, None)

    @property
    def distrusted(self) -> Collection[PeerId]:
        """PNodes that are currently excluded from inference."""
        self._distrusted = {peer: until for peer, until in self._distrusted.items() if until > self._now()}
        return self._distrusted.keys()

    def weaker_of_parted(self, without: Collection[PeerId] = (), *, cut_off: bool) -> set[PeerId]:
        """Returns the PNodes to leave out: the slower one of every pair that is kept apart, unless one of the two is not used anyway.
        ``cut_off``: also of pairs that could not reach each other."""
        self.parted = {pair: until for pair, until in self.parted.items() if until > self._now()}
        self.cut_off = {pair: until for pair, until in self.cut_off.items() if until > self._now()}
        left_out: set[PeerId] = set()
        for pair in sorted({*self.parted, *(self.cut_off if cut_off else ())}, key=sorted):
            here = sorted(p for p in pair if p in self and self[p].usable and p not in without)
            if len(here) == 2 and not left_out & pair:
                left_out.add(min(here, key=lambda p: (self[p].capabilities.int8_gflops, p)))
        return left_out

    def is_leaving(self, peer: PeerId) -> bool:
        return peer in self and self[peer].leaving

    def is_lost(self, peer: PeerId, incarnation: Incarnation) -> bool:
        """Whether this process of a PNode has ended."""
        node = self.get(peer)
        return node is None or node.gone or node.descriptor.incarnation != incarnation

    def neighbour(self, peer: PeerId) -> m.Neighbour:
        descriptor = self[peer].descriptor
        return m.Neighbour(peer=peer, incarnation=descriptor.incarnation, addresses=descriptor.addresses)

    def beside(self, peer: PeerId) -> set[PeerId]:
        """Returns the PNodes on the same machine as ``peer``, itself included: they fail together."""
        hostname = self[peer].capabilities.hostname
        return {other for other, node in self.items() if node.capabilities.hostname == hostname}

    def share_cores(self, a: PeerId, b: PeerId) -> bool:
        """Whether two PNodes compete for a processor: they are on one machine, and not pinned to different cores."""
        one, other = self[a].capabilities, self[b].capabilities
        apart = one.pinned_cores and other.pinned_cores and set(one.pinned_cores).isdisjoint(other.pinned_cores)
        return one.hostname == other.hostname and not apart

    # --- connections ----------------------------------------------------------------------------------------

    def reachable(self, peer: PeerId) -> bool:
        """Whether the other PNodes can connect to this one without a relay: from anywhere, or because all are in its local network."""
        addresses = self[peer].descriptor.addresses
        if is_direct(addresses):
            return True
        networks = networks_of(addresses)
        return bool(networks) and all(
            networks & networks_of(node.descriptor.addresses) for node in self.values() if node.usable
        )

    def round_trip_s(self, a: PeerId, b: PeerId) -> float:
        """Returns the round trip between two PNodes as one has measured it; else that via this orchestrator, which is hardly shorter."""
        links = (self[a].links.get(b), self[b].links.get(a))
        measured = [link.round_trip_s for link in links if link is not None]
        return min(measured, default=self[a].latency_s + self[b].latency_s)

    def measured(self, peer: PeerId, links: Collection[m.LineSpeed]) -> None:
        """Record the connection speeds that a PNode reports. Only the peak counts, because a lower one may be that of a receiver, a shared
        uplink or a busy CPU. It only rises, and in large steps, so placements do not follow noise."""
        node = self[peer]
        node.links = {link.peer: link for link in links}
        # Rounding would make the largest numbers infinite.
        far = [link for link in links if 1 <= link.bytes_per_s < 1e15 and self._leaves_machine(node, link.peer)]
        before = node.sent_bytes_per_s, node.saturated
        fastest = max((link.bytes_per_s for link in far), default=0.0)
        if fastest > _CONNECTION_CHANGE_FACTOR * node.sent_bytes_per_s:
            node.sent_bytes_per_s = float(f"{fastest:.2g}")
        node.saturated |= any(link.saturated for link in far)
        if node.saturated and before != (node.sent_bytes_per_s, True):
            speeds = sorted(other.sent_bytes_per_s for other in self.values() if other.saturated)
            self._usual_bytes_per_s = speeds[len(speeds) // 2]

    def _leaves_machine(self, node: Node, to: PeerId) -> bool:
        """Whether ``to`` is a usable PNode on another machine than ``node``; for ``to=''``, whether any PNode is."""
        others = [self[to]] if to in self else () if to else self.values()
        return any(other.usable and other.capabilities.hostname != node.capabilities.hostname for other in others)

    def upload_speed(self, peer: PeerId) -> UploadSpeed:
        """Estimate a PNode's uplink speed, within its volunteer's limit. It changes rarely. Measurements on one machine do not count."""
        node, speed = self[peer], UploadSpeed()
        if self._usual_bytes_per_s and self._leaves_machine(node, PeerId("")):
            if node.saturated:
                speed = UploadSpeed(bytes_per_s=node.sent_bytes_per_s, source="measured")
            elif not node.sent_bytes_per_s and not 0 < node.latency_s < _NEAR_ROUND_TRIP_S:
                # Otherwise a session on slow uplinks would try every PNode that has not been measured.
                speed = UploadSpeed(bytes_per_s=self._usual_bytes_per_s, source="assumed")
        limit = node.capabilities.upload_limit_bytes_per_s
        if 1 <= limit < (speed.bytes_per_s or math.inf):
            return UploadSpeed(bytes_per_s=limit, source="limited")
        return speed

    def upload_s(self, peer: PeerId, size_bytes: int) -> float:
        """Estimate the time of an upload, at the PNode's :meth:`upload_speed` or else at the peak speed of its links; 0 = unknown."""
        bytes_per_s = self.upload_speed(peer).bytes_per_s or max(
            (link.bytes_per_s for link in self[peer].links.values() if link.peer), default=0.0
        )
        return size_bytes / bytes_per_s if bytes_per_s > 0 else 0.0

    def count(self, peer: PeerId, session: SessionId, flops: float) -> None:
        """Add the FLOP that a PNode has computed for a completed step of a session to its total."""
        if peer in self:
            self.computed_for.setdefault(session, set()).add(peer)
            self.computed[peer] = self.computed.get(peer, 0.0) + flops

    # --- memory ---------------------------------------------------------------------------------------------

    def reserve(self, session: SessionId, needs: Mapping[PeerId, int], *, updates: bool = False) -> None:
        """Reserve a session's memory on each PNode, in place of its earlier reservation. ``updates``: they are its data-parallel updaters."""
        self.release(session)
        for peer, size in needs.items():
            self[peer].reserved[session] = size
            if updates:
                self[peer].updates = session

    def release(self, session: SessionId) -> None:
        for node in self.values():
            node.reserved.pop(session, None)
            if node.updates == session:
                node.updates = None

    def cede(self, session: SessionId) -> None:
        """Count a session's reserved memory as used by another orchestrator, which now owns it, until heartbeats say that it is free."""
        for node in self.values():
            node.foreign_bytes += node.reserved.pop(session, 0)

    def free_bytes(self, node: Node, session: SessionId | None, model: Model | None = None) -> int:
        """Bytes that a PNode can offer to ``session``: its memory without what other sessions use. For a ``model``, they include the
        :func:`reclaimable_bytes`."""
        others = sum(size for owner, size in node.reserved.items() if owner != session)
        if model is not None:
            others -= reclaimable_bytes(node, model.id if model.int8_base else None, session)
        return max(0, node.capabilities.memory_bytes - others - node.foreign_bytes)

    def transient_bytes(self, node: Node) -> int:
        """The memory of work that no reservation covers, and that ends by itself: evaluations, audits of stages, and withdrawn sessions."""
        return max(self.free_bytes(node, None) - node.memory_free_bytes, 0) if node.budget else 0

    def promised_to_others(self, id: str) -> list[PeerId]:
        """The PNodes on which the model version, auditor or session ``id`` must not start, because it is another one's turn."""
        return [peer for peer, waiter in self.promised.items() if waiter != id]


def packed_bytes(node: Node | m.NodeInfo, network: NetworkId, ignored: Collection[str | None], digest: str = "") -> int:
    """Bytes of a model's packed weights that sessions and replicas, except the ``ignored`` ones, have reserved on a PNode. Without
    their ``digest``, they may be those of another release, which only the PNode notices."""
    files = (each for each in node.packed if each.network == network and each.user not in ignored)
    return max((file.size_bytes for file in files if not digest or file.digest == digest), default=0)


def reclaimable_bytes(node: Node | m.NodeInfo, int8_base: NetworkId | None, session: SessionId | None) -> int:
    """The reserved bytes of a PNode that training can use: spare KV caches, and the packed weights of its ``int8_base``."""
    spare_bytes = sum(state.spare_bytes for state in node.servings)
    return spare_bytes if int8_base is None else packed_bytes(node, int8_base, [session]) + spare_bytes


def unfit(message: m.Register, limits: Limits) -> m.Refusal | None:
    """Returns the refusal for a registration that is invalid in itself: speed or addresses. ``None`` = it is valid."""
    descriptor, capabilities = message.descriptor, message.capabilities
    for gflops in (capabilities.gflops, capabilities.int8_gflops):
        if not (math.isfinite(gflops) and gflops > 0):
            return m.Refusal(kind="Refused", reason=f"a PNode must have a finite speed above 0 GFLOP/s, found {gflops}")
    addresses = descriptor.addresses
    if len(addresses) > limits.addresses_most or any(len(address) > limits.address_characters for address in addresses):
        return m.Refusal(
            kind="Refused",
            reason=f"a PNode may have at most {limits.addresses_most} addresses of {limits.address_characters} "
            f"characters, found {len(addresses)}, the longest with {max(map(len, addresses))}",
        )
    return None
