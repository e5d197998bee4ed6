"""Which models a PNode serves, for whom, and for how long."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dcnr.base.limits import LIMITS
from dcnr.ids import PeerId, SessionId, Sha256
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json, from_canonical_json
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.templates import gpt, llama, mlp
from dcnr.pnode.activity import sentence
from dcnr.protocol import messages as m
from dcnr.protocol.machine import HUNG, DrawAgain, DrawnAgain, Pause, Permit, ResizeCaches, Serve, Served, StopServing
from dcnr.protocol.messages.auditing import PREEMPTED
from dcnr.protocol.messages.heartbeats import describe_replica
from tests.pnode.lab import ORCHESTRATOR, OTHER, Lab, tickets

MODEL = m.ServeModel(
    serving="one",
    token="first",
    definition=canonical_json(gpt(layers=1, dim=32, heads=2, vocab=50, context=64).definition()),
    rewrites=(),
    session=SessionId("s"),
    states=(m.StateRef(vnode="embed", sha256=Sha256("0" * 64), size_bytes=9, token=""),),
    precision="fp16",
    time_to_live_s=60.0,
    name="tiny",
)
READY = Served(serving="one", state="ready", serving_class="c", tokens_per_s=29.4, slots=16)


@pytest.fixture
def lab():
    return Lab(memory_bytes=1 << 30).link()


def states(lab):
    """As the newest heartbeat says."""
    return {state.serving: state for state in lab.heartbeat().servings}


def test_a_model_is_loaded_served_and_ended(lab):
    lab.deliver(MODEL)
    (serve,) = lab.take(Serve)
    assert (serve.model, serve.peer) == (MODEL, ORCHESTRATOR)
    assert lab.take(Permit) == [Permit(serving="one", tokens=("first",))]
    reserved = states(lab)["one"].reserved_bytes
    assert LIMITS.serving_overhead_bytes + serve.cache_bytes + serve.parser_bytes < reserved < 1 << 30
    assert serve.parser_bytes > 64 << 20
    assert lab.heartbeat().memory_free_bytes == (1 << 30) - reserved
    lab.do(READY)
    assert sentence(lab.machine.activity(), None, "") == "ready for inference requests to 'tiny' (29 tokens/s)"
    assert describe_replica(replace(states(lab)["one"], open=1)) == "serving inference requests to 'tiny' (29 tokens/s)"
    lab.wait(50)
    lab.deliver(replace(MODEL, token="second"))
    assert lab.take(Permit)[-1].tokens == ("first", "second")
    lab.wait(50)
    assert states(lab)["one"].state == "ready"
    assert not lab.take(StopServing)
    lab.wait(20)
    assert [stop.serving for stop in lab.take(StopServing)] == ["one"]
    assert states(lab)["one"].state == "ending"
    lab.do(Served(serving="one", state="ended"))
    assert lab.heartbeat().memory_free_bytes == 1 << 30
    assert not states(lab)


@pytest.mark.parametrize("work", [MODEL, tickets()], ids=["replica", "stage"])
def test_an_idle_audit_is_not_reported_as_work_and_yields_its_memory(lab, work):
    lab.accept(replace(tickets(), session=SessionId("audit-1"), preemptible=True, time_to_live_s=60.0))
    assert lab.heartbeat().progress == ()
    lab.deliver(work)
    assert [(one.session, one.reason, one.reason_code) for one in lab.sent(m.TicketAnswer)] == [
        ("audit-1", PREEMPTED, "audit_preempted")
    ]
    assert "audit-1" not in lab.machine.activity().hosted


def test_a_change_is_told_at_once(lab):
    lab.deliver(MODEL)
    lab.sent(m.Heartbeat)
    lab.do(READY)
    (heartbeat,) = lab.sent(m.Heartbeat)
    assert heartbeat.servings[0].state == "ready"


def test_a_long_download_gets_new_tokens(lab):
    def with_token(token):
        return replace(MODEL, states=tuple(replace(state, token=token) for state in MODEL.states))

    lab.deliver(with_token("early"))
    assert lab.take(Permit)[-1].read == "early"
    lab.machine._servings.serve(lab.now, PeerId("q" * 32), replace(with_token("another's"), token="other"), "")
    lab.deliver(with_token("late"))
    assert lab.take(Permit)[-1].read == "late"
    lab.do(READY)
    lab.deliver(with_token("later"))
    assert not lab.take(Permit), "nothing is read any more"


def test_orchestrators_share_a_process(lab):
    other = PeerId("q" * 32)
    lab.deliver(MODEL)
    lab.machine._servings.serve(lab.now, other, replace(MODEL, token="other"), "")
    assert len(lab.take(Serve)) == 1
    lab.deliver(m.EndServing(serving="one"))
    assert lab.take(Permit)[-1] == Permit(serving="one", tokens=("other",), source=other)
    assert not lab.take(StopServing)


def test_a_process_that_has_hung_is_started_again_and_reported(lab):
    lab.deliver(MODEL)
    lab.do(READY, Served(serving="one", state="failed", reason=HUNG, reason_code="worker_hung"))
    assert len(lab.take(Serve)) == 2
    assert lab.heartbeat().restart == (lab.machine.activity().restart,)
    assert lab.machine.activity().restart.reason == f"{HUNG}, while serving 'tiny'"


def test_a_process_that_was_ready_is_started_again(lab):
    lab.deliver(MODEL)
    failed = Served(serving="one", state="failed", reason="it was killed")
    for _ in range(lab.machine.limits.serving_restarts + 1):
        lab.do(READY)
        assert len(lab.take(Serve)) == 1
        assert lab.take(Permit)[-1].tokens == ("first",)
        lab.do(failed)
    assert not lab.take(Serve)
    assert (states(lab)["one"].state, states(lab)["one"].reason) == ("failed", "it was killed")
    assert lab.heartbeat().memory_free_bytes == 1 << 30


@pytest.mark.parametrize(
    ("definition", "reason"),
    [
        (gpt(layers=1, dim=4096, heads=2, vocab=50_000, context=64), "MiB are free"),
        (mlp(4, [8], 2), "does not have exactly one input"),
    ],
)
def test_what_cannot_be_served_is_refused_with_its_reason(lab, definition, reason):
    lab.deliver(replace(MODEL, definition=canonical_json(definition.definition())))
    assert not lab.take(Serve)
    state = states(lab)["one"]
    assert state.state == "failed"
    assert any(part in state.reason for part in reason.split("|"))
    lab.deliver(m.EndServing(serving="one"))
    assert not states(lab)


def test_a_paused_pnode_finishes_its_answers_and_takes_no_model(lab):
    lab.deliver(MODEL)
    lab.do(READY, Pause(on=True))
    (stop,) = lab.take(StopServing)
    assert stop.patience_s == lab.machine.limits.leave_patience_s
    assert states(lab)["one"].reason == "its owner has paused this PNode"
    lab.do(Served(serving="one", state="ended"))
    lab.deliver(MODEL)
    assert not states(lab)
    lab.do(Pause(on=False))
    lab.deliver(MODEL)
    assert states(lab)["one"].state == "loading"


def test_a_stage_ends_without_waiting_for_answers_that_need_the_other_stages(lab):
    vnodes = rewritten(analyse(from_canonical_json(MODEL.definition)), SERVING).order
    parts = tuple(
        m.ModelPart(host=m.Neighbour(peer=peer, incarnation=lab.machine.incarnation, addresses=("a:1",)), vnodes=own)
        for peer, own in ((lab.machine.peer, vnodes[:1]), (PeerId("lost"), vnodes[1:]))
    )
    lab.deliver(replace(MODEL, parts=parts, positions=128))
    lab.do(replace(READY, open=1))
    lab.deliver(m.EndServing(serving="one"))
    assert lab.take(StopServing) == [StopServing(serving="one", patience_s=0.0)]


class Processes:
    """Those of a PNode, as its machine believes to know them."""

    def __init__(self):
        self.lab = Lab(memory_bytes=1 << 30).link()
        self.running, self.stopping = set(), set()

    def settle(self):
        for effect in self.lab.take((Serve, StopServing)):
            if isinstance(effect, Serve):
                assert effect.model.serving not in self.running
                self.running.add(effect.model.serving)
            else:
                assert effect.serving in self.running - self.stopping
                self.stopping.add(effect.serving)
        assert (self.lab.machine._memory.free_bytes() == 1 << 30) is not bool(self.running)

    def act(self, action, name):
        match action:
            case "serve":
                self.lab.deliver(replace(MODEL, serving=name, precision="float32" if name == "two" else "fp16"))
            case "end":
                self.lab.deliver(m.EndServing(serving=name))
            case "ready" if name in self.running - self.stopping:
                self.lab.do(replace(READY, serving=name))
            case "failed" if name in self.running - self.stopping:
                self.running.remove(name)
                self.lab.do(Served(serving=name, state="failed", reason="killed"))
            case "ended" if name in self.stopping:
                self.running.remove(name)
                self.stopping.remove(name)
                self.lab.do(Served(serving=name, state="ended"))
            case "wait":
                self.lab.wait(25.0)
            case "pause" | "go on":
                self.lab.do(Pause(on=action == "pause"))
        self.settle()


ACTIONS = ("serve", "end", "ready", "failed", "ended", "wait", "pause", "go on")


@pytest.mark.trial
@settings(max_examples=100)
@given(st.lists(st.tuples(st.sampled_from(ACTIONS), st.sampled_from(("one", "two"))), max_size=25))
def test_whatever_happens_memory_and_processes_agree(actions):
    processes = Processes()
    for action, name in (*actions, *[("wait", "one")] * 3):
        processes.act(action, name)
    for name in ("one", "two"):
        processes.act("ended", name)
    assert not processes.running, "nobody has needed them for long"
    assert not processes.lab.machine._servings.states()


def test_orchestrators_alone_may_ask_for_the_tokens_of_others(lab):
    lab.link(OTHER)
    for peer in (OTHER, ORCHESTRATOR):
        lab.deliver(m.AuditAnswer(receipt=b"receipt"), peer)
    assert lab.take(DrawAgain) == [DrawAgain(peer=ORCHESTRATOR, receipt=b"receipt")]
    drawn = m.AnswerAudited(answer=Sha256("a" * 64), reason="it is busy")
    lab.do(DrawnAgain(peer=ORCHESTRATOR, message=drawn))
    assert lab.sent(m.AnswerAudited) == [drawn]


def test_an_auditor_fits_where_a_replica_does_not_and_leaves_a_large_pnode_its_memory():
    definition = canonical_json(llama(layers=24, dim=2048, heads=32, vocab=49152, context=131072).definition())
    replica = replace(MODEL, definition=definition, precision="int8")
    lease = replace(replica, serving="audit-one", audits="one")
    small, large = Lab(memory_bytes=700 << 20).link(), Lab(memory_bytes=8 << 30).link()
    for lab, message in ((small, replica), (small, lease), (large, lease)):
        lab.deliver(message)
    assert states(small)["one"].state == "failed"
    assert 8192 <= states(small)["audit-one"].context < states(large)["audit-one"].context
    assert large.heartbeat().memory_free_bytes > 5 << 30
    assert describe_replica(states(large)["audit-one"]) == "preparing to audit the responses of 'tiny'"
    large.do(replace(READY, serving="audit-one", open=1), Pause(on=True))
    assert large.take(StopServing) == [StopServing(serving="audit-one", patience_s=0.0)]


@pytest.mark.trial
def test_an_auditor_grows_into_the_memory_of_a_replica_that_has_ended():
    definition = canonical_json(llama(layers=24, dim=2048, heads=32, vocab=49152, context=131072).definition())
    replica = replace(MODEL, definition=definition, precision="int8", time_to_live_s=1e6)
    lab = Lab(memory_bytes=4 << 30).link()
    lab.deliver(replica)
    lab.deliver(replace(replica, serving="audit-two", audits="two"))
    lab.do(READY, replace(READY, serving="audit-two"))
    before = states(lab)["audit-two"].context
    lab.wait(LIMITS.kv_cache_restore_s)
    assert not lab.take(ResizeCaches)
    lab.deliver(m.EndServing(serving="one"))
    lab.do(Served(serving="one", state="ended"))
    assert [resize.serving for resize in lab.take(ResizeCaches)] == ["audit-two"]
    assert states(lab)["audit-two"].context > before
