"""Who sees progress: a notebook and a terminal, but no file."""

from __future__ import annotations

import io
import os
import re
import subprocess
import sys
from itertools import count
from types import SimpleNamespace

import pytest

from dcnr.base.platform.progress_bar import progress_bar
from dcnr.cli.show.output import warn
from dcnr.client import description
from dcnr.client.progress import session_bar
from dcnr.protocol.session.events import Finished, StepDone, Waiting


def step(number: int) -> StepDone:
    return StepDone(step=number, loss=1.0 / number, learning_rate=0.1, grad_scale=1.0, tokens=8)


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each look at a clock is a second later, so that tqdm skips no update."""
    seconds = map(float, count())
    monkeypatch.setattr("tqdm.std.time", lambda: next(seconds))
    monkeypatch.setattr(description.time, "monotonic", lambda: next(seconds))


def terminal(monkeypatch: pytest.MonkeyPatch) -> Terminal:
    monkeypatch.setattr(sys, "stderr", stream := Terminal())
    return stream


def texts(drawn: str) -> list[str]:
    """The texts beside the bars that were drawn, without repetitions."""
    return list(dict.fromkeys(text.strip() for text in re.findall(r"\|.{20}\| ([^\r\n\x1b]*)", drawn)))


def test_a_notebook_shows_step_loss_and_time_left(
    clock: None, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sys.modules, "IPython", SimpleNamespace(get_ipython=lambda: SimpleNamespace(kernel=None)))
    with session_bar(60, 0) as show:
        for event in (Waiting(reason="no PNode"), step(1), step(2), Finished(step=60, loss=0.5)):
            show(event)
    shown = texts(capsys.readouterr().err)
    assert shown[:3] == ["step 0 of 60", "waiting: no PNode", "step 1 of 60  loss 1.0000"]
    assert shown[3].startswith("step 2 of 60  loss 0.5000")
    assert shown[3].endswith(" left")
    assert shown[4:] == ["finished 60 steps, loss 0.5000"]


def test_fast_updates_are_left_out_but_neither_news_nor_the_last_text(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tqdm.std.time", lambda: 0.0)
    stream = terminal(monkeypatch)
    with progress_bar(status=True) as update:
        for number in range(99):
            update(f"{number}", number, 99)
        update("waiting [for it]", 98, 99)
        update("done", 99, 99)
    assert texts(stream.getvalue()) == ["0", "waiting [for it]"]
    assert stream.getvalue().endswith("\rdone\n")


def test_each_activity_has_its_bar_whose_total_may_change(clock: None, monkeypatch: pytest.MonkeyPatch) -> None:
    stream = terminal(monkeypatch)
    with progress_bar() as update:
        update("tokenizing", 3_000_000, 12_000_000)
        update("copying", 0, 3000)
        update("copying", 1000, 1000)
    assert re.search(r"tokenizing: +25%[^\r]*3.00M/12.0M", stream.getvalue())
    assert re.search(r"copying: +100%[^\r]*1.00k/1.00k", stream.getvalue())


def test_bars_of_several_sessions_are_below_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    stream = terminal(monkeypatch)
    with progress_bar(status=True) as first, progress_bar(status=True) as second:
        first("the first", 1, 2)
        second("the second", 1, 2)
    assert re.search(r"the first\n\r[^\r]*the second\x1b\[A", stream.getvalue())


def test_a_commands_line_appears_above_the_bar(monkeypatch: pytest.MonkeyPatch) -> None:
    stream = terminal(monkeypatch)
    with progress_bar() as update:
        update("reading", 1, 2)
        warn("a remark")
    assert re.search(r"\r +\ra remark\n\rreading", stream.getvalue())


def test_tqdm_is_loaded_for_a_bar_only_and_leaves_no_thread_lock_or_warning() -> None:
    """In a notebook without ipywidgets."""
    program = """
import multiprocessing, sys, threading, types
from dcnr.base.platform.progress_bar import progress_bar
shell = types.SimpleNamespace(get_ipython=lambda: types.SimpleNamespace(kernel=None))
sys.modules.update({"IPython": shell, "ipykernel.zmqshell": shell, "ipywidgets": None})
with progress_bar() as update:
    update("cached", 1, 1)
    assert "tqdm" not in sys.modules
    update("reading", 1, 2)
assert threading.active_count() == 1
assert multiprocessing.get_start_method(allow_none=True) is None
"""
    run = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr
    assert "reading" in run.stderr
    assert "Warning" not in run.stderr


@pytest.mark.parametrize("wanted", [False, True])
def test_nobody_else_sees_anything(
    wanted: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    if not wanted:
        monkeypatch.setattr(sys, "stderr", Terminal())
    with progress_bar(enabled=wanted) as update:
        update("half", 1, 2)
    assert capsys.readouterr() == ("", "")
    assert wanted or not sys.stderr.getvalue()  # type: ignore[attr-defined]


def test_a_reason_that_is_too_long_for_the_bar_is_printed_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    stream, reason = terminal(monkeypatch), "waiting, " * 10 + "so add a PNode"
    with progress_bar(status=True) as update:
        update("step 0 of 9", 0, 9)
        update(reason, 0, 9)
        assert f"{reason}\n" in stream.getvalue()


def test_tqdms_variable_turns_the_bars_off() -> None:
    program = (
        "import sys; from dcnr.base.platform.progress_bar import progress_bar; sys.stderr.isatty = lambda: True\n"
        "with progress_bar(status=True) as update: update('a', 0, 2); update('b', 1, 2)"
    )
    done = subprocess.run([sys.executable, "-c", program], env=os.environ | {"TQDM_DISABLE": "1"}, capture_output=True)
    assert (done.returncode, done.stderr) == (0, b"")
