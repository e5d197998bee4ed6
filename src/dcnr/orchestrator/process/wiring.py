"""The wiring that the store's orchestrator and a standby share: server, state machine, metrics, signals and driver."""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import psutil

from dcnr.base.limits import LIMITS
from dcnr.ids import PeerId
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.orchestrator.role import Role
from dcnr.protocol.machine import RelayChanged
from dcnr.protocol.messages import DiskSpace, Message, SingleCopy, StandbyState, Status
from dcnr.protocol.session.lineage import Lineage
from dcnr.runtime.data_service.service import DataService
from dcnr.runtime.driver.driver import Driver, Ports
from dcnr.runtime.driver.ports import ClientCalls, EventSink, Store
from dcnr.runtime.driver.tensors import CountedTable, NumpyBackend
from dcnr.runtime.driver.worker import ThreadWorker
from dcnr.runtime.home import clock
from dcnr.runtime.home.addresses import is_local
from dcnr.runtime.home.disk import DiskWatch
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.process.descriptors import within_descriptors
from dcnr.runtime.process.joining import presence
from dcnr.runtime.process.lifecycle import (
    announce_ready,
    listen_on,
    seed_of,
    stop_on_signals,
)
from dcnr.runtime.store.mirror.mirror import Mirror
from dcnr.runtime.store.opening import folder_of
from dcnr.runtime.transport.grpc.credentials import Security
from dcnr.runtime.transport.grpc.link import BandwidthLimits
from dcnr.runtime.transport.grpc.links import LinkHub
from dcnr.runtime.transport.grpc.relay import Relay
from dcnr.runtime.transport.grpc.transport import refuses

if TYPE_CHECKING:
    from dcnr.gateway.metrics_endpoint import MetricsEndpoint

_SECRET_BYTES = 32


class OrchestratorWiring:
    """Connects one orchestrator state machine with its I/O. Call :meth:`listen`, :meth:`make_machine`, optionally :meth:`measure`, and then
    :meth:`run_machine`."""

    hub: LinkHub
    machine: OrchestratorMachine

    def __init__(self, folder: HomeFolder, sink: EventSink) -> None:
        self._folder, self._sink = folder, sink
        self.driver = Driver(CountedTable(NumpyBackend()), LIMITS)
        self.secret = secrets.token_bytes(_SECRET_BYTES)
        """The key with which the state machine signs data tokens, and the data service checks them."""
        self._disk: DiskWatch | None = None
        self._metrics_server: contextlib.AbstractAsyncContextManager[None] = contextlib.nullcontext()

    async def listen(
        self,
        address: str,
        calls: ClientCalls,
        data: DataService,
        *,
        security: Security | None,
        commands: str,
        pace: BandwidthLimits | None = None,
    ) -> LinkHub:
        """Starts the server with its relay. ``security``: ``None`` = there is no community. ``commands``: the address for commands on this
        machine. Raises :class:`~dcnr.errors.AddressInUse`."""
        self._security = security
        self.hub = await listen_on(
            [address],
            self._folder,
            "orchestrator",
            self.driver,
            calls,
            data,
            security=security,
            commands=commands,
            pace=pace,
            relay=Relay(within_descriptors(), pace, self._relay_changed),
        )
        return self.hub

    def _relay_changed(self, peer: PeerId, is_attached: bool) -> None:
        self.driver.post(RelayChanged(peer=peer, is_attached=is_attached))

    def make_machine(self, role: Role, store: Store, lineage: Lineage | None = None) -> None:
        """Makes the state machine, with the addresses that the server has now."""
        folder, security = self._folder, self._security
        self._store = store
        if store.url.startswith("file:"):
            self._disk = DiskWatch(folder_of(store.url))
        self.machine = OrchestratorMachine(
            role=role,
            peer=folder.peer,
            incarnation=folder.incarnation,
            addresses=self.hub.descriptor.addresses,
            secret=self.secret,
            limits=LIMITS,
            seed=seed_of(folder),
            wall_clock=lambda _: clock.unix_s(),
            store=store.url,
            lineage=lineage,
            community=None if security is None else security.community,
            signer=None if security is None else folder.key,
            presence=None if security is None else presence(security, folder),
        )
        self.hub.dial_back.relays = self.machine.relays

    def measure(
        self,
        endpoint: MetricsEndpoint,
        store: Store,
        mirror: Mirror | None,
        standbys: Callable[[], Sequence[StandbyState]] | None,
        single_copy: Callable[[], SingleCopy | None] | None = None,
    ) -> None:
        """Serves Prometheus metrics while the machine runs. ``store`` must not be wrapped, or its disk is not measured."""
        from dcnr.orchestrator.process.metrics import OrchestratorMetrics

        metrics = OrchestratorMetrics(self.machine, self._sink, store, mirror, standbys, single_copy)
        self._sink = metrics.counters
        self._metrics_server = endpoint.serving(metrics.collect, community=self._security is not None)

    async def run_machine(
        self,
        background: contextlib.AbstractAsyncContextManager[None],
        *,
        workers: Sequence[ThreadWorker] = (),
        plan: Callable[[Any], Any] | None = None,
        delete_dataset: Callable[[str], Awaitable[object]] | None = None,
    ) -> int:
        """Runs the state machine inside ``background`` until shutdown, and returns the exit code. The other arguments are those of
        :class:`~dcnr.runtime.driver.driver.Ports`."""
        ports = Ports(
            links=self.hub,
            home=self._folder,
            sink=self._sink,
            check_frame=self.machine.check_frame,
            complete=self._complete_status,
            store=self._store,
            refuses=refuses,
            workers=workers,
            plan=plan,
            delete_dataset=delete_dataset,
        )
        stop_on_signals(self.driver)
        announce_ready(self.hub)
        async with self._metrics_server, background:
            return await self.driver.run(self.machine, ports)

    def disk_space(self) -> DiskSpace | None:
        """The disk of the store or mirror; ``None`` = it is a bucket, or does not answer."""
        return None if self._disk is None else self._disk.space()

    def _complete_status(self, message: Message) -> Message:
        """Adds the process's resident memory, its wall clock and its disk to a ``Status``."""
        if not isinstance(message, Status):
            return message
        resident_bytes = psutil.Process().memory_info().rss
        return replace(message, resident_bytes=resident_bytes, unix_s=clock.unix_s(), disk=self.disk_space())


def default_commands_address(listen: str) -> str:
    """The loopback address for commands: with the port of ``listen``, or with any free one if ``listen`` is on loopback itself."""
    port = "0" if is_local(listen) else listen.rpartition(":")[2]
    return f"127.0.0.1:{port}"
