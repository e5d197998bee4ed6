"""The outcome of a person's action on an item: it is done, it was done already, or something else has overtaken it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from dcnr.community.people.log import Entry


@dataclass(frozen=True, slots=True, kw_only=True)
class Overtaken:
    """The decision to change nothing, because the item is neither as the person saw it nor as the person wants it."""

    by: str
    """Code of what has happened instead. The pages explain it with the text ``failure.overtaken_<by>`` of their catalog."""


Decision = Entry | Overtaken | None
"""The entry that carries out an action, or why there is none. ``None`` = the item is in the wanted state already."""


def outcome_of(decision: Decision) -> dict[str, Any]:
    """Returns the fields ``outcome`` and ``by`` of the reply to an action."""
    if isinstance(decision, Overtaken):
        return {"outcome": "overtaken", "by": decision.by}
    return {"outcome": "already" if decision is None else "done"}
