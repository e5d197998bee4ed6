"""Forward passes at the orchestrator: what is refused, and what is released whatever goes away."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

import pytest

import dcnr
from dcnr.base.limits import Limits
from dcnr.community.membership.liveness import Pulse
from dcnr.community.membership.roster import Node
from dcnr.errors import DCNRError, Unavailable, UsageError
from dcnr.ids import Epoch, Incarnation, Instance, PeerId, SessionId, Sha256, VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import FEATURES, Recipe
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.audit.draws import AuditDraws
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.forward import Read
from dcnr.orchestrator.inference.models import ServedModels
from dcnr.orchestrator.inference.request_queue import ATTEMPTS
from dcnr.orchestrator.inference.serving import Serving
from dcnr.orchestrator.inference.source import ModelSource
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.placement.planner import Planner
from dcnr.orchestrator.placement.search import solve
from dcnr.orchestrator.steps.targets import Targets
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Compute, Computed, Handle, Instant, Plan, Planned, Release, Respond, Send, TensorRef
from dcnr.protocol.session.checkpoint import CheckpointManifest, StoredState
from dcnr.protocol.session.events import Evaluated
from dcnr.protocol.session.log import Author, Base, SessionState
from tests.orchestrator.test_session_log import ME
from tests.records import RECORD

PEERS = (PeerId("p1"), PeerId("p2"))


def network() -> Model:
    g = dcnr.Graph("double")
    x = g.input("x", [2], "float32")
    g.output("y", g.relu(x + x))
    g.output("z", g.linear(x, out_dim=3))
    return analyse(g.definition())


def with_a_cost() -> Model:
    g = dcnr.Graph("fitted")
    g.cost("mse", g.linear(g.input("x", [2], "float32"), out_dim=2), target="y", id="loss")
    return analyse(g.definition())


def a_classifier(**config: Any) -> Model:
    g = dcnr.Graph("classes")
    head = g.linear(g.input("x", [2], "float32"), out_dim=12)
    g.cost("ce_logits", head, target="y", id="loss", **config)
    return analyse(g.definition())


def a_generator() -> Model:
    g = dcnr.Graph("words")
    g.output("logits", g.linear(g.embedder(g.input("tokens", [4], "int64"), vocab_size=8, dim=2), out_dim=8))
    return analyse(g.definition())


def tensor(rows: int = 2, name: str = "x", width: int = 2) -> m.InlineTensor:
    return m.InlineTensor(column=name, shape=(rows, width), dtype="float32", data=bytes(4 * rows * width))


@dataclass
class Bench:
    """An orchestrator's serving, two PNodes played by the test, handles counted."""

    network: Model = field(default_factory=network)
    effects: Effects = field(init=False)
    handles: set[int] = field(default_factory=set)
    responses: list[m.Message] = field(default_factory=list)
    tickets: list[m.Tickets] = field(default_factory=list)
    opened: list[tuple[PeerId, m.OpenMicrobatch]] = field(default_factory=list)
    withdrawn: list[SessionId] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.effects = Effects(
            author=Author(peer=ME.peer, incarnation=ME.incarnation),
            secret=b"0" * 32,
            limits=Limits(chunk_bytes=8),
        )
        for peer in PEERS:
            self.effects.nodes[peer] = Node(
                descriptor=m.Descriptor(
                    peer=peer,
                    incarnation=Incarnation(boot=1, nonce=peer),
                    role="pnode",
                    addresses=("a:1",),
                    version_min=1,
                    version_max=1,
                ),
                capabilities=m.Capabilities(
                    cores=1,
                    memory_bytes=1 << 20,
                    architecture="x",
                    numeric_class="c",
                    class_facts=(),
                    gflops=1.0,
                    threads=1,
                    features=tuple(FEATURES),
                ),
                pulse=Pulse(heard_at=Instant(0.0)),
                linked=True,
            )
        self.serving = Serving(self.effects, Planner(self.effects, None), ServedModels(self.effects).make_room)
        found = self.network
        record = replace(RECORD, network=found.id, rows_validation=8, recipe=Recipe(steps=1))
        self.owner = Owner(
            effects=self.effects,
            planner=Planner(self.effects, None),
            id=record.id,
            record=record,
            model=found,
            state=SessionState(),
            targets=Targets({}),
            evaluate=self.serving.evaluate,
            auditors=Auditors(self.effects, AuditDraws(self.effects, lambda: False), None),
            superseded=lambda owner: None,
        )

    def ask(self, request: int = 1, **changed: Any) -> None:
        wanted = m.Forward(target="double", inputs=(tensor(),), rows=2)
        try:
            self.serving.forward(request, replace(wanted, **changed), ModelSource.of_session(self.owner))
        except DCNRError as error:  # As the orchestrator does for every request.
            self.effects.refuse(request, error)
        self.settle()

    def settle(self) -> None:
        """Plan, accept tickets and read bytes at once; keep the rest."""
        while self.effects.out:
            match self.effects.out.pop(0):
                case Plan(id=id, problem=problem):
                    self.effects.answer(id, Planned(id=id, answer=solve(problem)))
                case Compute(task=id, what=Read() as task):
                    self.effects.answer(id, Computed(task=id, result=bytes(min(task.count, 64))))
                case Send(peer=peer, message=m.Tickets() as tickets):
                    self.tickets.append(tickets)
                    answer = m.TicketAnswer(
                        session=tickets.session, epoch=Epoch(0), instance=Instance(0), accepted=True
                    )
                    self.serving.ticket_answer(peer, answer)
                case Send(peer=peer, message=m.OpenMicrobatch() as message):
                    self.opened.append((peer, message))
                case Send(message=m.Withdraw(session=session)):
                    self.withdrawn.append(session)
                case Respond(message=message):
                    self.responses.append(message)
                case Release(handles=handles):
                    self.handles -= set(handles)
                case _:
                    pass

    def evaluate(
        self, loss: Callable[[int], float], correct: Callable[[int], tuple[int, ...]] = lambda step: (), top_k: int = 0
    ) -> list[Evaluated | str]:
        """Evaluate the initial weights; the hosts report ``loss`` and ``correct`` of each microbatch. Returns the result."""
        found: list[Evaluated | str] = []
        self.serving.evaluate(self.owner, Base(), 8, found.append, top_k)
        self.settle()
        for step in range(1, 5):
            peer, session = next((peer, opened.session) for peer, opened in self.opened if opened.step == step)
            for vnode in ("loss", "stranger"):
                report = m.Loss(
                    session=session, instance=Instance(0), vnode=VNodeId(vnode), step=step, microbatch=0, loss=loss(step),
                    correct=correct(step),
                )  # fmt: skip
                self.serving.report(peer, report)
            for segment in range(len(PEERS)):
                done = m.Done(session=session, instance=Instance(0), segment=segment, step=step, microbatch=0)
                self.serving.report(peer, done)
            self.settle()
        return found

    def result(self, position: int, rows: int = 2) -> None:
        """A PNode sends an output of the newest microbatch."""
        output = self.owner.model.definition.outputs[position]
        spec = self.owner.model.vnodes[output.node_id].outputs[output.slot_id]
        handle = Handle(100 + len(self.opened) * 10 + position)
        self.handles.add(handle)
        frame = m.TensorFrame(
            session=self.tickets[-1].session, edge=-1 - position, direction=m.Direction.FORWARD,
            step=self.opened[-1][1].step, microbatch=0, source_instance=Instance(0), target_instance=Instance(0),
            target_incarnation=ME.incarnation,
            tensor=TensorRef(handle=handle, shape=(rows, *spec.shape), dtype=spec.dtype),
        )  # fmt: skip
        self.serving.frame(PEERS[0], frame)
        self.settle()

    def logits(self) -> int:
        """A PNode sends the logits of the newest position. Returns the task that draws the token."""
        handle = Handle(99)
        self.handles.add(handle)
        frame = m.TensorFrame(
            session=self.tickets[-1].session, edge=-1, direction=m.Direction.FORWARD, step=self.opened[-1][1].step,
            microbatch=0, source_instance=Instance(0), target_instance=Instance(0), target_incarnation=ME.incarnation,
            tensor=TensorRef(handle=handle, shape=(1, 1, 8), dtype="float32"),
        )  # fmt: skip
        self.serving.frame(PEERS[0], frame)
        (task,) = [effect.task for effect in self.effects.out if isinstance(effect, Compute)]
        self.settle()
        return task

    def done(self) -> None:
        """Every segment of the newest microbatch has finished."""
        session, step = self.tickets[-1].session, self.opened[-1][1].step
        for segment in range(len(PEERS)):
            report = m.Done(session=session, instance=Instance(0), segment=segment, step=step, microbatch=0)
            self.serving.report(PEERS[0], report)
        self.settle()


