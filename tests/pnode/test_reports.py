"""What a host reports, how many messages that takes, and what it says again."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.ids import Epoch, Instance, LogIndex
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.pnode.hosting.reports import begins_with_updates
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Emit, LinkDown, Persist, Persisted
from dcnr.protocol.session.log import Author, Entry, Kind
from tests.pnode.lab import BOOT, ORCHESTRATOR, RECIPE, SESSION, Lab, tickets

ROW_BYTES = 32
"""An input and a target of four numbers each."""
REPORTS = m.Loss | m.Done | m.StepSummaries | m.Updated


@pytest.fixture
def lab() -> Lab:
    made = Lab().link()
    made.accept(replace(tickets(), batched=True))
    return made


def compute(lab: Lab, step: int) -> None:
    """Everything up to the summaries of a step."""
    lab.open(step)
    lab.receive(lab.frame(step))
    lab.work()


def adopt(lab: Lab, *, batched: bool) -> None:
    author = Author(peer=ORCHESTRATOR, incarnation=BOOT[ORCHESTRATOR])
    acquire = Entry(index=LogIndex(5), kind=Kind.ACQUIRE, author=author, epoch=Epoch(5), nonce="", body={})
    lab.deliver(
        m.Adopt(session=SESSION, epoch=Epoch(5), owner=ORCHESTRATOR, acquire=acquire.to_bytes(), batched=batched)
    )
    for _ in lab.take(Persist):
        lab.do(Persisted(key="fence.json"))
    assert lab.sent(m.Adopted)


def test_reports_for_which_nothing_waits_come_with_the_next_one(lab: Lab) -> None:
    compute(lab, 1)
    (batch,) = lab.sent(m.ReportBatch)
    assert [type(report) for report in batch.reports()] == [m.Loss, m.Done, m.StepSummaries]
    assert not lab.sent(REPORTS)  # type: ignore[arg-type]


@pytest.mark.parametrize(("next_step", "large_rows"), [(False, False), (True, False), (True, True)])
def test_the_host_of_the_inputs_is_asked_for_no_microbatch_while_it_has_one_of_the_next_step(
    next_step: bool, large_rows: bool
) -> None:
    """It says in one message that all are done: those of the next step have to wait for the clipping factor. Meanwhile only large
    rows can be read."""
    lab = Lab(limits=replace(LIMITS, rows_ahead_bytes=2 * ROW_BYTES - large_rows)).link()
    lab.accept(replace(tickets(microbatches=2, inputs_here=True, window=3), batched=True))
    for step, microbatch in ((1, 0), (1, 1), (2, 0)):
        if step == 1 or next_step:
            lab.open(step, microbatch=microbatch, column="x")
    lab.work()
    said = []
    for microbatch in range(2):
        frame = lab.frame(direction=m.Direction.BACKWARD, microbatch=microbatch, tensor=lab.tensor(rows=1))
        assert lab.receive(frame).status is m.FrameStatus.ACCEPTED
        lab.work()
        said.append([len(batch.done) for batch in lab.sent(m.ReportBatch)] + [1 for _ in lab.sent(m.Done)])
    assert said == ([[], [2]] if next_step and not large_rows else [[1], [1]])


@pytest.mark.parametrize(
    ("trained", "clip_scope", "expected"),
    [
        ((True, True), "network", True),
        ((True, True), "vnode", False),
        ((False, True), "network", False),
        ((True, False), "network", False),
    ],
)
def test_a_step_begins_with_updates_unless_a_first_segment_is_frozen(
    trained: tuple[bool, bool], clip_scope: str, expected: bool
) -> None:
    graph = Graph("two inputs")
    left, right = (
        graph.linear(graph.input(name, [4], "float32"), out_dim=4, trainable=known, id=name)
        for name, known in zip("xz", trained, strict=True)
    )
    graph.cost("mse", graph.linear(graph.add(left, right), out_dim=4, id="last"), target="y")
    network = analyse(graph.definition())
    segments = network.segments({vnode: vnode if vnode in ("x", "z") else "rest" for vnode in network.vnodes})
    recipe = replace(RECIPE, clip_scope=clip_scope)
    assert begins_with_updates(network, segments, recipe, LIMITS) is expected


def test_a_new_link_repeats_every_report(lab: Lab) -> None:
    compute(lab, 1)
    lab.sent(m.ReportBatch)
    lab.do(LinkDown(peer=ORCHESTRATOR, reason="broken"))
    lab.link()
    assert [type(report) for report in lab.sent(REPORTS)] == [m.Loss, m.Done, m.StepSummaries]  # type: ignore[arg-type]


def test_an_owner_of_the_first_release_gets_every_report_by_itself(lab: Lab) -> None:
    adopt(lab, batched=False)
    lab.sent(REPORTS)  # type: ignore[arg-type]
    lab.deliver(m.StepClose(session=SESSION, epoch=Epoch(5), instance=Instance(2), step=1, grad_scale=1.0))
    lab.open(epoch=5)
    lab.receive(lab.frame())
    lab.work()
    assert not lab.sent(m.ReportBatch)
    assert [type(report) for report in lab.sent(REPORTS)] == [m.Loss, m.Done, m.StepSummaries, m.Updated]  # type: ignore[arg-type]


def test_the_log_of_a_pnode_in_quarantine_says_how_to_test_the_machine(lab: Lab) -> None:
    lab.take(Emit)
    lab.deliver(m.Quarantined(reason="its results were wrong", seconds=3600.0))
    lab.deliver(m.Quarantined(reason="its results were wrong", seconds=3599.0))
    (emitted,) = lab.take(Emit)
    assert (emitted.kind, emitted.data["reason"]) == ("quarantined", "its results were wrong")
    assert "dcnr doctor --compute" in emitted.data["next"]
