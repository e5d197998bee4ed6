"""An auditor that does not do what it was asked for."""

from types import SimpleNamespace
from typing import Any

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.trust.verdict import AuditorOutcome
from dcnr.ids import Epoch, Instance, PeerId, SessionId
from dcnr.orchestrator.audit.pipeline.recomputing import Recomputation
from dcnr.protocol import messages as m

STEPS = 10


class WithoutTicket(Recomputation):
    def _ticket(self) -> Any:
        return "ticket"


class Clock:
    """A recomputation of :data:`STEPS` steps for which the session has needed ``took_s``."""

    def __init__(self, took_s: float = 30.0, **nodes: Any) -> None:
        self.sent: list[Any] = []
        self.timers: list[tuple[float, Any]] = []
        self.outcomes: list[AuditorOutcome] = []
        self.effects: Any = SimpleNamespace(
            nonce=lambda: "nonce",
            awake=0.0,
            send=lambda peer, message: self.sent.append(message),
            after=lambda seconds, call, session: self.timers.append((self.effects.awake + seconds, call)),
            cancel_timers=lambda session: self.timers.clear(),
            limits=LIMITS,
            nodes=nodes,
        )
        audit: Any = SimpleNamespace(
            interval=SimpleNamespace(
                first=1, instance=Instance(2), state=SimpleNamespace(window=2), step_s=took_s / STEPS
            ),
            claims=(SimpleNamespace(received={}, grad_scale=0.5),) * STEPS,
            microbatches=1,
            segments=1,
            host=SimpleNamespace(peer=PeerId("audited")),
            took_s=took_s,
        )
        feed: Any = SimpleNamespace(messages=lambda state, step, microbatch: {})
        self.recomputation = WithoutTicket(
            effects=self.effects, audit=audit, auditor=PeerId("auditor"), feed=feed, then=self.outcomes.append
        )
        self.named: Any = {"session": self.recomputation.id, "instance": Instance(2)}
        self.recomputation.report(
            m.TicketAnswer(epoch=Epoch(0), accepted=True, reason="", missing_bytes=0, **self.named)
        )

    def done(self, step: int) -> None:
        self.recomputation.report(
            m.Done(step=step, microbatch=0, segment=0, forward_s=0.0, backward_s=0.0, **self.named)
        )

    def wait(self, seconds: float) -> None:
        self.effects.awake += seconds
        due = [call for at, call in self.timers if at <= self.effects.awake]
        self.timers = [(at, call) for at, call in self.timers if at > self.effects.awake]
        for call in due:
            call()


def test_an_auditor_that_only_repeats_itself_is_replaced() -> None:
    clock = Clock()
    clock.done(1)
    for step in (0, 2, 3, STEPS + 1):
        clock.recomputation.report(m.StepSummaries(step=step, summaries=(), **clock.named))
    closed = [message.step for message in clock.sent if isinstance(message, m.StepClose)]
    assert closed == [2, 3], "others were not asked for"
    clock.wait(LIMITS.audit_silence_s - 1)
    clock.done(1)
    assert clock.outcomes == []
    clock.wait(1)
    assert [(outcome.reason, outcome.late) for outcome in clock.outcomes] == [("the auditor does not answer", True)]
    assert isinstance(clock.sent[-1], m.Withdraw)
    assert SessionId(clock.sent[-1].session) == clock.recomputation.id


@pytest.mark.parametrize("pause_s", [1.0, 59.0, 61.0, 299.0])
def test_an_auditor_may_be_slower_than_the_session_was_but_not_much(pause_s: float) -> None:
    """It may need ten times 30 seconds, and 300 to begin."""
    clock = Clock()
    for step in range(1, STEPS + 1):
        clock.wait(pause_s)
        clock.done(step)
    late = [outcome.late for outcome in clock.outcomes]
    assert late == ([] if STEPS * pause_s < 600.0 else [True])
    if late:
        assert clock.outcomes[0].reason.endswith("and the session had needed 30 s")


@pytest.mark.parametrize(
    ("microbatch_s", "servings", "operator", "silence_s"),
    [(400.0, (), "key", 4000.0), (3.0, ("replica",), "", 420.0), (3.0, ("replica",), "key", 3120.0)],
    ids=["a large model", "an untrusted PNode that serves", "a trusted one"],
)
def test_long_microbatches_and_pauses_extend_the_silence(microbatch_s, servings, operator, silence_s) -> None:
    clock = Clock(STEPS * microbatch_s, auditor=SimpleNamespace(servings=servings, operator=operator))
    clock.wait(silence_s - 1)
    assert clock.outcomes == []
    clock.wait(1)
    assert [outcome.reason for outcome in clock.outcomes] == ["the auditor does not answer"]