def test_outputs_come_in_pieces_and_the_last_batch_gives_everything_back() -> None:
    bench = Bench()
    bench.ask()
    assert {state.sha256 for tickets in bench.tickets for state in tickets.states} == {""}, "initial weights"
    assert bench.opened[0][1].inline == (tensor(),)
    bench.done()
    bench.result(1)
    assert len(bench.responses) == 1, "an output is missing"
    bench.result(0)
    first, *pieces = bench.responses
    assert first == m.Forwarded(session=bench.owner.id, step=0)
    assert [p.output for p in pieces if isinstance(p, m.Forwarded)] == ["y", "y", "z", "z", "z"]
    assert not bench.handles
    assert set(bench.withdrawn) == {bench.tickets[-1].session}


def test_a_refused_validation_says_why() -> None:
    bench = Bench()
    with pytest.raises(Unavailable, match="has no readable checkpoint"):
        bench.serving.validate(1, bench.owner)
    bench.settle()
    assert not bench.handles


def test_batches_of_one_request_share_a_set() -> None:
    bench = Bench()
    bench.ask(last=False)
    bench.done()
    bench.result(0)
    bench.result(1)
    tickets = len(bench.tickets)
    bench.ask(request=2, step=0, inputs=(tensor(1),))
    assert len(bench.tickets) == tickets
    assert not bench.withdrawn
    assert bench.opened[-1][1].step == 2


