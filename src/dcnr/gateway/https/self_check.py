"""Checks from this machine that a domain name leads to it, because an authority allows only a few failed validations.

Connections to the machine's own address do not pass the firewall of its provider or its network interface, so the check is blind to those.
"""

from __future__ import annotations

import http.client
import socket
from contextlib import closing
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

from dcnr.errors import AddressInUse, Unavailable
from dcnr.gateway.https.domain import HTTP_PORT, HTTPS_PORT

PROBE_PATH = "/.well-known/acme-challenge/dcnr-self-check"
PROBE_PREFIX = "dcnr-gateway "
"""Beginning of a gateway's response at :data:`PROBE_PATH`. The rest differs between processes."""
OPEN_PORTS = (
    "allow TCP ports 80 and 443 in the provider's firewall and in this machine's, as with `sudo ufw allow 80,443/tcp`"
)
_PROBE_BYTES = 100
_TIMEOUT_S = 3.0
_LOCALHOST = "127.0.0.1"
_PRIVATE = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")))
Address = IPv4Address | IPv6Address


def gateway_probe(name: str) -> str:
    """Returns the probe response of the gateway at this machine's port 80; '' = none listens there."""
    response = _fetch_probe(_LOCALHOST, name) or ""
    return response if response.startswith(PROBE_PREFIX) else ""


def self_check(name: str, *, renewal: bool = False) -> list[str]:
    """Raises :class:`Unavailable` for a wrong DNS record or a closed or occupied port, and returns warnings for what may be one.

    It sees more while the gateway listens. A ``renewal`` does not depend on port 443.
    """
    addresses, own, probe = _resolve(name), _own_addresses(), gateway_probe(name)
    for port in (HTTP_PORT, HTTPS_PORT):
        if not probe and _connects(_LOCALHOST, port):
            raise AddressInUse(
                f"another program uses port {port}, which --domain needs: stop it, or make it the gateway's reverse proxy"
            )
    warnings = []
    for address in addresses:
        response = _fetch_probe(str(address), name)
        if probe and response == probe:
            if not renewal and not _connects(str(address), HTTPS_PORT):
                raise Unavailable(f"port 443 of {name} ({address}) is closed: {OPEN_PORTS}")
        elif address not in own and not address.is_loopback:
            warnings.append(_explain_foreign(name, address, own, answered=response is not None))
        elif probe:
            raise Unavailable(f"port 80 of {name} ({address}) is closed: {OPEN_PORTS}")
        if not _is_public(address):
            warnings.append(
                f"here, {name} resolves to {address}. A public authority needs a DNS record with a public address"
            )
    return warnings


def _explain_foreign(name: str, address: Address, own: list[Address], *, answered: bool) -> str:
    """For an address that is not known to lead here, returns a warning if a NAT could explain that, or raises :class:`Unavailable`."""
    is_ipv4 = isinstance(address, IPv4Address)
    record = f"the {'A' if is_ipv4 else 'AAAA'} record of {name} is {address}"
    if public := [one for one in own if one.version == address.version and _is_public(one)]:
        raise Unavailable(
            f"{record}, but this machine has {public[0]}: change the record at your DNS provider. "
            f"If it is a floating address of this machine, add the line `{_LOCALHOST} {name}` to /etc/hosts"
        )
    if not is_ipv4:
        raise Unavailable(
            f"{record}, but this machine has no public IPv6 address: delete the record at your DNS provider"
        )
    if answered:
        raise Unavailable(
            f"{record}, where another web server answers: change the record to this machine's public address"
        )
    return (
        f"{record}, which this machine cannot confirm from behind its NAT. That must be its public address, with ports 80 "
        "and 443 open"
    )


def _resolve(name: str) -> list[Address]:
    try:
        entries = socket.getaddrinfo(name, HTTP_PORT, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        raise Unavailable(
            f"no DNS record was found for {name} ({error.strerror}): add an A record with this machine's public address at your "
            "DNS provider. A new record can take some minutes"
        ) from error
    addresses = dict.fromkeys(ip_address(place[0]) for *_, place in entries)
    # For the machine's own host name, systemd's resolver also returns the link-local addresses of its interfaces.
    return [address for address in addresses if not address.is_link_local]


def _own_addresses() -> list[Address]:
    import psutil

    entries = (entry for interface in psutil.net_if_addrs().values() for entry in interface)
    return [ip_address(entry.address) for entry in entries if entry.family in (socket.AF_INET, socket.AF_INET6)]


def _is_public(address: Address) -> bool:
    return not (address.is_loopback or address.is_link_local or any(address in network for network in _PRIVATE))


def _connects(host: str, port: int) -> bool:
    try:
        socket.create_connection((host, port), _TIMEOUT_S).close()
    except OSError:
        return False
    return True


def _fetch_probe(host: str, name: str) -> str | None:
    """Returns the beginning of what port 80 of ``host`` serves at :data:`PROBE_PATH`; ``None`` = no web server answers."""
    try:
        with closing(http.client.HTTPConnection(host, HTTP_PORT, timeout=_TIMEOUT_S)) as connection:
            connection.request("GET", PROBE_PATH, headers={"Host": name})
            with connection.getresponse() as response:
                return response.read(_PROBE_BYTES).decode(errors="replace")
    except (OSError, http.client.HTTPException):
        return None
