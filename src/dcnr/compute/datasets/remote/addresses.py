"""Protection against server-side request forgery (SSRF): decides which hosts may be contacted for a data URI.

A URI may come from others, by a manifest or a redirect, and could point at a router, a neighbor or a cloud's metadata service, which trust
their network. The resolved address is checked, not the name, and the connection uses that address, against DNS rebinding.
"""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass
from urllib.parse import urlsplit

from dcnr.base.platform.shell import quote
from dcnr.errors import Refused

_NAT64 = ipaddress.IPv6Network("64:ff9b::/96")
"""The NAT64 prefix, whose addresses embed an IPv4 address (RFC 6052)."""
_INTERNAL = (
    ipaddress.IPv6Network("fec0::/10"),  # site-local (RFC 3879)
    ipaddress.IPv4Network("192.0.0.0/24"),  # for protocols between neighbours (RFC 6890)
    ipaddress.IPv4Network("168.63.129.16/32"),  # services of the host in Azure, a public address by its number
)
"""Internal networks that ``ipaddress`` calls public, in some versions of Python or in all."""

PORTS = {"http": 80, "https": 443}


@dataclass(frozen=True, slots=True, kw_only=True)
class Permission:
    """Allowlist of data hosts and buckets, set by the operator of this process with ``--data-from``."""

    hosts: frozenset[str] = frozenset()
    """Allowlist of data sources: a ``HOST`` or ``HOST:PORT`` may have a private address; ``s3://BUCKET`` may be read for other peers."""
    only: bool = False
    """Whether unlisted hosts are refused, even public ones. A host with a private address then needs name and address in ``hosts``."""

    def names(self, host: str, port: int) -> bool:
        """Whether the host is on the allowlist."""
        return not self.hosts.isdisjoint((host, f"{host}:{port}", f"[{host}]", f"[{host}]:{port}"))

    def allows(self, uri: str) -> bool:
        """Whether the web server of a URI is on the allowlist."""
        parts = urlsplit(uri)
        if parts.scheme not in PORTS or not parts.hostname:
            return False
        return self.names(parts.hostname, parts.port or PORTS[parts.scheme])

    def check_host(self, uri: str, host: str, port: int) -> None:
        """Raises :class:`Refused` if only listed data hosts are allowed and this one is not listed. Called before its name is resolved."""
        if self.only and not self.names(host, port):
            raise Refused(f"{uri}: this machine does not allow {host}: --data-from {quote(host)} does")

    def check_bucket(self, uri: str) -> None:
        """Raises :class:`Refused` unless a bucket that a peer has named is on the allowlist."""
        bucket = "/".join(uri.split("/")[:3])
        if bucket not in self.hosts:
            raise Refused(f"{uri}: this machine does not allow this bucket: --data-from {quote(bucket)} does")

    def check_address(self, uri: str, host: str, port: int, address: str) -> None:
        """Raises :class:`Refused` for a data host with a non-public address, unless the host (with ``only``: the address) is listed."""
        kind = special(address)
        # In strict mode the address itself must be listed: a listed name might later resolve into this machine's network.
        needed = address if self.only else host
        if kind and not self.names(needed, port):
            subject = address if host == address else f"{host} has the address {address}, which"
            raise Refused(f"{uri}: {subject} is {kind}: only --data-from {quote(needed)} allows to read from there")


def special(address: str) -> str:
    """Describes a non-public IP address, such as "a loopback address"; '' for a public one."""
    ip = ipaddress.ip_address(address)
    if isinstance(ip, ipaddress.IPv6Address):
        # These contain an IPv4 address, which the connection may reach in the end.
        inner = [ip.ipv4_mapped, ip.sixtofour, *(ip.teredo or ())]
        if ip in _NAT64:
            inner.append(ipaddress.IPv4Address(int(ip) & 0xFFFFFFFF))
        for one in inner:
            if one is not None and (kind := special(str(one))):
                return kind
        if ip.ipv4_mapped is not None or ip in _NAT64:
            return ""
    for kind, applies in (
        ("unspecified", ip.is_unspecified),
        ("a loopback address", ip.is_loopback),
        ("a link-local address", ip.is_link_local),
        ("a multicast address", ip.is_multicast),
        ("a private address", ip.is_private or any(ip in network for network in _INTERNAL)),
        ("a reserved address", ip.is_reserved or not ip.is_global),
    ):
        if applies:
            return kind
    return ""
