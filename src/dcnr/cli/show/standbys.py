"""Messages about a community's standbys: their states, what is wrong with them, and the advice for a founder."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from dcnr.base.platform import files
from dcnr.cli.show.output import duration, moment, printable, warn

if TYPE_CHECKING:
    from dcnr.community.membership.health import Finding
    from dcnr.protocol.messages import StandbyState, Status

FOUNDER_ADVICE = """\
You govern with your key. Keep a copy on another machine or a USB stick:  dcnr identity backup FILE
If this machine is lost, a standby can only take over with a governor's key.
A standby keeps the model answering while this machine is off, and reads everything. On another machine that you trust:  dcnr standby INVITE"""
ADVISED = "founder-advised"
"""The file in a home that records that its user has been given :data:`FOUNDER_ADVICE`."""
_FIRST_COPY = "still downloading"
_REST_OF_COPY = "has people's data and the current model, still comparing or downloading the rest"


def advise_founder(home: Path) -> None:
    """Prints :data:`FOUNDER_ADVICE`, once for the home of a community's orchestrator or ``dcnr up``."""
    if not (home / ADVISED).exists():
        warn(FOUNDER_ADVICE)
        files.make_private_folder(home)
        (home / ADVISED).touch(0o600)


def described(state: StandbyState) -> str:
    """One line about a standby's lag, the age of its copy, its queue and its reachability."""
    from dcnr.community.membership.health import SILENT_S

    if state.silent_s < 0:
        if state.copy_only:
            removal = f"dcnr charter propose --remove-standby {state.peer[:12]}"
            return f"a copy, which has not reported since the orchestrator started. If it is not needed:  {removal}"
        return "has not reported since the orchestrator started" if state.addresses else "has not reported yet"
    silence = f"silent for {duration(state.silent_s)}" if state.silent_s > SILENT_S else ""
    lag = "mirror incomplete" if state.behind_s < 0 else f"at most {duration(max(state.behind_s, 1))} behind"
    if state.copy_only:
        if state.behind_s < 0:
            lag = _FIRST_COPY if state.age_s < 0 else _REST_OF_COPY
        return printable(", ".join(filter(None, ("a copy", silence, lag, state.problem))))
    parts = (
        silence,
        lag,
        "no copy to serve from" if state.age_s < 0 else f"serving copy {duration(max(state.age_s, 1))} old",
        f"{state.waiting} queued",
        f"at {state.direct[0]}" if state.direct else "not directly reachable",
        f"gateway {state.url}" if state.url else "no gateway for others",
        state.problem,
    )
    return printable(", ".join(filter(None, parts)))


def reachability_warnings(status: Status) -> list[str]:
    """Warnings for a community that has standbys, but none that machines reach, or none that people reach."""
    from dcnr.community.membership.health import reachability_findings

    return [warning(finding, status) for finding in reachability_findings(status)]


def warning(finding: Finding, status: Status) -> str:
    """Words a finding about the standbys of a network, or about what they lack; '' = it is another one."""
    match finding.kind:
        case "no_copy" | "uncopied":
            return _single_copy_warning(finding, status)
        case "no_standby":
            return (
                "this community has no standby, so its model stops answering while the store's machine is off. A standby reads "
                "everything. On another machine that you trust:  dcnr standby INVITE"
            )
        case "copy_old":
            return (
                f"standby {finding.names[0]} has copied nothing since {moment(finding.unix_s)} or earlier: turn it on"
            )
        case "set_aside":
            subject = "1 decision" if finding.count == 1 else f"{finding.count} decisions"
            return (
                f"a takeover or restore has missed {subject}. A governor sees and accepts them with:  dcnr store accept"
            )
        case "standby_unreachable":
            return (
                "no standby is directly reachable, so PNodes and people elsewhere cannot use one while the store is away: forward the "
                "ports of a standby's --listen and --http in its router's settings"
            )
        case "standby_without_gateway":
            return "no standby has a gateway that others reach: start one with --http 0.0.0.0:8000 or --public-url URL"
        case _:
            return ""


def _single_copy_warning(finding: Finding, status: Status) -> str:
    place = "in the bucket only" if status.store.startswith("s3:") else "on one machine only"
    since, reporting = f"since {moment(finding.unix_s)}", finding.names
    if finding.kind == "no_copy":
        lack = f"everything is {place}, {since}: this community has no standby with a copy"
        if reporting:
            return f"{lack}. Standby {reporting[0]} is making its first"
        # As after `dcnr init`, until its command is typed.
        if any(state.copy_only and not state.excluded for state in status.standbys):
            lack += ". The machine that was invited to keep one is off, or has yet to use its invite"
        return f"{lack}. {_how_to_copy(status)}"
    lack = f"{'1 change is' if finding.count == 1 else f'{finding.count} changes are'} {place}, {since}"
    if reporting:
        return f"{lack}, until standby {reporting[0]} has caught up"
    return f"{lack}, because no standby is on. Turn one on, or add another. {_how_to_copy(status)}"


def _how_to_copy(status: Status) -> str:
    """Returns the command for a second copy. A machine that has joined the community can keep it, unless it has the store."""
    from dcnr.cli.connection import running_networks
    from dcnr.runtime.home.home import community_of
    from dcnr.runtime.process.state import copy_home, joined_home

    joined = community_of(joined_home())
    is_member = joined is not None and joined.community == status.community
    if is_member and not running_networks() and not copy_home(joined_home()).exists():
        return 'A copy holds everything. To keep one on this machine, a governor types:  dcnr service install join "$(dcnr invite --copy)"'
    return "For a copy on another machine, type this where a governor's key is:  dcnr invite --copy"


def advise_on_replaced(orchestrators: Iterable[str]) -> None:
    """After a takeover or restore, says what the orchestrators with these keys may still do."""
    from dcnr.community.membership.identity import peer_of
    from dcnr.community.trust.takeover import DELIVERY_DAYS

    warn(
        f"If the old server starts again within {DELIVERY_DAYS} days, it delivers what only it has, including withdrawals. If it is in "
        "the wrong hands, forbid that now:"
    )
    for key in orchestrators:
        warn(f"  dcnr nodes block {peer_of(bytes.fromhex(key))}")


def warn_of(problems: list[str]) -> None:
    for problem in problems:
        warn(f"warning: {problem}")
