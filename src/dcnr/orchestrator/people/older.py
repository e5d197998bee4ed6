"""Refuses a request whose log entries an older orchestrator on the same store would skip."""

from __future__ import annotations

from collections.abc import Callable

from dcnr.errors import Refused
from dcnr.flow import Flow

FindOlder = Callable[[], Flow[list[str]]]
"""Returns the addresses of the store's living orchestrators that lack a feature."""


async def refuse_beside_older(find: FindOlder, what: str) -> None:
    """Raises :class:`Refused` if there is such an orchestrator. ``what`` begins the message: "nobody can be erased"."""
    if older := await find():
        raise Refused(f"{what} while the older orchestrator at {older[0]} shares the store: upgrade or stop it first")
