"""Stamps a request with its caller's proven identity, in the fields whose types ask for that (:mod:`dcnr.protocol.messages.base`)."""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from typing import Any, get_type_hints

from dcnr.community.membership.callers import STANDBY, STARTING, Caller
from dcnr.errors import Unavailable
from dcnr.protocol.messages.base import CallerKey, CallerPeer, CallerReader, ForwardedPeer, Reader


@cache
def identity_fields(message_class: type) -> dict[str, Any]:
    """The name and type of each field that holds the caller's identity, or a message with such a field."""
    fields = {}
    for name, hint in get_type_hints(message_class, include_extras=True).items():
        if hint in (CallerKey, CallerPeer, CallerReader, ForwardedPeer) or (
            isinstance(hint, type) and identity_fields(hint)
        ):
            fields[name] = hint
    return fields


def stamped(message: Any, caller: Caller | None) -> Any:
    """Returns the message with the identity of ``caller``, which is ``None`` in a network without a community."""
    values = {}
    for name, hint in identity_fields(message.__class__).items():
        claimed = getattr(message, name)
        if isinstance(hint, type):
            values[name] = stamped(claimed, caller)
        elif hint == CallerKey:
            values[name] = "" if caller is None else caller.key.hex()
        elif hint == CallerReader:
            values[name] = None if caller is None else _standing(caller)
        elif caller is not None:
            forwarded = hint == ForwardedPeer and claimed and STANDBY in caller.roles
            values[name] = claimed if forwarded else caller.peer
    return replace(message, **values)


def _standing(caller: Caller) -> Reader:
    if caller.reader is None:
        raise Unavailable(STARTING)
    return caller.reader
