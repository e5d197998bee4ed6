"""Spreads the news that a mirror has replaced (*continued*) a lost store (:mod:`dcnr.protocol.session.lineage`)."""

from __future__ import annotations

import json
from contextlib import suppress

from dcnr.model.graph import json_bytes
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Persist
from dcnr.protocol.session.lineage import stores_in
from dcnr.protocol.session.log import signed_from_json, signed_to_json

CONTINUATION = "continuation.json"
"""File in the PNode's home with the signed statement that a mirror has replaced a lost store."""


class Continuation:
    """Persists the signed statement that a mirror has replaced the store, which heartbeats pass on. ``stored`` is the file's content."""

    def __init__(self, stored: bytes | None, community: str, out: list[Effect]) -> None:
        self._community = community
        self._out = out
        self.statement: tuple[m.Signed, ...] = ()
        with suppress(ValueError, TypeError):  # Orchestrators will send it again.
            self.statement = (signed_from_json(json.loads(stored or b"")),)

    def heard(self, statements: tuple[m.Signed, ...]) -> bool:
        """Persists the news that a mirror has replaced a store, unless that mirror was replaced itself. Returns whether it is new."""
        stores = stores_in(statements[0].body, self._community) if statements else ()
        if not stores or not statements[0].body.isascii():
            return False
        if any(stores[-1] in stores_in(known.body, self._community) for known in self.statement):
            return False
        self.statement = statements[:1]
        self._out.append(Persist(key=CONTINUATION, data=json_bytes(signed_to_json(statements[0]))))
        return True
