"""Who audits, and what happens while everybody who could is busy."""

from __future__ import annotations

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.trust.draws import Draw
from dcnr.community.trust.readers import PUBLIC_DATA
from dcnr.community.trust.standing import Standing
from dcnr.community.trust.verdict import AuditorOutcome
from dcnr.ids import Epoch, Instance, PeerId, SessionId, Sha256
from dcnr.model.analysis import analyse
from dcnr.model.templates import mlp
from dcnr.orchestrator.audit import auditors
from dcnr.orchestrator.audit.auditors import AuditorQuery, Auditors
from dcnr.orchestrator.audit.pipeline.verdicts import Verdicts
from dcnr.protocol import messages as m
from dcnr.protocol.machine.flow import Flows
from dcnr.protocol.session.log import SessionState
from tests.orchestrator.test_trouble import new_effects

PATIENCE_S = 60.0

MODEL = analyse(mlp(4, [4], 4).definition())


def node(operator: str = "", numeric_class: str = "one", *, reserved: bool = False, memory_bytes: int = 100) -> Any:
    return SimpleNamespace(
        available=True,
        quarantine="",
        paused=False,
        operator=operator,
        person="",
        capabilities=SimpleNamespace(numeric_class=numeric_class, memory_bytes=memory_bytes),
        reserved={"a session": 1} if reserved else {},
        pulse=SimpleNamespace(shift=lambda gap_s, now: None),
    )


class Running:
    """A recomputation that ends when the test says so."""

    def __init__(self, *, audit: Any, auditor: PeerId, then: Any, **named: Any) -> None:
        self.id, self.auditor, self.session, self.then = SessionId(f"audit-{auditor}"), auditor, audit, then
        self.audit = audit
        self.withdrawal = m.Withdraw(session=self.id, epoch=Epoch(0), before=Instance(1))

    def lost(self, reason: str) -> None:
        self.then(AuditorOutcome(auditor=self.auditor, reason=reason))


class Office:
    def __init__(self, monkeypatch: pytest.MonkeyPatch, **nodes: Any) -> None:
        monkeypatch.setattr(auditors, "Recomputation", Running)
        self.effects: Any = new_effects()
        self.effects.nodes.update(nodes)
        draws: Any = None
        self.auditors = Auditors(self.effects, draws, None)
        self.found: list[PeerId | None] = []

    def find(self, excluded: Sequence[str] = ("audited",), session: str = "s", **named: Any) -> None:
        wanted = AuditorQuery(
            session=SessionId(session),
            model=MODEL,
            privacy=PUBLIC_DATA,
            numeric_class="one",
            draw=Draw(interval=Sha256("interval"), secret="", next=""),
            excluded=[PeerId(peer) for peer in excluded],
            **{"trusted": False, **named},
        )
        self.auditors.find(wanted, PATIENCE_S).ask(self.found.append)

    def audit(self, auditor: str, of: str = "audited") -> Running:
        audited: Any = SimpleNamespace(host=SimpleNamespace(peer=PeerId(of)), across=None, idle=False)
        microbatches: Any = None
        self.auditors.recompute(audited, PeerId(auditor), microbatches).ask(lambda outcome: None)
        running: Any = next(r for r in self.auditors._running.values() if r.auditor == auditor)
        return running

    def end(self, running: Running, *, late: bool = False) -> None:
        running.then(AuditorOutcome(auditor=running.auditor, late=late))

    def wait(self, seconds: float) -> None:
        self.effects.now += seconds
        self.effects.run_timers()

    def pause(self, seconds: float) -> None:
        """For so long, the orchestrator's process does not run."""
        self.effects.now += seconds
        self.effects.shift(seconds)
        self.effects.run_timers()


def test_an_audit_waits_while_everybody_who_could_is_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    office = Office(monkeypatch, audited=node(), auditor=node(), other=node(numeric_class="two"))
    running = office.audit("auditor")
    office.find()
    office.find()
    assert office.found == []
    office.end(running)
    assert office.found == ["auditor", "auditor"], "nobody has begun with the first one"


def test_a_withdrawal_is_repeated_on_each_new_link_until_it_is_confirmed(monkeypatch: pytest.MonkeyPatch) -> None:
    office, sent = Office(monkeypatch, audited=node(), auditor=node()), []
    monkeypatch.setattr(office.effects, "send", lambda peer, message: sent.append(message))
    office.end(running := office.audit("auditor"))
    office.auditors.link_up(running.auditor)
    confirmed = m.Withdrawn(session=running.id, epoch=Epoch(0), before=Instance(1))
    office.auditors.report(running.auditor, running.id, confirmed)
    office.auditors.link_up(running.auditor)
    assert sent == [running.withdrawal]


