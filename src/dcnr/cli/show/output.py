"""Output helpers of all commands: tables for people, JSON for programs, and a one-line error with an exit code on failure."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import wraps
from itertools import islice, zip_longest
from typing import TYPE_CHECKING, Any

import typer

from dcnr.base.installation import explaining_torch
from dcnr.base.platform import processes
from dcnr.base.platform.progress_bar import bars_hidden
from dcnr.base.platform.terminal import escape_controls, strip_controls
from dcnr.base.sizes import duration as duration
from dcnr.base.sizes import size as size
from dcnr.errors import DCNRError, UsageError

if TYPE_CHECKING:
    from rich.console import Console

EXIT_FAILURE = 1
EXIT_USAGE = 2
EXIT_INTERRUPTED = 130

FOLDED_MOST = 500
"""Maximum number of rows of a table that is fitted to the terminal's width."""
ID_CHARACTERS = 40
"""Length of a PNode id, the longest id in tables."""


class Debug:
    """Whether failures print a traceback: ``--debug``, set once by the top command."""

    on = False


class Verbose:
    """Whether commands print the extra details that a bug report needs: ``--verbose``, set once by the top command."""

    on = False


def out() -> Console:
    """Returns a new Rich console on the current standard output, which tests replace."""
    from rich.console import Console

    return Console(highlight=False, soft_wrap=False, markup=False)


@bars_hidden()
def say(line: str) -> None:
    """Prints one line on standard output, unstyled, never wrapped, and with control characters escaped."""
    sys.stdout.write(escape_controls(line) + "\n")
    sys.stdout.flush()


@bars_hidden()
def warn(line: str) -> None:
    """Prints one line on standard error, with control characters escaped."""
    sys.stderr.write(escape_controls(line) + "\n")
    sys.stderr.flush()


@bars_hidden()
def agrees(question: str) -> bool:
    """Asks a yes-or-no question on standard error, because standard output is for the result. Only ``y`` and ``yes`` agree."""
    sys.stderr.write(f"{printable(question)} [y/N] ")
    sys.stderr.flush()
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def confirm_or_exit(question: str, action: str, declined: str) -> None:
    """Asks for consent to ``action``, and exits with the message ``declined`` if the user refuses it.

    Raises :class:`UsageError` without a terminal.
    """
    if not sys.stdin.isatty():
        raise UsageError(f"{action} needs --yes where nobody can be asked")
    if not agrees(question):
        warn(declined)
        raise typer.Exit(EXIT_FAILURE)


def say_generated(text: str) -> None:
    """Prints generated text on standard output without control characters. A file or pipe also gets CR and form feeds."""
    sys.stdout.write(strip_controls(text, keep="" if sys.stdout.isatty() else "\r\f"))
    sys.stdout.flush()


def print_json(*values: Any) -> None:
    """Prints each value as a JSON document on one line: several make JSON lines."""
    for value in values:
        say(json.dumps(value, ensure_ascii=False, separators=(", ", ": ")))


def print_result(json: bool, value: Any, line: str) -> None:
    """Prints a command's result: ``value`` as JSON if ``json`` is set, otherwise ``line``."""
    if json:
        print_json(value)
    else:
        say(line)


def printable(text: str) -> str:
    """The text without characters that would end the line or move a terminal's cursor."""
    return text if text.isprintable() else repr(text)[1:-1]


@bars_hidden()
def print_table(columns: Iterable[str], rows: Iterable[Iterable[object]], brief: int | None = None) -> None:
    """Prints a plain table; without ``--verbose``, only its first ``brief`` columns. On a terminal, long cells are wrapped to fit its
    width, unless there are more than :data:`FOLDED_MOST` rows, which would take seconds."""
    most = None if Verbose.on else brief
    header, *body = ([printable(str(cell)) for cell in islice(row, most)] for row in (columns, *rows))
    if not sys.stdout.isatty() or len(body) > FOLDED_MOST:
        say("\n".join(_aligned([header, *body])))
        return
    console = out()
    widths = _fitting([header, *body], console.width - 2 * (len(header) - 1))
    top = _folded(header, widths, console)
    lines = _aligned([*top, *(line for row in body for line in _folded(row, widths, console))])
    console.print("\n".join(lines[: len(top)]), style="bold", soft_wrap=True)
    if body:
        say("\n".join(lines[len(top) :]))


