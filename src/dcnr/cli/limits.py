"""``dcnr limits``: shows and changes what a volunteer lets this machine's PNode use."""

from __future__ import annotations

import time
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.base.limits import LIMITS
from dcnr.cli.flags import headings
from dcnr.cli.options import JsonOption, KeepAwakeOption, KeepServingOption, PNodeHomeOption
from dcnr.cli.show.output import duration, moment, print_fields, print_json, say, size, warn
from dcnr.errors import UsageError
from dcnr.runtime.home.home_lock import user_of
from dcnr.runtime.process.state import joined_home

if TYPE_CHECKING:
    from dcnr.pnode.limits import VolunteerLimits
    from dcnr.runtime.home.totals import Totals


def _value(metavar: str, about: str) -> Any:
    return typer.Option(metavar=metavar, help=about)


@headings({"How much": "cpu memory disk up down traffic", "When": "hours mains_only idle_only keep_awake keep_serving"})
def limits(
    cpu: Annotated[str | None, _value("PERCENT", "Share of the processor time of its threads, such as 50%.")] = None,
    memory: Annotated[str | None, _value("SIZE", "Memory for models, such as 4GiB.")] = None,
    disk: Annotated[str | None, _value("SIZE", "Disk space for all files in its home, such as 20GiB.")] = None,
    up: Annotated[str | None, _value("SIZE", "Bytes per second to send, such as 500K.")] = None,
    down: Annotated[str | None, _value("SIZE", "Bytes per second to receive.")] = None,
    traffic: Annotated[str | None, _value("SIZE", "Bytes to send and receive per calendar month.")] = None,
    hours: Annotated[
        str | None, _value("HOURS", "Hours of the week in which it computes, such as 22-7 or 'mon-fri 18-8; sat-sun'.")
    ] = None,
    mains_only: Annotated[
        bool | None, typer.Option("--mains-only/--no-mains-only", help="Rest while this machine runs on battery.")
    ] = None,
    idle_only: Annotated[
        bool | None,
        typer.Option("--idle-only/--no-idle-only", help="Rest while other programs use over 25 % of the processor."),
    ] = None,
    keep_awake: KeepAwakeOption = None,
    keep_serving: KeepServingOption = None,
    defaults: Annotated[bool, typer.Option("--defaults", help="Return to the limits of a new volunteer.")] = False,
    home: PNodeHomeOption = None,
    json: JsonOption = False,
) -> None:
    """Show or change when this machine computes, and how much.

    Also shows what its PNode does, and what it has given. Limits are remembered, and a running PNode applies them within seconds. The
    value off removes a limit.
    """
    given = locals()
    from dcnr.pnode.process import settings
    from dcnr.runtime.home.totals import Totals

    folder = home or joined_home()
    if home is not None and not home.is_dir():
        raise UsageError(f"--home {home}: there is no such folder. Expected the home folder of a PNode")
    changes = {name: given[name] for name in settings.LIMIT_NAMES if given[name] is not None}
    current = settings.load(folder, forget=settings.LIMIT_NAMES if defaults else ())
    if defaults or not (folder / "boot").exists():
        current = settings.NEW_VOLUNTEER | current
    if changes or defaults:
        current = settings.change(folder, current, changes)
    chosen, totals, running = settings.parse_limits(current), Totals.load(folder), bool(user_of(folder))
    if "group" in current:
        warn("warning: this is a group machine, which has no PNode. Only --memory applies, from its next start on")
    if (changes or defaults) and home is None and not (folder / "boot").exists():
        warn("warning: this machine has not run `dcnr join` yet. For a PNode with another home folder, add --home")
    if json:
        typed = {name: current.get(name) for name in settings.LIMIT_NAMES}
        print_json({"limits": typed, "running": running, "totals": asdict(totals)})
        return
    print_fields(_describe(chosen))
    say("")
    if changes or defaults:
        say("saved. " + ("The PNode applies them within seconds" if running else "They apply when the PNode starts"))
    else:
        print_fields(_given(totals, folder, running=running))


def _describe(limits: VolunteerLimits) -> dict[str, str]:
    def amount(count: int | None, unit: str = "", unset: str = "unlimited") -> str:
        return unset if count is None else f"{size(count)}{unit}"

    return {
        "cpu": f"{100 * (limits.cpu or 1):g} % of the time of its threads",
        "memory": amount(limits.memory, unset="the default: half of what is available at its start"),
        "disk": amount(
            limits.disk, unset=f"the default: half of the free space, at least {size(LIMITS.disk_least_bytes)}"
        ),
        "up": amount(limits.up, "/s"),
        "down": amount(limits.down, "/s"),
        "traffic": amount(limits.traffic, " per month"),
        "hours": "all" if limits.hours is None else limits.hours.text,
        "mains-only": "yes" if limits.mains_only else "no",
        "idle-only": "yes" if limits.idle_only else "no",
        "keep-awake": "yes" if limits.keep_awake else "no",
        "keep-serving": "yes" if limits.keep_serving else "no",
    }


def _given(totals: Totals, folder: Path, *, running: bool) -> dict[str, str]:
    """Describes the PNode's status and totals."""
    from dcnr.runtime.home.sensors import month
    from dcnr.runtime.home.totals import has_current_status

    fields = {"status": f"no PNode runs with home {folder}"}
    if running:
        started_unix_s = (folder / "lock").stat().st_mtime
        fields = {"status": "starting", "since": moment(started_unix_s)}
        if totals.doing and has_current_status(folder):
            fields = {"status": totals.doing, "since": moment(totals.doing_unix_s)}
        fields |= {"warning": totals.warning} if totals.warning else {}
    if totals.first_unix_s:
        this_month = totals.month_bytes if totals.month == month(time.time()) else 0
        fields |= {
            "first start": moment(totals.first_unix_s),
            "running": f"{duration(totals.running_s)}, with work for {duration(totals.working_s)}",
            "processor time": duration(totals.processor_s),
            "traffic": f"{size(totals.sent_bytes)} sent, {size(totals.received_bytes)} received; {size(this_month)} this month",
            "disk in use": size(totals.disk_bytes),
        }
    return fields
