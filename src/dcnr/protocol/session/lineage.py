"""The ancestry of a store. A mirror that is promoted after the loss of its store becomes a new store, in which all sessions have new ids.
So no log index is used twice, and nothing that PNodes hold of the lost store is valid in the new one."""

from __future__ import annotations

import json
from dataclasses import dataclass, replace

from dcnr.ids import SessionId
from dcnr.model.graph import json_bytes
from dcnr.protocol.session.record import Record

IDENTITY_KEY = "store.json"
"""Key of the object with the format version and the id of a store."""
SUPERSEDED = "lineage/superseded.json"
"""Key of the marker that a store was replaced by its mirror, and must not be written again."""
HANDED_OVER = "lineage/handed-over.json"
"""Key of the marker that a replaced store has delivered what its successor lacked."""
STATEMENT = "continued store"
"""Domain separator of the signature under :meth:`Lineage.statement`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Lineage:
    """The chain of stores in which each replaced a lost one, as its mirror. ``stores``: their ids, oldest first, this store's last."""

    stores: tuple[str, ...] = ()
    former: tuple[SessionId, ...] = ()
    """Ids that the store's sessions had in the preceding store."""
    mirror: str = ""
    """URL of this store's mirror."""
    unsure: bool = False
    """Whether the mirror could not be reached to check that it has not taken over from this store."""

    @property
    def continued(self) -> bool:
        return len(self.stores) > 1

    def nonce(self, requested: str) -> str:
        """Returns the nonce of a new session, tagged so that a request that is retried after the loss of a store gets no id of that store."""
        return requested + "".join(map(_nonce_suffix, self.stores[1:]))

    def renamed(self, record: Record) -> Record:
        """Returns the record of a session of the preceding store with the nonce, and thus the id, that it has in this store."""
        return replace(record, nonce=record.nonce + _nonce_suffix(self.stores[-1]))

    def owns(self, record: Record) -> bool:
        """Whether a session was created in or renamed for this store. A late mirror copy may have brought one of the lost store."""
        return record.nonce.endswith(self.nonce(""))

    def former_ids(self, record: Record) -> list[SessionId]:
        """The ids that a session had, or would have had, in the lost stores that this store has replaced as their mirror."""
        ids = []
        for store in reversed(self.stores[1:]):
            record = replace(record, nonce=record.nonce.removesuffix(_nonce_suffix(store)))
            ids.append(record.id)
        return ids

    def statement(self, community: str) -> bytes:
        """Returns the statement of ancestry that PNodes keep and gossip, so that an orchestrator of an older store learns of this one."""
        return json_bytes({"community": community, "stores": list(self.stores)})


def _nonce_suffix(store: str) -> str:
    return f" in {store}"


def stores_in(statement: bytes, community: str) -> tuple[str, ...]:
    """Returns the store ids in a :meth:`Lineage.statement`; none if it is malformed or of another community."""
    try:
        value = json.loads(statement)
        return tuple(map(str, value["stores"])) if value["community"] == community else ()
    except (ValueError, TypeError, KeyError, RecursionError):
        return ()


def takeover_reason(marker: bytes) -> str:
    """Returns what the marker :data:`SUPERSEDED` says about a standby's takeover; '' = a mirror has replaced the store."""
    try:
        return str(json.loads(marker)["reason"])
    except (ValueError, TypeError, KeyError):
        return ""


def refusal(store: str, mirror: str) -> str:
    """Returns the error message for a store that must not be written any more, because its mirror has replaced it."""
    other = mirror or "MIRROR"
    return (
        f"store {store} is not written any more, because it was continued from its mirror: use --store {other}. "
        f"`dcnr store compare {store} {other}` shows what only one of them has"
    )
