"""How `dcnr chaos --soak` judges its records, and what it refuses."""

import json
import shutil

import pytest
from typer.testing import CliRunner

from dcnr.cli.main import app
from dcnr.devtools.faults.soak_report import show, summarize


def attempt(kind, error=""):
    return {"kind": kind, "at_s": 7.0, "took_s": 0.1, "error": error, "fault": "kill gateway for 3 s"}


def sample(pid, at_s, rss_mb):
    used = {"rss_mb": rss_mb, "descriptors": 5, "threads": 2, "disk_mb": 1.0}
    return {"kind": "sample", "at_s": at_s, "process": "gateway", "pid": pid, **used}


@pytest.fixture
def report_of(tmp_path):
    def report(*records):
        (file := tmp_path / "soak.jsonl").write_text("".join(json.dumps(record) + "\n" for record in records))
        return summarize(file)

    return report


CHATS, FAILED, RECOUNT, END = [attempt("chat")] * 999, attempt("chat", "502"), attempt("recount"), {"kind": "end"}


@pytest.mark.parametrize(
    ("more", "passed"),
    [
        ([FAILED, RECOUNT], True),
        ([FAILED, FAILED, RECOUNT], False),
        ([RECOUNT, END, FAILED, FAILED], True),
        ([attempt("train", "it waits for the founder"), RECOUNT], True),
        ([attempt("recount", "one is lost")], False),
        ([], False),
        ([{"kind": "crash", "at_s": 1, "error": "gateway has ended", "fault": ""}, RECOUNT], False),
    ],
)
def test_a_run_passes_with_999_of_1000_chats_all_submissions_and_no_crash(report_of, more, passed):
    assert report_of(*CHATS, *more)["passed"] is passed


def test_growth_is_measured_within_the_longest_life(report_of):
    report = report_of(sample(1, 0, 900), *(sample(2, 10 + n, 100 + n // 2) for n in range(8)), sample(3, 30, 50))
    (usage,) = report["processes"]
    assert (usage["lives"], usage["longest_s"], usage["rss_mb"]) == (3, 7, [100, 101, 102, 103, 900])


def test_each_failed_chat_is_shown_with_its_time_fault_and_cause(report_of, capsys):
    show(report_of(attempt("chat"), FAILED))
    shown = capsys.readouterr().out
    assert "7.0 chat kill gateway for 3 s 502" in " ".join(shown.split())
    assert "50.000% of the chats" in shown


def test_a_run_that_was_interrupted_at_its_start_has_not_passed(report_of, capsys):
    show(report_of(END))
    assert "FAILED" in capsys.readouterr().out


@pytest.mark.parametrize("options", [[], ["--soak", "--session", "abcd"], ["--soak", "--faults", "kill"]])
def test_chaos_takes_a_session_or_soak(options):
    done = CliRunner().invoke(app, ["chaos", *options])
    assert (done.exit_code, "either --session" in done.output) == (2, True)


def test_a_missing_proxy_is_named(monkeypatch):
    monkeypatch.setattr(shutil, "which", lambda name: None)
    assert "apt install nginx" in CliRunner().invoke(app, ["chaos", "--soak"]).output
