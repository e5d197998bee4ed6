"""The process of ``dcnr standby``: a gateway, in front of a standby that may become the community's store."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from dataclasses import replace
from functools import partial
from typing import NoReturn

from dcnr.base.limits import LIMITS
from dcnr.base.platform import processes
from dcnr.client.connect import AsyncClient
from dcnr.client.wiring import TOOLKIT, NumpyDataClient
from dcnr.community.membership.community import COMMUNITY, Community, remembered
from dcnr.community.trust.takeover import has_taken_over
from dcnr.errors import DCNRError, Refused, UsageError
from dcnr.gateway.process import serve_gateway
from dcnr.gateway.web_server import address_of, listening
from dcnr.orchestrator.process.options import OrchestratorOptions
from dcnr.orchestrator.process.primary import OrchestratorProcess
from dcnr.orchestrator.process.standby import MAPPED, StandbyOptions, StandbyProcess
from dcnr.orchestrator.process.wiring import default_commands_address
from dcnr.runtime.driver.ports import EventSink, Store
from dcnr.runtime.home.addresses import is_local
from dcnr.runtime.home.home import HomeFolder, community_of
from dcnr.runtime.process import flat_memory
from dcnr.runtime.process.joining import open_community
from dcnr.runtime.process.lifecycle import end_process, process_in
from dcnr.runtime.process.state import STANDBY_COMMANDS
from dcnr.runtime.store.format import raise_format
from dcnr.runtime.store.opening import open_store
from dcnr.runtime.store.standby import takeover
from dcnr.runtime.transport.grpc.credentials import Security

logger = logging.getLogger(__name__)

_RETRY_S = 2.0
"""Pause between two attempts to find this standby in the charter."""


def run_standby(options: StandbyOptions) -> NoReturn:
    """Runs a standby until it gets a signal, then exits the process. Raises :class:`~dcnr.errors.DCNRError` if it cannot start."""
    with process_in(options.home, quiet=True) as (folder, sink), listening(options.gateway.listen) as listener:
        code = flat_memory.run(_Lifetime(options, folder, sink, listener).run())
    end_process(code)


class _Lifetime:
    """Runs one standby after another, and finally the store's orchestrator. The gateway outlasts them, so chats go on."""

    def __init__(self, options: StandbyOptions, folder: HomeFolder, sink: EventSink, listener: socket.socket) -> None:
        self._options, self._folder, self._sink, self._listener = options, folder, sink, listener
        self._commands = default_commands_address(options.listen)
        self._listening, self._is_store, self._stopping = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def run(self) -> int:
        self._known()  # A wrong invite is refused before a certificate is ordered.
        async with self._options.gateway.renewing():
            return await self._run_roles()

    async def _run_roles(self) -> int:
        folder, options, key = self._folder, self._options, self._folder.key.key.hex()
        mirror = await open_store(str(options.home / "store"), os.environ)
        await raise_format(mirror)
        gateway = asyncio.create_task(self._gateway())
        gateway.add_done_callback(self._gateway_ended)
        try:
            while True:
                processes.on_stop_in(asyncio.get_running_loop(), lambda number: end_process(0))
                community, addresses = await self._named()
                if has_taken_over(community.charters, key):
                    return await self._as_store(mirror, community)
                http = address_of(options.gateway.listen, self._listener)
                standby = StandbyProcess(options, folder, self._sink, community, http)
                code = await standby.run(mirror, addresses, self._commands, self._listens)
                if not standby.restarts:
                    return code
                if folder.peer not in community.standbys and not has_taken_over(community.charters, key):
                    raise Refused(
                        f"the charter no longer names this standby. To remove its copy, delete {options.home}"
                    )
                folder.continue_above(folder.incarnation.boot)
        finally:
            self._stopping.set()
            await asyncio.wait({gateway}, timeout=LIMITS.http_leave_s if self._listening.is_set() else 0)

    def _known(self) -> tuple[Community, tuple[str, ...]]:
        """Returns the community as the home knows it, and the addresses of its orchestrators. Raises :class:`UsageError`."""
        invite, saved, home = self._options.invite, community_of(self._folder.path), self._options.home
        if saved is None and invite is not None:
            return open_community(invite.community), invite.addresses
        if saved is None:
            raise UsageError(f"home folder {home} is not yet a standby's: `dcnr standby INVITE` names the community")
        if invite is not None and invite.community != saved.community:
            raise UsageError(
                f"home folder {home} belongs to another community, {saved.community[:12]}: choose another --home"
            )
        addresses = *saved.addresses, *(invite.addresses if invite else ())
        return open_community(saved.community, saved.charters), tuple(dict.fromkeys(addresses))

    async def _named(self) -> tuple[Community, tuple[str, ...]]:
        """Waits until the charter names this standby, and returns the community and the addresses of its orchestrators."""
        folder, told = self._folder, ""
        community, addresses = self._known()
        key, security = folder.key.key.hex(), Security(signer=folder.key, peer=folder.peer, community=community)
        while folder.peer not in community.standbys and not (
            community.charters.versions and has_taken_over(community.charters, key)
        ):
            await asyncio.sleep(_RETRY_S if told else 0)
            problem = ""
            for address in addresses:
                security.forget(address)
                try:  # Every server shows the charter before a call.
                    await (await security.open_channel(address, LIMITS.control_bytes)).close()
                except DCNRError as error:
                    problem = str(error)
            if community.charters.versions:
                folder.persist(COMMUNITY, remembered(community, addresses))
                problem = (
                    "the charter does not name this standby, which would see everything that the store has. It starts when a "
                    f"governor has run:  dcnr charter propose --add-standby {key}"
                )
            if problem != told and folder.peer not in community.standbys:
                self._options.tell(problem)
                told = problem
        self._options.tell(f"the charter names this machine, whose id in `dcnr status` is {folder.peer[:12]}")
        return community, addresses

    def _listens(self, commands: str) -> None:
        self._commands = commands
        self._folder.persist(STANDBY_COMMANDS, commands.encode())
        self._listening.set()

    async def _gateway(self) -> None:
        """Runs the gateway, which calls this process on loopback, and proves the standby's key to PNodes."""
        await self._listening.wait()
        member = Security(signer=self._folder.key, peer=self._folder.peer, community=self._known()[0])
        client = AsyncClient(self._commands, replace(TOOLKIT, open_data=partial(NumpyDataClient, member=member)))
        await serve_gateway(self._options.gateway, self._listener, client, self._stopping, self._is_store)

    def _gateway_ended(self, task: asyncio.Task[None]) -> None:
        """Ends the process after a failure of its gateway, which personal links would go on naming. A service starts it again."""
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error("the gateway has failed", exc_info=error)
            self._options.tell(f"the gateway has failed: {error}")
            end_process(1)

    async def _as_store(self, mirror: Store, community: Community) -> int:
        options = self._options
        await takeover.prepare(mirror, community.charters.envelopes)

        def listens(commands: str) -> None:
            self._listens(commands)
            self._is_store.set()
            options.tell("this machine has taken over, and has the community's store")

        orchestrator = OrchestratorOptions(
            listen=options.listen,
            home=options.home,
            commands=self._commands,
            upnp=self._folder.load(MAPPED) is not None and not is_local(options.listen),
            metrics=options.metrics,
            split_for_speed=options.split_for_speed,
            ready=options.became_store,
        )
        return await OrchestratorProcess(orchestrator, self._folder, self._sink, was_standby=True).run(listens)
