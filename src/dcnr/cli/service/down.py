"""``dcnr up --detach`` and ``dcnr down``: a local network in the background."""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from dcnr.base.platform import processes
from dcnr.cli.connection import every_network, running_networks
from dcnr.cli.show.output import say
from dcnr.errors import Unavailable, UsageError


def detach_network(context: typer.Context) -> None:
    """Starts the ``dcnr up`` of ``context`` as a detached process, and returns when its network is ready."""
    from dcnr.cli.service.definition import define
    from dcnr.cli.service.lifecycle import install

    service = define(context, "detached", without="detach")
    install(service)
    for note in running_networks():
        if note.home == Path(service.home):
            say(f"network at {note.address}: runs in the background, home {note.home}")
    say(f"`dcnr service logs {service.name}` shows its output, and `dcnr down` stops it")


def down(
    home: Annotated[
        Path | None, typer.Option(help="Home folder of the network. Not needed if there is only one.")
    ] = None,
) -> None:
    """Stop the network that `dcnr up` runs on this machine. Its data stay, and unfinished sessions continue at its next start."""
    from dcnr.cli.service.definition import STOP_S, installed
    from dcnr.cli.service.detached import POLL_S
    from dcnr.cli.service.lifecycle import remove
    from dcnr.runtime.local.supervisor import PROCESSES

    detached = {Path(service.home): service for service in installed() if service.command == "up"}
    # A single orchestrator leaves a note too, but has no child processes.
    running = {note.home: note for note in every_network() if not note.address or (note.home / PROCESSES).exists()}
    homes = sorted(folder for folder in {*detached, *running} if home is None or folder == home.resolve())
    if len(homes) > 1:
        raise UsageError(f"found {len(homes)} networks: choose one with --home {' or '.join(map(str, homes))}")
    if not homes:
        say(f"`dcnr up` does not run {f'with home {home}' if home else 'on this machine'}")
        return
    (folder,) = homes
    if folder in detached:
        remove(detached[folder])
    if (note := running.get(folder)) in every_network() and note is not None:
        with suppress(ProcessLookupError):
            processes.request_stop(note.pid)
        deadline = time.monotonic() + STOP_S
        # The note is removed before the child processes end, and their list afterwards.
        while note in every_network() or (folder / PROCESSES).exists():
            if time.monotonic() > deadline:
                raise Unavailable(f"process {note.pid} has not ended within {STOP_S} s: try again")
            threading.Event().wait(POLL_S)
    say(f"the network with home {folder} has stopped")
