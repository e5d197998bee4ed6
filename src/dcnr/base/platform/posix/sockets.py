"""The owners of TCP sockets, on Linux and macOS."""

from __future__ import annotations

import os
import socket
import struct
import sys
from collections import deque
from contextlib import suppress
from functools import cache
from pathlib import Path

from dcnr.base.platform.endpoints import Endpoint, connects, endpoint

assert sys.platform != "win32"  # mypy skips the rest on Windows.

_AF_NETLINK, _NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST = 16, 4, 20, 1
_ALL = 0xFFFFFFFF
"""As a set of states, every state; as a cookie, any socket; as the length of a range of user ids, all of them."""
_REQUEST = struct.Struct("=IHH8x BB2xI 2s2s16s16s4xII")
"""``nlmsghdr`` and ``inet_diag_req_v2``, which ends with an ``inet_diag_sockid``. sock_diag(7) describes them."""
_REPLY = struct.Struct("=4xH10x xB2x 48x 12xII")
"""Layout of the kernel's reply, ``nlmsghdr`` and ``inet_diag_msg``: the message's type, and the socket's state, user id and inode."""
_TCP_LISTEN = 10
_UNMAPPED_USER = 65534
_clients: deque[int] = deque(maxlen=16)
"""The processes that had the newest connections. They are searched first."""


def is_own(source: Endpoint, target: Endpoint) -> bool:
    """Whether this account has the TCP socket that is connected from ``source`` to ``target``. Raises ``OSError``."""
    if not _has_sock_diag():
        return _is_in_own_process(source, target)
    state, user, inode = _sock_diag(source, target)
    # Without such a connection, the kernel answers with a listener on its port. A closed socket has no inode, and may have user 0.
    return state != _TCP_LISTEN and inode != 0 and user == os.geteuid()


def _sock_diag(source: Endpoint, target: Endpoint) -> tuple[int, int, int]:
    """Looks one socket up in Linux's hash table, and returns its state, user id and inode. Raises ``OSError``."""
    family = socket.AF_INET if source[0].version == 4 else socket.AF_INET6
    header = _REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST
    ends = source[1].to_bytes(2), target[1].to_bytes(2), source[0].packed, target[0].packed
    with socket.socket(_AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.setblocking(False)  # It answers during `send`.
        kernel.send(_REQUEST.pack(*header, family, socket.IPPROTO_TCP, _ALL, *ends, _ALL, _ALL))
        reply = kernel.recv(_REPLY.size)
    kind, state, user, inode = _REPLY.unpack(reply.ljust(_REPLY.size))
    if kind != _SOCK_DIAG_BY_FAMILY:
        raise FileNotFoundError(f"no socket is connected from {source} to {target}")
    return state, user, inode


@cache
def _has_sock_diag() -> bool:
    """Whether the kernel tells this account's sockets from others. Some sandboxes lack the interface, and in a user namespace, all accounts
    without a mapping have one user id."""
    if sys.platform != "linux":
        return False
    try:
        if os.geteuid() == _UNMAPPED_USER and int(Path("/proc/self/uid_map").read_bytes().split()[2]) != _ALL:
            return False
        with socket.create_server(("127.0.0.1", 0)) as listener:
            own = endpoint(listener.getsockname())
            return _sock_diag(own, own)[:2] == (_TCP_LISTEN, os.geteuid())
    except OSError:
        return False


def _is_in_own_process(source: Endpoint, target: Endpoint) -> bool:
    """Searches the open files of this account's processes, which macOS lists without root rights."""
    import psutil

    def has_socket(pid: int) -> bool:
        with suppress(psutil.Error):
            process = psutil.Process(pid)
            if process.uids().effective == os.geteuid():
                return any(connects(connection, source, target) for connection in process.net_connections("tcp"))
        return False

    if any(map(has_socket, _clients)):
        return True
    for pid in reversed(psutil.pids()):  # A command has just been started.
        if has_socket(pid):
            _clients.appendleft(pid)
            return True
    return False
