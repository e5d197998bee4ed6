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

from dcnr.base.platform import files
from dcnr.base.platform.background import in_background
from dcnr.base.platform.durable import read_file, remove, replacing
from dcnr.errors import Unavailable, UsageError
from dcnr.gateway.https.domain import Domain
from dcnr.gateway.https.plain_http import serving_challenges
from dcnr.gateway.https.schedule import ORDERS_KEPT, Postponed, RenewalSchedule, Validity, obeyed, order_wait_s
from dcnr.gateway.https.self_check import OPEN_PORTS, self_check
from dcnr.gateway.web_server import tls_context
from dcnr.protocol.messages import DomainState

logger = logging.getLogger(__name__)


_CLOCK_CHECK_S = 60.0
"""Longest sleep before the wall clock is read again, which jumps after a suspension or a correction."""


class ManagedCertificate:
    """The certificate of a domain whose authority's terms have been accepted. ``tell`` gets sentences for the operator."""

    def __init__(self, domain: Domain, tell: Callable[[str], None]) -> None:
        self.domain, self._tell = domain, tell
        self._schedule = RenewalSchedule(Validity(begins=0, expires=0))
        self._problem = ""
        self._challenges: dict[str, str] = {}
        self.changed = asyncio.Event()
        """Set after each attempt to renew. The task that reports :attr:`state` clears it."""

    @property
    def state(self) -> DomainState:
        return DomainState(name=self.domain.name, expires_unix_s=self._schedule.validity.expires, problem=self._problem)

    @asynccontextmanager
    async def renewing(self) -> AsyncIterator[None]:
        """Gets a certificate unless one is stored, and renews it during the block. Raises :class:`Unavailable`, ``OSError``."""
        stored = self._load()
        async with serving_challenges(self.domain.name, self._challenges):
            self._schedule = RenewalSchedule(stored or await _attempt(self._obtain_first))
            renewals = asyncio.create_task(self._keep_renewed())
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

    async def _keep_renewed(self) -> None:
        while True:
            if time.time() >= self._schedule.ask_at:
                await self._ask_for_advice()
            if time.time() >= self._schedule.order_at:
                await self._renew()
            left_s = min(self._schedule.ask_at, self._schedule.order_at) - time.time()
            await asyncio.sleep(min(left_s, _CLOCK_CHECK_S))

    async def _ask_for_advice(self) -> None:
        try:
            suggested, ask_again = await _attempt(self._fetch_advice)
        except (Unavailable, OSError) as error:
            logger.info("the authority has not said when to renew the certificate: %r", str(error))
            self._schedule.ask_failed(time.time(), _retry_at(error))
        else:
            self._schedule.advised(suggested, ask_again, time.time())

    async def _renew(self) -> None:
        try:
            validity = await _attempt(self._obtain_next)
        except (Unavailable, OSError) as error:
            self._problem, pause_s = str(error), self._schedule.order_failed(time.time(), _retry_at(error))
            logger.warning("the certificate was not renewed, next attempt in %.0f s: %r", pause_s, self._problem)
        else:
            self._problem, self._schedule = "", RenewalSchedule(validity, renewed_at=time.time())
        self.changed.set()

    def _fetch_advice(self) -> tuple[float | None, float]:
        from dcnr.gateway.https import authority  # Gateways without a domain do not need its libraries.

        return authority.renewal_advice(self.domain.directory, read_file(self.domain.certificate_file))

    def _obtain_first(self) -> Validity:
        for warning in self_check(self.domain.name):
            self._tell(f"warning: {warning}")
        self._tell(
            f"requesting a certificate for {self.domain.name}. Not every firewall can be seen from here: {OPEN_PORTS}"
        )
        return self._order(None)

    def _obtain_next(self) -> Validity:
        """Renews the certificate. The self-check can be wrong, so it only holds orders back until they are urgent."""
        try:
            self_check(self.domain.name, renewal=True)
        except Unavailable as error:
            if time.time() < self._schedule.urgent_at:
                raise
            self._tell(f"warning: {error}")
        return self._order(_read_if_present(self.domain.certificate_file))

    def _order(self, replaced: bytes | None) -> Validity:
        """Orders and stores a certificate. Each order is first recorded as failed, so the limit also holds in a crash loop."""
        from dcnr.gateway.https import authority

        domain = self.domain
        failed, cause, retry_at = self._read_failures()
        if wait_s := order_wait_s(failed, time.time(), retry_at):
            raise Postponed(
                f"the next order for {domain.name} is allowed in {math.ceil(wait_s / 60)} min, to stay within the authority's rate "
                f"limits. The last failure: {cause}",
                time.time() + wait_s,
            )
        files.make_private_folder(domain.folder)
        if not domain.account_file.exists():
            _write(domain.account_file, authority.new_key())
        try:
            with authority.account(domain.directory, read_file(domain.account_file)) as account:
                failed.append(time.time())
                self._write_failures(failed, "the order was interrupted")
                pem = authority.order(account, domain.name, self._challenges, replaced)
            validity = _validity_of(pem)
            if validity.renewal <= time.time():  # It would be renewed in a loop.
                raise Unavailable("the new certificate is already due for renewal: correct this machine's clock")
            _write(domain.certificate_file, pem)
        except (Unavailable, OSError) as error:
            self._write_failures(failed, str(error), obeyed(_retry_at(error), time.time()))
            raise
        finally:
            self._challenges.clear()
        remove(domain.orders_file)
        self._tell(f"{domain.name} has a new certificate, valid until {time.ctime(validity.expires)}")
        return validity

    def _read_failures(self) -> tuple[list[float], str, float]:
        """Returns the times of the recent unsuccessful orders, the cause of the last failure, and the time of its ``Retry-After``."""
        try:
            saved = json.loads(read_file(self.domain.orders_file))
            return saved["failed"], saved["cause"], saved.get("retry_at", 0.0)
        except (FileNotFoundError, ValueError, KeyError, TypeError):
            return [], "", 0.0

    def _write_failures(self, failed: list[float], cause: str, retry_at: float = 0.0) -> None:
        saved = {"failed": failed[-ORDERS_KEPT:], "cause": cause, "retry_at": retry_at}
        _write(self.domain.orders_file, json.dumps(saved).encode())


async def _attempt[T](exchange: Callable[[], T]) -> T:
    """Runs an exchange with the authority in a thread. Raises only :class:`Unavailable` and ``OSError``, so that no error ends the renewals."""
    try:
        return await in_background(lambda _: exchange(), None)
    except (Unavailable, OSError):
        raise
    except Exception as error:
        logger.exception("unexpected error in the exchange with the certificate authority")
        raise Unavailable(f"the exchange with the certificate authority has failed: {error!r}") from error


def _retry_at(error: Exception) -> float:
    return error.retry_at if isinstance(error, Postponed) else 0.0


def _read_if_present(path: Path) -> bytes | None:
    with suppress(FileNotFoundError):
        return read_file(path)
    return None


def _validity_of(pem: bytes) -> Validity:
    leaf = x509.load_pem_x509_certificate(pem)
    return Validity(begins=leaf.not_valid_before_utc.timestamp(), expires=leaf.not_valid_after_utc.timestamp())


def _write(path: Path, data: bytes) -> None:
    with replacing(path, durable=True) as file:
        file.write(data)
