"""Start-up and shutdown code that all processes share: home folder, listening, signals and restarts."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import socket
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from dcnr.base.limits import LIMITS
from dcnr.base.platform import files, machine, processes
from dcnr.base.platform.children import command
from dcnr.errors import AddressInUse
from dcnr.protocol.messages import Descriptor
from dcnr.runtime.process.child import end_with_parent

if TYPE_CHECKING:
    from dcnr.runtime.driver.driver import Driver
    from dcnr.runtime.driver.ports import ClientCalls, DataService, EventSink, InferenceService, ObjectService
    from dcnr.runtime.home.home import HomeFolder
    from dcnr.runtime.transport.grpc.credentials import Security
    from dcnr.runtime.transport.grpc.link import BandwidthLimits
    from dcnr.runtime.transport.grpc.links import LinkHub
    from dcnr.runtime.transport.grpc.relay import Relay

logger = logging.getLogger(__name__)


_HANG_FACTOR = "DCNR_HANG_FACTOR"


def end_process(code: int) -> NoReturn:
    logging.shutdown()
    sys.stdout.flush()
    os._exit(code)


class Restart:
    """Replaces this process with a new start of the program, because a thread that hangs cannot be ended in another way. Make it before the
    environment is changed. ``arguments``: of ``dcnr``; none = the command line of this process."""

    def __init__(self, arguments: Sequence[str] = ()) -> None:
        self._command = command("dcnr.cli.main", *arguments)[1:] if arguments else sys.orig_argv[1:]
        self._variables, self._started_at = dict(os.environ), time.monotonic()
        inherited = os.environ.get(_HANG_FACTOR, "")
        self.factor = int(inherited) if inherited.isdecimal() else 1
        """Factor on the hang timeouts. It doubles with each restart that soon follows another, so a slow machine does not restart forever."""

    def __call__(self) -> NoReturn:
        proven = time.monotonic() - self._started_at > LIMITS.worker_proven_s * self.factor
        self.with_variable(_HANG_FACTOR, str(2 if proven else 2 * self.factor))

    def with_variable(self, name: str, value: str) -> NoReturn:
        """Starts the program again, with another value of one environment variable."""
        variables = self._variables | {name: value}
        logging.shutdown()
        sys.stdout.flush()
        processes.replace([sys.executable, *self._command], variables)


async def listen_on(
    candidates: list[str],
    folder: HomeFolder,
    role: str,
    driver: Driver,
    calls: ClientCalls | None,
    data: DataService | None,
    objects: ObjectService | None = None,
    http_proxy: str = "",
    security: Security | None = None,
    commands: str = "",
    pace: BandwidthLimits | None = None,
    relay: Relay | None = None,
    answers: InferenceService | None = None,
) -> LinkHub:
    """Start a process's gRPC server on the first free address of ``candidates``, and return its links. Raises :class:`AddressInUse`."""
    from dcnr.runtime.home.home_cleanup import SOCKETS
    from dcnr.runtime.transport.grpc.links import LinkHub
    from dcnr.runtime.transport.grpc.server import serve

    descriptor = Descriptor(
        peer=folder.peer,
        incarnation=folder.incarnation,
        role=role,
        addresses=(),
        relay=relay is not None,
    )
    hub = LinkHub(
        descriptor=descriptor,
        table=driver.table,
        events=driver,
        limits=LIMITS,
        http_proxy=http_proxy,
        security=security,
        pace=pace,
    )
    hub.tunnels.folder = folder.path / SOCKETS
    if len(candidates) == 1:
        await _wait_while_borrowed(int(candidates[0].rpartition(":")[2]))
    for candidate in candidates:
        try:
            await serve(candidate, hub, calls, data, objects, commands, relay, answers)
        except AddressInUse as error:
            if candidate == candidates[-1]:
                found = f"ports {candidates[0].rpartition(':')[2]} to {candidate.rpartition(':')[2]} are all in use"
                reason = str(error) if len(candidates) == 1 else found
                raise AddressInUse(f"{reason}; choose another --listen") from error
        else:
            break
    hub.descriptor = replace(hub.descriptor, addresses=tuple(_reachable(a) for a in hub.descriptor.addresses))
    if security is not None:
        from dcnr.runtime.process.joining import record_of

        security.record = record_of(security, hub.descriptor)
    logger.info("%s %s listens on %s", role, folder.peer, hub.descriptor.addresses[0])
    return hub


async def _wait_while_borrowed(port: int) -> None:
    from dcnr.runtime.home import ports

    if not await asyncio.to_thread(ports.is_borrowed, port):
        return
    logger.warning("the system has given port %d to an outgoing connection: waiting until that frees it", port)
    for _ in range(round(ports.BORROWED_MAX_S / LIMITS.redial_most_s)):
        await asyncio.sleep(LIMITS.redial_most_s)
        if not await asyncio.to_thread(ports.is_borrowed, port):
            return


@contextlib.contextmanager
def process_in(home: Path, quiet: bool = False) -> Iterator[tuple[HomeFolder, EventSink]]:
    """Lock the home and log into it, and if not ``quiet`` to stderr, too. With ``DCNR_LIFELINE=1``, end with the parent process."""
    from dcnr.runtime.home import logs
    from dcnr.runtime.home.home import HomeFolder
    from dcnr.runtime.process.state import protect_user_folders

    # Set this before gRPC is loaded, which would otherwise print its own message when a port is in use.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    machine.raise_descriptor_limit()
    child = supervised()
    if child:
        end_with_parent()
    protect_user_folders(thorough=not child)
    with files.private_by_default(), contextlib.closing(HomeFolder(home)) as folder:
        # A supervised process writes stderr to an unlimited file, so log only warnings there. The home has the full log.
        yield folder, logs.configure(folder.path, console=logging.WARNING if child or quiet else logging.INFO)


def supervised() -> bool:
    return os.environ.get("DCNR_LIFELINE") == "1"


def announce_ready(hub: LinkHub) -> None:
    """Report to a supervising parent, if there is one, that this process is ready."""
    if supervised():
        address = hub.commands or next((a for a in hub.descriptor.addresses if "/" not in a), hub.listen)
        report_ready(address, hub.listen, hub.descriptor.peer, community=hub.commands != "")


def report_ready(address: str, listen: str, peer: str = "", *, community: bool = False) -> None:
    """Writes the line of JSON for which a supervising parent waits."""
    line = {"ready": True, "address": address, "listen": listen, "peer": peer, "community": community}
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()


def stop_on_signals(driver: Driver) -> None:
    """The first SIGTERM or SIGINT lets the state machine finish its work; a second one ends the process at once."""
    loop = asyncio.get_running_loop()
    processes.on_stop_in(loop, lambda number: driver.shutdown(f"the process received {number.name}"), once=True)


def seed_of(folder: HomeFolder) -> int:
    """Seed of a state machine's random generator for jitter and back-off, different for every start."""
    return int(folder.incarnation.nonce[:12], 16)


def _reachable(address: str) -> str:
    """The address to announce: an address of this machine in place of a wildcard."""
    host, _, port = address.rpartition(":")
    if host not in ("0.0.0.0", "[::]"):
        return address
    return f"{socket.gethostname()}:{port}"
