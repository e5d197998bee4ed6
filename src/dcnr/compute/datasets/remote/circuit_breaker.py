"""Per-server circuit breaker, so that an unresponsive data server does not delay reads from other servers."""

from __future__ import annotations

import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from threading import Lock
from urllib.parse import urlsplit

from dcnr.base.limits import Limits
from dcnr.compute.datasets.remote.blocks import Read
from dcnr.errors import Unavailable

FAILURES = 3
"""Consecutive timeouts of a server after which its circuit opens."""
_SERVERS_KEPT = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class _Circuit:
    failures: int
    until: float


class CircuitBreaker:
    """Thread-safe wrapper of a range reader that fails fast for a server that has recently timed out several times."""

    def __init__(self, read: Read, limits: Limits, clock: Callable[[], float] = time.monotonic) -> None:
        """``read`` is the range reader to protect; ``clock`` returns monotonic seconds."""
        self._read = read
        self._limits = limits
        self._clock = clock
        self._circuits: OrderedDict[str, _Circuit] = OrderedDict()
        self._lock = Lock()

    def read(self, uri: str, size: int, start: int, length: int) -> bytes:
        """Read a byte range of a remote file. Raises :class:`Unavailable` at once while the server's circuit is open."""
        server, started = server_of(uri), self._clock()
        circuit = self._circuits.get(server)
        if circuit is not None and circuit.failures >= FAILURES and started < circuit.until:
            raise Unavailable(
                f"{uri}: {server} has not answered in time, so it is not asked for {circuit.until - started:.0f} s"
            )
        try:
            data = self._read(uri, size, start, length)
        except Unavailable:
            now = self._clock()
            # A quick failure delays nobody, and may concern one file only.
            if now - started >= self._limits.store_request_timeout_s / 2:
                self._record_timeout(server, now)
            raise
        with self._lock:
            self._circuits.pop(server, None)
        return data

    def _record_timeout(self, server: str, now: float) -> None:
        with self._lock:
            before = self._circuits.pop(server, None)
            self._circuits[server] = _Circuit(
                failures=1 if before is None else before.failures + 1, until=now + self._limits.silent_server_s
            )
            if len(self._circuits) > _SERVERS_KEPT:
                self._circuits.popitem(last=False)


def server_of(uri: str) -> str:
    """Returns the host and port of a URI, or its bucket."""
    return urlsplit(uri).netloc
