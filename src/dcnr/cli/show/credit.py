"""Credit, the validated work (FLOPs) of each PNode: printed as a table, and checked from a file of ``dcnr nodes --credit --export``."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.cli.show.output import number, print_table
from dcnr.community.membership.community import Community
from dcnr.community.trust.charter import Charters
from dcnr.community.trust.ledger import Ledger
from dcnr.errors import ProtocolError
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.community.ledger import credits_of, open_entry
from dcnr.protocol.messages import Credit
from dcnr.runtime.driver.keys import verify
from dcnr.runtime.home.charter_files import open_envelope


def print_credits(credits: Iterable[Credit], names: Mapping[str, str]) -> None:
    """``names``: of the PNodes that an orchestrator knows, by id. The ledger has none."""
    print_table(
        ("pnode", "name", "validated FLOP", "audits passed in a row", "quarantines"),
        ((one.peer[:12], names.get(one.peer, "-"), number(one.flops), one.passed, one.quarantines) for one in credits),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifiedCredit:
    """Each PNode's validated work, recomputed from an exported ledger whose signatures are valid. ``entries``: the ledger's length."""

    community: str
    entries: int
    credits: tuple[Credit, ...]


def read_export(content: bytes) -> Any:
    """Parses a file of ``dcnr nodes --credit --export``; ``None`` if ``content`` is something else."""
    try:
        value = json.loads(content)
    except (ValueError, RecursionError):
        return None
    return value if isinstance(value, dict) and "ledger" in value else None


def check_export(value: Any) -> VerifiedCredit:
    """Verify an exported ledger, and recompute each PNode's validated work. Raises :class:`ProtocolError` if it was changed or has gaps."""
    try:
        name, signed, charters = str(value["community"]), list(value["ledger"]), list(value["charters"])
    except (KeyError, TypeError) as error:
        raise ProtocolError(f"malformed export of the credit: {error}") from error
    known = Charters(name, open_envelope)
    known.offer(tuple(map(json_bytes, charters)))
    community, ledger = Community(known, verify), Ledger(LIMITS)
    for each in signed:
        entry = open_entry(json_bytes(each), community)
        first = ledger.entries == 0
        if entry.number != ledger.entries + 1 and not (first and entry.ledger is not None):
            raise ProtocolError(f"entry {ledger.entries + 1} of the ledger is missing")
        ledger.add(entry)
    return VerifiedCredit(community=name, entries=len(signed), credits=credits_of(ledger))
