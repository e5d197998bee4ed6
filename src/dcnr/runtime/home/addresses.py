"""Addresses as users type them. All parsers raise :class:`~dcnr.errors.UsageError`."""

from __future__ import annotations

import ipaddress
import re
from contextlib import suppress

from dcnr.errors import UsageError

PORT_MOST = 65535


def parse_listen(text: str, option: str = "--listen") -> str:
    """Parses ``HOST:PORT`` or ``PORT``. Refuses ports above 65535, which would wrap around silently."""
    host, _, port = text.rpartition(":")
    if not (port.isascii() and port.isdecimal()) or int(port) > PORT_MOST:
        raise UsageError(f"{option} takes HOST:PORT with a port up to {PORT_MOST}, found {text!r}")
    if "/" in host:
        raise UsageError(f"{option} takes HOST:PORT without a scheme or path, found {text!r}")
    return f"{host or '127.0.0.1'}:{port}"


def parse_ports(text: str, option: str) -> range:
    """Parse ``FIRST-LAST`` or ``FIRST``."""
    match = re.fullmatch(r"(\d{1,5})(?:-(\d{1,5}))?", text, re.ASCII)
    first, last = (int(match[1]), int(match[2] or match[1])) if match else (0, 0)
    if not 0 < first <= last <= PORT_MOST:
        raise UsageError(f"{option} takes ports from 1 to {PORT_MOST} as FIRST-LAST or FIRST, found {text!r}")
    return range(first, last + 1)


def parse_proxy(text: str) -> str:
    """Checks that ``text`` is empty or ``http://[NAME[:PASSWORD]@]HOST:PORT``: gRPC would silently ignore a URL that it cannot parse. Hides
    name and password from the process list."""
    if text and not re.fullmatch(r"http://([^@/?#\s]+@)?[^@/?#\s]+:\d+/?", text):
        raise UsageError(
            f"--http-proxy takes http://HOST:PORT, found {text!r}. A name and password before it have %23 for # and %40 for @"
        )
    login = text.removeprefix("http://").rpartition("@")[0]
    if ":" in login:
        hide_argument(f"{login}@")
    return text


def parse_names(text: str) -> tuple[str, ...]:
    return tuple(name for part in text.split(",") if (name := part.strip()))


def parse_hosts(text: str) -> tuple[str, ...]:
    """Parse ``HOST[:PORT],s3://BUCKET,...``."""
    hosts = parse_names(text.lower())
    for host in hosts:
        if "/" in host.removeprefix("s3://") or "@" in host:
            raise UsageError(f"--data-from takes HOST, HOST:PORT or s3://BUCKET, found {host!r}")
    return hosts


def parse_address(address: str) -> tuple[str, int]:
    """Splits ``host:port`` (also ``[::1]:50050``). gRPC itself would accept port 99999 and use another one."""
    host, _, port = address.rpartition(":")
    if not host or not port.isdecimal() or int(port) > PORT_MOST:
        raise UsageError(f"invalid address {address!r}: expected host:port with a port from 0 to 65535")
    return host, int(port)


def host_of(address: str) -> str:
    return parse_address(address)[0].strip("[]")


def is_loopback(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def is_local(listen: str) -> bool:
    """Whether only this machine reaches the address."""
    return is_loopback(host_of(listen))


def hide_argument(secret: str) -> None:
    """Removes ``secret`` from this process's command line, which every user of the machine can read."""
    with suppress(ImportError):  # Only Linux has it.
        from setproctitle import getproctitle, setproctitle

        setproctitle(getproctitle().replace(secret, "..."))
