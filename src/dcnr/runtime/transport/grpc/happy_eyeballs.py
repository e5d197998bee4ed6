"""Connects to the first address of a host name that answers (Happy Eyeballs, RFC 8305).

asyncio's ``happy_eyeballs_delay`` does that too, but leaks the connected socket if its caller is cancelled at the wrong moment.
"""

from __future__ import annotations

import asyncio
import socket
from itertools import chain, zip_longest
from typing import Any

_NEXT_ADDRESS_S = 0.25
"""Time without an answer after which the next address is tried in parallel."""


async def connect(host: str, port: int) -> socket.socket:
    """Returns a connected, non-blocking TCP socket. Raises the ``OSError`` of the first address if none answers."""
    untried = await _addresses(host, port)
    attempts: list[asyncio.Task[socket.socket]] = []
    winner = None
    try:
        while winner is None:
            if untried:
                attempts.append(asyncio.create_task(_attempt(*untried.pop(0))))
            if not (running := [attempt for attempt in attempts if not attempt.done()]):
                return attempts[0].result()
            delay_s = _NEXT_ADDRESS_S if untried else None
            await asyncio.wait(running, timeout=delay_s, return_when=asyncio.FIRST_COMPLETED)
            winner = next(filter(_has_connected, attempts), None)
        return winner.result()
    finally:
        for attempt in attempts:
            attempt.cancel()
            if attempt is not winner and _has_connected(attempt):
                attempt.result().close()


async def _addresses(host: str, port: int) -> list[tuple[int, Any]]:
    """The families and socket addresses of a host, alternating between IPv6 and IPv4."""
    try:  # A numeric address needs no thread, all of which a slow resolver may occupy.
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    by_family: dict[int, list[tuple[int, Any]]] = {}
    for family, *_, address in found:
        by_family.setdefault(family, []).append((family, address))
    return list(filter(None, chain.from_iterable(zip_longest(*by_family.values()))))


async def _attempt(family: int, address: Any) -> socket.socket:
    connection = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        connection.setblocking(False)
        await asyncio.get_running_loop().sock_connect(connection, address)
    except BaseException:
        connection.close()
        raise
    return connection


def _has_connected(attempt: asyncio.Task[socket.socket]) -> bool:
    return attempt.done() and not attempt.cancelled() and attempt.exception() is None
