"""The ends of TCP connections, in one spelling for all operating systems."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any

type Endpoint = tuple[IPv4Address | IPv6Address, int]

_IPV4_PREFIXES = bytes(10) + b"\xff\xff", bytes(12)
"""The beginnings of an IPv4 address on a dual-stack socket: as RFC 4291 maps it, and as macOS lists it."""


def endpoint(address: tuple[str, int]) -> Endpoint:
    """Parses an IP address with its port. Raises ``ValueError``."""
    ip = ip_address(address[0].partition("%")[0])
    if ip.version == 6 and ip.packed[:12] in _IPV4_PREFIXES and ip != IPv6Address("::1"):
        ip = IPv4Address(ip.packed[12:])
    return ip, address[1]


def connects(connection: Any, source: Endpoint, target: Endpoint) -> bool:
    """Whether a socket that psutil has listed is connected from ``source`` to ``target``."""
    return bool(connection.raddr) and (endpoint(connection.laddr), endpoint(connection.raddr)) == (source, target)
