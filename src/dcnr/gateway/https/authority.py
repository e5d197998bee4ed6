"""Blocking calls to a certificate authority, through certbot's ``acme``. All raise :class:`Unavailable`, or its subclass ``Postponed``."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from email.utils import parsedate_to_datetime
from typing import Any

import josepy
import requests
from acme import challenges, client, crypto_util, errors, messages
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from dcnr.errors import Unavailable
from dcnr.gateway.https.schedule import Postponed
from dcnr.gateway.https.self_check import OPEN_PORTS

_REQUEST_TIMEOUT_S = 20
_ROOT_VARIABLES = ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "SSL_CERT_FILE", "SSL_CERT_DIR")
"""The first of these that is set names the roots for the authority's own TLS. ``requests`` only knows the first two."""
_VALIDATION_ADVICE = {
    "connection": f"Port 80 is closed from outside, or the DNS record is wrong: {OPEN_PORTS}",
    "dns": "Check the name's records at your DNS provider",
    "unauthorized": "Another web server has answered: check the name's A and AAAA records",
}
"""Advice by the ACME error code of a failed validation."""


class _ReplacingOrder(messages.NewOrder):
    replaces: str = josepy.json_util.field("replaces")


class _Network(client.ClientNetwork):
    """Adds what the library lacks: the field ``replaces`` of an order, and the header ``Retry-After`` of a refusal."""

    def __init__(self, key: bytes | None) -> None:
        signer = josepy.jwk.JWKEC.load(key) if key else None
        roots: Any = next(filter(None, map(os.environ.get, _ROOT_VARIABLES)), True)
        super().__init__(signer, alg=josepy.jwa.ES256, verify_ssl=roots, user_agent="dcnr", timeout=_REQUEST_TIMEOUT_S)
        self.replaces = ""
        """The identifier of the certificate that new orders replace; '' = none."""
        self.refused, self.retry_at = False, 0.0
        """Whether the newest response has an error status, and the Unix time in its ``Retry-After``; 0 = there is none."""
        self.session.hooks["response"].append(self._note)

    def _note(self, response: requests.Response, **_: object) -> None:
        self.refused, self.retry_at = not response.ok, _retry_time(response.headers.get("Retry-After", ""))

    @property
    def postponed(self) -> bool:
        return self.refused and self.retry_at > 0

    def post(self, url: str, obj: Any, **options: Any) -> requests.Response:
        if self.replaces and isinstance(obj, messages.NewOrder):
            try:
                return super().post(url, _ReplacingOrder(**obj, replaces=self.replaces), **options)
            except errors.Error:
                # Another account may have ordered that certificate, or an order whose result was lost has replaced it.
                if self.postponed:
                    raise
        return super().post(url, obj, **options)


def _retry_time(header: str) -> float:
    """Returns the Unix time of a ``Retry-After``; 0 = it has none. The library's parser takes a date for local time."""
    with suppress(ValueError, OverflowError):
        return time.time() + int(header) if header.isdigit() else parsedate_to_datetime(header).timestamp()
    return 0.0


def _certificate_id(pem: bytes) -> str:
    """Returns the identifier of a certificate (RFC 9773, section 4.1); '' = it does not name its issuer's key."""
    leaf = x509.load_pem_x509_certificate(pem)
    try:
        issuer = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    except x509.ExtensionNotFound:
        return ""
    serial = leaf.serial_number.to_bytes(math.ceil((leaf.serial_number.bit_length() + 1) / 8), signed=True)
    return ".".join(map(josepy.json_util.encode_b64jose, (issuer, serial))) if issuer else ""


def new_key() -> bytes:
    """Returns a new P-256 private key as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def terms_url(directory: str) -> str:
    """Returns the address of an authority's terms of service; '' = it has none."""
    with _connected(directory, None) as authority:
        return str(authority.directory.meta.terms_of_service or "")


