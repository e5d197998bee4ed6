"""The endpoints by which a person gets a key from a join link, and takes it to another device."""

from __future__ import annotations

import asyncio
import hmac
import secrets
from typing import Any

import segno
from starlette.requests import Request

from dcnr.community.membership.rate_limit import TokenBuckets
from dcnr.community.people.directory import KEY_BYTES, KEY_PREFIX, key_sha256
from dcnr.community.people.joining import link_id, unknown_link
from dcnr.compute.completions.fields import Fields
from dcnr.errors import NoCapacity, Refused, Unavailable
from dcnr.gateway.contributions import JSON, key_of, people_of, route
from dcnr.gateway.links import personal_links
from dcnr.gateway.routes import ANYONE, PEOPLE, Route
from dcnr.protocol import messages as m

_REQUESTS_PER_S, _REQUESTS_AT_ONCE = 2.0, 300
"""Rate limit of each link, which protects the orchestrator. A hall of 100 people needs two or three requests each."""
_NONCE_CHARACTERS = 32
"""Least length of a nonce: 128 bits in hex. Whoever has the link and guesses the nonce has the key."""
_URL_CHARACTERS = 300
"""Longest address in a QR code: a domain name with scheme and port."""


def derived_secret(secret: str, fields: Fields, size_bytes: int) -> str:
    """Derives a new secret, in hex, from the client's nonce, so that a retry after a lost response gets the same one at every gateway."""
    nonce = fields.text("nonce") or secrets.token_hex(KEY_BYTES)
    if len(nonce) < _NONCE_CHARACTERS:
        raise fields.wrong("nonce", f"at least {_NONCE_CHARACTERS} random characters")
    return hmac.digest(secret.encode(), nonce.encode(), "sha256")[:size_bytes].hex()


def address_in(fields: Fields) -> str:
    """Returns the field ``url``, the gateway's address for links, without a trailing slash."""
    url = fields.text("url")
    if not url.startswith(("http://", "https://")) or len(url) > _URL_CHARACTERS:
        raise fields.wrong("url", f"the gateway's address, of up to {_URL_CHARACTERS} characters")
    return url.rstrip("/")


async def qr_code(text: str) -> list[str]:
    """Returns the rows of a QR code, in which 1 is dark."""
    code = await asyncio.to_thread(segno.make_qr, text)
    return ["".join(map(str, row)) for row in code.matrix_iter()]


async def _device_link(request: Request, fields: Fields) -> dict[str, Any]:
    """Returns the caller's personal link at the address ``url``, and its QR code."""
    if not key_of(request):
        raise Refused("only a personal key has a link", reason_code="not_a_person")
    (link,) = personal_links(key_of(request), address_in(fields), ())
    return {"link": link, "qr_code": await qr_code(link)}


def routes() -> list[Route]:
    rates = TokenBuckets(_REQUESTS_PER_S, _REQUESTS_AT_ONCE)

    async def join(request: Request, fields: Fields) -> dict[str, Any]:
        """Adds a person. Without a ``name``, it only checks the link, and returns a key if the ``nonce`` has joined before."""
        people, secret = people_of(request), fields.text("secret")
        link, key = link_id(key_sha256(secret)), KEY_PREFIX + derived_secret(secret, fields, KEY_BYTES)
        message = m.JoinByLink(secret=secret, key=key, name=fields.text("name"), check_only=fields.get("name") is None)
        if not await people.keys.knows_link(link):
            raise unknown_link()
        if not rates.take(link, asyncio.get_running_loop().time()):
            raise NoCapacity("too many people use this link at once: try again later")
        try:
            reply = await people.calls.document(message)
        except Unavailable as error:
            raise Unavailable(str(error), reason_code="join_waits") from error
        return reply | {"key": key if reply["name"] else ""}

    return [route("join", join, ANYONE, post=JSON), route("me/link", _device_link, PEOPLE, post=JSON)]