def _fitting(rows: Sequence[Sequence[str]], room: int) -> list[int]:
    """Returns column widths that fit ``room``. Cells are wrapped between words, so that ids can be copied. Only if that is not enough are
    words broken, and an id in the first column last."""
    from rich.cells import cell_len

    widths = [max(map(cell_len, column)) for column in zip(*rows, strict=True)]
    words = [
        max(cell_len(word) for cell in column for word in cell.split() or [""]) for column in zip(*rows, strict=True)
    ]
    narrow = [1] * len(widths)
    for least in (words, [min(words[0], ID_CHARACTERS), *narrow[1:]], narrow):
        while sum(widths) > room and (wide := [n for n, width in enumerate(widths) if width > least[n]]):
            widths[max(wide, key=widths.__getitem__)] -= 1
    return widths


def _folded(row: Sequence[str], widths: Sequence[int], console: Console) -> list[tuple[str, ...]]:
    """Wraps the cells of a table row to ``widths``, and returns the resulting lines."""
    from rich.text import Text

    parts = (Text(cell).wrap(console, width, overflow="fold") for cell, width in zip(row, widths, strict=True))
    return list(zip_longest(*([line.plain.rstrip() for line in part] for part in parts), fillvalue=""))


def _aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """The lines of a table, with two spaces between columns."""
    from rich.cells import cell_len

    sizes = [[len(cell) if cell.isascii() else cell_len(cell) for cell in row] for row in rows]
    widths = [max(column) for column in zip(*sizes, strict=True)]
    return [
        "  ".join(
            cell + " " * (width - size) for cell, size, width in zip(row, cell_sizes, widths, strict=True)
        ).rstrip()
        for row, cell_sizes in zip(rows, sizes, strict=True)
    ]


def print_fields(fields: Mapping[str, object]) -> None:
    """Print one object, one field per line."""
    width = max((len(name) for name in fields), default=0)
    for name, value in fields.items():
        say(f"{name.ljust(width)}  {printable(str(value))}")


def print_understood(fields: Mapping[str, str]) -> None:
    """Prints a summary of a dataset or model on standard error, one field per line."""
    width = max(map(len, fields), default=0)
    for name, value in fields.items():
        warn(f"{name.ljust(width)}  {value}")


def _with_option(error: DCNRError) -> str:
    """Returns an error's message with the command-line option in place of the argument of the Python API."""
    argument = error.argument if isinstance(error, UsageError) else ""
    problem = str(error)[len(argument) :]
    for mentioned in ("gradient_bits ", "parallel data", "parallel pipeline"):  # Other options depend on these.
        problem = problem.replace(f" {mentioned}", f" --{mentioned.replace('_', '-')}")
    return f"--{argument.replace('_', '-')}{problem}" if argument else str(error)


def reporting_errors[**P](function: Callable[P, None]) -> Callable[P, None]:
    """Wraps a command so that errors become one line and an exit code: 2 for wrong usage, 1 for failure, 130 for Ctrl-C."""

    @wraps(function)
    def guarded(*args: P.args, **kwargs: P.kwargs) -> None:
        from dcnr.model.io.node_packages import install

        try:
            with explaining_torch("this command"):
                install()
                function(*args, **kwargs)
        except DCNRError as error:
            if Debug.on:
                raise
            warn(f"error: {_with_option(error)}")
            raise typer.Exit(EXIT_USAGE if isinstance(error, UsageError) else EXIT_FAILURE) from error
        except OSError as error:
            if processes.is_broken_pipe(error):
                # The reader of our output (such as ``head``) has closed the pipe; Python must not flush again at exit.
                sys.stdout = None
                raise typer.Exit(0) from error
            if Debug.on:
                raise
            name = f"{error.filename}: " if error.filename else ""
            warn(f"error: {name}{error.strerror or error}")
            raise typer.Exit(EXIT_FAILURE) from error
        except KeyboardInterrupt as error:
            warn("interrupted")
            raise typer.Exit(EXIT_INTERRUPTED) from error

    return guarded


def moment(unix_s: float) -> str:
    """Format a time in this machine's time zone."""
    return time.strftime("%Y-%m-%d %H:%M:%S %z", time.localtime(unix_s))


def number(count: float) -> str:
    """Format a count in decimal units: 950, 12.3 k, 4.56 M."""
    for unit in ("", " k", " M", " G", " T", " P"):
        if abs(count) < 1000:
            return f"{count:.3g}{unit}" if unit else f"{count:.0f}"
        count /= 1000
    return f"{count:.3g} E"
