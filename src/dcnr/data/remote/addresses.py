"""Which machines may be contacted for the URI of a file.

A URI may come from others: from a dataset's manifest, or from the answer of a server that redirects. Without a check, it
could make this process read from a router, a neighbour's machine or a cloud's metadata service, which trust their network.
So the address is judged, not the name, and the connection goes to the address that was judged: a name may have another
address a moment later.
"""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass
from shlex import quote
from urllib.parse import urlsplit

from dcnr.errors import Refused

_NAT64 = ipaddress.IPv6Network("64:ff9b::/96")
"""Addresses of this network contain an IPv4 address (RFC 6052)."""
_INTERNAL = (
    ipaddress.IPv6Network("fec0::/10"),  # site-local (RFC 3879)
    ipaddress.IPv4Network("192.0.0.0/24"),  # for protocols between neighbours (RFC 6890)
    ipaddress.IPv4Network("168.63.129.16/32"),  # services of the host in Azure, a public address by its number
)
"""Addresses that ``ipaddress`` calls public, in some versions of Python or in all."""

PORTS = {"http": 80, "https": 443}


@dataclass(frozen=True, slots=True, kw_only=True)
class Permission:
    """What who runs this process allows."""

    hosts: frozenset[str] = frozenset()
    """``HOST`` or ``HOST:PORT``, as they stand in a URI: these may have a private address. ``s3://BUCKET``: the keys of this
    process may be used for others."""
    only: bool = False
    """Whether all other hosts are refused, also public ones. Then a host with a private address needs both in ``hosts``."""

    def names(self, host: str, port: int) -> bool:
        """Whether they have named this host."""
        return not self.hosts.isdisjoint((host, f"{host}:{port}", f"[{host}]", f"[{host}]:{port}"))

    def allows(self, uri: str) -> bool:
        """Whether they have named the web server of a URI."""
        parts = urlsplit(uri)
        if parts.scheme not in PORTS or not parts.hostname:
            return False
        return self.names(parts.hostname, parts.port or PORTS[parts.scheme])

    def check_host(self, uri: str, host: str, port: int) -> None:
        """Check a host before its name is resolved. Raises :class:`Refused`."""
        if self.only and not self.names(host, port):
            raise Refused(f"{uri}: this machine does not allow {host}: --data-from {quote(host)} does")

    def check_bucket(self, uri: str) -> None:
        """Check a bucket that others have named. Raises :class:`Refused`."""
        bucket = "/".join(uri.split("/")[:3])
        if bucket not in self.hosts:
            raise Refused(f"{uri}: this machine does not allow this bucket: --data-from {quote(bucket)} does")

    def check_address(self, uri: str, host: str, port: int, address: str) -> None:
        """Check an address of a host. Raises :class:`Refused` for one that is not public, unless the host was named."""
        kind = special(address)
        # Where all hosts must be named, the name alone does not allow that it leads into this machine's network one day.
        needed = address if self.only else host
        if kind and not self.names(needed, port):
            found = address if host == address else f"{host} has the address {address}, which"
            raise Refused(f"{uri}: {found} is {kind}: only --data-from {quote(needed)} allows to read from there")


def special(address: str) -> str:
    """What kind of address this is, if it is not an ordinary public one; otherwise an empty text."""
    found = ipaddress.ip_address(address)
    if isinstance(found, ipaddress.IPv6Address):
        # These contain an IPv4 address, which the connection may reach in the end.
        inner = [found.ipv4_mapped, found.sixtofour, *(found.teredo or ())]
        if found in _NAT64:
            inner.append(ipaddress.IPv4Address(int(found) & 0xFFFFFFFF))
        for one in inner:
            if one is not None and (kind := special(str(one))):
                return kind
        if found.ipv4_mapped is not None or found in _NAT64:
            return ""
    for kind, applies in (
        ("unspecified", found.is_unspecified),
        ("a loopback address", found.is_loopback),
        ("a link-local address", found.is_link_local),
        ("a multicast address", found.is_multicast),
        ("a private address", found.is_private or any(found in network for network in _INTERNAL)),
        ("a reserved address", found.is_reserved or not found.is_global),
    ):
        if applies:
            return kind
    return ""
