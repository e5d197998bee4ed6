"""Write ``docs/reference/commands.md`` from the ``--help`` of all commands: ``python tools/generate_commands.py``."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from dcnr.cli.help import list_all_commands
from dcnr.cli.main import parser

PAGE = Path(__file__).resolve().parent.parent / "docs/reference/commands.md"
SHARED_BY = 5
"""An option with the same help in this many commands is described only once."""
INTRODUCTION = """\
# Commands

<!-- Do not edit: change the help in the source, and run `python tools/generate_commands.py`. -->

This page is generated from the `--help` of all commands. [Configuration](configuration.md) explains how to set options by
environment variables or in a file, and has the exit codes."""

Row = tuple[str, str]
"""The name of a command, argument or option, and its help."""


class Help:
    """The help of one command. It takes the place of Typer's formatter, and records the rows under each heading."""

    def __init__(self, command: Any, name: str, parent: Help | None = None) -> None:
        self.command = command
        self.context: Any = command.context_class(
            command, info_name=name, parent=parent and parent.context, **command.context_settings
        )
        self.path: str = self.context.command_path
        self.children = {
            name: Help(child, name, self)
            for name, child in getattr(command, "commands", {}).items()
            if not child.hidden
        }
        self.sections: list[tuple[str, list[Row]]] = []
        list_all_commands(self.context)
        command.format_options(self.context, self)

    @contextmanager
    def section(self, heading: str) -> Iterator[None]:
        self.sections.append((heading, []))
        yield

    def write_dl(self, rows: Iterable[Row]) -> None:
        self.sections[-1][1].extend((name.strip(), text) for name, text in rows)

    def walk(self) -> Iterator[Help]:
        """Yields this help, then those of all commands below it."""
        yield self
        for child in self.children.values():
            yield from child.walk()


def prose(text: str) -> str:
    """Returns help text as one line of Markdown. What Markdown would take for markup is escaped, except in code spans."""
    pieces = re.split(r"(`[^`]*`)", " ".join(text.split()))
    pieces[::2] = (re.sub(r"[*~$\\]|<(?!=)", r"\\\g<0>", piece) for piece in pieces[::2])
    return "".join(pieces)


def paragraphs(text: str) -> Iterator[str]:
    """Yields the paragraphs of a description. Typer keeps the lines of one that begins with a backspace, and so does the page."""
    for paragraph in filter(None, text.split("\n\n")):
        yield f"```text{paragraph[1:]}\n```" if paragraph.startswith("\b") else prose(paragraph)


def table(heading: str, rows: Iterable[Row]) -> str:
    lines = (" | ".join(cell.replace("|", "\\|") for cell in (name, prose(text))) for name, text in rows)
    return "\n".join((f"| {heading} | |", "|---|---|", *(f"| {line} |" for line in lines)))


def label(page: Help, name: str) -> str:
    """Returns the first cell of a row: a link to a sub-command, or the names of an argument or option."""
    if child := page.children.get(name):
        return f"[`{name}`](#{child.path.replace(' ', '-')})"
    return ", ".join(f"`{alias}`" for alias in name.split(", "))


def blocks(page: Help, shared: list[Row]) -> Iterator[str]:
    """Yields the Markdown blocks of one command, in which the ``shared`` options are only named."""
    yield f"{'###' if page.path.count(' ') > 1 else '##'} {page.path}"
    yield f"```text\n{' '.join((page.path, *page.command.collect_usage_pieces(page.context)))}\n```"
    yield from paragraphs(page.command.help or "")
    for heading, rows in page.sections:
        if own := [(label(page, name), text) for name, text in rows if (name, text) not in shared]:
            yield table(heading, own)
    names = [row[0].split()[0] for _, rows in page.sections for row in rows if row in shared and row[0] != "-h, --help"]
    if names:
        yield f"[Shared options](#shared-options): {', '.join(f'`{name}`' for name in names)}."
    yield from paragraphs(page.command.epilog or "")


def markdown() -> str:
    """Returns the text of the page."""
    root, *others = Help(parser(), "dcnr").walk()
    uses = Counter(row for page in others for _, rows in page.sections for row in rows if row[0].startswith("-"))
    shared = sorted(row for row, count in uses.items() if count >= SHARED_BY)
    parts = [
        INTRODUCTION,
        *blocks(root, shared),
        "## Shared options",
        "Every command has `--help`, and names below which of the others it has.",
        table("Options", ((label(root, name), text) for name, text in shared)),
        *(block for page in others for block in blocks(page, shared)),
    ]
    return "\n\n".join(parts) + "\n"


if __name__ == "__main__":
    PAGE.write_text(markdown(), encoding="utf-8")
