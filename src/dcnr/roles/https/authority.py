"""Blocking calls to a certificate authority, through certbot's ``acme``. All raise :class:`Unavailable`."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import josepy
import requests
from acme import challenges, client, crypto_util, errors, messages
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from dcnr.errors import Unavailable
from dcnr.roles.https.self_check import OPEN_PORTS

_REQUEST_TIMEOUT_S = 20
_ROOT_VARIABLES = ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "SSL_CERT_FILE", "SSL_CERT_DIR")
"""The first of these that is set names the roots for the authority's own TLS. ``requests`` only knows the first two."""
_VALIDATION_ADVICE = {
    "connection": f"Port 80 is closed from outside, or the DNS record is wrong: {OPEN_PORTS}",
    "dns": "Check the name's records at your DNS provider",
    "unauthorized": "Another web server has answered: check the name's A and AAAA records",
}
"""Advice by the ACME error code of a failed validation."""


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
    return suggested.timestamp() if suggested else None, ask_again.timestamp()


@contextmanager
def account(directory: str, key: bytes) -> Iterator[client.ClientV2]:
    """Signs in with an account's key. If the authority does not know the key, this registers it and so accepts the terms."""
    with _connected(directory, key) as authority:
        try:
            authority.new_account(messages.NewRegistration.from_data(terms_of_service_agreed=True))
        except errors.ConflictError as known:
            authority.net.account = messages.RegistrationResource(uri=known.location, body=messages.Registration())
        yield authority


def order(authority: client.ClientV2, name: str, served: dict[str, str]) -> bytes:
    """Returns a new private key and its chain as PEM. Adds to ``served`` what port 80 must serve meanwhile, by path."""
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


@contextmanager
def _connected(directory: str, key: bytes | None) -> Iterator[client.ClientV2]:
    """Yields a client of an authority, and maps the library's errors in the block."""
    subject = f"the certificate authority at {directory}"
    roots: Any = next(filter(None, map(os.environ.get, _ROOT_VARIABLES)), True)
    try:
        signer = josepy.jwk.JWKEC.load(key) if key else None
        network = client.ClientNetwork(
            signer, alg=josepy.jwa.ES256, verify_ssl=roots, user_agent="dcnr", timeout=_REQUEST_TIMEOUT_S
        )
        with network.session:
            yield client.ClientV2(client.ClientV2.get_directory(directory, network), network)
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
