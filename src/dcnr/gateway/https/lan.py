"""HTTPS for a community's server that other machines reach, and that has no other certificate. It shares its port with plain HTTP.

A browser remembers the certificate that it has accepted for a host. So each name and address has its own, which is issued at its first use and
kept: a restart, a further adapter or the return to an earlier address causes no new warning.
"""

from __future__ import annotations

import asyncio
import logging
import re
import socket
import ssl
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from dcnr.base.limits import LIMITS
from dcnr.base.platform import files
from dcnr.base.platform.durable import read_file, replacing
from dcnr.community.membership.reachability import is_ip
from dcnr.errors import DCNRError, NotAdmitted, Refused, Unavailable
from dcnr.gateway.https import own_authority
from dcnr.gateway.web_server import with_https
from dcnr.runtime.home.addresses import is_loopback

if TYPE_CHECKING:
    from dcnr.client.requests import Requests

logger = logging.getLogger(__name__)

_RETRY_S = 0.5
"""Pause after the network has failed to say whether it is a community. It is short, because requests wait meanwhile."""
_RECHECK_S = 2.0
"""Pause between two questions to a network that is no community."""
_HOST_NAME = re.compile(r"[a-z0-9-]+(\.[a-z0-9-]+)*")


class LanHttps:
    """The certificates in the home folder ``home``, and whether they apply. ``names``: those by which clients know the server, beside this
    machine's own. ``community``: whether its network is one; ``None`` = :meth:`following` finds that out."""

    def __init__(
        self, home: Path, public_url: str = "", names: Iterable[str] = (), *, community: bool | None = None
    ) -> None:
        self._folder, self._public_host = home / "https", urlsplit(public_url).hostname or ""
        machine = socket.gethostname()
        given = (*names, self._public_host, "localhost", machine, f"{machine.partition('.')[0]}.local")
        self._names = {name for name in map(str.lower, given) if _HOST_NAME.fullmatch(name) and not is_ip(name)}
        self._contexts: dict[str, tuple[bytes, bytes, ssl.SSLContext]] = {}
        """The authority, the issued certificate and its context for each host."""
        # A gateway that starts while its orchestrator is off must serve the page that fails over.
        self.applies = self._folder.is_dir() if community is None else community
        """Whether the network is a community, as far as that is known."""
        self.known = asyncio.Event()
        if self.applies or community is not None:
            self.known.set()

    @asynccontextmanager
    async def following(self, client: Requests) -> AsyncIterator[None]:
        """Keeps :attr:`applies` current during the block, which first waits a few seconds for it."""
        following = asyncio.create_task(self._follow(client))
        try:
            with suppress(Unavailable):
                await self.is_required()
            yield
        finally:
            following.cancel()
            await asyncio.wait({following})

    async def _follow(self, client: Requests) -> None:
        """Asks until the network is a community, which may be founded at its address while the server runs."""
        while True:
            try:
                self.applies = bool((await client.status()).community)
            except (NotAdmitted, Refused):
                self.applies = True
            except DCNRError:
                await asyncio.sleep(_RETRY_S)
                continue
            self.known.set()
            if self.applies:
                with suppress(OSError):  # The first handshake reports it.
                    files.make_private_folder(self._folder)
                return
            await asyncio.sleep(_RECHECK_S)

    async def is_required(self) -> bool:
        """Whether other machines must use HTTPS. Raises :class:`Unavailable` if that is not known soon."""
        try:
            await asyncio.wait_for(self.known.wait(), LIMITS.http_silence_s)
        except TimeoutError as error:
            raise Unavailable("the gateway serves other machines as soon as an orchestrator has answered") from error
        return self.applies

    def secured(self, url: str, address: str) -> str:
        """:func:`~dcnr.gateway.web_server.with_https`, if HTTPS applies."""
        return with_https(url, address) if self.applies else url

    def context_at(self, address: str) -> ssl.SSLContext | None:
        """Returns the TLS context for a connection to this local IP address; ``None`` = there is no HTTPS."""
        return self._context_or_none(self._host("", address)) if self.applies else None

    def root(self, name: str, address: str) -> str:
        """Returns the PEM certificate that a client has to trust, which has asked for the host ``name`` at a local ``address``."""
        return own_authority.root_of(self._current(self._host(name, address))[0]).decode()

    def _host(self, name: str, address: str) -> str:
        """Chooses the certificate's host. Clients cannot invent one, because each takes room on the disk."""
        if name in self._names:
            return name
        local = ip_address(address.partition("%")[0])
        address = str(getattr(local, "ipv4_mapped", None) or local)
        if is_loopback(address):
            return "::1" if address == "::1" else "127.0.0.1"
        # A client names no address in its handshake, and a router or a container may have translated it.
        return self._public_host if is_ip(self._public_host) else address

    def _on_handshake(self, connection: ssl.SSLSocket | ssl.SSLObject, name: str | None, first: ssl.SSLContext) -> None:
        if name and name.lower() in self._names:
            connection.context = self._context_or_none(name.lower()) or first

    def _context_or_none(self, host: str) -> ssl.SSLContext | None:
        try:
            return self._current(host)[2]
        except OSError as error:
            logger.warning("cannot store a certificate for %s in %s: %s", host, self._folder, error)
            return None

    def _current(self, host: str) -> tuple[bytes, bytes, ssl.SSLContext]:
        """Returns a host's entry of ``_contexts``, after it has replaced what is missing, damaged or expiring. Raises ``OSError``."""
        now, entry = datetime.now(UTC), self._contexts.get(host)
        if entry is None or not own_authority.is_usable(entry[1], entry[0], now):
            entry = self._contexts[host] = self._load(host, now)
        return entry

    def _load(self, host: str, now: datetime) -> tuple[bytes, bytes, ssl.SSLContext]:
        scope = own_authority.scope_of(host)
        authority_file, file = self._file("authority", str(scope)), self._file("server", host)
        try:
            authority = read_file(authority_file)
            issued = own_authority.issue(authority, host, now)
        except (FileNotFoundError, ValueError):
            authority = self._write(authority_file, own_authority.new_authority(scope))
            issued = own_authority.issue(authority, host, now)
        with suppress(FileNotFoundError, ValueError, ssl.SSLError):
            if own_authority.is_usable(stored := read_file(file), authority, now):
                return authority, stored, self._context_of(file)
        logger.info("%s gets a new certificate", host)
        return authority, self._write(file, issued), self._context_of(file)

    def _context_of(self, file: Path) -> ssl.SSLContext:
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(file)
        context.sni_callback = self._on_handshake
        return context

    def _file(self, kind: str, host: str) -> Path:
        return self._folder / f"{kind}-{re.sub('[:/]', '_', host)}.pem"

    def _write(self, path: Path, content: bytes) -> bytes:
        files.make_private_folder(self._folder)
        with replacing(path, durable=True) as file:
            file.write(content)
        return content
