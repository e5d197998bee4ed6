"""What a PNode knows of a continued store, and passes on to orchestrators (:mod:`dcnr.session.lineage`)."""

from __future__ import annotations

import json
from contextlib import suppress

from dcnr.machine import Effect, Persist
from dcnr.model.graph import json_bytes
from dcnr.protocol import messages as m
from dcnr.session.lineage import stores_in
from dcnr.session.log import signed_from_json, signed_to_json

CONTINUATION = "continuation.json"
"""Its key in the home."""


class Continuation:
    """``stored`` is the content of :data:`CONTINUATION`. ``community``: its id, or ''. Effects are appended to ``out``."""

    def __init__(self, stored: bytes | None, community: str, out: list[Effect]) -> None:
        self._community = community
        self._out = out
        self.statement: tuple[m.Signed, ...] = ()
        with suppress(ValueError, TypeError):  # Orchestrators say it again.
            self.statement = (signed_from_json(json.loads(stored or b"")),)

    def heard(self, statements: tuple[m.Signed, ...]) -> bool:
        """Keep what an orchestrator says, unless its store is known to be continued itself. Returns whether it is news."""
        stores = stores_in(statements[0].body, self._community) if statements else ()
        if not stores or not statements[0].body.isascii():
            return False
        if any(stores[-1] in stores_in(known.body, self._community) for known in self.statement):
            return False
        self.statement = statements[:1]
        self._out.append(Persist(key=CONTINUATION, data=json_bytes(signed_to_json(statements[0]))))
        return True
