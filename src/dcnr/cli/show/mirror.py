"""Messages about the replication lag of a store's mirror and standbys."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dcnr.cli.show.output import duration, printable, warn
from dcnr.cli.show.standbys import described
from dcnr.errors import Unavailable

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.protocol.messages import MirrorState, Status


def lag(state: MirrorState) -> str:
    behind = "not known to be complete" if state.behind_s < 0 else f"at most {duration(max(state.behind_s, 1))} behind"
    return printable(f"{behind}: {state.problem}" if state.problem else behind)


def tell_mirrored(net: Client, part: str, advice: str = "") -> Status | None:
    """After a change that a user has asked for, says whether the mirror and the standbys have it. Returns the network's status, if any.
    ``advice`` is printed if a standby lacks it."""
    try:
        status = net.status(part)
    except Unavailable:
        warn(
            "the change was made, but the orchestrator has not said whether a mirror or standby has it: see `dcnr status`"
        )
        return None
    for state in status.mirror:
        later = f"does not have it yet, and is {lag(state)}. `dcnr status` shows when it has caught up"
        warn(f"the mirror {'has it' if state.behind_s == 0 else later}")
    lacking = [standby for standby in status.standbys if not standby.confirmed]
    serving = [standby for standby in lacking if not standby.copy_only and (standby.addresses or standby.silent_s >= 0)]
    for standby in lacking:
        if standby.excluded and standby.copy_only:
            warn(f"copy {standby.peer[:12]} is excluded, and deletes its files. For a new one:  dcnr invite --copy")
            continue
        lack = "does not have it yet, and would serve as before" if standby in serving else "will copy it"
        warn(f"standby {standby.peer[:12]} {lack} ({described(standby)})")
    if serving and advice:
        warn(advice)
    if status.standbys and not lacking:
        warn("every standby has it")
    return status
