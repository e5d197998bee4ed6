"""Gets a domain's certificate, keeps it in the home, and renews it. The gateway reads the file at each TLS handshake."""

from __future__ import annotations

import asyncio
import json
import logging
import math
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from cryptography import x509

from dcnr.errors import Unavailable, UsageError
from dcnr.platform import files
from dcnr.platform.background import in_background
from dcnr.platform.durable import read_file, remove, replacing
from dcnr.protocol.messages import DomainState
from dcnr.roles.https.domain import Domain
from dcnr.roles.https.plain_http import serving_challenges
from dcnr.roles.https.schedule import ORDERS_KEPT, Validity, order_wait_s
from dcnr.roles.https.self_check import OPEN_PORTS, self_check
from dcnr.roles.web import tls_context

logger = logging.getLogger(__name__)

_CLOCK_CHECK_S = 60.0
"""Longest sleep before the wall clock is read again, which jumps after a suspension or a correction."""


class ManagedCertificate:
    """The certificate of a domain whose authority's terms have been accepted. ``tell`` gets sentences for the operator."""

    def __init__(self, domain: Domain, tell: Callable[[str], None]) -> None:
        self.domain, self._tell = domain, tell
        self._validity = Validity(begins=0, expires=0)
        self._problem = ""
        self._challenges: dict[str, str] = {}
        self.changed = asyncio.Event()
        """Set after each attempt to renew. The task that reports :attr:`state` clears it."""

    @property
    def state(self) -> DomainState:
        return DomainState(name=self.domain.name, expires_unix_s=self._validity.expires, problem=self._problem)

    @asynccontextmanager
    async def renewing(self) -> AsyncIterator[None]:
        """Gets a certificate unless one is stored, and renews it during the block. Raises :class:`Unavailable`, ``OSError``."""
        stored = self._load()
        async with serving_challenges(self.domain.name, self._challenges):
            self._validity = stored or await in_background(lambda _: self._obtain_first(), None)
            renewals = self._start_renewals()
            try:
                yield
            finally:
                renewals.cancel()
                with suppress(asyncio.CancelledError):
                    await renewals

    def _load(self) -> Validity | None:
        """Returns the validity of the stored certificate; ``None`` if it is missing, or was damaged and is now deleted."""
        file = self.domain.certificate_file
        try:
            tls_context(file, None)
            return _validity_of(read_file(file))
        except (UsageError, ValueError):
            remove(file)
            return None

    def _start_renewals(self) -> asyncio.Task[None]:
        def report_crash(task: asyncio.Task[None]) -> None:
            if not task.cancelled():
                logger.error("the renewal of the certificate has crashed", exc_info=task.exception())
                self._problem = f"after {task.exception()!r}, the next attempt needs a restart of the gateway"
                self.changed.set()

        task = asyncio.create_task(self._renew())
        task.add_done_callback(report_crash)
        return task

    async def _renew(self) -> None:
        pause_s = 0.0
        while True:
            while (left_s := self._validity.renewal - time.time()) > 0:  # noqa: ASYNC110
                await asyncio.sleep(min(left_s, _CLOCK_CHECK_S))
            try:
                self._validity = await in_background(lambda _: self._obtain_next(), None)
                self._problem, pause_s = "", 0.0
            except (Unavailable, OSError) as error:
                self._problem, pause_s = str(error), self._validity.backoff_s(pause_s)
                logger.warning("the certificate was not renewed, next attempt in %.0f s: %r", pause_s, self._problem)
            self.changed.set()
            await asyncio.sleep(pause_s)

    def _obtain_first(self) -> Validity:
        for warning in self_check(self.domain.name):
            self._tell(f"warning: {warning}")
        self._tell(
            f"requesting a certificate for {self.domain.name}. Not every firewall can be seen from here: {OPEN_PORTS}"
        )
        return self._order()

    def _obtain_next(self) -> Validity:
        """Renews the certificate. The self-check can be wrong, so it only holds orders back for half of the time that is left."""
        try:
            self_check(self.domain.name, renewal=True)
        except Unavailable as error:
            if time.time() < self._validity.urgent:
                raise
            self._tell(f"warning: {error}")
        return self._order()

    def _order(self) -> Validity:
        """Orders and stores a certificate. Each order is first recorded as failed, so the limit also holds in a crash loop."""
        from dcnr.roles.https import authority  # Most starts do not need its libraries.

        domain = self.domain
        failed, cause = self._read_failures()
        if wait_s := order_wait_s(failed, time.time()):
            raise Unavailable(
                f"the next order for {domain.name} is allowed in {math.ceil(wait_s / 60)} min, to stay within the authority's rate "
                f"limits. The last failure: {cause}"
            )
        files.make_private_folder(domain.folder)
        if not domain.account_file.exists():
            _write(domain.account_file, authority.new_key())
        try:
            with authority.account(domain.directory, read_file(domain.account_file)) as account:
                failed.append(time.time())
                self._write_failures(failed, "the order was interrupted")
                pem = authority.order(account, domain.name, self._challenges)
            validity = _validity_of(pem)
            if validity.renewal <= time.time():  # It would be renewed in a loop.
                raise Unavailable("the new certificate is already due for renewal: correct this machine's clock")
            _write(domain.certificate_file, pem)
        except (Unavailable, OSError) as error:
            self._write_failures(failed, str(error))
            raise
        finally:
            self._challenges.clear()
        remove(domain.orders_file)
        self._tell(f"{domain.name} has a new certificate, valid until {time.ctime(validity.expires)}")
        return validity

    def _read_failures(self) -> tuple[list[float], str]:
        """Returns the times of the recent unsuccessful orders, and the cause of the last failure."""
        try:
            saved = json.loads(read_file(self.domain.orders_file))
            return saved["failed"], saved["cause"]
        except (FileNotFoundError, ValueError, KeyError, TypeError):
            return [], ""

    def _write_failures(self, failed: list[float], cause: str) -> None:
        _write(self.domain.orders_file, json.dumps({"failed": failed[-ORDERS_KEPT:], "cause": cause}).encode())


def _validity_of(pem: bytes) -> Validity:
    leaf = x509.load_pem_x509_certificate(pem)
    return Validity(begins=leaf.not_valid_before_utc.timestamp(), expires=leaf.not_valid_after_utc.timestamp())


def _write(path: Path, data: bytes) -> None:
    with replacing(path, durable=True, private=True) as file:
        file.write(data)
