"""A progress bar with the time remaining, on a terminal."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def progress_bar(*, in_bytes: bool = True) -> Iterator[Callable[[str, int, int], None] | None]:
    """Yields a callback that takes (activity, bytes done, total bytes or 0 if unknown), or ``None`` if standard error is no terminal.
    Without ``in_bytes``, the numbers count examples."""
    if not sys.stderr.isatty():
        yield None
        return
    from rich import progress
    from rich.console import Console

    amounts = (
        (progress.DownloadColumn(), progress.TransferSpeedColumn()) if in_bytes else (progress.TaskProgressColumn(),)
    )
    label, console = progress.TextColumn("{task.description}", markup=False), Console(stderr=True, highlight=False)
    columns = (label, progress.BarColumn(), *amounts, progress.TimeRemainingColumn())
    with progress.Progress(*columns, console=console, transient=True, redirect_stdout=sys.stdout.isatty()) as bar:
        tasks: dict[str, progress.TaskID] = {}

        def show(doing: str, done: int, total: int) -> None:
            if doing not in tasks:
                for task in tasks.values():
                    bar.update(task, visible=False)
                tasks[doing] = bar.add_task(doing, total=total or None)
            bar.update(tasks[doing], completed=done, total=total or None)  # Some totals are estimates at first.

        yield show
