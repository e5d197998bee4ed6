"""What the commands do and say to move a governor's key off a server (:mod:`dcnr.orchestrator.process.governor_key`)."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from dcnr.base.platform.durable import read_file
from dcnr.base.platform.shell import quote
from dcnr.cli.show.output import say
from dcnr.runtime.process.state import client_key, joined_home, key_offer

if TYPE_CHECKING:
    from dcnr.protocol.messages import NodeInfo, Status

BACK_UP = "dcnr identity backup FILE"
_STILL_THERE = "the governor's key is still on the server, where an intruder could sign a charter"


def fetch_key(home: Path, http_proxy: str = "") -> Path | None:
    """Fetches the key that is offered to the PNode with this home, and returns its file. Raises ``OSError``."""
    import asyncio

    from dcnr.orchestrator.process.governor_key import fetch

    return asyncio.run(fetch(home, http_proxy))


def say_fetched(file: Path | None) -> None:
    """Tells the founder where the fetched key is, and what lets the server delete its copy."""
    if file is None:
        return
    if file == client_key():
        say("This machine now has the governor's key, so govern from here.")
    else:
        say("This machine now has the governor's key too. You have another key, which stays. To use the governor's:")
        say(f"  dcnr identity new --from {quote(str(file))} --replace")
    say(f"Back it up, as on a USB stick. Then the server deletes its own copy:\n  {BACK_UP}")


def runs_here(info: NodeInfo) -> bool:
    """Whether a PNode is this machine's own, so that the key would not leave by moving to it."""
    file = joined_home() / "peer_id"
    return file.exists() and read_file(file).decode().strip() == info.descriptor.peer


def warnings(status: Status, nodes: Sequence[NodeInfo], *, is_governor: bool) -> list[str]:
    """Returns the command with which the user goes on, if the server keeps the key. ``is_governor``: the user has a governor's key."""
    from dcnr.community.membership.names import name_of
    from dcnr.runtime.process.joining import local_key

    if not (status.keeps_governor_key and is_governor):
        return []
    if local_key(status.descriptor.peer) == client_key():  # This is not the server.
        return [f"{_STILL_THERE}. It is deleted there once you have made a backup here:  {BACK_UP}"]
    if key_offer().exists():
        return [f"{_STILL_THERE}. On your own machine, once it has joined:  {BACK_UP}"]
    trusted = [info for info in nodes if info.operator and not info.untrusted and not runs_here(info)]
    if len(trusted) == 1:
        machine = trusted[0].descriptor.peer[:12]
        return [f"{_STILL_THERE}. If {name_of(trusted[0])} is your own machine:  dcnr identity move {machine}"]
    return [f"{_STILL_THERE}. To move it to a trusted machine of your own:  dcnr identity move MACHINE"]
