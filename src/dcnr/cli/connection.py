"""Finds the network for a command: ``--network``, ``DCNR_NETWORK``, a local ``dcnr up``, or the community that this machine has joined."""

from __future__ import annotations

import json
import os
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dcnr.base.platform import files
from dcnr.base.platform.durable import lock, open_file, read_file, remove, replace_whole
from dcnr.cli.show.output import warn
from dcnr.community.membership.invite import Invite
from dcnr.errors import Unreachable, UsageError
from dcnr.runtime.home.addresses import parse_hosts
from dcnr.runtime.process.state import STANDBY_COMMANDS, joined_home, orchestrator_store, standby_home, state_folder

if TYPE_CHECKING:
    from dcnr.client.blocking import Client

START_MOST_S = 180.0
"""Maximum time that a command waits for a network that is starting. After that, the start counts as failed."""
START_CHECK_S = 0.2


@dataclass(frozen=True, slots=True, kw_only=True)
class UpNote:
    """Record by which commands discover a ``dcnr up``, ``chat`` or ``orchestrator`` that runs a network here: addresses, pid and home."""

    address: str
    """Comma-separated addresses of the orchestrators of a network that runs on this machine. Empty while they start."""
    pid: int
    home: Path
    started: str | float
    """Start time of the process, which detects a reused process id (:func:`~dcnr.base.platform.process_start.is_start_of`)."""


def running_networks() -> list[UpNote]:
    """The networks that `dcnr up` runs on this machine, newest first."""
    return [note for note in every_network() if note.address]


def every_network() -> list[UpNote]:
    """The networks that `dcnr up` runs or is still starting on this machine."""
    try:
        newest = json.loads(read_file(_file()))
        notes = [newest, *newest.get("earlier", ()), *newest.get("starting", ())]
    except (OSError, ValueError, TypeError, AttributeError):
        return []
    return [running for note in notes if (running := _running(note)) is not None]


def _running(note: Any) -> UpNote | None:
    """Parses one record of the file of running networks; ``None`` if it is malformed, or its process was killed and left it behind."""
    import psutil

    from dcnr.base.platform.process_start import is_start_of

    try:
        started = note.get("process_started", note.get("process_created"))
        running = UpNote(address=str(note["address"]), pid=int(note["pid"]), home=Path(note["home"]), started=started)
        # Process ids are reused; an id together with the start time is unique.
        return running if is_start_of(running.pid, started) else None
    except (ValueError, KeyError, TypeError, AttributeError, psutil.Error):
        return None


def leave_note(address: str, home: Path) -> None:
    """Record this process's orchestrator for the other commands, as long as the process runs. '' = it is starting."""
    from dcnr.base.platform.process_start import start_of

    files.make_private_folder(_file().parent)
    _record(UpNote(address=address, pid=os.getpid(), home=home.resolve(), started=start_of(os.getpid())))


@contextmanager
def up_note(address: str, home: Path) -> Iterator[None]:
    """Record this process's network for the other commands while the block runs."""
    leave_note(address, home)
    try:
        yield
    finally:
        _record()


def _file() -> Path:
    """Path of the file that lists this machine's networks: the newest at top level, others in ``earlier`` and ``starting``."""
    return state_folder() / "up.json"


def _record(*own: UpNote) -> None:
    """Rewrites the file of running networks under a lock, replacing this process's note with ``own``, or removing it."""
    path = _file()
    guard = path.with_suffix(".lock")
    with open_file(guard, "ab") as file:
        lock(file.fileno(), guard, wait=True)  # Two networks may start or end at the same time.
        notes = [
            {"address": note.address, "pid": note.pid, "process_started": note.started, "home": str(note.home)}
            for note in (*own, *(other for other in every_network() if other.pid != os.getpid()))
        ]
        if not notes:
            remove(path)
            return
        newest, *earlier = [note for note in notes if note["address"]] or [{}]
        starting = [note for note in notes if not note["address"]]
        replace_whole(path, json.dumps(newest | {"earlier": earlier, "starting": starting}).encode())


def find_network(given: str | None, name: str = "") -> str:
    """Returns the address of the network to use: ``given``, a local `dcnr up`, or the joined community. Raises :class:`Unreachable`.

    ``name``: an argument that is no file, and so may be a name on the network. If it looks like a path and there is no network, the error
    is a :class:`UsageError` about the missing file.
    """
    if given:
        return given
    running = _awaited()
    if not running:
        from dcnr.runtime.home.home import community_of

        joined = community_of(joined_home())
        if joined is not None and joined.addresses:
            return str(Invite(community=joined.community, addresses=joined.addresses))
        if standby := standby_address(standby_home()):
            return standby
        if Path(name).suffix or len(Path(name).parts) > 1:
            raise UsageError(
                f"file not found: {name}. If it is a name on a network, start that with `dcnr up` or give --network ADDR"
            )
        _refuse_if_taken_over()
        if orchestrator_store().is_dir():
            raise Unreachable(
                "no network is ready on this machine: start its `dcnr orchestrator` again, or name one with --network ADDR"
            )
        raise Unreachable(
            "no network is ready on this machine, and it has joined no community. Start a network with `dcnr up`, or name one with "
            "--network HOST:PORT or, from an invite, --network dcnr://COMMUNITY@HOST:PORT"
        )
    warn_of_several(running, "; --network ADDR chooses another one")
    return running[0].address


def _refuse_if_taken_over() -> None:
    """Raises :class:`Unreachable` with the new store's address if a standby has replaced the store in a default home."""
    from dcnr.protocol.session.lineage import SUPERSEDED, takeover_reason

    for home in ("up", "orchestrator"):
        marker = state_folder() / home / "store" / SUPERSEDED
        if not marker.is_file():
            continue
        if reason := takeover_reason(read_file(marker)):
            raise Unreachable(reason)


def standby_address(home: Path) -> str:
    """Returns the address for commands of the standby that runs with this home; '' = none does."""
    from dcnr.runtime.home.home_lock import user_of

    file = home / STANDBY_COMMANDS
    return read_file(file).decode() if file.exists() and user_of(home) else ""


def _awaited() -> list[UpNote]:
    """Returns the networks that run on this machine. If there is none but one is starting, first waits for it."""
    end, announced = time.monotonic() + START_MOST_S, False
    while not (running := running_networks()):
        starting = every_network()
        if not starting or time.monotonic() >= end:
            break
        if not announced:
            warn(f"waiting for the network that process {starting[0].pid} is starting")
            announced = True
        _pause()
    return running


def _pause() -> None:
    threading.Event().wait(START_CHECK_S)


def warn_of_several(running: Sequence[UpNote], choice: str = "") -> None:
    """List the networks on standard error if there are several. ``choice`` says how to choose another one than the newest."""
    if len(running) > 1:
        warn(f"`dcnr up` runs {len(running)} networks on this machine. This command uses the newest{choice}:")
        for note in running:
            warn(f"  {note.address}  (home {note.home}, process {note.pid})")


def open_client(given: str | None, data_from: str = "", name: str = "") -> Client:
    """Connects to the network that :func:`find_network` finds. ``data_from``: the value of ``--data-from``."""
    from dcnr.client.wiring import connect

    allowed = parse_hosts(data_from)
    return connect(find_network(given, name), data_from=allowed)
