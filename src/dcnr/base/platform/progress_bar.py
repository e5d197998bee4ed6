"""Progress bars for notebooks and terminals. Elsewhere they show nothing."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from html import escape
from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from rich.progress import Progress


UPDATE_S = 0.1
"""Shortest time between two updates of a progress bar in a notebook: each is a message to the browser."""
Update = Callable[[int, int, str], None]
"""Callback that updates a progress bar with the amount done, the total, and a text."""


@contextmanager
def progress_bar(enabled: bool = True) -> Iterator[Update]:
    """Show a progress bar while the block runs, and yield the function that updates it.

    It is HTML in a notebook, which needs no widgets and stays in the saved file. Elsewhere it is on standard error if that is a terminal,
    so that the output of scripts only contains what they print.
    """
    if enabled and _in_notebook():
        bar = _NotebookBar()
        try:
            yield bar.update
        finally:
            bar.show()
    elif enabled and sys.stderr.isatty():
        with _TERMINAL.bar() as update:
            yield update
    else:
        yield lambda done, total, text: None


@contextmanager
def lazy_progress_bar() -> Iterator[Update]:
    """Like :func:`progress_bar`, for work that a cache may save: the bar only appears once unfinished work is reported."""
    with ExitStack() as stack:
        shown: Update | None = None

        def update(done: int, total: int, text: str) -> None:
            nonlocal shown
            if shown is None and done < total:
                shown = stack.enter_context(progress_bar())
            if shown is not None:
                shown(done, total, text)

        yield update


def _in_notebook() -> bool:
    ipython = sys.modules.get("IPython")
    # Only the shell of a notebook has a kernel; that of a terminal has none.
    return ipython is not None and hasattr(ipython.get_ipython(), "kernel")


class _NotebookBar:
    def __init__(self) -> None:
        self._handle: Any = None
        self._latest: dict[str, str] = {}
        self._shown: dict[str, str] = {}
        self._shown_at = -UPDATE_S

    def update(self, done: int, total: int, text: str) -> None:
        bar = f'<progress value="{done}" max="{total}" style="width: 20em; vertical-align: middle"></progress>'
        self._latest = {"text/html": f"<div>{bar} {escape(text)}</div>", "text/plain": text}
        if time.monotonic() - self._shown_at >= UPDATE_S:
            self.show()

    def show(self) -> None:
        """Draw the newest state of the progress bar in the notebook, unless it is shown already."""
        if self._latest == self._shown:
            return
        if self._handle is None:
            self._handle = import_module("IPython.display").display(self._latest, raw=True, display_id=True)
        else:
            self._handle.update(self._latest, raw=True)
        self._shown, self._shown_at = self._latest, time.monotonic()


class _Terminal:
    """Draws all progress bars of this process on standard error: those of several threads and tasks must share one display."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._bars: Progress | None = None
        self._open = 0

    @contextmanager
    def bar(self) -> Iterator[Update]:
        with self._lock:
            if self._bars is None:
                self._bars = _terminal_bars()
                self._bars.start()
            bars = self._bars
            self._open += 1
        task = bars.add_task("", total=None)
        try:
            yield lambda done, total, text: bars.update(task, completed=done, total=total, description=text)
        finally:
            with self._lock:
                self._open -= 1
                if not self._open:
                    bars.stop()
                    self._bars = None


def _terminal_bars() -> Progress:
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TextColumn
    from rich.table import Column

    # Long texts continue on the next line.
    text = TextColumn("{task.description}", markup=False, table_column=Column(overflow="fold"))
    bar = BarColumn(bar_width=20, table_column=Column(min_width=20))
    console = Console(stderr=True, highlight=False)
    # What the program prints meanwhile appears above the bar, but a file or pipe must get it unchanged.
    return Progress(bar, text, console=console, redirect_stdout=sys.stdout.isatty())


_TERMINAL = _Terminal()