def test_a_lost_host_costs_an_attempt_and_no_handle() -> None:
    bench = Bench()
    bench.ask()
    for attempt in range(ATTEMPTS):
        assert len({message.session for _, message in bench.opened}) == attempt + 1
        bench.result(0)
        bench.serving.node_lost(PeerId(bench.tickets[-1].placement[0].peer))
        bench.settle()
        assert not bench.handles
    assert isinstance(bench.responses[-1], m.Refusal)
    assert bench.responses[-1].kind == "Unavailable"


@pytest.mark.parametrize("how", ["answer", "report"])
def test_a_host_that_has_dropped_its_ticket_costs_an_attempt_and_blames_nobody(how: str) -> None:
    bench = Bench()
    bench.ask()
    session = bench.tickets[-1].session
    message: m.Message = m.TaskAnswer(
        session=session, instance=Instance(0), step=1, microbatch=0, accepted=False, reason="no ticket"
    )
    if how == "report":
        message = m.TaskFailed(
            session=session, instance=Instance(0), vnode="add", step=1, microbatch=0, cause="ticket", reason="gone",  # type: ignore[arg-type]
        )  # fmt: skip
    bench.serving.report(PEERS[0], message)
    bench.settle()
    assert bench.withdrawn
    assert len({opened.session for _, opened in bench.opened}) == 2, "it is asked again of a new set"
    assert not any(isinstance(response, m.Refusal) for response in bench.responses)


def a_trained_generator() -> Bench:
    bench = Bench(network=a_generator())
    commit = Base(step=1, manifest=Sha256("0" * 64))
    bench.owner.commits.manifests[Sha256("0" * 64)] = CheckpointManifest(
        step=1,
        states={
            v: StoredState(sha256=Sha256("1" * 64), size_bytes=1, version=1, instance=Instance(2))
            for v, info in bench.network.vnodes.items()
            if info.parameters
        },
        losses=(),
        previous=None,
    )
    bench.owner.log.state = replace(bench.owner.state, commits=(commit,))
    return bench


def test_a_checkpoint_that_one_pnode_could_not_read_is_tried_again_later() -> None:
    bench = a_trained_generator()
    wanted = m.Generate(target="s", prompt=(1,), max_tokens=1, temperature=0.0, top_p=1.0, seed=0)
    bench.serving.generate(1, wanted, ModelSource.of_session(bench.owner))
    bench.settle()
    ticket = bench.tickets[-1]
    failure = m.TaskFailed(
        session=ticket.session, instance=Instance(0), vnode="", step=1, microbatch=0, cause="state", reason="disk full"
    )
    bench.serving.report(ticket.placement[0].peer, failure)
    bench.settle()
    assert isinstance(bench.responses[-1], m.Refusal)
    bench.effects.now = Instant(bench.effects.now + bench.effects.limits.serving_retry_s)
    bench.effects.run_timers()
    bench.serving.generate(2, wanted, ModelSource.of_session(bench.owner))
    bench.settle()
    assert bench.tickets[-1].session != ticket.session


