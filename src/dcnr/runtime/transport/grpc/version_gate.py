"""The only place where peers are refused for their version. Behind it, no code asks for one.

Each call names its caller's version, and the oldest that the caller works with, so a server also refuses when it is the
older side. PNodes and standbys are judged when they introduce themselves, so that the status can name them.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

from dcnr.base.limits import OLDEST_VERSION, STORE_FORMAT_SINCE, VERSION
from dcnr.community.membership.health import PNODE, STANDBY
from dcnr.community.membership.names import invented, readable
from dcnr.community.membership.versions import numbers, too_old
from dcnr.errors import VersionMismatch
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.runtime.driver.ports import ClientCalls

_VERSION, _OLDEST = "dcnr-version", "dcnr-oldest-version"
METADATA = (_VERSION, VERSION), (_OLDEST, OLDEST_VERSION)
"""The gRPC metadata of every call of this program."""
HANDSHAKE_FLAGS: dict[str, dict[str, Any]] = {
    "Hello": {"says_alive": True, "takes_bundles": True},
    "GroupOffer": {"takes_notes": True},
}
"""The flags that peers of 0.6.0 read, by message. They are always sent, and never checked."""
_WITHOUT_METADATA = "0.6.0"
"""The version of a caller that sends none."""
_INTRODUCTIONS = frozenset({"Introduce", "Join", "DialBack", "Register", "ReportStandby"})
"""The calls that a PNode or standby makes until it has said who it is."""
_COPYING = frozenset({"ListStore", "ReadStore", "FollowChanges"})
"""The calls with which standbys and backups copy the store. An older program would write its own format on the copy."""
_LISTED_S = 60.0
"""Time for which a refused machine is listed after its last attempt. While it runs, it retries within seconds."""
_LISTED_MOST = 100
"""Most refused machines that are listed, which bounds the size of the status."""


def check_call(context: Any, call: str) -> None:
    """Raises :class:`VersionMismatch` if the caller is too old for this server, or this server for the caller."""
    metadata = dict(context.invocation_metadata() or ())
    version = metadata.get(_VERSION, _WITHOUT_METADATA)
    reason = too_old("server", VERSION, other=version, oldest=metadata.get(_OLDEST, ""))
    if call not in _INTRODUCTIONS:
        oldest = _oldest(copies=call in _COPYING)
        reason = reason or too_old("client", version, other=VERSION, oldest=oldest)
    if reason:
        raise VersionMismatch(reason)


def _oldest(*, copies: bool) -> str:
    """Returns the oldest version that a peer may have. ``copies``: it gets a copy of the store."""
    return max(OLDEST_VERSION, STORE_FORMAT_SINCE, key=numbers) if copies else OLDEST_VERSION


class VersionGate:
    """Wraps a handler of client calls: refuses PNodes and standbys that are too old, and lists them in ``Status``."""

    def __init__(self, calls: ClientCalls) -> None:
        self._calls = calls
        self._refused: dict[PeerId, tuple[m.TooOld, float]] = {}
        """Each refused machine with the loop time of its last attempt, the most recent one last."""

    def stream(self, message: m.Message) -> AsyncIterator[m.Message]:
        return self._calls.stream(message)

    async def call(self, message: m.Message, *, local: bool = False) -> m.Message:
        match message:
            case m.Register(descriptor=descriptor, capabilities=offered):
                name = readable(offered.name) or invented(descriptor.peer)
                self._admit(descriptor.peer, PNODE, name, offered.version)
            case m.ReportStandby(state=state):
                self._admit(state.peer, STANDBY, state.peer[:12], state.version)
        reply = await self._calls.call(message, local=local)
        if isinstance(reply, m.Status) and not reply.too_old:  # A standby may pass on the list of the store.
            since = asyncio.get_running_loop().time() - _LISTED_S
            return replace(reply, too_old=tuple(machine for machine, at in self._refused.values() if at > since))
        return reply

    def _admit(self, peer: PeerId, role: str, name: str, version: str) -> None:
        self._refused.pop(peer, None)
        oldest = _oldest(copies=role == STANDBY)
        if reason := too_old("PNode" if role == PNODE else role, version, other=VERSION, oldest=oldest):
            self._refused[peer] = m.TooOld(role=role, name=name, reason=reason), asyncio.get_running_loop().time()
            if len(self._refused) > _LISTED_MOST:
                del self._refused[next(iter(self._refused))]
            raise VersionMismatch(reason)
