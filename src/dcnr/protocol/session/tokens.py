"""Short-lived access tokens for objects, created by an orchestrator and checked by its own data service.

``<scope>|<expiry>|<mac>``: a keyed BLAKE2b over scope and expiry, under a secret drawn at each start of the
process. The expiry is in that process's monotonic seconds, so wall clocks are never compared and a restart
ends every token. Scopes: ``objects/<session>/read``, ``objects/<session>/write``, ``rows/<dataset>``. Some tokens
name a part of their scope, such as the PNode that may write: ``objects/<session>/write/<PNode>``.
"""

from __future__ import annotations

import hashlib
import hmac

from dcnr.errors import Refused
from dcnr.ids import PeerId, SessionId


def _mac(secret: bytes, scope: str, expiry_ms: int) -> str:
    return hashlib.blake2b(f"{scope}|{expiry_ms}".encode(), key=secret, digest_size=16).hexdigest()


def writing(session: SessionId, peer: PeerId) -> str:
    """Returns the scope of an access token with which only this PNode may write the session's objects."""
    return f"objects/{session}/write/{peer}"


def writer(token: str) -> PeerId:
    """Returns the PNode to which a valid write token was issued; '' = not known."""
    return PeerId(token.partition("|")[0].partition("/write/")[2])


EXPIRED = "data token has expired"
SECRET_BYTES_MOST = 64
"""Longest key that BLAKE2b accepts."""
TOKEN_CHARACTERS = 500
"""Maximum length of an access token, whose scope is an object's key and whose expiry is a number of milliseconds."""


def mint(secret: bytes, scope: str, expires_at_s: float) -> str:
    """Creates an access token for ``scope``. ``secret`` has 16 to 64 bytes."""
    expiry_ms = int(expires_at_s * 1000)
    return f"{scope}|{expiry_ms}|{_mac(secret, scope, expiry_ms)}"


def check(secret: bytes, token: str, scope: str, now_s: float) -> None:
    """Raises :class:`Refused` unless ``token`` was created for ``scope`` or a part of it, and has not expired."""
    parts = token.split("|")
    if len(token) > TOKEN_CHARACTERS or not token.isascii() or len(parts) != 3 or not parts[1].isdecimal():
        raise Refused("malformed data token")
    if not hmac.compare_digest(parts[2], _mac(secret, parts[0], int(parts[1]))):
        raise Refused("data token was not issued by this process (was the orchestrator restarted?)")
    if not f"{parts[0]}/".startswith(f"{scope}/"):
        raise Refused(f"data token is for {parts[0]}, not for {scope}")
    if now_s * 1000 > int(parts[1]):
        raise Refused(EXPIRED, reason_code="token_expired")
