"""The process of an HTTP gateway: a web server in front of a client of the network."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from dcnr.base.keywords import function_of
from dcnr.base.platform import processes
from dcnr.errors import DCNRError, StoreUnavailable, Unavailable
from dcnr.gateway.local_access import LocalAccess, LocalKeys
from dcnr.gateway.web_server import address_of, listening, reachable_url, server_of, tls_context
from dcnr.protocol import messages as m
from dcnr.runtime.home.addresses import is_local, is_loopback
from dcnr.runtime.process import flat_memory
from dcnr.runtime.process.descriptors import within_descriptors
from dcnr.runtime.process.lifecycle import process_in, report_ready, supervised
from dcnr.runtime.process.state import orchestrator_store
from dcnr.runtime.store.reserve import release_if_full

if TYPE_CHECKING:
    from dcnr.client.connect import AsyncClient
    from dcnr.client.requests import Requests
    from dcnr.community.people.examples import RatedExample
    from dcnr.gateway.https.certificate import ManagedCertificate

logger = logging.getLogger(__name__)

_ANNOUNCE_WAIT_S = 1.0
"""Time for which a starting gateway waits until the network has its address, so that a link that is printed right afterwards names it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayOptions:
    """``keys``: API keys, of which every request needs one; without them, ``keys_for`` returns those that the network demands at the
    gateway's URL. ``hosts``: further host names that clients may use if ``listen`` is a loopback address. ``origins``: web origins that may
    call the API. ``precision``: of the weights, as in ``Client.answers``. ``public_url``: the address in personal links. ``tls``: serve
    HTTPS with this certificate. ``model``: the default model, which is kept loaded; '' = ``current``. ``ready`` is called
    with the gateway's URL, unless this is a child of `dcnr up`."""

    network: str
    listen: str
    home: Path
    keys: tuple[str, ...] = field(default=(), repr=False)
    keys_for: Callable[[str, LocalAccess], tuple[str, ...]] = lambda url, access: ()
    hosts: Iterable[str] = ()
    origins: Iterable[str] = ()
    precision: str = ""
    public_url: str = ""
    tls: ssl.SSLContext | None = None
    certificate: ManagedCertificate | None = None
    """A certificate that the gateway gets and renews itself, in place of ``tls``."""
    model: str = ""
    model_aliases: tuple[str, ...] = ()
    """Further names by which requests may ask for ``model``."""
    forecast_training: Callable[[Requests, str, int, float], Awaitable[dict[str, Any]]] | None = None
    """Predicts the training of a release on so many examples of a mean length; ``None`` = organizers see no expected time."""
    warn: Callable[[str], None] = logger.warning
    ready: Callable[[str], None] = lambda url: None

    @property
    def needs_own_certificate(self) -> bool:
        """Whether other machines reach the gateway, and it has no certificate. In a community, it then issues its own."""
        return not (is_local(self.listen) or self.tls or self.certificate)

    def renewing(self) -> AbstractAsyncContextManager[None]:
        """The block in which :func:`serve_gateway` must run, so that ``certificate`` exists and stays valid."""
        return self.certificate.renewing() if self.certificate else nullcontext()


@function_of(GatewayOptions)
def run_gateway(options: GatewayOptions) -> None:
    """Serves the models of ``network`` over HTTP at ``listen`` until a signal. Raises :class:`AddressInUse` and :class:`Unavailable`."""
    release_if_full(orchestrator_store())
    with process_in(options.home, quiet=True), listening(options.listen) as listener:
        flat_memory.run(_serve(options, listener))


async def _serve(options: GatewayOptions, listener: socket.socket) -> None:
    from dcnr.client.wiring import connect_async

    stopping, announcing = asyncio.Event(), asyncio.Event()
    announcing.set()
    async with options.renewing():
        await serve_gateway(options, listener, connect_async(options.network), stopping, announcing, signals=True)


