"""Shows which machines of a community are guests', and what makes them members'."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from dcnr.cli.show.output import printable

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.protocol.messages import NodeInfo

ADVICE = (
    "A guest's machine gets no questions, documents or examples of the community, and only helps with public models and datasets. "
    "If it is a member's, propose it to her under Organize › Health, or with `dcnr nodes propose PNODE NAME`. She accepts with one tap."
)
MEMBERS_NOTE = "they answer their owners, and others only if those or the charter allow it"


def standing(info: NodeInfo) -> str:
    """Returns ``trusted``, ``member`` or ``guest``."""
    if not info.untrusted:
        return "trusted"
    return "member" if info.person else "guest"


def owners_of(net: Client, nodes: Iterable[NodeInfo]) -> dict[str, str]:
    """Returns the names of the people who own PNodes, by the ids of those. Only administrators learn them."""
    return net.machine_owners() if any(info.person for info in nodes) else {}


def with_owner(text: str, owner: str) -> str:
    """Adds the name of a machine's owner, if it is known, to a text about that machine."""
    return f"{text} ({printable(owner)})" if owner else text


def members_among(nodes: Iterable[NodeInfo]) -> list[str]:
    """Returns the ids of the untrusted PNodes that are members'."""
    return [info.descriptor.peer for info in nodes if standing(info) == "member"]


def guests_among(nodes: Iterable[NodeInfo]) -> list[str]:
    """Returns the ids of the admitted PNodes that are guests'."""
    return [info.descriptor.peer for info in nodes if standing(info) == "guest" and not info.excluded]
