"""``dcnr config``: which values the options of commands have, and why."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Annotated, Any

import typer

from dcnr.cli.layers import Contexts, FileLayer, Option, nearest_name
from dcnr.cli.options import JsonOption
from dcnr.cli.show.output import print_json, print_table
from dcnr.errors import UsageError

app = typer.Typer(help="Show the values of options, and where they come from.", no_args_is_help=True)


@app.command("show", context_settings={"ignore_unknown_options": True, "allow_extra_args": True})
def show(
    context: typer.Context,
    words: Annotated[
        list[str] | None,
        typer.Argument(metavar="[COMMAND] [OPTIONS]", help="Show only what this command line would use."),
    ] = None,
    json: JsonOption = False,
) -> None:
    """Show the value of every option and its source. Sources are flags, variables, the config file and defaults.

    `dcnr config show train --lr 1e-3` shows what `dcnr train --lr 1e-3` would use.
    """
    top: Any = context.find_root()
    layer: FileLayer | None = top.obj
    contexts = Contexts(top)
    node, rest = top.command, list(words or ())
    path: tuple[str, ...] = ()
    while rest and not rest[0].startswith("-"):
        children = getattr(node, "commands", {})
        if not children:
            raise UsageError(f"only the options of `dcnr {' '.join(path)}` belong here: leave {rest[0]!r} out")
        if rest[0] not in children:
            raise UsageError(
                f"unknown command {' '.join((*path, rest[0]))!r}: expected {nearest_name(rest[0], children)}"
            )
        path, node = (*path, rest[0]), children[rest.pop(0)]
    if rest and getattr(node, "commands", None):
        raise UsageError(f"options belong to one command: name it before {' '.join(rest)!r}")
    rows = []
    for option in contexts.options:
        if option.path[: len(path)] != path:
            continue
        parent = contexts.of(option.path)
        flags: Mapping[str, Any] = {}
        if option.path == path and rest:
            flags = parent.command.make_parser(parent).parse_args(list(rest))[0]
        elif not option.path:
            flags = {name: value for name, value in top.params.items() if _flagged(top, name)}
        rows.append(_row(option, parent, flags, layer))
    if json:
        print_json(*rows)
        return
    print_table(
        ("command", "option", "value", "from"),
        ((r["command"], r["option"], _cell(r["value"]), r["from"]) for r in rows),
    )


def _flagged(context: Any, name: str) -> bool:
    source = context.get_parameter_source(name)
    return source is not None and source.name == "COMMANDLINE"


def _row(option: Option, context: Any, flags: Mapping[str, Any], layer: FileLayer | None) -> dict[str, Any]:
    parameter = option.parameter
    value, source = parameter.consume_value(context, flags)
    if value is not None:
        value = parameter.process_value(context, value)
    match source.name:
        case "COMMANDLINE":
            where = "flag"
        case "ENVIRONMENT":
            where = "variable " + next(v for v in option.variables if os.environ.get(v))
        case "DEFAULT_MAP":
            assert layer is not None
            spellings = [spelled for key in option.keys for spelled in (key, key.replace("_", "-"))]
            paths = ((*table, key) for table in (option.path, ()) for key in spellings)
            line = next((layer.lines[path] for path in paths if path in layer.lines), None)
            where = f"file {layer.path}" + (f":{line}" if line else "")
        case _:
            where = "default"
    return {
        "command": " ".join(("dcnr", *option.path)),
        "option": parameter.opts[0],
        "value": value if isinstance(value, int | float | str | None) else str(value),
        "from": where,
    }


def _cell(value: object) -> str:
    return "-" if value is None or value == "" else str(value)