def test_an_auditor_needs_the_memory_and_one_that_is_full_bars_nobody_else(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = {"small": node("y", memory_bytes=99), "full": node("x"), "busy": node("x", reserved=True)}
    office = Office(monkeypatch, audited=node(), **nodes)
    office.find(memory_bytes=100, full=["full"])
    office.find(memory_bytes=101)
    assert office.found == ["busy", None]


def test_a_distrusted_pnode_audits_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    office = Office(monkeypatch, audited=node(), auditor=node())
    office.effects.nodes.distrust(PeerId("auditor"), 60.0)
    office.find()
    assert office.found == [None]


def test_an_audit_waits_for_a_limited_time(monkeypatch: pytest.MonkeyPatch) -> None:
    office = Office(monkeypatch, audited=node(), auditor=node())
    office.audit("auditor")
    office.find()
    office.wait(PATIENCE_S - 1)
    assert office.found == []
    office.wait(1)
    assert office.found == [None]


def test_an_audit_waits_longer_if_the_orchestrator_was_paused(monkeypatch: pytest.MonkeyPatch) -> None:
    office = Office(monkeypatch, audited=node(), auditor=node())
    office.audit("auditor")
    office.find()
    office.wait(0.1)
    office.pause(10 * PATIENCE_S + 0.2)
    office.pause(0.7)
    office.wait(PATIENCE_S - 1)
    assert office.found == []
    office.wait(0.9)
    assert office.found == [None]


def test_an_audit_ends_with_the_link_to_its_auditor_and_nobody_is_late(monkeypatch: pytest.MonkeyPatch) -> None:
    office = Office(monkeypatch, audited=node(), auditor=node())
    office.audit("auditor")
    office.auditors.link_up(PeerId("audited"))
    office.find()
    assert office.found == []
    office.auditors.link_up(PeerId("auditor"))
    assert office.found == ["auditor"]


def test_an_audit_does_not_wait_if_nobody_could_do_it(monkeypatch: pytest.MonkeyPatch) -> None:
    office = Office(monkeypatch, audited=node("x"), same=node("x"), other=node("y", numeric_class="two"))
    office.find()
    assert office.found == [None]
    office.find(across=True)
    assert office.found == [None, "other"]


def test_machines_of_the_only_operator_audit_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    office = Office(monkeypatch, audited=node("x"), same=node("x"))
    office.find()
    assert office.found == ["same"]


def test_an_audit_ends_its_search_with_the_session(monkeypatch: pytest.MonkeyPatch) -> None:
    office = Office(monkeypatch, audited=node(), auditor=node())
    office.audit("auditor").session = SessionId("another")
    office.find(session="s")
    office.auditors.stop(SessionId("s"))
    assert office.found == [None]


def test_a_disagreement_waits_for_somebody_who_can_decide(monkeypatch: pytest.MonkeyPatch) -> None:
    office = Office(monkeypatch, audited=node(), trusted=node("x"), stranger=node())
    running = office.audit("trusted")
    office.find(trusted=True)
    assert office.found == ["stranger"], "a trusted PNode is better, but not necessary"
    office.find(trusted=True, decides=True)
    assert office.found == ["stranger"]
    office.end(running)
    assert office.found == ["stranger", "trusted"]


@pytest.mark.parametrize(
    ("said", "decides"),
    [({"withheld": True}, True), ({"late": True}, True), ({"reason": "the auditor is lost"}, False)],
)
def test_after_a_complaint_or_a_delay_a_trusted_pnode_decides(said: Any, *, decides: bool) -> None:
    """Two slow auditors count as a refusal, and strangers may be slow together."""
    found: list[AuditorQuery] = []

    async def ask(audit: Any, wanted: AuditorQuery, *others: Any) -> bool:
        found.append(wanted)
        return False

    auditors = SimpleNamespace(is_proven=lambda peer: True, is_trusted=lambda peer: False, ask=ask)
    context: Any = SimpleNamespace(
        auditors=auditors,
        access=SimpleNamespace(standing=Standing(privacy=PUBLIC_DATA)),
        id="s",
        microbatches=None,
        model=MODEL,
        log=SimpleNamespace(state=SessionState()),
    )
    spot = SimpleNamespace(peer="audited", numeric_class="one")
    audit: Any = SimpleNamespace(
        interval=SimpleNamespace(state=SimpleNamespace(placement={"vnode": spot})),
        host=SimpleNamespace(peer="audited"),
        claims=(),
        draws=[None],
        outcomes=[AuditorOutcome(auditor=PeerId("first"), **said)],
        across=None,
        memory_bytes=0,
    )
    Flows().start(Verdicts(context, ended=lambda: True).of_host(audit))
    assert [wanted.decides for wanted in found] == [decides]


def test_one_that_was_late_is_not_asked_about_the_same_pnode_and_later_not_at_all(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    office = Office(monkeypatch, a=node(), b=node(), c=node(), auditor=node())
    others = {"a": ["b", "c"], "b": ["a", "c"], "c": ["a", "b"]}
    office.end(office.audit("auditor", of="a"), late=True)
    office.find(["a", *others["a"]])
    office.find(["b", *others["b"]])
    assert office.found == [None, "auditor"], "it may have been the fault of a"
    office.end(office.audit("auditor", of="b"), late=True)
    office.find(["c", *others["c"]])
    assert office.found == [None, "auditor", None]
    office.wait(LIMITS.auditor_rest_s)
    office.find(["a", *others["a"]])
    assert office.found == [None, "auditor", None, "auditor"]


@pytest.mark.parametrize(
    ("operator", "others", "slow"), [("", ("", ""), True), ("x", ("", ""), False), ("x", ("", "y"), True)]
)
def test_slow_strangers_alone_are_not_the_fault_of_a_trusted_pnode(
    monkeypatch: pytest.MonkeyPatch, operator: str, others: tuple[str, str], *, slow: bool
) -> None:
    office = Office(monkeypatch, audited=node(operator), one=node(others[0]), other=node(others[1]))
    for auditor in ("one", "other"):
        assert not office.auditors.hands_over_slowly(PeerId("audited"))
        office.end(office.audit(auditor), late=True)
    assert office.auditors.hands_over_slowly(PeerId("audited")) == slow
