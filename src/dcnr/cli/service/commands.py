"""``dcnr service``: a PNode, an orchestrator, a gateway or a standby that runs in the background and starts with the machine."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.base.platform import files, processes
from dcnr.cli import layers
from dcnr.cli.domain import record_consent, refuse_root, require_ports
from dcnr.cli.gateway import open_keys
from dcnr.cli.governor_key import fetch_key, say_fetched
from dcnr.cli.identity import open_identity
from dcnr.cli.options import JsonOption
from dcnr.cli.orchestrator import serves_community
from dcnr.cli.parsing import read_invite
from dcnr.cli.show.output import print_json, print_table, say, warn
from dcnr.cli.show.standbys import advise_founder
from dcnr.errors import UnknownName, UsageError
from dcnr.runtime.process.state import copy_home

if TYPE_CHECKING:
    from dcnr.cli.service.definition import Service

COMMANDS = ("join", "pnode", "orchestrator", "gateway", "standby")
NameArgument = Annotated[
    str, typer.Argument(help="The service, as `dcnr service status` names it. Not needed if there is only one.")
]

app = typer.Typer(help="Run a PNode, orchestrator, gateway or standby as a service.", no_args_is_help=True)


@app.command("install", context_settings={"ignore_unknown_options": True})
def install(
    context: typer.Context,
    words: Annotated[
        list[str],
        typer.Argument(metavar="COMMAND [OPTIONS]", help=f"One of {', '.join(COMMANDS)}, with its usual arguments."),
    ],
    system: Annotated[
        bool, typer.Option("--system", help="Install a systemd unit of the system, with sudo. It still runs as you.")
    ] = False,
) -> None:
    """Start a command as a service, now and at each boot or sign-in.

    For a volunteer: `dcnr service install join INVITE`. It uses systemd, launchd or the Task Scheduler, and without them a detached
    process. Installing it again replaces its options. It takes the place of a `dcnr join` that runs in a terminal.
    """
    from dcnr.cli.service import lifecycle
    from dcnr.cli.service.awake import report_sleep_test
    from dcnr.cli.service.definition import define
    from dcnr.cli.service.disk import report_disk_check

    if words[0] not in COMMANDS:
        raise UsageError(
            f"a service runs one of {', '.join(COMMANDS)}, found {words[0][:12]!r}. For a volunteer's PNode:  dcnr service install join INVITE"
        )
    root: Any = context.find_root()
    name, *arguments = layers.with_values(words)
    parsed = root.command.commands[name].make_context(name, arguments, parent=root)
    _prepare_secrets(parsed.params)
    service = define(parsed, lifecycle.choose_manager(system))
    if service.domain is not None:
        if system:
            refuse_root()
        else:
            require_ports()
        record_consent(service.domain, parsed.params["accept_terms"])
    if processes.is_root() and service.manager != "task-scheduler":
        warn("warning: the service runs as root. An account without privileges is safer")
    if name == "orchestrator" and serves_community(
        *map(parsed.params.get, ("listen", "charter", "commands", "insecure"))
    ):
        advise_founder(Path(service.home))
    if name == "join":
        invite = parsed.params["invite"]
        lifecycle.replace_foreground(Path(service.home), read_invite(invite).community if invite else "")
    warn(f"starting `dcnr {name}`")
    lifecycle.install(service)
    say(f"service {service.name} runs ({service.manager}), with home {service.home}")
    if service.domain is not None:
        from dcnr.gateway.https.self_check import OPEN_PORTS

        say(f"https://{service.domain.name} has its certificate. If a browser cannot connect, {OPEN_PORTS}.")
    say(lifecycle.MANAGERS[service.manager].persist())
    say(f"`dcnr service logs {service.name}` shows what it does, and `dcnr service uninstall {service.name}` ends it.")
    if name == "join" and parsed.params["invite"] and copy_home(Path(service.home)).exists():
        say_fetched(fetch_key(Path(service.home), parsed.params["http_proxy"] or ""))
    if name == "join" and (parsed.params["invite"] or parsed.params["lan"]):
        report_disk_check(service)
    if service.is_pnode:
        report_sleep_test(service)
    if name == "standby":
        key = open_identity(Path(service.home) / "key").key.hex()
        say(
            f"It copies the store once the charter names it. For that, a governor runs:  dcnr charter propose --add-standby {key}"
        )


def _prepare_secrets(values: dict[str, Any]) -> None:
    """Reads an invite that is in a file or on standard input, and creates a missing file of API keys: a service can do neither."""
    if values.get("invite"):
        values["invite"] = str(read_invite(values["invite"]))
    if values.get("api_key_file"):
        open_keys("the gateway", Path(values["api_key_file"]))


@app.command("status")
def status(json: JsonOption = False) -> None:
    """List the services, and whether they run."""
    from dcnr.cli.service.definition import installed
    from dcnr.cli.service.lifecycle import MANAGERS

    services = [(one, MANAGERS[one.manager].pid(one)) for one in installed()]
    if json:
        for one, pid in services:
            fields = {"manager": one.manager, "home": one.home, "program": one.program[0]}
            print_json({"name": one.name, "running": pid != 0, "pid": pid or None, **fields})
    elif services:
        rows = ((one.name, "running" if pid else "stopped", pid or "-", one.manager, one.home) for one, pid in services)
        print_table(("name", "state", "process", "manager", "home"), rows)
    else:
        warn("No service is installed: `dcnr service install` installs one.")


@app.command("logs")
def logs(
    name: NameArgument = "",
    lines: Annotated[int, typer.Option("--lines", "-n", min=0, help="Number of lines.")] = 50,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Keep printing new lines until Ctrl-C.")] = False,
) -> None:
    """Print the last lines of a service's output."""
    from dcnr.cli.service.lifecycle import MANAGERS

    service = _find(name)
    processes.replace(MANAGERS[service.manager].log_command(service, lines, follow))


