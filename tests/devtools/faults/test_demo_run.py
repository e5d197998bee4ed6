"""The demo's story, without a network."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from dcnr.devtools.faults import demo_run
from dcnr.devtools.faults.demo_run import POLL_INTERVAL_S, BackgroundResult, DemoRun
from dcnr.errors import Unreachable


def test_colours_and_memory_are_asked_for_at_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    """An answer takes milliseconds: whoever asks again at once keeps two processes busy."""
    clock = [100.0]
    monkeypatch.setattr(demo_run, "time", SimpleNamespace(monotonic=lambda: clock[0]))
    asked: list[float] = []
    net: Any = SimpleNamespace(nodes=lambda: asked.append(clock[0]) or ())
    nothing: Any = SimpleNamespace(pnodes=[])
    told = DemoRun(nothing, net, nothing, nothing, steps=10)

    def answered() -> None:
        match told._events.next(60.0):
            case BackgroundResult(then=then, result=result):
                then(result)
            case other:
                pytest.fail(f"expected an answer, found {other}")

    told._poll()
    answered()
    told._poll()
    assert not told._polling
    clock[0] += POLL_INTERVAL_S
    told._poll()
    answered()
    assert asked == [100.0, 100.0 + POLL_INTERVAL_S]


def test_a_poll_without_an_answer_is_repeated_and_not_reported(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(demo_run, "POLL_INTERVAL_S", 0.01)
    polls: list[int] = []
    repeated = threading.Event()

    def nodes() -> tuple[()]:
        polls.append(1)
        if len(polls) == 1:
            raise Unreachable("no answer")
        repeated.set()
        return ()

    def events(_after_step: int) -> Iterator[Any]:
        repeated.wait(5.0)
        yield from ()

    net: Any = SimpleNamespace(nodes=nodes)
    run: Any = SimpleNamespace(events=events)
    nothing: Any = SimpleNamespace(pnodes=[])
    DemoRun(nothing, net, run, nothing, steps=10).run()
    assert repeated.is_set()
    assert "no answer" not in capsys.readouterr().out
