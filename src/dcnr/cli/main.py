"""``dcnr``: the table of commands. Every command imports what it needs when it runs, so that ``--help`` is instant."""

from __future__ import annotations

import atexit
import contextlib
import io
import os
import sys
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Annotated, Any, NoReturn

import typer
import typer.main

from dcnr.base.platform import files, processes
from dcnr.cli import (
    backup,
    charter,
    chat,
    completion,
    config,
    data,
    documents,
    evaluate,
    events,
    examples,
    explain,
    forward,
    gateway,
    generate,
    identity,
    invite,
    join,
    layers,
    limits,
    model,
    nodes,
    orchestrator,
    people,
    plan,
    pnode,
    serve,
    session,
    standby,
    status,
    store,
    train,
    trust,
    up,
    vote,
)
from dcnr.cli.doctor import doctor
from dcnr.cli.founding import command as founding
from dcnr.cli.help import list_all_commands, use_headings
from dcnr.cli.layers import Command
from dcnr.cli.service import commands as service
from dcnr.cli.service import down
from dcnr.cli.show.output import EXIT_INTERRUPTED, Debug, Verbose, reporting_errors
from dcnr.devtools import simulate
from dcnr.devtools.bench import bench
from dcnr.devtools.faults import chaos, demo
from dcnr.runtime.process.state import protect_user_folders

_RESTARTING = frozenset({"join", "pnode"})
"""The commands whose process may replace itself, as after a hang."""
COMMANDS: dict[str, dict[str, Callable[..., None] | typer.Typer]] = {
    "Run inference": {
        "chat": chat.chat,
        "serve": serve.serve,
        "documents": documents.app,
        "generate": generate.generate,
        "eval": evaluate.evaluate,
        "forward": forward.forward,
        "gateway": gateway.gateway,
    },
    "Train": {"train": train.train, "session": session.app, "model": model.app, "data": data.app, "plan": plan.plan},
    "Pool machines": {"init": founding.init, "demo": demo.demo, "up": up.up, "invite": invite.app, "join": join.join},
    "Monitor and diagnose": {
        "status": status.status,
        "nodes": nodes.app,
        "events": events.events,
        "explain": explain.explain,
        "doctor": doctor.doctor,
    },
    "Operate machines": {
        "limits": limits.limits,
        "pause": join.pause,
        "leave": join.leave,
        "down": down.down,
        "service": service.app,
        "pnode": pnode.pnode,
        "orchestrator": orchestrator.orchestrator,
        "standby": standby.standby,
        "store": store.app,
        "backup": backup.backup,
    },
    "Govern a community": {
        "people": people.app,
        "examples": examples.app,
        "vote": vote.app,
        "identity": identity.app,
        "charter": charter.app,
        "trust": trust.app,
    },
    "Configure": {"config": config.app, "completion": completion.completion},
    "Developer tools": {"bench": bench.bench, "simulate": simulate.simulate, "chaos": chaos.chaos},
}
"""All commands by heading, in the order of ``dcnr --help-all``."""
DAILY = frozenset(
    {
        "chat",
        "serve",
        "documents",
        "train",
        "session",
        "model",
        "data",
        "init",
        "demo",
        "up",
        "invite",
        "join",
        "status",
        "nodes",
        "doctor",
    }
)
"""The commands that ``dcnr --help`` lists. It has to fit a screen of 40 lines."""


class _OrderedRoot(layers.Root):
    """Root command with the order of :data:`COMMANDS`. Typer would put all commands that have sub-commands last."""

    def __init__(self, *, commands: dict[str, Command], **settings: Any) -> None:
        ordered = {name: commands[name] for names in COMMANDS.values() for name in names}
        super().__init__(commands=ordered | commands, **settings)
        use_headings(self, omitted=ordered.keys() - DAILY)


app = typer.Typer(
    name="dcnr",
    cls=_OrderedRoot,
    help="Train and serve one model together, on machines that may fail at any moment.\n\n\b\n"
    "A PNode is the program that offers one machine's compute to a network.\n"
    "A VNode is one node of a model's graph, such as a layer. PNodes host VNodes.\n"
    "A session is one training run. An orchestrator assigns its VNodes to PNodes.",
    epilog="Variables can set every option: DCNR_TRAIN_LR=1e-3 is `train --lr 1e-3`.",
    no_args_is_help=True,
    add_completion=False,
    rich_markup_mode=None,
    context_settings={"auto_envvar_prefix": layers.PREFIX, "help_option_names": ["-h", "--help"]},
)


