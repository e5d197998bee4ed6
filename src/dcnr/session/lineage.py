"""From which stores a store descends. A mirror that is continued after the loss of its store is a new store, in which all sessions have
new ids. So no number of a log is given twice, and nothing that PNodes hold of the lost store is valid in the new one."""

from __future__ import annotations

import json
from dataclasses import dataclass, replace

from dcnr.ids import SessionId
from dcnr.model.graph import json_bytes
from dcnr.session.record import Record

IDENTITY_KEY = "store.json"
"""It has the format and the id of a store."""
SUPERSEDED = "lineage/superseded.json"
"""A store with this object is known to be continued elsewhere, and is not written again."""
STATEMENT = "continued store"
"""The purpose of the signature under :meth:`Lineage.statement`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Lineage:
    """``stores``: ids, the oldest first and this one last."""

    stores: tuple[str, ...] = ()
    former: tuple[SessionId, ...] = ()
    """The ids that its sessions had in the store before it."""
    mirror: str = ""
    """The URL of its own mirror."""
    unsure: bool = False
    """That one could not be asked whether it was continued."""

    @property
    def continued(self) -> bool:
        return len(self.stores) > 1

    def nonce(self, requested: str) -> str:
        """The nonce of a new session. A client that repeats its request after the loss of a store must not get an id of that store."""
        return requested + "".join(map(_mark, self.stores[1:]))

    def renamed(self, record: Record) -> Record:
        """A session of the store before this one, as it continues here."""
        return replace(record, nonce=record.nonce + _mark(self.stores[-1]))

    def owns(self, record: Record) -> bool:
        """Whether a session is of this store. A late copy may have brought one of the store before it."""
        return record.nonce.endswith(self.nonce(""))

    def former_ids(self, record: Record) -> list[SessionId]:
        """The ids that a session had, or would have had, in the stores before this one."""
        found = []
        for store in reversed(self.stores[1:]):
            record = replace(record, nonce=record.nonce.removesuffix(_mark(store)))
            found.append(record.id)
        return found

    def statement(self, community: str) -> bytes:
        """What PNodes keep and pass on, so that an orchestrator of an older store learns of this one."""
        return json_bytes({"community": community, "stores": list(self.stores)})


def _mark(store: str) -> str:
    return f" in {store}"


def stores_in(statement: bytes, community: str) -> tuple[str, ...]:
    """Those of a :meth:`Lineage.statement`; none if it is malformed or of another community."""
    try:
        value = json.loads(statement)
        return tuple(map(str, value["stores"])) if value["community"] == community else ()
    except (ValueError, TypeError, KeyError, RecursionError):
        return ()


def refusal(store: str, mirror: str) -> str:
    """Why an orchestrator does not use a store that was continued elsewhere."""
    other = mirror or "MIRROR"
    return (
        f"store {store} is not written any more, because it was continued from its mirror: use --store {other}. "
        f"`dcnr store compare {store} {other}` shows what only one of them has"
    )
