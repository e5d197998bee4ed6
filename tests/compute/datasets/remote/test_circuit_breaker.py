"""Servers that do not answer are not asked for a while. Nothing is really read, and time is passed in."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.compute.datasets.remote.circuit_breaker import FAILURES, CircuitBreaker
from dcnr.errors import Unavailable

LIMITS_HERE = replace(LIMITS, store_request_timeout_s=20.0, silent_server_s=60.0)


class Servers:
    """``b.example`` answers at once, ``a.example`` fails after ``delay_s``."""

    def __init__(self) -> None:
        self.now = 0.0
        self.delay_s = 20.0
        self.asked: list[str] = []
        self.read = CircuitBreaker(self._answer, LIMITS_HERE, lambda: self.now).read

    def _answer(self, uri: str, _size: int, _start: int, length: int) -> bytes:
        self.asked.append(uri)
        if "//a.example" in uri and self.delay_s:
            self.now += self.delay_s
            raise Unavailable("no answer")
        return bytes(length)

    def fail(self, times: int, uri: str = "http://a.example/x") -> None:
        for _ in range(times):
            with pytest.raises(Unavailable, match="no answer"):
                self.read(uri, 10, 0, 1)


def test_a_silent_server_is_refused_at_once_and_asked_again_later() -> None:
    servers = Servers()
    servers.fail(FAILURES)
    with pytest.raises(Unavailable, match=r"other: a\.example has not answered in time, so it is not asked for 60 s"):
        servers.read("http://a.example/other", 10, 0, 1)
    assert len(servers.asked) == FAILURES
    assert servers.read("http://b.example/x", 10, 0, 1) == b"\0"
    servers.now += 60.0
    servers.fail(1)
    with pytest.raises(Unavailable, match="is not asked for 60 s"):
        servers.read("http://a.example/x", 10, 0, 1)
    servers.now, servers.delay_s = servers.now + 60.0, 0.0
    assert servers.read("http://a.example/x", 10, 0, 1) == b"\0"
    servers.delay_s = 20.0
    servers.fail(FAILURES)


def test_quick_failures_of_one_file_do_not_concern_the_server() -> None:
    servers = Servers()
    servers.delay_s = 0.1
    servers.fail(2 * FAILURES)
    servers.delay_s = 0.0
    assert servers.read("http://a.example/other", 10, 0, 1) == b"\0"
