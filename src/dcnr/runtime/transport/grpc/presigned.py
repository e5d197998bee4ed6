"""Reads an object directly from the store with a presigned URL, without keys and without an orchestrator."""

from __future__ import annotations

import http.client
import urllib.error
import urllib.request
from typing import Any

from dcnr.errors import Unreachable

_SILENCE_MOST_S = 5.0
"""Read timeout for a presigned URL of the store. After it, the object is read through the orchestrator instead."""


class _NoRedirect(urllib.request.HTTPRedirectHandler):
    """Refuses redirects, because only one URL was signed."""

    def redirect_request(self, *details: Any) -> None:
        return None


_OPENER = urllib.request.build_opener(_NoRedirect)


def fetch(url: str, size: int, offset: int | None = None) -> bytes:
    """Download ``size`` bytes from a presigned URL, without checking their hash: the whole object, or the range from ``offset``. Blocks.
    Raises :class:`Unreachable` for every failure."""
    if not url.startswith(("http://", "https://")):
        raise Unreachable("a signed URL must start with http:// or https://")
    try:
        headers = {} if offset is None else {"Range": f"bytes={offset}-{offset + size - 1}"}
        with _OPENER.open(urllib.request.Request(url, headers=headers), timeout=_SILENCE_MOST_S) as answer:
            data: bytes = answer.read(size + 1)
    except (OSError, ValueError, http.client.HTTPException) as error:
        if isinstance(error, urllib.error.HTTPError):
            error.close()  # It holds the connection.
        # Do not log the complete URL, which gives access for some time.
        raise Unreachable(f"{url.partition('?')[0]}: {error}") from error
    if len(data) != size:
        raise Unreachable(f"{url.partition('?')[0]} returns {len(data)} bytes or more instead of {size}")
    return data
