"""HTTP ``CONNECT`` proxy support that behaves like gRPC's, for the connections that gRPC does not make itself."""

from __future__ import annotations

import asyncio
import base64
import ipaddress
from collections.abc import Mapping
from urllib.parse import unquote_to_bytes, urlsplit

from dcnr.community.membership.reachability import parse_relayed


def choose(address: str, target: str, http_proxy: str, environment: Mapping[str, str]) -> str:
    """Returns the proxy for ``address``; '' = none. ``target``: the resolved address, which is on this machine for a relayed one. The
    no-proxy variables of ``environment`` exempt addresses, networks (``10.0.0.0/8``) and host name suffixes; gRPC reads them too."""
    spared = environment.get("no_grpc_proxy", environment.get("no_proxy", ""))
    return "" if parse_relayed(address) or _is_spared(target, spared) else http_proxy


def _is_spared(target: str, spared: str) -> bool:
    host = target.rpartition(":")[0].strip("[]").lower()
    entries = [entry.strip().lower() for entry in spared.split(",") if entry]
    return any(host.endswith(entry) or _contains(entry, host) for entry in entries)


def _contains(network: str, host: str) -> bool:
    try:
        return "/" in network and ipaddress.ip_address(host) in ipaddress.ip_network(network, strict=False)
    except ValueError:
        return False


async def connect(proxy: str, target: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """A connection to ``target`` through the proxy with this URL. Raises ``OSError`` and ``EOFError``."""
    url = urlsplit(proxy)
    reader, writer = await asyncio.open_connection(url.hostname, url.port)
    try:
        head = f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n"
        if login := url.netloc.rpartition("@")[0]:
            head += f"Proxy-Authorization: Basic {base64.b64encode(unquote_to_bytes(login)).decode()}\r\n"
        writer.write(f"{head}\r\n".encode())
        answer = await reader.readuntil(b"\r\n\r\n")
        if not answer.partition(b" ")[2].startswith(b"2"):
            reason = answer.splitlines()[0].decode(errors="replace")
            raise ConnectionError(f"the proxy refuses a connection: {reason}")
    except BaseException:
        writer.close()
        raise
    return reader, writer