def _version(context: typer.Context, requested: bool) -> None:
    if requested and not context.resilient_parsing:  # Shell completion parses resiliently.
        from importlib.metadata import version

        typer.echo(f"dcnr {version('dcnr')}")
        raise typer.Exit


def _help_all(context: typer.Context, requested: bool) -> None:
    if requested and not context.resilient_parsing:
        list_all_commands(context)
        typer.echo(context.get_help())
        raise typer.Exit


@app.callback()
def top(
    context: typer.Context,
    config: Annotated[
        Path | None,
        typer.Option(
            "--config", envvar="DCNR_CONFIG", metavar="FILE", help="A TOML file with options, one table per command."
        ),
    ] = None,
    debug: Annotated[
        bool, typer.Option("--debug", envvar="DCNR_DEBUG", help="Print a traceback when a command fails.")
    ] = False,
    verbose: Annotated[
        bool, typer.Option("--verbose", envvar="DCNR_VERBOSE", help="Also print the details that a bug report needs.")
    ] = False,
    version: Annotated[
        bool,
        # Build scripts often use a variable DCNR_VERSION for another purpose.
        typer.Option(
            "--version", callback=_version, is_eager=True, allow_from_autoenv=False, help="Print the version."
        ),
    ] = False,
    help_all: Annotated[
        bool,
        typer.Option(
            "--help-all",
            callback=_help_all,
            is_eager=True,
            allow_from_autoenv=False,
            help="List all commands, also for volunteers and communities.",
        ),
    ] = False,
) -> None:
    Debug.on = debug
    layers.apply(context, config)
    Debug.on = layers.of_root(context, "debug")
    Verbose.on = layers.of_root(context, "verbose")


def _report_errors(group: typer.Typer) -> None:
    """Applies :func:`reporting_errors` to the callback and the commands of ``group``, and of all groups below it."""
    for info in (group.registered_callback, *group.registered_commands):
        if info is not None and info.callback is not None:
            info.callback = reporting_errors(info.callback)
    for child in group.registered_groups:
        assert child.typer_instance is not None
        _report_errors(child.typer_instance)


for _heading, _commands in COMMANDS.items():
    for _name, _command in _commands.items():
        if isinstance(_command, typer.Typer):
            app.add_typer(_command, name=_name, rich_help_panel=_heading)
        else:
            app.command(_name, rich_help_panel=_heading)(_command)
_report_errors(app)


@cache
def parser() -> Command:
    """Returns the parser of all commands. It is cached, because building it takes most of the time of a short command."""
    return typer.main.get_command(app)


def main() -> None:
    """The console script's entry. SIGTERM raises SystemExit, so that temporary folders and child processes are cleaned up."""
    if _RESTARTING.intersection(sys.argv[1:]):
        processes.allow_replacing()
    processes.on_stop(_terminated, interrupt=False)
    files.use_utf8_streams()
    # Escape characters that the terminal cannot show (a file name may have another encoding), as standard error does.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")
    completion.register_shells()
    protect_user_folders()
    try:
        parser()()
    except KeyboardInterrupt:
        _end_at_once()
    except SystemExit as error:
        if error.code == EXIT_INTERRUPTED:
            _end_at_once()
        raise


def _end_at_once() -> NoReturn:
    """Exits after Ctrl-C without finalizing the interpreter, which can take seconds on a busy machine while threads still compute."""
    processes.ignore_interrupt()  # A second Ctrl-C would leave temporary folders.
    exit_without_finalizing(EXIT_INTERRUPTED)


def exit_without_finalizing(code: int) -> NoReturn:
    """Runs the exit handlers, which delete temporary folders, flushes the standard streams, and exits without unloading the modules."""
    atexit._run_exitfuncs()
    for stream in (sys.stdout, sys.stderr):
        if stream is not None:
            with contextlib.suppress(OSError, ValueError):  # Its reader may have ended too.
                stream.flush()
    os._exit(code)


def _terminated(number: int) -> None:
    raise SystemExit(128 + number)


if __name__ == "__main__":
    main()
