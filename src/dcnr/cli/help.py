"""Layout of ``--help``: options and commands under named headings, as plain text (Typer groups them only with Rich, which is slow).

``rich_help_panel="Heading"`` puts an option or a command under a heading. Headings appear in the order of their first use.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Collection
from functools import partial
from typing import Any

_LIST_ALL = "dcnr.help.list_all"
"""Key in a context's ``meta`` that :func:`list_all_commands` sets."""


def use_headings(command: Any, omitted: Collection[str] = ()) -> None:
    """Makes the help of ``command``, and of all commands below it, show headings. The ``omitted`` sub-commands are listed only after
    :func:`list_all_commands`. Unlike hidden ones, they are completed by the shell."""
    command.format_options = partial(_write_sections, command, omitted)
    for child in getattr(command, "commands", {}).values():
        use_headings(child)


def list_all_commands(context: Any) -> None:
    """Makes the help that is written in ``context`` include the omitted commands."""
    context.meta[_LIST_ALL] = True


def _write_sections(command: Any, omitted: Collection[str], context: Any, formatter: Any) -> None:
    commands: dict[str, list[tuple[str, str]]] = {}
    children = {name: child for name, child in getattr(command, "commands", {}).items() if not child.hidden}
    if not context.meta.get(_LIST_ALL):
        children = {name: child for name, child in children.items() if name not in omitted}
    for name, child in children.items():
        # Equal widths align the summaries of all sections. A long summary is wrapped, not cut.
        row = name.ljust(max(map(len, children))), child.get_short_help_str(sys.maxsize)
        commands.setdefault(child.rich_help_panel or "Commands", []).append(row)
    parameters: dict[str, list[tuple[str, str]]] = {"Arguments": []}
    for parameter in command.get_params(context):
        if row := parameter.get_help_record(context):
            default = "Arguments" if parameter.param_type_name == "argument" else "Options"
            parameters.setdefault(parameter.rich_help_panel or default, []).append((row[0], _bracket_default(row[1])))
    for heading, rows in (*commands.items(), *parameters.items()):
        if rows:
            with formatter.section(heading):
                formatter.write_dl(rows)


def _bracket_default(text: str) -> str:
    """Moves a final sentence ``Default: ...`` into the brackets in which Typer shows defaults and ranges."""
    found = re.fullmatch(r"(.*) Default: (.*)\.(?:  \[(.*)\])?", text)
    return f"{found[1]}  [default: {'; '.join(filter(None, found.groups()[1:]))}]" if found else text