async def serve_gateway(
    options: GatewayOptions,
    listener: socket.socket,
    client: AsyncClient,
    stopping: asyncio.Event,
    announcing: asyncio.Event,
    *,
    signals: bool = False,
) -> None:
    """Serves until ``stopping`` is set, and closes ``client``. Personal links name this gateway when ``announcing`` is set. ``signals``:
    the gateway is its process's only role, so it handles signals and reports to a supervising parent."""
    from dcnr.client.dashboard.watch import DashboardFeed
    from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
    from dcnr.documents.readers.reader import READER_VERSION, read_upload
    from dcnr.gateway.answers.library import Library
    from dcnr.gateway.application import application
    from dcnr.gateway.https.lan import LanHttps
    from dcnr.gateway.middleware import Access
    from dcnr.gateway.personal_models import People
    from dcnr.gateway.text_models import TextModels
    from dcnr.runtime.process.forgetting import search_folder

    address = address_of(options.listen, listener)
    public_url, certificate, model = options.public_url, options.certificate, options.model
    tls = tls_context(certificate.domain.certificate_file, None) if certificate else options.tls
    names = (*options.hosts, *filter(None, [urlsplit(public_url).hostname]))
    allowed = frozenset(name.lower() for name in names) if is_local(options.listen) else None
    access = Access(keys=options.keys, hosts=allowed, origins=frozenset(options.origins), public_url=public_url)
    lan = LanHttps(options.home, public_url, options.hosts) if options.needs_own_certificate else None

    def present_url() -> str:
        plain = public_url or reachable_url("https" if tls else "http", address)
        return lan.secured(plain, address) if lan else plain

    async with (
        client,
        lan.following(client) if lan else nullcontext(),
        ChatTemplates() as templates,
        TextModels(client, templates, options.precision, options.warn) as models,
        DashboardFeed(client, public_url and present_url()) as watch,
    ):
        url = present_url()
        library = Library(client, search_folder(options.home, as_machine=client.as_machine), options.network)
        limits = within_descriptors(client.limits)
        forecast = None if options.forecast_training is None else partial(options.forecast_training, client)
        people = People(client, _read_examples, limits, library, forecast)
        if model:
            models.aliases = dict.fromkeys(options.model_aliases, model)
            await models.keep_loaded(model)
        served = frozenset((model, *options.model_aliases) if model else ())
        local = LocalKeys(client, lambda found: options.keys_for(url, found))
        access = access if access.keys else replace(access, later_keys=local.get)
        app = application(
            models,
            access,
            limits,
            watched=watch,
            people=people,
            default_model=model,
            read_document=read_upload,
            reader_version=READER_VERSION,
            url=url,
            shared_models=lambda: served if local.access is LocalAccess.NO_COMMUNITY else frozenset(),
            own=lan,
        )
        server = server_of(app, tls=tls, own=lan)

        def end(number: int) -> None:
            watch.end()  # Dashboards would stay connected for ever.
            server.handle_exit(number, None)

        async def end_when_stopping() -> None:
            await stopping.wait()
            end(0)

        if signals:
            processes.on_stop_in(asyncio.get_running_loop(), end)
        announced = asyncio.create_task(_announce(client, url, announcing, options))

        async def follow_url() -> None:
            """Keeps links valid when the machine gets another address, or its first one after this process has started, and
            when the network turns out to be a community."""
            await announced
            while True:
                await asyncio.sleep(client.limits.reach_look_s)
                new_url = await asyncio.to_thread(present_url)
                is_offline = is_loopback(urlsplit(new_url).hostname or "")
                if new_url != app.state.gateway.url and not is_offline:
                    app.state.gateway = replace(app.state.gateway, url=new_url)
                    await _announce(client, new_url, announcing, options)

        tasks = {announced}
        await asyncio.wait(tasks, timeout=_ANNOUNCE_WAIT_S if announcing.is_set() else 0)
        tasks |= {asyncio.create_task(end_when_stopping()), asyncio.create_task(people.library.watch())}
        tasks |= {asyncio.create_task(models.keep_current_loaded()), asyncio.create_task(follow_url())}
        tasks.add(asyncio.create_task(models.report_load(people.queue.load)))
        if certificate is not None:
            from dcnr.gateway.https.metrics import DomainGauges

            app.state.gateway.metrics.registry.register(DomainGauges(lambda: [certificate.state]))
            tasks.add(asyncio.create_task(_report_domain(client, certificate, announcing)))
        if not access.keys:
            tasks.add(asyncio.create_task(local.watch()))
            if supervised():  # `dcnr up` tells the user of the key as soon as its gateway is ready.
                with suppress(Unavailable):
                    await local.get()
        if signals and supervised():  # Connections wait until the server accepts them.
            report_ready(address, address)
        else:
            options.ready(url)
        try:
            await server.serve(sockets=[listener])
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)


async def _announce(client: Requests, url: str, announcing: asyncio.Event, options: GatewayOptions) -> None:
    """Tells the network the address for personal links, as soon as an orchestrator answers."""
    await announcing.wait()
    public, is_on_server = bool(options.public_url), is_loopback(options.network.rpartition(":")[0])
    while True:
        try:
            server = (await client.status()).descriptor.peer if public and is_on_server else ""
            await client.expect(m.AnnounceGateway(url=url, public=public, server=server), m.PersonList)
        except (Unavailable, StoreUnavailable):
            await asyncio.sleep(client.limits.redial_most_s)
            continue
        except DCNRError as error:  # Only producers may.
            logger.info("personal links will not name this gateway: %s", error)
        return


async def _report_domain(client: Requests, certificate: ManagedCertificate, announcing: asyncio.Event) -> None:
    """Keeps the orchestrator informed of the certificate. Until a standby takes over, its own reports carry that state."""
    await announcing.wait()
    while True:
        certificate.changed.clear()
        with suppress(DCNRError):  # The orchestrator may be away, and only takes reports of producers.
            await client.expect(m.ReportDomain(state=certificate.state), m.DomainState)
        with suppress(TimeoutError):
            async with asyncio.timeout(m.DOMAIN_REPORT_S):
                await certificate.changed.wait()


def _read_examples(name: str, content: bytes) -> tuple[list[RatedExample], dict[str, str]]:
    from dcnr.client.example_uploads import read_upload  # It loads the readers of all kinds of tables.

    return read_upload(name, content)
