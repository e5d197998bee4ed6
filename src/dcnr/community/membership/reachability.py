"""Reachability of a peer, without I/O: directly, from its own LAN, or through a relay. Because of NAT and firewalls, a peer asks others to
dial back to the address from which they see it, and only announces what has worked."""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import takewhile

from dcnr.ids import PeerId, sha256_of

RELAYED = "relay"
"""Prefix of a relayed address, ``relay/RELAY/PEER``. ``RELAY`` is ``HOST:PORT``, or an orchestrator's id, which each PNode resolves itself."""
NEAR = "near"
"""Prefix of a LAN address, ``near/NETWORK/HOST:PORT``, which only peers in that LAN use. ``NETWORK`` is the external address of its router,
or the id of an orchestrator in it."""
_PRIVATE = tuple(
    map(ipaddress.ip_network, ("10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7"))
)
"""Private IP ranges, which several local networks may use (RFC 1918, 4193, 6598)."""


# --- addresses ---------------------------------------------------------------------------------------------


def relayed_address(relay: str, peer: PeerId) -> str:
    """Returns the address of ``peer`` behind ``relay``, which is a ``host:port`` or the id of an orchestrator."""
    return f"{RELAYED}/{relay}/{peer}"


def parse_relayed(address: str) -> tuple[str, PeerId] | None:
    """The relay and the peer behind it; ``None`` for any other address."""
    parts = address.split("/")
    if len(parts) != 3 or parts[0] != RELAYED or not all(parts):
        return None
    return parts[1], PeerId(parts[2])


def near_address(network: str, address: str) -> str:
    return f"{NEAR}/{network}/{address}"


def parse_near(address: str) -> tuple[str, str] | None:
    """The local network, and the peer's ``host:port`` in it; ``None`` for any other address."""
    parts = address.split("/")
    if len(parts) != 3 or parts[0] != NEAR or not all(parts):
        return None
    return parts[1], parts[2]


def is_private(address: str) -> bool:
    """Whether the host of ``host:port`` is an address that only means something in a local network."""
    try:
        host = ipaddress.ip_address(address.rpartition(":")[0].strip("[]"))
    except ValueError:
        return False
    return any(host in network for network in _PRIVATE if network.version == host.version)


def is_local(address: str) -> bool:
    """Whether an address is neither relayed nor on the internet: it has a private or loopback IP address, or a host name without a domain."""
    host = host_of(address)
    if "/" in address or has_domain(address):
        return False
    return not is_ip(host) or is_private(address) or ipaddress.ip_address(host).is_loopback


def host_of(address: str) -> str:
    """Returns the host of an address: an IP address or name, the id of a LAN, or '' for a relayed one."""
    near = parse_near(address)
    if near is not None:
        return near[0]
    return "" if "/" in address else address.rpartition(":")[0].strip("[]")


def leads_to(address: str, host: str) -> bool:
    """Whether an ``address`` of a peer seen at ``host`` cannot lead to a third party: it is that host or an orchestrator's relay."""
    relayed = parse_relayed(address)
    return ":" not in relayed[0] if relayed else host_of(address) == host != ""


def is_direct(addresses: Iterable[str]) -> bool:
    """Whether everybody can connect to a peer without a relay. Addresses listed after a relayed one are unconfirmed and ignored."""
    return any("/" not in address for address in takewhile(lambda a: parse_relayed(a) is None, addresses))


def networks_of(addresses: Iterable[str]) -> set[str]:
    """The local networks in which a peer has an address."""
    return {near[0] for near in map(parse_near, addresses) if near is not None}


def routes(addresses: Iterable[str]) -> list[str]:
    """Describes the ways on which an orchestrator's clients reach a peer: its addresses outside of other LANs, and its relays."""
    parts = []
    for address in addresses:
        relayed, near = parse_relayed(address), parse_near(address)
        if relayed is not None:
            relay = relayed[0]
            parts.append(f"through relay {relay if ':' in relay else relay[:12]}")
        elif near is None:
            parts.append(address)
        elif not is_ip(near[0]):  # The network of an orchestrator, and not one behind another router.
            parts.append(near[1])
    return list(dict.fromkeys(parts))


def in_words(addresses: Iterable[str]) -> str:
    """Format a peer's addresses for people."""
    return ", ".join(routes(addresses)) or "none"


