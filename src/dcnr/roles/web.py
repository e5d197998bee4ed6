"""The web server of a gateway, and of a volunteer's dashboard."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING

from dcnr.config import LIMITS, Limits
from dcnr.errors import AddressInUse, Unavailable
from dcnr.membership.reachability import join_address
from dcnr.roles.process import host_of

if TYPE_CHECKING:
    import uvicorn
    from starlette.applications import Starlette


@contextlib.contextmanager
def listening(address: str) -> Iterator[socket.socket]:
    """Opens a listening socket. Raises :class:`AddressInUse`, and :class:`Unavailable` if this machine does not have the address."""
    host, port = host_of(address), int(address.rpartition(":")[2])
    try:
        family, kind, _, _, place = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]
        # Only if the protocol is named does asyncio turn off Nagle's algorithm, which delays a response's body by 40 ms.
        listener = socket.socket(family, kind, socket.IPPROTO_TCP)
    except OSError as error:
        raise Unavailable(f"cannot listen at {address}: {error}") from error
    with listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind(place)
            listener.listen()
        except OSError as error:
            raise AddressInUse(f"cannot listen at {address}: {error.strerror}") from error
        yield listener


def address_of(listen: str, listener: socket.socket) -> str:
    """The listener's address, with the port that the system has chosen."""
    return join_address(host_of(listen), listener.getsockname()[1])


def server_of(app: Starlette, limits: Limits = LIMITS) -> uvicorn.Server:
    """The web server for an application. It leaves signals to the caller."""
    import uvicorn

    from dcnr.gateway.connections import bounded_protocol

    class Server(uvicorn.Server):
        @contextlib.contextmanager
        def capture_signals(self) -> Generator[None]:
            """Leaves signals alone. uvicorn would raise them again at the end, and the process would not shut down in order."""
            yield

    return Server(
        uvicorn.Config(
            app,
            http=bounded_protocol(limits),
            ws="none",
            lifespan="off",
            log_config=None,
            access_log=False,
            proxy_headers=False,
            server_header=False,
            timeout_graceful_shutdown=int(limits.http_leave_s),
        )
    )
