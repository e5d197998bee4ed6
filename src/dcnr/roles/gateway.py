"""The process of an HTTP gateway: a web server in front of a client of the network."""

from __future__ import annotations

import asyncio
import json
import signal
import socket
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from dcnr.roles.process import host_of, is_loopback, process_in, supervised
from dcnr.roles.web import address_of, listening, server_of

if TYPE_CHECKING:
    from dcnr.gateway.middleware import Access


def run_gateway(
    *,
    network: str,
    listen: str,
    home: Path,
    keys: tuple[str, ...] = (),
    hosts: Iterable[str] = (),
    origins: Iterable[str] = (),
    precision: str = "",
    ready: Callable[[str], None] = lambda address: None,
) -> None:
    """Serves the models of ``network`` over HTTP at ``listen`` until a signal. Raises :class:`AddressInUse` and :class:`Unavailable`.

    ``keys``: API keys, of which every request needs one; () = none does. ``hosts``: further host names that clients may use if ``listen``
    is a loopback address. ``origins``: web origins that may call the API. ``precision``: of the weights, as in ``Client.answers``. ``ready``
    is called with the address, unless this is a child of `dcnr up`.
    """
    from dcnr.gateway.middleware import Access

    with process_in(home, quiet=True), listening(listen) as listener:
        host = host_of(listen)
        address = address_of(listen, listener)

        def announce() -> None:
            if supervised():
                line = {"ready": True, "address": address, "listen": address, "peer": "", "community": False}
                sys.stdout.write(json.dumps(line) + "\n")
                sys.stdout.flush()
            else:
                ready(address)

        allowed = frozenset(name.lower() for name in hosts) if is_loopback(host) else None
        access = Access(keys=keys, hosts=allowed, origins=frozenset(origins))
        asyncio.run(_serve(network, listener, access, precision, announce))


async def _serve(
    network: str, listener: socket.socket, access: Access, precision: str, ready: Callable[[], None]
) -> None:
    from dcnr.client.dashboard.watch import DashboardFeed
    from dcnr.gateway.application import application
    from dcnr.inference.chat.templates import ChatTemplates
    from dcnr.roles.client import connect_async
    from dcnr.roles.text_models import TextModels

    async with (
        connect_async(network) as client,
        ChatTemplates() as templates,
        TextModels(client, templates, precision) as models,
        DashboardFeed(client) as watch,
    ):
        server = server_of(application(models, access, watched=watch))

        def end(number: int) -> None:
            watch.end()  # Dashboards would stay connected for ever.
            server.handle_exit(number, None)

        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, end, number)
        ready()  # Connections wait until the server accepts them.
        await server.serve(sockets=[listener])
