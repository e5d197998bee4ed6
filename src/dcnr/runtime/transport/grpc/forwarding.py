"""Tells the store's orchestrator for which machine a standby makes a call, because the standby's mirror may lack its newest standing.

Like a trace context, the caller of an RPC is a context variable of its handler, and becomes metadata of the calls that this makes.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any

from dcnr.community.membership.callers import READ_EVERYTHING, Caller
from dcnr.ids import PeerId
from dcnr.runtime.transport.grpc.channel import Metadata

_KEY = "dcnr-forwarded-for"
_METADATA: ContextVar[Metadata] = ContextVar(_KEY, default=())


def act_for(caller: Caller) -> None:
    """Marks all further calls of this task as made for ``caller``, unless its role lets it read everything."""
    if caller.roles.isdisjoint(READ_EVERYTHING):
        _METADATA.set(((_KEY, f"{caller.peer}/{caller.invite}"),))


def metadata() -> Metadata:
    """Returns the metadata that names the machine for which this task acts, if there is one."""
    return _METADATA.get()


def forwarded_for(context: Any) -> tuple[PeerId, str] | None:
    """Returns the id and the invite of the machine for which a received call claims to be made; ``None`` = it names none."""
    value = dict(context.invocation_metadata() or ()).get(_KEY)
    if value is None:
        return None
    peer, _, invite = value.partition("/")
    return PeerId(peer), invite
