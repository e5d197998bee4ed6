"""The argument by which commands name a PNode: its id, the beginning of its id, or its name."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING

from dcnr.cli.show.output import printable
from dcnr.errors import UnknownName

if TYPE_CHECKING:
    from dcnr.protocol.messages import NodeInfo

HELP = "Name of the PNode, its id or the beginning of its id, as shown by `dcnr nodes`"
_LIKE_ID = re.compile(r"[0-9a-f]{4,}")
"""A text that is never taken as a name: a PNode could otherwise call itself as the id of an absent one begins."""


def named_id(text: str, nodes: Sequence[NodeInfo]) -> str:
    """Returns the id of the PNode with the name ``text``, or else ``text``. Raises :class:`UnknownName` if several have
    that name, in any case, because names are not unique."""
    from dcnr.community.membership.names import name_of

    if any(info.descriptor.peer.startswith(text) for info in nodes):
        return text
    named = [info for info in nodes if name_of(info).casefold() == text.casefold()]
    if not named or _LIKE_ID.fullmatch(text):
        return text
    if len(named) > 1:
        raise ambiguous(text, named)
    return named[0].descriptor.peer


def ambiguous(name: str, named: Sequence[NodeInfo]) -> UnknownName:
    choices = "".join(f"\n  {identified(info)}" for info in named)
    return UnknownName(f"{len(named)} PNodes have the name {name!r}. Give the id of one:{choices}")


def identified(info: NodeInfo) -> str:
    """Describes a PNode so that it can be told from another one with its name: by id, state and address."""
    from dcnr.community.membership.names import name_of
    from dcnr.community.membership.reachability import in_words

    address = printable(in_words(info.descriptor.addresses))
    return f"{info.descriptor.peer[:12]} ({name_of(info)}, {info.colour}, address {address})"
