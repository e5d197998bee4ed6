"""Finds out from a network's founding charter whether a gateway on a loopback address needs an API key."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from enum import StrEnum
from typing import TYPE_CHECKING

from dcnr.errors import DCNRError, Unavailable

if TYPE_CHECKING:
    from dcnr.client.requests import Requests

_RETRY_S = 0.5
"""Pause after the network has failed to say whether it needs a key. It is short, because the gateway serves nothing meanwhile."""
_RECHECK_S = 2.0
"""Pause between two questions to a network that needs no key."""


class LocalAccess(StrEnum):
    """What a gateway asks of the programs of its own account, and so of a reverse proxy among them that adds no header."""

    NO_COMMUNITY = "no community"
    KEYLESS = "keyless"
    """The community was founded without :attr:`~dcnr.community.trust.charter.Charter.gateway_keys`."""
    KEYED = "keyed"


class LocalKeys:
    """The API keys of a gateway that was started without any. ``keys_for`` returns them, and is called whenever the access changes."""

    def __init__(self, client: Requests, keys_for: Callable[[LocalAccess], tuple[str, ...]]) -> None:
        self._client, self._keys_for = client, keys_for
        self._keys: tuple[str, ...] = ()
        self._problem = "no orchestrator has answered yet"
        self.access: LocalAccess | None = None
        self.known = asyncio.Event()

    async def get(self) -> tuple[str, ...]:
        """Returns the keys; () = none is needed. Raises :class:`Unavailable` if that is not known soon."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self.known.wait(), self._client.limits.http_silence_s)
        if not self.known.is_set():
            raise Unavailable(f"the gateway does not know yet whether its network demands a key: {self._problem}")
        return self._keys

    async def watch(self) -> None:
        """Asks until a key is needed: while the gateway runs, a new community may be founded at the address of its network."""
        community = None
        while self.access is not LocalAccess.KEYED:
            try:
                if (found := (await self._client.status()).community) != community:
                    self.known.clear()
                    now = await self._ask() if found else LocalAccess.NO_COMMUNITY
                    self._keys, self.access, community = self._keys_for(now), now, found
                self.known.set()
            except (DCNRError, OSError) as error:
                self._problem = str(error)
            await asyncio.sleep(_RECHECK_S if self.known.is_set() else _RETRY_S)

    async def _ask(self) -> LocalAccess:
        from dcnr.community.trust.charter import read_charter
        from dcnr.runtime.home.charter_files import open_envelope

        founding = read_charter(open_envelope((await self._client.charters())[0])[0])
        return LocalAccess.KEYED if founding.gateway_keys else LocalAccess.KEYLESS