def test_a_client_that_goes_while_its_token_is_drawn_does_not_keep_the_next_one_waiting() -> None:
    bench = a_trained_generator()
    for request in (1, 2):
        wanted = m.Generate(target="words", prompt=(1,), max_tokens=1, temperature=0.0, top_p=1.0, seed=0)
        bench.serving.generate(request, wanted, ModelSource.of_session(bench.owner))
        bench.settle()
    bench.done()
    drawn = bench.logits()
    bench.serving.gone(1)
    bench.effects.answer(drawn, Computed(task=drawn, result=3))
    bench.settle()
    assert bench.opened[-1][1].step == 2
    assert not bench.handles


def test_a_release_reads_no_more_tokens_than_its_input_has() -> None:
    bench = a_trained_generator()
    bench.owner.record = replace(bench.owner.record, context=0)
    (length,) = bench.owner.served.definition.inputs[0].shape
    wanted = m.Generate(target="words", prompt=(1,) * 99, max_tokens=1, temperature=0.0, top_p=1.0, seed=0)
    bench.serving.generate(1, wanted, ModelSource.of_session(bench.owner))
    bench.settle()
    assert bench.opened[-1][1].inline[0].shape == (1, length)


def test_a_long_text_lets_short_ones_take_their_turns() -> None:
    bench = a_trained_generator()
    for prompt, most in ((1, 4), (2, 1), (3, 2)):
        wanted = m.Generate(target="words", prompt=(prompt,), max_tokens=most, temperature=0.0, top_p=1.0, seed=0)
        bench.serving.generate(prompt, wanted, ModelSource.of_session(bench.owner))
        bench.settle()
    turns = []
    for _ in range(7):
        turns.append(bench.opened[-1][1].inline[0].data[0])  # The first token of the text.
        bench.done()
        drawn = bench.logits()
        bench.effects.answer(drawn, Computed(task=drawn, result=0))
        bench.settle()
    assert turns == [1, 2, 3, 1, 3, 1, 1]


def test_a_client_that_went_away_leaves_no_handle() -> None:
    bench = Bench()
    bench.ask()
    bench.result(0)
    bench.serving.gone(1)
    bench.settle()
    bench.result(1)
    bench.done()
    assert not bench.handles
    assert len(bench.responses) == 1
    assert bench.withdrawn


def test_tensors_that_cannot_be_computed_are_refused_at_once() -> None:
    bench = Bench()
    bench.ask()
    failed = m.TaskFailed(
        session=bench.tickets[-1].session, instance=Instance(0), vnode="add", step=1, microbatch=0,  # type: ignore[arg-type]
        cause="compute", reason="VNode add: index out of range",
    )  # fmt: skip
    bench.serving.report(PEERS[0], failed)
    bench.settle()
    assert bench.responses[-1] == m.Refusal(kind="ComputeError", reason="VNode add: index out of range")
    assert len(bench.tickets) == len(PEERS), "nobody tries again"


def test_a_result_that_never_came_is_not_done_whatever_a_host_says() -> None:
    bench = Bench()
    bench.ask()
    session = bench.tickets[-1].session
    for segment in (-1, -2, 77):
        report = m.Done(session=session, instance=Instance(0), segment=segment, step=1, microbatch=0)
        bench.serving.report(PEERS[0], report)
    bench.done()
    assert len(bench.responses) == 1
    bench.result(0)
    bench.result(1)
    assert len(bench.responses) > 1


def test_an_evaluation_adds_up_the_losses_that_it_asked_for() -> None:
    bench = Bench(network=with_a_cost())
    assert bench.evaluate(lambda step: 0.5) == [Evaluated(step=0, loss=2.0, rows=8, held_out=8)]
    assert {tickets.top_k for tickets in bench.tickets} == {0}, "a squared error has no accuracy"


def test_an_evaluation_that_takes_longer_than_its_tickets_live_renews_them() -> None:
    bench, limits = Bench(network=with_a_cost()), Limits()
    bench.serving.evaluate(bench.owner, Base(), 8, lambda _: None, 0)
    bench.settle()
    newest = dict(bench.opened)
    for share, expected in ((0.3, {}), (0.4, newest), (0.5, {}), (0.8, newest)):
        bench.opened.clear()
        bench.effects.now = Instant(share * limits.serving_ttl_s)
        bench.serving.expire()
        bench.settle()
        assert dict(bench.opened) == expected