@app.command("restart")
def restart(name: NameArgument = "") -> None:
    """Start a service again, with this version of DCNR."""
    from dcnr.cli.service import lifecycle

    service = _find(name)
    lifecycle.restart(service)
    say(f"service {service.name} has been restarted")


@app.command("stop")
def stop(name: NameArgument = "") -> None:
    """End a service until `dcnr service start`, also across reboots. It stays installed."""
    from dcnr.cli.service.lifecycle import MANAGERS

    service = _find(name)
    MANAGERS[service.manager].stop(service)
    say(f"service {service.name} is stopped. To start it:  dcnr service start {service.name}")


@app.command("start")
def start(name: NameArgument = "") -> None:
    """Start a service that is stopped."""
    from dcnr.cli.service import lifecycle

    service = _find(name)
    if lifecycle.MANAGERS[service.manager].pid(service):
        say(f"service {service.name} runs already")
        return
    lifecycle.restart(service)
    say(f"service {service.name} has been started")


@app.command("uninstall")
def uninstall(name: NameArgument = "") -> None:
    """End a service and remove it. Its identity and data stay."""
    from dcnr.cli.service.lifecycle import remove

    service = _find(name)
    remove(service)
    say(f"service {service.name} has ended and is removed. Its identity and data stay in {service.home}")


@app.command("run", hidden=True)
def run(context: typer.Context, file: Path) -> None:
    """Run the command that a service's file defines in this process, so that its arguments appear in no process list."""
    from dcnr.cli.service.definition import load

    service = load(file)
    if service.is_pnode:
        processes.allow_replacing()
    # The definition has the values that variables had at the installation.
    for name in [name for name in os.environ if name.startswith(f"{layers.PREFIX}_")]:
        del os.environ[name]
    os.environ.update(service.environment)
    root: Any = context.find_root()
    arguments = [service.command, f"--home={service.home}", *service.arguments]
    root.command.main(arguments, prog_name="dcnr")


@app.command("watch", hidden=True)
def watch(file: Path) -> None:
    """Run the watchdog of the service that a file defines."""
    from dcnr.cli.service import detached

    with files.private_by_default():
        detached.watch(file)


def _find(name: str) -> Service:
    """Returns the service with this name, or the only one for ''. Raises :class:`UnknownName`."""
    from dcnr.cli.service.definition import installed

    services = {service.name: service for service in installed()}
    if not services:
        raise UnknownName("no service is installed: `dcnr service install` installs one")
    if not name and len(services) == 1:
        (name,) = services
    if name not in services:
        raise UnknownName(f"expected the name of a service ({', '.join(services)}), found {name or 'none'}")
    return services[name]
