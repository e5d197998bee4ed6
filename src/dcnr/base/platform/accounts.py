"""Asks the operating system whether a connection from this machine belongs to the account of this process."""

from __future__ import annotations

from asyncio import StreamWriter

import psutil

from dcnr.base.platform import sockets
from dcnr.base.platform.endpoints import endpoint


def is_own_connection(client: tuple[str, int], server: tuple[str, int]) -> bool:
    """Whether this account has the socket at the ``client`` end of a TCP connection to ``server``, each an IP address and a port.

    Root and administrators are other accounts, because proxies often run as them. It is false whenever the system does not tell, as after
    the client has closed its socket. Never cache the result by ``client``: another account may get that port next.
    """
    try:
        source, target = endpoint(client), endpoint(server)
        return source[0].is_loopback and source[0].version == target[0].version and sockets.is_own(source, target)
    except (OSError, ValueError, psutil.Error):
        return False


def is_own_stream(accepted: StreamWriter) -> bool:
    """Whether this account has opened an accepted connection. Whatever forwards connections must ask, or it would lend its account."""
    client = accepted.get_extra_info("peername")
    return client is not None and is_own_connection(client, accepted.get_extra_info("sockname"))
