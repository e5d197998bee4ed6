"""Deletes what a PNode's state machine does not reach, once the machine may no longer hold it: search caches, and a refused PNode's files.

Commands and gateways that call in the name of their machine's PNode keep their caches in that PNode's home, because its service may
write nowhere else.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from dcnr.errors import NotAdmitted
from dcnr.runtime.driver.keys import open_key
from dcnr.runtime.home.home import community_of
from dcnr.runtime.home.home_cleanup import SEARCH, clear
from dcnr.runtime.process.joining import open_community
from dcnr.runtime.process.state import client_key, joined_home, orchestrator_store, state_folder

_CHECK_S = 2.0


def search_folder(home: Path, *, as_machine: bool) -> Path:
    """Returns the folder for the search cache of the command or gateway with this home. ``as_machine``: it calls as the joined PNode."""
    if not as_machine:
        return home / SEARCH
    _delete_index(home / SEARCH)
    return joined_home() / SEARCH / home.name


def forget_documents(home: Path) -> None:
    """Deletes the search caches that were filled in the name of the PNode with this home, also where version 0.6.0 has kept them."""
    shutil.rmtree(home / SEARCH, ignore_errors=True)
    if _commands_use(home):
        _delete_index(state_folder() / SEARCH)
        _delete_index(state_folder() / "gateway" / SEARCH)


async def forget_when(forbidden: Callable[[], bool], home: Path) -> None:
    """Calls :func:`forget_documents` whenever ``forbidden`` becomes true, until this is canceled."""
    was_forbidden = False
    while True:
        if (is_forbidden := forbidden()) and not was_forbidden:
            await asyncio.to_thread(forget_documents, home)
        was_forbidden = is_forbidden
        await asyncio.sleep(_CHECK_S)


async def forgetting_if_refused(joining: Awaitable[None], home: Path) -> None:
    """Awaits a PNode's request to join. If it is not admitted, its home is cleared before the error ends the process."""
    try:
        await joining
    except NotAdmitted:
        with suppress(OSError):
            forget_documents(home)
            clear(home)
        raise


def _commands_use(home: Path) -> bool:
    """Whether this user's commands call in the name of the PNode with this home, because the user has no rights of their own."""
    if home.resolve() != joined_home().resolve() or orchestrator_store().exists():
        return False
    known = community_of(home)
    if known is None or not client_key().exists():
        return known is not None
    charter = open_community(known.community, known.charters).charter
    return open_key(client_key()).key.hex() not in (*charter.producers, *charter.keys)


def _delete_index(folder: Path) -> None:
    for file in folder.glob("*.sqlite*"):
        with suppress(OSError):
            file.unlink()
