"""Who sees progress: a notebook and a terminal, but no file."""

from __future__ import annotations

import io
import sys
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

from dcnr.base.platform.progress_bar import progress_bar
from dcnr.client import description
from dcnr.client.progress import session_bar
from dcnr.protocol.session.events import Finished, StepDone, Waiting


def step(number: int) -> StepDone:
    return StepDone(step=number, loss=1.0 / number, learning_rate=0.1, grad_scale=1.0, tokens=8)


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture
def notebook(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The texts that a notebook shows one after the other, with its clock at a second per look."""
    shown: list[str] = []

    def display(data: dict[str, str], **options: Any) -> Any:
        assert options == {"raw": True, "display_id": True}
        shown.append(data["text/plain"])
        return SimpleNamespace(update=lambda data, raw: shown.append(data["text/plain"]))

    ipython, module = ModuleType("IPython"), ModuleType("IPython.display")
    ipython.get_ipython = lambda: SimpleNamespace(kernel=None)  # type: ignore[attr-defined]
    module.display = display  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, "IPython", ipython)
    monkeypatch.setitem(sys.modules, "IPython.display", module)
    seconds = iter(range(1000))
    monkeypatch.setattr(description.time, "monotonic", lambda: float(next(seconds)))
    return shown


def test_a_notebook_shows_step_loss_and_time_left(notebook: list[str]) -> None:
    with session_bar(60, 0) as show:
        for event in (Waiting(reason="no PNode"), step(1), step(2), Finished(step=60, loss=0.5)):
            show(event)
    assert notebook[:3] == ["step 0 of 60", "waiting: no PNode", "step 1 of 60  loss 1.0000"]
    assert notebook[3].startswith("step 2 of 60  loss 0.5000")
    assert notebook[3].endswith(" left")
    assert notebook[4:] == ["finished 60 steps, loss 0.5000"]


def test_fast_updates_are_left_out_but_not_the_last(notebook: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("time.monotonic", lambda: 0.0)
    with progress_bar() as update:
        for number in range(99):
            update(number, 99, f"{number}")
    assert notebook == ["0", "98"]


def test_a_terminal_shows_a_bar_on_standard_error(monkeypatch: pytest.MonkeyPatch) -> None:
    terminal = Terminal()
    monkeypatch.setattr(sys, "stderr", terminal)
    with progress_bar() as update:
        update(1, 2, "half [of it]")
    assert "half [of it]" in terminal.getvalue()


def test_bars_of_several_sessions_are_below_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    terminal = Terminal()
    monkeypatch.setattr(sys, "stderr", terminal)
    with progress_bar() as first:
        with progress_bar() as second:
            first(1, 2, "the first")
            second(1, 2, "the second")
        first(2, 2, "the first has ended")
    last = [line for line in terminal.getvalue().splitlines() if "━" in line][-2:]
    assert "the first has ended" in last[0]
    assert "the second" in last[1]


@pytest.mark.parametrize("wanted", [False, True])
def test_nobody_else_sees_anything(
    wanted: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    if not wanted:
        monkeypatch.setattr(sys, "stderr", Terminal())
    with progress_bar(wanted) as update:
        update(1, 2, "half")
    assert capsys.readouterr() == ("", "")
    assert wanted or not sys.stderr.getvalue()  # type: ignore[attr-defined]
