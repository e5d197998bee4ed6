"""Asks an orchestrator's state machine, for each call of the data service in a community, whether its caller may have an object."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from dcnr.community.membership.callers import READ_EVERYTHING, Caller
from dcnr.community.trust.read_requests import CheckRead, ReadAllowed
from dcnr.errors import StoreUnavailable, make_error
from dcnr.protocol.messages import Message, Refusal

AskMachine = Callable[[Message], Awaitable[Message]]


async def check_read(ask: AskMachine, caller: Caller, key: str, datasets: tuple[str, ...] = ()) -> bool:
    """Returns whether the object is public. Raises :class:`~dcnr.errors.Refused` if the caller may not have it."""
    has_role = not caller.roles.isdisjoint(READ_EVERYTHING)
    reply = await ask(CheckRead(key=key, datasets=datasets, peer=caller.peer, invite=caller.invite, has_role=has_role))
    if isinstance(reply, ReadAllowed):
        return reply.is_public
    assert isinstance(reply, Refusal)
    if reply.kind == "Unavailable":  # The machine waits for its store.
        raise StoreUnavailable(reply.reason)
    raise make_error(reply.kind, reply.reason, reply.reason_code)
