"""Messages about a community's standbys: their states, what is wrong with them, and the advice for a founder."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from dcnr.cli.show.output import duration, printable, warn

if TYPE_CHECKING:
    from dcnr.protocol.messages import StandbyState, Status

FOUNDER_ADVICE = """\
You govern with your key. Keep a copy on another machine or a USB stick:  dcnr identity backup FILE
If this machine is lost, a standby can only take over with a governor's key.
A standby keeps the model answering while this machine is off. On another member's machine:  dcnr standby INVITE"""
ADVISED = "founder-advised"
"""The file in a home that records that its user has been given :data:`FOUNDER_ADVICE`."""
_SILENT_S = 15.0
"""Time without a report after which a standby is shown as silent. It spans several reporting intervals."""


def advise_founder(home: Path) -> None:
    """Prints :data:`FOUNDER_ADVICE`, once for the home of a community's orchestrator or ``dcnr up``."""
    if not (home / ADVISED).exists():
        warn(FOUNDER_ADVICE)
        home.mkdir(parents=True, exist_ok=True)
        (home / ADVISED).touch()


def described(state: StandbyState) -> str:
    """One line about a standby's lag, the age of its copy, its queue and its reachability."""
    if state.silent_s < 0:
        return "has not reported since the orchestrator started" if state.addresses else "has not reported yet"
    parts = (
        f"silent for {duration(state.silent_s)}" if state.silent_s > _SILENT_S else "",
        "mirror incomplete" if state.behind_s < 0 else f"at most {duration(max(state.behind_s, 1))} behind",
        "no copy to serve from" if state.age_s < 0 else f"serving copy {duration(max(state.age_s, 1))} old",
        f"{state.waiting} queued",
        f"at {state.direct[0]}" if state.direct else "not directly reachable",
        f"gateway {state.url}" if state.url else "no gateway for others",
        state.problem,
    )
    return printable(", ".join(filter(None, parts)))


def reachability_warnings(status: Status) -> list[str]:
    """Warnings for a community that has standbys, but none that machines reach, or none that people reach. Copies serve nobody, and a
    standby that has not reported may be one."""
    serving = [state for state in status.standbys if not state.copy_only and (state.addresses or state.silent_s >= 0)]
    if serving and not any(state.direct for state in serving):
        return [
            "no standby is directly reachable, so PNodes and people elsewhere cannot use one while the store is away: forward the "
            "ports of a standby's --listen and --http in its router's settings"
        ]
    if serving and not any(state.url for state in serving):
        return ["no standby has a gateway that others reach: start one with --http 0.0.0.0:8000 or --public-url URL"]
    return []


def warnings(status: Status) -> list[str]:
    """All warnings about the standbys of a network."""
    if status.community and not status.standbys:
        return [
            "this community has no standby, so its model stops answering while the store's machine is off. On another member's "
            "machine:  dcnr standby INVITE"
        ]
    return reachability_warnings(status)


def warn_of(problems: list[str]) -> None:
    for problem in problems:
        warn(f"warning: {problem}")
