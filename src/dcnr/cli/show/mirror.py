"""Messages about the replication lag of a store's mirror."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from dcnr.cli.show.output import duration, printable, warn
from dcnr.errors import Unavailable

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.protocol.messages import MirrorState


def lag(state: MirrorState) -> str:
    behind = "not known to be complete" if state.behind_s < 0 else f"at most {duration(max(state.behind_s, 1))} behind"
    return printable(f"{behind}: {state.problem}" if state.problem else behind)


def tell_mirrored(net: Client, part: str) -> None:
    """After a change that a user has asked for, say whether it would survive the loss of the store. Nothing is said without a mirror."""
    with suppress(Unavailable):  # The change was made, whether or not the orchestrator still answers.
        state = net.mirrored(part)
        if state is not None and state.behind_s == 0:
            warn("the mirror has it")
        elif state is not None:
            warn(f"the mirror does not have it yet, and is {lag(state)}. `dcnr status` shows when it has caught up")