def renewal_advice(directory: str, pem: bytes) -> tuple[float | None, float]:
    """Asks for a certificate's renewal information (ARI, RFC 9773).

    Returns two Unix times: a random one in the suggested window, or ``None`` if the authority has no ARI, and when to ask again.
    """
    with _connected(directory, None) as authority:
        suggested, ask_again = authority.renewal_time(pem)
        retry_at = _network_of(authority).retry_at if suggested else 0.0
    return suggested.timestamp() if suggested else None, retry_at or ask_again.timestamp()


@contextmanager
def account(directory: str, key: bytes) -> Iterator[client.ClientV2]:
    """Signs in with an account's key. If the authority does not know the key, this registers it and so accepts the terms."""
    with _connected(directory, key) as authority:
        try:
            authority.new_account(messages.NewRegistration.from_data(terms_of_service_agreed=True))
        except errors.ConflictError as known:
            authority.net.account = messages.RegistrationResource(uri=known.location, body=messages.Registration())
        yield authority


def order(authority: client.ClientV2, name: str, served: dict[str, str], replaced: bytes | None) -> bytes:
    """Returns a new private key and its chain as PEM. Adds to ``served`` what port 80 must serve meanwhile, by path.

    ``replaced``: the certificate that this one renews. Let's Encrypt exempts an order that names it from its rate limits.
    """
    if replaced and "renewalInfo" in authority.directory.to_partial_json():
        _network_of(authority).replaces = _certificate_id(replaced)
    key = new_key()
    placed = authority.new_order(crypto_util.make_csr(key, [name]))
    for authorization in placed.authorizations:
        if authorization.body.status != messages.STATUS_PENDING:  # The authority remembers a recent validation.
            continue
        offered = [one for one in authorization.body.challenges if isinstance(one.chall, challenges.HTTP01)]
        if not offered:
            raise Unavailable(f"the certificate authority offers no HTTP-01 challenge for {name}")
        response, served[offered[0].path] = offered[0].response_and_validation(authority.net.key)
        authority.answer_challenge(offered[0], response)
    chain: bytes = authority.poll_and_finalize(placed).fullchain_pem.encode()
    if x509.load_pem_x509_certificate(chain).public_key() != serialization.load_pem_private_key(key, None).public_key():
        raise Unavailable("the certificate authority has sent a certificate for another key")
    return key + chain


def _network_of(authority: client.ClientV2) -> _Network:
    assert isinstance(authority.net, _Network)
    return authority.net


@contextmanager
def _connected(directory: str, key: bytes | None) -> Iterator[client.ClientV2]:
    """Yields a client of an authority, and maps the library's errors in the block."""
    subject = f"the certificate authority at {directory}"
    with _errors(subject):
        network = _Network(key)
    try:
        with _errors(subject), network.session:
            yield client.ClientV2(client.ClientV2.get_directory(directory, network), network)
    except Unavailable as error:
        if network.postponed:
            raise Postponed(str(error), network.retry_at) from error
        raise


@contextmanager
def _errors(subject: str) -> Iterator[None]:
    try:
        yield
    except errors.ValidationError as error:
        cause = next((one.error for one in error.failed_authzrs[0].body.challenges if one.error), None)
        if cause is None:
            raise Unavailable(f"{subject} could not validate the name, and gives no reason") from error
        advice = _VALIDATION_ADVICE.get(cause.code or "", "")
        raise Unavailable(
            f"the certificate authority could not validate the name ({cause.detail}). {advice}".strip()
        ) from error
    except (messages.Error, errors.IssuanceError) as error:
        refusal = error.error if isinstance(error, errors.IssuanceError) else error
        raise Unavailable(f"{subject} refuses: {refusal.detail or refusal}") from error
    except requests.exceptions.SSLError as error:
        raise Unavailable(
            f"{subject} is not trusted: check the clock, or name its root in REQUESTS_CA_BUNDLE"
        ) from error
    except (requests.ConnectionError, requests.Timeout, errors.TimeoutError) as error:
        raise Unavailable(f"{subject} does not answer") from error
    # The library does not validate the structure of responses.
    except (errors.Error, josepy.errors.Error, ValueError, LookupError, TypeError, AttributeError) as error:
        raise Unavailable(f"the exchange with {subject} has failed: {error!r}") from error
