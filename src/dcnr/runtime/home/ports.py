"""Tells whether a TCP port is free. DCNR's default ports lie in the ephemeral range, so the system may lend one to an outgoing connection."""

from __future__ import annotations

import errno
import socket

from dcnr.base.platform import machine

BORROWED_MAX_S = 120.0
"""Time for which a server waits for a borrowed port. On Linux, a connection keeps it for a minute after its end (TIME_WAIT)."""


def is_free(port: int, host: str = "127.0.0.1") -> bool:
    """Whether a program can listen at this port of an IPv4 address."""
    with socket.socket() as probe:
        machine.allow_rebinding(probe)
        try:
            probe.bind((host, port))
        except OSError as error:
            return error.errno != errno.EADDRINUSE
    return True


def is_borrowed(port: int) -> bool:
    """Whether only connections keep a program from listening at a port, so that it becomes free by itself."""
    if is_free(port, "0.0.0.0"):
        return False
    import psutil  # Every command loads this module.

    try:
        users = [user for user in psutil.net_connections("tcp") if user.laddr and user.laddr.port == port]
    except psutil.AccessDenied:  # As on macOS, where connections do not block a port.
        return False
    return bool(users) and all(user.raddr for user in users)