def is_ip(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def has_domain(address: str) -> bool:
    """Whether an address is ``NAME:PORT`` with a domain name."""
    host = address.rpartition(":")[0]
    return "." in host and "/" not in host and not is_ip(host.strip("[]"))


def join_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


# --- what is known -----------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class DialBackResult:
    """Result of a NAT test in which this process asked another peer to connect back to it: the address seen, and which ports worked."""

    by: str
    """Address of the peer that was asked to dial back."""
    peer: PeerId
    seen: str
    """Our IP address as that peer sees it; empty if it was a loopback address, which nobody dials back."""
    near: str = ""
    """This machine's local IP address on the connection to the peer that tested it. If that peer saw another one, there is NAT."""
    ports: Mapping[int, str] = field(default_factory=dict)
    """Result of the dial-back for each port: why it cannot be reached; '' = it can."""
    relays: tuple[str, ...] = ()
    """Addresses of the relays that the asked peer knows."""

    @property
    def network(self) -> str:
        """The LAN of this process (:data:`NEAR`). A peer that sees a private address, or is on this machine, is in the same one."""
        return self.peer if not self.seen or is_private(join_address(self.seen, 0)) else self.seen

    @property
    def from_this_machine(self) -> bool:
        """Whether the asked peer runs on this machine, so that its dial-back has passed no firewall."""
        return self.seen == self.near == host_of(self.by)


@dataclass(frozen=True, slots=True, kw_only=True)
class PortMapping:
    """The result of a UPnP port mapping: the external address and port, or why there is none."""

    host: str = ""
    """The router's external IP address."""
    port: int = 0
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReachabilityFacts:
    """Everything that decides how a peer can be reached."""

    peer: PeerId
    port: int
    """Port on which the peer's server listens."""
    configured: tuple[str, ...]
    """The configured listen addresses, which are announced if nobody could be asked to dial back."""
    only_confirmed: bool
    """Whether a peer announces only addresses that a dial-back confirmed, if one was possible: in a community, others could be directed to
    third parties. Without a community its configured ones follow."""
    answers: tuple[DialBackResult, ...] = ()
    not_asked: str = ""
    """Why no other peer could be asked to test this one's reachability by connecting back to it, for the user."""
    mapping: PortMapping | None = None
    """Result of the UPnP port mapping; ``None`` = the router was not asked."""
    relays: tuple[str, ...] = ()
    """Relays through which others can connect."""
    names: Mapping[str, PeerId] = field(default_factory=dict)
    """Peer ids of the relays that are orchestrators, by address."""
    lost: Mapping[str, str] = field(default_factory=dict)
    """Relays through which this peer failed to become reachable, each with the reason, for the user."""

    @property
    def direct(self) -> tuple[str, ...]:
        """Addresses at which others have reached this peer."""
        return tuple(dict.fromkeys(address for _, address in self._reached))

    @property
    def _reached(self) -> list[tuple[DialBackResult, str]]:
        return [(a, join_address(a.seen, port)) for a in self.answers for port, reason in a.ports.items() if not reason]

    @property
    def everywhere(self) -> tuple[str, ...]:
        """The direct addresses that every peer can use. A network without a community counts as one LAN."""
        if not self.only_confirmed:
            return self.direct
        return tuple(dict.fromkeys(at for a, at in self._reached if not (is_private(at) or a.from_this_machine)))

    @property
    def refused(self) -> bool:
        """Whether other peers tried to connect back to this one to test its reachability, and all failed, as behind NAT or a firewall."""
        return not self.direct and any(answer.ports for answer in self.answers)

    @property
    def needs_relay(self) -> bool:
        """Whether there may be peers that cannot connect directly."""
        return bool(self.answers) and not self.everywhere if self.only_confirmed else self.refused

    @property
    def behind_router(self) -> tuple[DialBackResult, ...]:
        """The dial-back results that show NAT: the peer saw another address than this machine has."""
        return tuple(answer for answer in self.answers if answer.seen not in ("", answer.near))

    @property
    def networks(self) -> frozenset[str]:
        """The LANs of this peer."""
        return frozenset(answer.network for answer in self.answers)

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses to announce, the best first."""
        if not (self.direct or self.needs_relay):
            return self.configured
        near = [
            near_address(a.seen, join_address(a.near, self.port))
            for a in self.behind_router
            if a.near and not is_private(join_address(a.seen, 0))
        ]
        relays = self.relays if self.needs_relay else ()
        relayed = [relayed_address(self.names.get(relay, relay), self.peer) for relay in relays]
        if not self.only_confirmed:
            return tuple(dict.fromkeys((*near, *self.direct, *relayed, *self.configured)))
        near += [near_address(a.peer, address) for a, address in self._reached if is_private(address)]
        # An orchestrator on this machine cannot connect back, but knows that the addresses are this machine's own.
        here = [(a, address) for a in self.answers if not a.seen for address in self.configured]
        near += [near_address(a.peer, address) for a, address in here if is_private(address)]
        own = [address for _, address in (*self._reached, *here) if not is_private(address)]
        return tuple(dict.fromkeys((*near, *self.everywhere, *own, *relayed)))


def whom_to_ask(orchestrators: Iterable[Sequence[str]], most: int) -> list[str]:
    """Choose where to ask for a dial-back, given the addresses of each orchestrator, the best first: one of each, and one of the other IP
    version, because a peer may be reachable with only one of the two."""
    orchestrators = [each for each in orchestrators if "/" not in each[0]]  # A standby behind a NAT cannot dial back.
    first = [addresses[0] for addresses in orchestrators]
    versions = {address.startswith("[") for address in first}
    other = [a for addresses in orchestrators for a in addresses if a.startswith("[") not in versions][:1]
    return first[: most - len(other)] + other


# --- the result in words -----------------------------------------------------------------------------------

REACHABLE = "reachable"
UNREACHABLE = "not reachable"
UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class ReachabilityVerdict:
    """A peer's reachability in words. ``state``: :data:`REACHABLE` (perhaps with the route), :data:`UNREACHABLE` or :data:`UNKNOWN`."""

    state: str
    reason: str
    advice: str = ""
    """Advice to the volunteer on how to become directly reachable."""


def judge(facts: ReachabilityFacts) -> ReachabilityVerdict:
    """Describe how others reach this peer, and what prevents a better route."""
    if facts.everywhere:
        return ReachabilityVerdict(state=REACHABLE, reason=f"others have connected to {' and '.join(facts.everywhere)}")
    if not facts.needs_relay:
        return ReachabilityVerdict(
            state=UNKNOWN, reason=facts.not_asked or "nobody else was asked to connect to it yet"
        )
    relays = f"through relay{'s' if len(facts.relays) > 1 else ''} {' and '.join(facts.relays)}"
    lost = "; ".join(f"relay {relay}: {why}" for relay, why in facts.lost.items()) or "no relay is known"
    if facts.refused:
        reason, advice = _obstacle(facts)
        if facts.relays:
            return ReachabilityVerdict(state=f"reachable {relays}", reason=reason, advice=advice)
        return ReachabilityVerdict(state=UNREACHABLE, reason=f"{reason}; {lost}", advice=advice)
    reason = "an orchestrator is in the same local network, so nobody has tried a direct connection from elsewhere"
    if facts.relays:
        return ReachabilityVerdict(state=f"reachable in its local network, and {relays} from elsewhere", reason=reason)
    return ReachabilityVerdict(state="reachable in its local network", reason=f"{reason}; {lost}")


def _obstacle(facts: ReachabilityFacts) -> tuple[str, str]:
    """Returns why other peers cannot connect to this machine directly (firewall or NAT), and advice to its volunteer."""
    answer = next(a for a in facts.answers if a.ports)
    port, why = next(iter(answer.ports.items()))
    if answer.seen == answer.near:
        reason = f"{join_address(answer.seen, port)} is an address of this machine, but {answer.by} cannot connect to it: {why}"
        return (
            reason,
            f"allow incoming TCP connections to port {port} in the firewalls of this machine and of its router",
        )
    reason = f"this machine is behind a router, which others see as {answer.seen} and which passes no connections to port {port}: {why}"
    advice = f"direct connections are faster: forward TCP port {facts.port} to {answer.near} in the router"
    if facts.mapping is None or not facts.mapping.port:
        advice += ", or allow UPnP there"
    if facts.mapping is not None:
        reason += f". The router was asked to pass them: {facts.mapping.reason or 'it agreed, but does not do it'}"
    return reason, advice


# --- relays ------------------------------------------------------------------------------------------------


def choose_relays(
    peer: PeerId, volunteers: Iterable[str], orchestrators: Iterable[str], avoided: Collection[str], number: int
) -> tuple[str, ...]:
    """Choose a peer's relays, the best first. Volunteers' relays come first, to spare the uplinks of orchestrators. Rendezvous hashing
    gives all relays a similar share."""

    def order(relay: str) -> str:
        return sha256_of(f"{peer}/{relay}".encode())

    ranked = dict.fromkeys((*sorted(volunteers, key=order), *sorted(orchestrators, key=order)))
    return tuple(relay for relay in ranked if relay not in avoided)[:number]
