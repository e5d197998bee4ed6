"""What follows from the entries of a community's ledger."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.base.limits import LIMITS
from dcnr.community.trust.ledger import (
    RESULTS,
    SESSIONS_MOST,
    SPANS_MOST,
    Ledger,
    LedgerEntry,
    SettledWork,
    Tally,
    detection_probability,
)
from dcnr.errors import ProtocolError
from dcnr.ids import Instance, PeerId, SessionId, Sha256

A, B = PeerId("a" * 40), PeerId("b" * 40)
NOW = 1_800_000_000


def work(first: int, last: int, result: str = "unaudited", *, peer: PeerId = A, session: str = "s" * 32) -> SettledWork:
    return SettledWork(
        peer=peer,
        session=SessionId(session),
        instance=Instance(2),
        first=first,
        last=last,
        flops=1000 * (last - first + 1),
        result=result,
    )


def entry(number: int, *works: SettledWork, unix_s: int = NOW, **more: Any) -> LedgerEntry:
    return LedgerEntry(community="c", number=number, unix_s=unix_s, works=works, **more)


def ledger(*works: SettledWork) -> Ledger:
    found = Ledger(LIMITS)
    found.add(entry(1, *works))
    return found


def test_only_validated_work_earns_credit() -> None:
    found = ledger(work(1, 10), work(11, 20, "passed"), work(21, 30, "failed"), work(31, 40, "withheld"))
    assert found.records[A].credit_flops == 20_000
    assert found.sessions[SessionId("s" * 32)][A] == Tally(steps=40, audited_steps=20, intervals=4, audited_intervals=2)


def test_a_failure_takes_back_what_was_reported_before_without_an_audit() -> None:
    assert ledger(work(1, 10), work(6, 10, "failed")).records[A].credit_flops == 5000
    assert ledger(work(6, 10, "failed"), work(1, 10)).records[A].credit_flops == 5000


WORKS = st.builds(
    lambda first, steps, result, peer, obstacle: replace(
        work(first, first + steps, result, peer=peer), obstacle=obstacle
    ),
    st.integers(1, 30),
    st.integers(0, 9),
    st.sampled_from(RESULTS),
    st.sampled_from((A, B)),
    st.sampled_from(("", "traffic", "busy")),
)


@pytest.mark.trial
@given(st.lists(WORKS, max_size=20), st.randoms(use_true_random=False))
def test_credit_depends_neither_on_order_nor_on_repetition(works: list[SettledWork], random: Any) -> None:
    """Checked against one value for each step: the report that says most."""
    steps: dict[tuple[PeerId, int], int] = {}
    for one in works:
        for step in range(one.first, one.last + 1):
            steps[one.peer, step] = max(steps.get((one.peer, step), 0), RESULTS.index(one.result))
    expected = {
        peer: 1000
        * sum(RESULTS[o] in ("unaudited", "consistent", "passed") for (p, _), o in steps.items() if p == peer)
        for peer in {one.peer for one in works}
    }
    again = [*works, *works]
    random.shuffle(again)
    found = ledger(*again)
    assert {peer: record.credit_flops for peer, record in found.records.items()} == expected
    tallies = found.sessions.get(SessionId("s" * 32), {})
    assert {peer: tally.steps for peer, tally in tallies.items()} == {
        peer: sum(p == peer for p, _ in steps) for peer in expected
    }


@pytest.mark.trial
@given(st.lists(st.lists(WORKS, max_size=5), min_size=1, max_size=6), st.integers(0, 5))
def test_an_entry_with_the_complete_state_replaces_all_before_it(groups: list[list[SettledWork]], at: int) -> None:
    entries = [entry(number, *works, unix_s=NOW + 4000 * number) for number, works in enumerate(groups, 1)]
    at = min(at, len(entries) - 1)
    whole, late = Ledger(LIMITS), Ledger(LIMITS)
    for one in entries[:at]:
        whole.add(one)
    state = replace(entries[at], ledger=whole.to_json())
    for one in entries[at:]:
        whole.add(one)
    late.add(LedgerEntry.from_bytes(state.to_bytes()))
    for one in entries[at + 1 :]:
        late.add(one)
    assert late.to_json() == whole.to_json()
    assert (late.records, late.entries) == (whole.records, whole.entries)


def test_reasons_why_steps_could_not_be_audited_are_counted_once() -> None:
    session = SessionId("s" * 32)
    crowded = replace(work(1, 10), obstacle="traffic")
    found = ledger(crowded, crowded, replace(work(11, 14), obstacle="busy"), work(15, 20))
    assert found.obstacles == {session: {"traffic": 10, "busy": 4}}
    later = Ledger(LIMITS)
    later.add(LedgerEntry.from_bytes(entry(2, crowded, ledger=found.to_json()).to_bytes()))
    assert later.obstacles == found.obstacles
    earlier_release = {name: value for name, value in found.to_json().items() if name != "obstacles"}
    later.add(entry(3, ledger=earlier_release))
    assert (later.obstacles, later.sessions) == ({}, found.sessions)


def test_an_audit_reported_by_two_owners_counts_once() -> None:
    assert ledger(work(1, 10, "passed"), work(1, 10, "passed"), work(1, 10)).records[A].passed == 1
    found = ledger(work(1, 10, "failed"))
    until = found.records[A].until_unix_s
    found.add(entry(2, work(1, 10, "failed"), unix_s=until + 1))
    assert found.records[A].until_unix_s == until


def test_rates_fall_with_audits_that_are_passed_but_never_to_zero() -> None:
    found, rates, trusted = Ledger(LIMITS), [], []
    for number in range(1, 101):
        rates.append(found.rate(A, trusted=False))
        trusted.append(found.rate(A, trusted=True))
        found.add(entry(number, work(number, number, "passed")))
    assert rates[:10] == [1.0] * 10
    assert rates[10:50] == [1 / passed for passed in range(10, 50)]
    assert set(rates[50:]) == {0.02}
    assert trusted == [rate / 4 for rate in rates]
    found.suspect(A)
    for number in range(101, 104):
        assert found.rate(A, trusted=True) == 1.0
        found.add(entry(number, work(number, number, "passed")))
    assert found.rate(A, trusted=False) == 0.02
    assert found.rate(B, trusted=False) == 1.0
    for result in ("withheld", "failed"):
        found.add(entry(found.entries + 1, work(found.entries + 1, found.entries + 1, result)))
        assert found.rate(A, trusted=False) == 1.0
    assert found.rate(A, trusted=True) == 1.0, "after a failure, trust does not help"


def test_the_floor_costs_less_than_five_percent() -> None:
    assert 0 < LIMITS.audit_floor * LIMITS.audit_trusted_share < LIMITS.audit_floor < 0.05


def test_every_quarantine_is_twice_as_long() -> None:
    found, now = Ledger(LIMITS), NOW
    for number in range(1, 21):
        found.add(entry(number, work(number, number, "failed"), unix_s=now))
        # Found later, but computed before the quarantine.
        found.add(entry(number, work(number, number, "failed", session="other"), unix_s=now + 1))
        lasts_s = min(3600 * 2 ** (number - 1), 90 * 86400)
        assert found.quarantined(A, now + lasts_s - 1)
        assert found.quarantined(A, now + lasts_s) == ""
        now += lasts_s
    assert len(found.records[A].failures) == 16
    assert found.quarantined(B, NOW) == ""


def test_the_reason_says_what_was_wrong_and_when() -> None:
    reason = "its results of steps 5 to 9 of session ssssssssssss were wrong: other PNodes computed them again (2027-01-15 08:00 UTC)"
    assert ledger(work(5, 9, "failed")).quarantined(A, NOW) == reason
    proven = ledger(replace(work(5, 9, "failed"), evidence=Sha256("e" * 64)))
    assert proven.quarantined(A, NOW) == f"{reason}; check the evidence with `dcnr trust check eeeeeeeeeeee`"
    later = Ledger(LIMITS)
    later.add(replace(entry(9), ledger=proven.to_json()))
    assert later.quarantined(A, NOW) == proven.quarantined(A, NOW)


def test_data_that_are_withheld_again_and_again_lead_to_a_quarantine() -> None:
    assert not ledger(*(work(n, n, "withheld") for n in (1, 2))).quarantined(A, NOW)
    assert not ledger(
        work(1, 1, "withheld"), work(2, 2, "withheld"), work(3, 3, "passed"), work(4, 4, "withheld")
    ).quarantined(A, NOW)
    reason = ledger(*(work(n, n, "withheld") for n in (1, 2, 3))).quarantined(A, NOW)
    assert reason.startswith("for several audits in a row, the last one of step 3 of session ssssssssssss, it did not")


@pytest.mark.trial
def test_a_long_session_and_many_sessions_take_little_memory() -> None:
    found = Ledger(LIMITS)
    steps = 2 * SPANS_MOST
    for step in range(1, steps + 1):
        found.add(entry(1, work(step, step, "passed" if step % 2 else "unaudited")))
    assert found.records[A].credit_flops == 1000 * steps
    found.add(entry(1, work(1, 1), work(steps, steps)))
    assert found.records[A].credit_flops == 1000 * steps, "old steps still count once"
    (settled,) = found.to_json()["settled"]
    assert len(settled[-1]) == SPANS_MOST
    found.add(entry(1, work(1, 1, "failed")))
    assert found.quarantined(A, NOW)
    for number in range(SESSIONS_MOST + 10):
        found.add(entry(number, work(1, 1, session=f"s{number}")))
    assert list(found.sessions) == [f"s{number}" for number in range(10, SESSIONS_MOST + 10)]


GOOD = json.loads(entry(1, work(1, 2, "failed"), ledger=ledger(work(3, 4, "failed")).to_json()).to_bytes())


@pytest.mark.trial
@given(st.data())
def test_a_malformed_entry_is_refused_without_harm(data: st.DataObject) -> None:
    """One value at any depth is replaced by something else."""
    value = json.loads(json.dumps(GOOD))
    part: Any = value
    while True:
        key = data.draw(st.sampled_from(list(part) if isinstance(part, dict) else range(len(part))))
        if not isinstance(part[key], dict | list) or not part[key] or data.draw(st.booleans()):
            break
        part = part[key]
    part[key] = data.draw(st.none() | st.integers() | st.text() | st.lists(st.integers()) | st.floats(allow_nan=False))
    found = ledger(work(1, 10))
    before = found.to_json()
    try:
        found.add(LedgerEntry.from_bytes(json.dumps(value).encode()))
    except ProtocolError:
        assert found.to_json() == before
    else:
        LedgerEntry.from_bytes(
            entry(2, ledger=found.to_json()).to_bytes()
        )  # Whatever was accepted can be written again.
        found.quarantined(A, NOW)


@pytest.mark.parametrize(
    "wrong",
    [b"", b"[]", b"\xff", b'{"works": 1}', b"[" * 100_000, json.dumps(GOOD | {"works": [{"peer": "a"}]}).encode()],
)
def test_other_bytes_are_no_entry(wrong: bytes) -> None:
    with pytest.raises(ProtocolError, match="malformed entry"):
        LedgerEntry.from_bytes(wrong)


def test_the_chance_to_find_a_liar() -> None:
    assert detection_probability(1.0, 1.0, 1) == 1.0
    assert detection_probability(0.04, 0.1, 250) == pytest.approx(1 - 0.996**250)
    assert detection_probability(0.0, 0.1, 1000) == detection_probability(0.5, 0.1, 0) == 0.0


def test_a_settled_step_counts_once_and_not_after_a_rollback() -> None:
    found, session = ledger(work(1, 10), work(1, 10, peer=B), work(21, 30)), work(1, 1).session
    assert found.coverage[session].count(instance=2, base_step=0) == 20
    assert found.coverage[session].count(instance=3, base_step=5) == 5
    found.add(entry(2, replace(work(6, 8), instance=Instance(3)), work(31, 40)))
    assert found.coverage[session].count(instance=3, base_step=5) == 8


@pytest.mark.parametrize("omitted", ["", "coverage"], ids=["this version", "earlier release"])
def test_the_settled_steps_are_restored_from_a_snapshot(omitted: str) -> None:
    found, restored = ledger(work(1, 10), work(5, 12, peer=B), work(21, 30)), Ledger(LIMITS)
    restored.add(entry(2, ledger={key: value for key, value in found.to_json().items() if key != omitted}))
    assert restored.coverage == found.coverage != {}
