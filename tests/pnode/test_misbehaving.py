"""When a PNode that misbehaves on purpose gives a wrong result."""

from __future__ import annotations

from pathlib import Path

from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.model import Segment
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import mlp
from dcnr.pnode.audit.misbehaving import KINDS, Misbehaviour, Tampering, announced
from dcnr.pnode.audit.misbehavior_names import TEXTS
from dcnr.pnode.tasks import Backward, Forward, Snapshot, Update
from dcnr.protocol.machine import Handle
from dcnr.protocol.messages import Capabilities

NETWORK = analyse(mlp(4, [4], 4).definition())
(SEGMENT,) = NETWORK.segments(dict.fromkeys(NETWORK.vnodes, "one"))


def backward(step: int, microbatch: int = 0, segment: Segment = SEGMENT) -> Backward:
    return Backward(
        model=NETWORK, segment=segment, saved=Handle(1), states=(), grads=(), step=step, microbatch=microbatch
    )


def forward(step: int, microbatch: int = 0, *, training: bool = True) -> Forward:
    return Forward(
        model=NETWORK,
        recipe=Recipe(steps=1),
        segment=SEGMENT,
        states=(),
        inputs=(),
        valid_targets=(),
        step=step,
        microbatch=microbatch,
        first_row=0,
        training=training,
    )


def update(step: int) -> Update:
    states = ((VNodeId("x"), Handle(1)),)
    return Update(model=NETWORK, recipe=Recipe(steps=1), states=states, step=step, grad_scale=1.0)


def test_only_training_is_wrong() -> None:
    liar = Misbehaviour("zero")
    assert liar.lie(forward(1)) is not None
    assert liar.lie(forward(1, training=False)) is None
    assert liar.lie(update(1)) is None


def test_noise_hits_one_percent_of_the_microbatches_in_both_directions() -> None:
    liar = Misbehaviour("noise")
    forwards = {(s, m) for s in range(500) for m in range(10) if liar.lie(forward(s, m))}
    assert 25 <= len(forwards) <= 75
    assert forwards == {(s, m) for s in range(500) for m in range(10) if liar.lie(backward(s, m))}
    first, second = (liar.lie(forward(*one)) for one in sorted(forwards)[:2])
    assert first != second, "every microbatch has other noise"


def test_the_careful_liar_is_honest_when_it_could_be_audited() -> None:
    liar = Misbehaviour("timed")
    wrong = []
    for step in range(1, 9):
        if liar.lie(forward(step)) is not None:
            wrong.append(step)
        for _ in range(3):  # There is a task for each segment.
            liar.lie(update(step))
        if step == 4:
            liar.lie(Snapshot(states=()))
    assert wrong == [3, 4, 7, 8]
    liar.others_idle = True
    assert liar.lie(forward(9)) is None
    liar.others_idle = False
    lie = liar.lie(forward(9))
    assert lie is not None
    assert lie.change is Tampering.SCALED


def test_a_boaster_announces_more_than_it_has() -> None:
    true = Capabilities(
        cores=1, memory_bytes=100, architecture="", numeric_class="", class_facts=(), gflops=2.0, threads=1
    )
    said = announced(true, ("boasting",))
    assert (said.memory_bytes, said.gflops) == (1000, 20.0)
    assert announced(true, ("zero",)) == true


def test_the_manual_says_what_each_kind_does() -> None:
    manual = (Path(__file__).parents[2] / "docs" / "guides" / "fault-injection.md").read_text()
    assert TEXTS.keys() == KINDS.keys()
    for name, text in TEXTS.items():
        assert f"| `{name}` | {text} |\n" in manual
