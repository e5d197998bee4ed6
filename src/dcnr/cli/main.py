"""``dcnr``: the table of commands. Every command imports what it needs when it runs, so that ``--help`` is instant."""

from __future__ import annotations

import atexit
import contextlib
import io
import os
import signal
import sys
from functools import cache
from pathlib import Path
from typing import Annotated, NoReturn

import typer
import typer.main

from dcnr.cli import (
    charter,
    chat,
    config,
    data,
    events,
    explain,
    forward,
    gateway,
    generate,
    identity,
    invite,
    join,
    layers,
    model,
    nodes,
    orchestrator,
    plan,
    pnode,
    session,
    status,
    store,
    train,
    trust,
    up,
)
from dcnr.cli.doctor import doctor
from dcnr.cli.layers import Command
from dcnr.cli.show.output import EXIT_INTERRUPTED, Debug, Verbose, command
from dcnr.devtools import simulate
from dcnr.devtools.bench import bench
from dcnr.devtools.faults import chaos, demo

app = typer.Typer(
    name="dcnr",
    cls=layers.Root,
    help="Train and serve one model together, on machines that may fail at any moment. Start with `dcnr demo`.\n\n"
    "A model is a graph of VNodes, such as linear layers. Each machine runs a PNode, which hosts some of them.",
    epilog="Every option can also be set by a variable: DCNR_TRAIN_LR=1e-3 is `dcnr train --lr 1e-3`.",
    no_args_is_help=True,
    add_completion=False,
    rich_markup_mode=None,
    context_settings={"auto_envvar_prefix": layers.PREFIX, "help_option_names": ["-h", "--help"]},
)


def _version(wanted: bool) -> None:
    if wanted:
        from importlib.metadata import version

        typer.echo(f"dcnr {version('dcnr')}")
        raise typer.Exit


@app.callback()
@command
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
        bool,
        typer.Option(
            "--verbose", envvar="DCNR_VERBOSE", help="Also print the details that a report of a problem needs."
        ),
    ] = False,
    version: Annotated[
        bool,
        # Build scripts often use a variable DCNR_VERSION for another purpose.
        typer.Option(
            "--version", callback=_version, is_eager=True, allow_from_autoenv=False, help="Print the version."
        ),
    ] = False,
) -> None:
    Debug.on = debug
    layers.apply(context, config)
    Debug.on = layers.of_root(context, "debug")
    Verbose.on = layers.of_root(context, "verbose")


app.command("demo")(demo.demo)
app.command("up")(up.up)
app.command("orchestrator")(orchestrator.orchestrator)
app.command("pnode")(pnode.pnode)
app.add_typer(invite.app, name="invite")
app.command("join")(join.join)
app.command("pause")(join.pause)
app.command("leave")(join.leave)
app.add_typer(model.app, name="model")
app.add_typer(model.app, name=layers.FIRST_NAMES["model"], hidden=True)
app.add_typer(data.app, name="data")
app.command("train")(train.train)
app.add_typer(session.app, name="session")
app.command("forward")(forward.forward)
app.command("generate")(generate.generate)
app.command("chat")(chat.chat)
app.command("gateway")(gateway.gateway)
app.add_typer(nodes.app, name="nodes")
app.add_typer(identity.app, name="identity")
app.add_typer(charter.app, name="charter")
app.add_typer(trust.app, name="trust")
app.add_typer(store.app, name="store")
app.command("plan")(plan.plan)
app.command("explain")(explain.explain)
app.command("status")(status.status)
app.command("events")(events.events)
app.add_typer(config.app, name="config")
app.command("doctor")(doctor.doctor)
app.command("simulate")(simulate.simulate)
app.command("chaos")(chaos.chaos)
app.command("bench")(bench.bench)


@cache
def parser() -> Command:
    """Of all commands. To make it takes most of the time of a short command."""
    return typer.main.get_command(app)


def main() -> None:
    """The console script's entry. SIGTERM raises SystemExit, so that temporary folders and child processes are cleaned up."""
    signal.signal(signal.SIGTERM, _terminated)
    # Escape characters that the terminal cannot show (a file name may have another encoding), as standard error does.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        parser()()
    except KeyboardInterrupt:
        _end_at_once()
    except SystemExit as error:
        if error.code == EXIT_INTERRUPTED:
            _end_at_once()
        raise


def _end_at_once() -> NoReturn:
    """End after Ctrl-C, without what Python does at its end beside threads that still compute: on a busy machine, that can
    take seconds."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # A second Ctrl-C would leave temporary folders.
    atexit._run_exitfuncs()  # Deletes them.
    for stream in (sys.stdout, sys.stderr):
        if stream is not None:
            with contextlib.suppress(OSError, ValueError):  # Its reader may have ended too.
                stream.flush()
    os._exit(EXIT_INTERRUPTED)


def _terminated(number: int, frame: object) -> None:
    raise SystemExit(128 + number)


if __name__ == "__main__":
    main()
