"""Publishes the findings that version 0.6.0 has withheld until the end of a vote, for ballots that untrusted PNodes had answered.

::

    community/ledger/withheld/<vote>.<peer>.<response>.distrust    renewed a distrust, which has a key of its own
    community/ledger/withheld/<vote>.<peer>.proven.evidence        one piece of evidence, with the size of its weights
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from dcnr.base.json_documents import parsing
from dcnr.community.trust.responses import WrongResponse
from dcnr.errors import ProtocolError
from dcnr.orchestrator.community.distrust import Distrust
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.effects import Effects
from dcnr.protocol.machine import StoreDelete

PREFIX = "community/ledger/withheld/"


@dataclass(frozen=True, slots=True)
class WithheldFindings:
    """The withheld findings in the store. ``publish`` quarantines a PNode once, given the evidence and the size of its weights."""

    effects: Effects
    distrust: Distrust
    ledger: StoredLedger
    publish: Callable[[WrongResponse, int], object]

    def ledger_read(self, keys: Iterable[str]) -> None:
        keys = list(keys)
        self.distrust.ledger_read(keys)
        for key in keys:
            if key.startswith(PREFIX):
                self.effects.flows.start(self._release(key))

    async def _release(self, key: str) -> None:
        effects = self.effects
        if key.endswith(".evidence") and (data := await effects.read(key)) is not None:
            try:
                with parsing("withheld evidence"):
                    value, size = json.loads(data)
                    evidence, size_bytes = WrongResponse.from_json(value), int(size)
                evidence.check(effects.verify)
                self.publish(evidence, size_bytes)
            except ProtocolError as error:
                effects.emit("evidence_refused", None, {"peer": key.split(".")[1], "reason": str(error)})
            while self.ledger.has_unwritten_failure:
                await effects.pause(effects.limits.store_retry_s)
        effects.out.append(StoreDelete(keys=(key,)))
