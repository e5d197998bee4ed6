"""Applies the queue that a standby delivers (:mod:`dcnr.protocol.session.standby`): people's submissions and withdrawals, and audit findings."""

from __future__ import annotations

import json
from typing import Any

from dcnr.community.people.examples import RatedExample
from dcnr.community.people.log import checked_id, checked_time
from dcnr.community.trust.readers import TRUSTED_DATA
from dcnr.community.trust.responses import privacy_from_json
from dcnr.errors import InvalidData, ProtocolError, UnknownName
from dcnr.orchestrator.audit.responses.audits import ResponseAudits
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.community.operators import Operators
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.requests.clients import Clients
from dcnr.protocol import messages as m
from dcnr.protocol.session.log import signed_from_json
from dcnr.protocol.session.standby import FINDING, RETRACT, SUBMIT


async def deliver(
    message: m.DeliverQueue,
    effects: Effects,
    clients: Clients,
    audits: ResponseAudits,
    operators: Operators,
    ledger: StoredLedger,
) -> m.QueueDelivered:
    """Applies each entry at most once, and returns when all are durable. An invalid one is reported and dropped, or it would block the queue."""
    entries = []
    for data in message.entries:
        try:
            entry = parse_entry(data)
            entries.append(entry)
            if entry["do"] == FINDING:
                await clients.releases.fresh()
                weights = await clients.targets.for_replicas(
                    clients.releases.find(entry["release"]).id, entry["precision"]
                )
                await audits.accept_finding(entry["receipts"], weights, entry["privacy"], operators.certifies)
        except (ProtocolError, UnknownName) as error:
            effects.emit("queued_entry_refused", None, {"reason": str(error)})
    await clients.people.deliver(entries)
    while ledger.has_unwritten_failure:
        ledger.synchronize()
        await effects.pause(effects.limits.store_retry_s)
    return m.QueueDelivered()


def parse_entry(data: bytes) -> dict[str, Any]:
    """Parses an entry of a queue, and converts its fields. Raises :class:`ProtocolError`."""
    try:
        entry = json.loads(data)
        if entry["do"] == FINDING:
            first, *others = map(signed_from_json, entry["receipts"])
            privacy = privacy_from_json(entry["privacy"]) if "privacy" in entry else TRUSTED_DATA
            model = {name: str(entry[name]) for name in ("release", "precision")}
            return {"do": FINDING, "receipts": (first, *others), "privacy": privacy, **model}
        own = {"person": str(entry["person"]), "id": checked_id(entry["id"])}
        if entry["do"] == RETRACT:
            return {"do": RETRACT, **own}
        return {
            "do": SUBMIT,
            "example": RatedExample.from_json(entry["example"]),
            "unix_s": checked_time(entry["unix_s"]),
            "edited": str(entry.get("edited", "")),
            **own,
        }
    except (InvalidData, ValueError, TypeError, KeyError, OverflowError, RecursionError) as error:
        raise ProtocolError(f"malformed entry of a standby's queue: {error}") from error
