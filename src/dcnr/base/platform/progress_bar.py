"""Progress bars, which tqdm draws in a notebook, or on standard error if that is a terminal."""

from __future__ import annotations

import shutil
import sys
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from functools import cache
from typing import Any

_BAR_COLUMNS = 20
Update = Callable[[str, int, int], None]
"""Callback that updates a progress bar with a text, the amount done, and the total (0 = unknown)."""


@contextmanager
def progress_bar(*, in_bytes: bool = True, status: bool = False, enabled: bool = True) -> Iterator[Update]:
    """Yields the function that updates a bar. It appears once unfinished work is reported, and ends with the block.

    Each text names an activity, which gets a new bar with the amounts, the speed and the time left. With ``status``,
    the text is instead the whole line beside one plain bar, and the last text stays.
    """
    # Only the shell of a notebook has a kernel; that of a terminal has none.
    in_notebook = "IPython" in sys.modules and hasattr(sys.modules["IPython"].get_ipython(), "kernel")
    enabled = enabled and (in_notebook or sys.stderr.isatty())
    bar: Any = None

    def update(text: str, done: int, total: int) -> None:
        nonlocal bar, enabled
        if not enabled or (bar is None and 0 < total <= done):
            return
        if bar is None or (text != bar.desc and not status):
            if bar is not None:
                bar.close()
            bar = _bar_class()(
                desc=text,
                initial=done,
                total=total or None,
                unit="B" if in_bytes else "it",
                unit_scale=in_bytes,
                bar_format=f"|{{bar:{_BAR_COLUMNS}}}| {{desc}}" if status else None,
                leave=False,
                miniters=0,
            )
        if bar.disable:  # The user has set TQDM_DISABLE.
            enabled = False
            return
        is_news = text != bar.desc and done == bar.n
        if is_news and not in_notebook and len(text) > shutil.get_terminal_size().columns - _BAR_COLUMNS - len("|| "):
            bar.write(text, file=sys.stderr)  # The bar cuts off its end, where a reason for waiting has the advice.
        bar.desc, bar.total = text, total or None  # Some totals are estimates at first.
        # tqdm skips updates that come too fast. A new reason for waiting may be the last one for a long time.
        if not bar.update(done - bar.n) and is_news:
            bar.refresh()

    try:
        yield update
    finally:
        enabled = False  # A thread whose caller was canceled may still report.
        if bar is not None and not bar.disable:
            bar.close()
            if status:
                bar.write(bar.desc, file=sys.stderr)


@contextmanager
def bars_hidden() -> Iterator[None]:
    """Takes the bars off the terminal while the block prints, and draws them again below its lines."""
    with _bar_class().external_write_mode() if "tqdm.auto" in sys.modules else nullcontext():
        yield


@cache
def _bar_class() -> Any:
    """tqdm's bar, without its monitor thread and its multiprocessing lock, which would both outlive it."""
    with warnings.catch_warnings(action="ignore"):  # In a notebook without ipywidgets, tqdm warns and draws text.
        from tqdm.auto import tqdm
        from tqdm.std import TqdmDefaultWriteLock  # type: ignore[attr-defined]

    return type("Bar", (tqdm,), {"monitor_interval": 0, "_lock": TqdmDefaultWriteLock.th_lock})
