"""What a session looks like on a terminal and without one."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace
from itertools import count
from typing import Any
from unittest.mock import MagicMock

import pytest
from typer.testing import CliRunner

from dcnr.cli.main import app
from dcnr.cli.show.display import follow
from dcnr.client.description import EventFormatter, Meter
from dcnr.client.validation import Validation
from dcnr.community.trust.recomputation import RecomputationVerdict
from dcnr.devtools.faults.demo_run import DemoResults
from dcnr.devtools.faults.screen import PNodeRow, Screen, summarise
from dcnr.ids import SessionId
from dcnr.protocol.messages import NodeInfo
from dcnr.protocol.session.events import (
    Evaluated,
    Finished,
    Placed,
    RecoveryPhase,
    Replaying,
    SessionEvent,
    StepDone,
    Suspended,
    VNodeMoved,
    parse,
)
from tests.cli.test_nodes import node

pytestmark = pytest.mark.portable


def step(number: int, loss: float = 2.0) -> StepDone:
    return StepDone(step=number, loss=loss, learning_rate=0.1, grad_scale=1.0, tokens=100)


EVENTS: list[SessionEvent] = [
    step(1, 3.0),
    RecoveryPhase(phase="detected", ms=1012.5),
    Replaying(first=1, last=1),
    RecoveryPhase(phase="regained", ms=500.0),
    Evaluated(step=1, loss=2.5, rows=8),
    step(2, 1.5),
    Finished(step=2, loss=1.5),
]


def test_without_a_terminal_a_session_is_plain_lines(capsys: pytest.CaptureFixture[str]) -> None:
    follow(EVENTS, 2, json=False)
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "step 1/2  loss 3.0000"
    assert lines[1] == "replaying steps 1 to 1"
    assert lines[2] == "recovered: the interrupted step is done, 1.5 s after the loss"
    assert lines[3] == "validation loss 2.5000 at step 1 (8 rows)"
    assert lines[4].startswith("step 2/2  loss 1.5000  validation 2.5000")
    assert lines[5] == "finished 2 steps, loss 1.5000"


@pytest.mark.parametrize(
    ("figures", "line"),
    [
        ({"held_out": 20}, "validation loss 2.5000 at step 1 (8 of 20 rows)"),
        ({"accuracy": 0.9125}, "validation loss 2.5000, accuracy 91.25% at step 1 (8 rows)"),
        (
            {"accuracy": 0.5, "top_k": 5, "top_k_accuracy": 0.75},
            "validation loss 2.5000, accuracy 50.00%, top-5 accuracy 75.00% at step 1 (8 rows)",
        ),
        ({"accuracy": 0.25, "perplexity": 12.1825}, "validation loss 2.5000, perplexity 12.18 at step 1 (8 rows)"),
        (
            {"accuracy": 0.25, "perplexity": 12.1825, "top_k": 3, "top_k_accuracy": 0.5},
            "validation loss 2.5000, perplexity 12.18, accuracy 25.00%, top-3 accuracy 50.00% at step 1 (8 rows)",
        ),
    ],
)
def test_an_evaluation_tells_what_people_look_at(
    figures: dict[str, float], line: str, capsys: pytest.CaptureFixture[str]
) -> None:
    event = Evaluated(step=1, loss=2.5, rows=8, **figures)  # type: ignore[arg-type]
    follow([event], 2, json=False)
    assert capsys.readouterr().out == line + "\n"
    follow([event], 2, json=True)
    found = json.loads(capsys.readouterr().out)
    assert found == {"event": "evaluated", "step": 1, "loss": 2.5, "rows": 8, **figures}
    assert parse("evaluated", json.dumps(found)) == event


@pytest.mark.parametrize("known", [True, False])
def test_a_validation_shows_the_accuracy_if_the_model_has_one(known: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    figures: dict[str, Any] = {"accuracy": 0.5, "top_k": 3, "top_k_accuracy": 0.75} if known else {}
    found = Validation(session=SessionId("s"), step=5, loss=0.25, rows=8, perplexity=None, **figures)
    network = MagicMock()
    network.__enter__.return_value.session.return_value.validate.return_value = found
    monkeypatch.setattr("dcnr.cli.session.open_client", lambda given: network)
    result = CliRunner().invoke(app, ["session", "validate", "s", "--top-k", "3"])
    network.__enter__.return_value.session.return_value.validate.assert_called_once_with(3)
    told = "  accuracy 50.00%  top-3 accuracy 75.00%" if known else ""
    assert result.stdout == f"step 5: validation loss 0.2500{told}  (8 rows)\n"


@pytest.mark.parametrize(("rows", "speed"), [(None, "100 tokens/s"), (20, "20 examples/s")])
def test_the_speed_is_counted_in_rows_where_there_are_no_tokens(
    rows: int | None, speed: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    seconds = count(1000)
    monkeypatch.setattr("dcnr.client.description.time.monotonic", lambda: float(next(seconds)))
    meter = Meter(9)
    for number in range(1, 4):
        meter.take(replace(step(number), rows=rows))
    assert meter.figures() == f"loss 2.0000  {speed}"
    assert ("rows" in step(1).data(), "rows" in replace(step(1), rows=rows).data()) == (False, rows is not None)


def test_vnodes_that_move_together_are_one_line() -> None:
    def moved(vnode: str, target: str) -> VNodeMoved:
        return VNodeMoved(vnode=vnode, source="s" * 32, target=target * 32, index=4, why="half the work")

    for details in (False, True):
        why = ": half the work" * details
        teller = EventFormatter(details)
        assert [teller.lines(moved(v, t)) for v, t in (("a", "t"), ("b", "u"), ("c", "t"))] == [[], [], []]
        assert teller.lines(Replaying(first=3, last=5)) == [
            f"2 VNodes moved from ssssssss to tttttttt{why}",
            f"VNode b moved from ssssssss to uuuuuuuu{why}",
            "replaying steps 3 to 5",
        ]
        assert teller.lines(step(6)) == []


def test_the_details_for_a_report_are_told_on_request() -> None:
    def lines(details: bool) -> list[str]:
        teller = EventFormatter(details)
        return [line for event in (placed, *EVENTS[1:4]) for line in teller.lines(event)]

    placed = Placed(index=2, base_step=0, window=1, vnodes={"a": "p"}, why={"a": "it is fast"}, numeric_class="c")
    assert lines(details=False) == [
        "placed 1 VNodes on 1 PNode from the beginning",
        "replaying steps 1 to 1",
        "recovered: the interrupted step is done, 1.5 s after the loss",
    ]
    assert lines(details=True) == [
        "placed 1 VNodes on 1 PNode from the beginning (log entry 2)",
        "recovery: detected 1,012.5 ms",
        "replaying steps 1 to 1",
        "recovery: regained 500.0 ms",
    ]


def test_as_json_every_event_is_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    follow(EVENTS, 2, json=True)
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [line["event"] for line in lines] == [event.kind for event in EVENTS]
    assert lines[0]["loss"] == 3.0
    assert "metrics" not in lines[0]


def test_as_json_an_event_that_has_no_class_keeps_its_name(capsys: pytest.CaptureFixture[str]) -> None:
    follow([parse("rebalancing", '{"gain_s": 12.5}'), EVENTS[-1]], 2, json=True)
    first, _ = (json.loads(line) for line in capsys.readouterr().out.splitlines())
    assert first == {"event": "rebalancing", "gain_s": 12.5}


def test_metrics_of_the_network_are_told_as_json_alone(capsys: pytest.CaptureFixture[str]) -> None:
    measured = replace(step(1), metrics={"head_norm": 0.25})
    follow([measured], 2, json=False)
    assert "head_norm" not in capsys.readouterr().out
    follow([measured], 2, json=True)
    line = json.loads(capsys.readouterr().out)
    assert line["metrics"] == {"head_norm": 0.25}
    assert parse(line["event"], json.dumps(line)) == measured


def test_on_a_terminal_there_is_a_bar(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("COLUMNS", "60")
    follow(EVENTS, 2, json=False)
    out = capsys.readouterr().out
    assert "\x1b[" in out
    assert "recovered: the interrupted step" in out


def test_vnodes_of_a_block_become_one_word() -> None:
    vnodes = ["embedder", "block_0_layernorm", "block_0_add", "block_10_add", "linear_0", "head"]
    assert summarise(vnodes) == "embedder block_0 (2) block_10 linear_0 head"


@pytest.mark.parametrize("columns", ["20", "60", "200"])
def test_the_live_screen_fits_any_width(
    columns: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    import re

    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("COLUMNS", columns)
    meter = Meter(100)
    rows = [
        PNodeRow(number=1, peer="p", pid=11, vnodes=[f"block_{n}_add" for n in range(40)], segments=2),
        PNodeRow(number=2, peer="q", pid=12, state="dead"),
    ]
    with Screen(meter, rows) as screen:
        meter.take(step(7))
        screen.line("something happened")
    out = capsys.readouterr().out
    assert "something happened" in out
    plain = re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", out)
    assert max(len(line) for line in plain.replace("\r", "\n").splitlines()) <= int(columns)


def verdict(equal: bool) -> RecomputationVerdict:
    return RecomputationVerdict(
        session="s",
        base_step=0,
        last_step=1,
        commits=(1,),
        equal=equal,
        sha256_network="a",
        sha256_recomputed="a",
        differences=(),
    )


def test_the_demos_promises_are_judged_by_what_happened() -> None:
    facts = DemoResults(losses={n: 5.0 - n / 10 for n in range(1, 31)})
    assert facts.loss_fell
    facts.validations = [(10, 3.0), (20, 3.5)]
    assert not facts.loss_fell
    assert not DemoResults(losses=dict.fromkeys(range(1, 31), 5.0)).loss_fell
    assert not DemoResults().loss_fell

    facts = DemoResults(finished=True, placed_again=True)
    assert not facts.survived
    facts.killed = 2
    assert facts.survived
    facts.finished = False
    assert not facts.survived

    assert not DemoResults().equal
    assert not DemoResults(verdict=verdict(False)).equal
    assert DemoResults(verdict=verdict(True)).equal


@pytest.mark.parametrize(("reason", "fine"), [("requested", True), ("shard abc is missing", False)])
def test_a_session_that_suspends_itself_is_a_failure(reason: str, fine: bool) -> None:
    assert follow([*EVENTS[:-1], Suspended(step=1, reason=reason)], 2, json=True) is fine
    assert follow(EVENTS, 2, json=True) is True


def test_machines_have_names_for_people(capsys: pytest.CaptureFixture[str]) -> None:
    """Who joins later is asked for once."""
    first, second, third = ("1234abcd" * 5, "5678abcd" * 5, "9abcdef0" * 5)
    here, asked = [node(first, "desk"), node(second, "lap")], []

    def nodes() -> list[NodeInfo]:
        asked.append(len(here))
        return here

    def moved(source: str, target: str) -> VNodeMoved:
        return VNodeMoved(vnode="head", source=source, target=target, index=3, why="it is faster")

    def events() -> Iterator[SessionEvent]:
        yield from (moved(first, second), step(1), moved(second, first), step(2))
        here.append(node(third, "tower"))
        yield from (moved(first, third), step(3), moved(third, "f" * 40), step(4), moved(third, "f" * 40), step(5))

    follow(events(), 5, json=False, nodes=nodes)
    lines = [line for line in capsys.readouterr().out.splitlines() if "moved" in line]
    assert [line.partition(":")[0].removeprefix("VNode head moved from ") for line in lines] == [
        *("desk to lap", "lap to desk", "desk to tower", "tower to ffffffff", "tower to ffffffff"),
    ]
    assert asked == [2, 3, 3]


def test_the_time_left_follows_from_the_steps_that_are_new(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whoever follows a resumed session first gets the steps that were done before, all at once."""
    now = 0.0
    monkeypatch.setattr("dcnr.client.description.time.monotonic", lambda: now)
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("COLUMNS", "120")

    def events() -> Iterator[SessionEvent]:
        nonlocal now
        yield from map(step, range(1, 16))
        for number in range(16, 19):
            now += 10.0
            yield step(number)

    follow(events(), 20, json=False, done=15)
    shown = capsys.readouterr().out
    assert "10 tokens/s" in shown
    assert "20 s left" in shown
