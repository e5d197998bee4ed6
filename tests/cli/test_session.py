"""What ``dcnr session`` prints."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from dcnr.cli.session import _read, list_sessions
from dcnr.cli.show.session import audit_facts, audits_in_words
from dcnr.ids import DatasetId, PeerId
from dcnr.model.recipe.recipe import SGD, AdamW, Muon, Optimizer
from dcnr.protocol.messages import AuditTally, Unaudited
from dcnr.protocol.session.record import Record
from tests.cli.test_nodes import node
from tests.client.fake import RECORD, info, session_record


def tally(peer: str, intervals: int, audited: int) -> AuditTally:
    return AuditTally(
        peer=PeerId(peer),
        steps=10 * intervals,
        audited_steps=10 * audited,
        intervals=intervals,
        audited_intervals=audited,
    )


def shown(*audits: AuditTally, step: int, settled_steps: int, **more: Any) -> dict[str, str]:
    session = info(audits=audits, step=step, settled_steps=settled_steps, record=RECORD.to_bytes(), **more)
    return audits_in_words(audit_facts(session))


def test_the_chance_to_find_a_liar_is_that_of_a_pnode_that_took_part_all_the_time() -> None:
    assert shown(tally("a", 300, 30), tally("b", 100, 10), step=3000, settled_steps=3000) == {
        "audits": "10.0% of the work of 3,000 steps (400 audited of 4,000 settled steps, counted for each PNode)",
        "wrong results are found": "with a probability of 95.1% if one of 10 ranges of steps is wrong, and of 25.9% if one of 100 is",
    }


def test_wrong_results_are_found_certainly_if_all_steps_were_computed_again() -> None:
    words = shown(tally("a", 2, 2), tally("b", 1, 1), step=20, settled_steps=20)
    assert words.keys() == {"audits", "wrong results are found"}
    assert words["audits"].startswith("100% of the work of 20 steps")
    assert words["wrong results are found"].startswith("certainly")


def test_steps_that_are_not_settled_count_as_not_audited() -> None:
    assert shown(tally("a", 1, 1), step=120, settled_steps=10) == {
        "audits": "8.3% of the work of 120 steps (10 audited of 10 settled steps, counted for each PNode)",
        "not settled": "110 of 120 steps, whose audits are not over, were cancelled, or were not recorded before an orchestrator ended",
        "wrong results are found": "so far only in the settled steps, all of which other PNodes have computed, too",
    }


@pytest.mark.parametrize(
    ("audited", "settled_steps"), [(9_999, 100_000), (10_000, 0)], ids=["almost all", "older orchestrator"]
)
def test_nothing_reads_as_certain_that_is_not(audited: int, settled_steps: int) -> None:
    text = str(shown(tally("a", 10_000, audited), step=100_000, settled_steps=settled_steps))
    assert not re.search(r"certainly|100(\.0)?%", text), text


def test_a_session_without_audits_says_so() -> None:
    assert shown(step=5, settled_steps=0) == {"audits": "none: no step is settled yet, or the network has no community"}


def test_inside_a_community_no_community_is_missed() -> None:
    facts = audit_facts(info(step=5, record=RECORD.to_bytes()))
    assert audits_in_words(facts, [node(untrusted=True)]) == {"audits": "none: no step is settled yet"}


def test_it_says_how_many_steps_trusted_pnodes_have_computed() -> None:
    tallies = tally("a", 3, 0), tally("b", 1, 0), tally("c", 1, 0)
    facts = audit_facts(info(audits=tallies, step=30, settled_steps=30, record=RECORD.to_bytes()))
    nodes = node("a", operator="key"), node("b", untrusted=True), node("c", operator="key", untrusted=True)
    said = audits_in_words(facts, nodes)["trusted work"]
    assert said == "PNodes that are trusted now have computed 30 of the 50 settled steps"
    assert "trusted work" not in audits_in_words(facts, nodes[1:])


def test_it_says_why_steps_could_not_be_audited() -> None:
    unaudited = Unaudited(obstacle="traffic", steps=2_000), Unaudited(obstacle="a reason of a later release", steps=1)
    assert shown(tally("a", 300, 0), step=3000, settled_steps=3000, unaudited=unaudited) == {
        "audits": "0.0% of the work of 3,000 steps (0 audited of 3,000 settled steps, counted for each PNode)",
        "could not be audited": "2,000 steps: a PNode had received more than it keeps for auditors; 1 step: a reason of a later release",
    }


def test_the_list_fits_a_terminal_with_whole_ids_and_the_reasons_below(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    peer, reason = "1234abcd" * 5, "PNode %s refused it: 12.0 MiB are missing"
    begun = {"network_name": "small-gpt", "step": 1200, "steps": 10_000, "loss": 2.5, "learning_rate": 3e-4}
    waiting = {"state": "waiting", "reason": reason % peer[:12]}
    found = [info(session="a" * 32, name="overnight", **begun), info(session="b" * 32, **begun, **waiting)]

    @contextmanager
    def client(*_arguments: Any) -> Iterator[Any]:
        yield SimpleNamespace(sessions=lambda: found, nodes=lambda: [node(peer, "desk")])

    monkeypatch.setattr("dcnr.cli.session.open_client", client)
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setenv("TERM", "dumb")  # It has 80 columns and no bold letters.
    list_sessions()
    header, *rows, below = capsys.readouterr().out.splitlines()
    assert header.split() == ["session", "name", "state", "step", "loss"]
    assert [row.split() for row in rows] == [
        ["a" * 32, "overnight", "running", "1200/10000", "2.5000"],
        ["b" * 32, "(small-gpt)", "waiting", "1200/10000", "2.5000"],
    ]
    assert below == f"session {'b' * 12}, waiting: {reason % 'desk'}"


@pytest.mark.parametrize(("optimizer", "shown"), [(AdamW(), None), (SGD(), None), (Muon(), "float32")])
def test_the_arithmetic_of_muon_is_a_setting_of_sessions_that_use_it(optimizer: Optimizer, shown: str | None) -> None:
    record = Record.from_bytes(session_record(DatasetId("d" * 64), ""))
    recipe = replace(record.recipe, optimizer=optimizer).recorded(())
    files = SimpleNamespace(record=replace(record, recipe=recipe).to_bytes(), entries=())
    run: Any = SimpleNamespace(info=info, files=lambda: files, history=dict)
    assert _read(run).settings["muon_dtype"] == shown
