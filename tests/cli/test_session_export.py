"""What ``dcnr session export`` writes."""

import csv
import math
import re
from contextlib import nullcontext
from types import SimpleNamespace
from urllib.parse import unquote

import pytest
from typer.testing import CliRunner

from dcnr.cli import session_export
from dcnr.cli.main import app
from dcnr.errors import SessionFailed
from dcnr.protocol.session import events as e
from tests.client.fake import info, record

HEADER = "step,unix_s,checkpointed,tokens,train/loss,train/learning_rate,train/grad_scale"
ENDLESS = AssertionError("the export waits for what may never come")


def step(number, loss=0.5, **metrics):
    return e.StepDone(step=number, loss=loss, learning_rate=0.1, grad_scale=1.0, tokens=8, metrics=metrics)


@pytest.fixture
def export(monkeypatch):
    """Runs the command on a session whose stream has ``events`` and then raises ``end``. ``logged``: the orchestrator's event log."""

    def run(events, *options, end=ENDLESS, logged=(), **status):
        def stream(*, evaluations):
            yield from (event for event in events if evaluations or not isinstance(event, e.Evaluated))
            raise end

        session = SimpleNamespace(id="s", info=lambda: info(**status), events=stream)
        net = SimpleNamespace(session=lambda _: session, events=lambda: map(record, logged))
        monkeypatch.setattr(session_export, "open_client", lambda _: nullcontext(net))
        return CliRunner().invoke(app, ["session", "export", "s", *options], catch_exceptions=False)

    return run


def test_a_running_session_is_exported_up_to_its_step_with_corrected_losses(export):
    events = [e.Evaluated(step=1, loss=800.0, rows=4, perplexity=math.inf), step(1, 1 / 3), step(2, -0.25, norm=2.0)]
    assert export(events, logged=[step(2, loss=99.0), step(3)], step=2, committed_step=1).stdout.splitlines() == [
        f"{HEADER},metrics/norm,validation/loss,validation/perplexity",
        "1,,1,8,0.3333333333333333,0.1,1.0,,800.0,",
        "2,0.0,0,8,-0.25,0.1,1.0,2.0,,",
    ]


def test_sessions_that_have_no_step_wait_or_have_failed_are_exported(export):
    assert export([], step=0).stdout == f"{HEADER}\n"
    assert export([step(1), e.Waiting(reason="no PNode")], step=5, state="waiting").stdout.count("\n") == 2
    assert export([step(1)], end=SessionFailed("NaN"), step=5, state="failed").stdout.count("\n") == 2


def test_names_of_metrics_cannot_become_formulas(export):
    names = ["=1+1", "a;=1+1", "b\t@SUM(A1)", 'c"\n-1', "größe"]
    header = export([step(1, **dict.fromkeys(names, 1.0))], step=1).stdout.splitlines()[0]
    assert all(re.fullmatch(r"[a-z][\w/%.-]*", cell) for cell in header.split(","))
    assert [unquote(cell) for cell in next(csv.reader([header]))[7:]] == [f"metrics/{name}" for name in names]


def test_a_file_that_cannot_be_written_is_named(export, tmp_path):
    result = export([step(1)], "--output", str(tmp_path / "missing" / "run.csv"), step=1)
    assert result.exit_code == 1
    assert "run.csv cannot be written: No such file" in result.stderr