def test_an_accuracy_is_the_share_of_all_valid_targets() -> None:
    bench = Bench(network=a_classifier())
    found = bench.evaluate(lambda step: 0.5, lambda step: (1, 2) if step == 3 else (0, 1))
    assert found == [Evaluated(step=0, loss=2.0, rows=8, held_out=8, accuracy=1 / 8, top_k=5, top_k_accuracy=5 / 8)]
    assert {tickets.top_k for tickets in bench.tickets} == {5}


def test_an_evaluation_counts_the_rows_that_do_not_fill_a_microbatch() -> None:
    """Seven rows in microbatches of two: the last one has a single row, and every sum is divided by seven."""
    bench = Bench(network=a_classifier())
    bench.owner.record = replace(bench.owner.record, rows_validation=7)
    found = bench.evaluate(lambda step: 0.5, lambda step: (1, 1))
    assert found == [Evaluated(step=0, loss=2.0, rows=7, held_out=7, accuracy=4 / 7, top_k=5, top_k_accuracy=4 / 7)]
    opened = {message.step: message for _, message in bench.opened}
    assert [message.rows[0].rows for message in opened.values()] == [(0, 1), (2, 3), (4, 5), (6,)]
    assert {cost.count for message in opened.values() for cost in message.valid_targets} == {7}


def test_an_evaluation_says_how_many_rows_there_are() -> None:
    bench = Bench(network=with_a_cost())
    bench.owner.record = replace(bench.owner.record, rows_validation=100)
    assert bench.evaluate(lambda step: 0.5) == [Evaluated(step=0, loss=2.0, rows=8, held_out=100)]


def test_a_top_k_accuracy_can_be_chosen() -> None:
    bench = Bench(network=a_classifier())
    assert bench.evaluate(lambda step: 0.5, lambda step: (1, 2), top_k=3) == [
        Evaluated(step=0, loss=2.0, rows=8, held_out=8, accuracy=0.5, top_k=3, top_k_accuracy=1.0)
    ]
    bench = Bench(network=a_classifier())
    bench.owner.record = replace(bench.owner.record, recipe=replace(bench.owner.recipe, eval_top_k=1))
    assert bench.evaluate(lambda step: 0.5, lambda step: (1,)) == [
        Evaluated(step=0, loss=2.0, rows=8, held_out=8, accuracy=0.5)
    ]


def test_without_the_counts_of_one_pnode_there_is_no_accuracy() -> None:
    """PNodes of older versions do not count."""
    bench = Bench(network=a_classifier())
    found = bench.evaluate(lambda step: 0.5, lambda step: () if step == 3 else (1, 1))
    assert found == [Evaluated(step=0, loss=2.0, rows=8, held_out=8)]


def test_a_top_k_that_the_network_does_not_have_is_refused() -> None:
    bench = Bench(network=a_classifier())
    with pytest.raises(UsageError, match="top_k: found 12, expected a number below 12, the classes of cost 'loss'"):
        bench.serving.validate(1, bench.owner, top_k=12)


@pytest.mark.parametrize("bad", [math.inf, math.nan])
def test_an_evaluation_that_is_not_finite_is_skipped(bad: float) -> None:
    bench = Bench(network=with_a_cost())
    assert bench.evaluate(lambda step: bad if step == 2 else 0.5) == [f"the loss is {bad}, which is not finite"]
    (skipped,) = [event for event in bench.effects.events if event.kind == "evaluation_skipped"]
    assert "not finite" in skipped.data


@pytest.mark.parametrize(
    ("changed", "reason"),
    [
        ({"inputs": ()}, "input 'x' is missing, expected float32"),
        ({"inputs": (tensor(3),)}, r"expected float32 \[2, 2\] or fewer rows"),
        ({"inputs": (tensor(), tensor())}, "an input was given twice"),
        ({"inputs": (replace(tensor(), shape=(2, 1 << 40)),)}, "found float32"),
        ({"inputs": (replace(tensor(), data=b"1234"),)}, "in 4 bytes"),
        ({"inputs": (replace(tensor(), dtype="int64"),)}, "found int64"),
        ({"rows": 0}, "found float32"),
        ({"step": 9}, "no checkpoint of step 9 any more"),
        ({"rows": 1 << 40}, "missing"),
    ],
)
def test_an_evaluation_that_does_not_fit_opens_nothing(changed: dict[str, Any], reason: str) -> None:
    bench = Bench()
    bench.ask(**changed)
    refusal = bench.responses[-1]
    assert isinstance(refusal, m.Refusal)
    with pytest.raises(ValueError, match=reason):
        raise ValueError(refusal.reason)
    assert not bench.opened
