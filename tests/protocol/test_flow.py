"""Coroutines that answers let go on, without an event loop."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from dcnr.protocol.machine.flow import Asked, Flow, Flows

pytestmark = pytest.mark.portable


class Questions:
    """Takes questions by name and answers them later."""

    def __init__(self) -> None:
        self.open: dict[str, Callable[[Any], None]] = {}

    def __call__(self, name: str) -> Asked[Any]:
        return Asked(lambda then: self.open.update({name: then}))

    async def noted(self, name: str, notes: list[Any]) -> Any:
        notes.append((name, await self(name)))
        return name


def at_once(answer: Any) -> Asked[Any]:
    return Asked(lambda then: then(answer))


def test_a_flow_goes_on_with_each_answer_and_passes_on_its_result() -> None:
    flows, questions, results = Flows(), Questions(), []

    async def total() -> int:
        return await questions("one") + await at_once(10) + await questions("two")

    flows.start(total(), results.append)
    questions.open["one"](1)
    assert (results, len(flows.everywhere)) == ([], 1)
    questions.open["two"](100)
    assert (results, len(flows.everywhere)) == ([111], 0)


def test_a_long_chain_of_immediate_answers_does_not_fill_the_stack() -> None:
    async def count() -> int:
        return sum([await at_once(1) for _ in range(100_000)])

    results: list[int] = []
    Flows().start(count(), results.append)
    assert results == [100_000]


def test_the_first_answer_counts() -> None:
    flows, questions, notes = Flows(), Questions(), []

    async def ask() -> None:
        notes.append(await Asked(lambda then: [then(1), then(2)]))
        notes.append(await questions("later"))
        notes.append(await questions("last"))

    flows.start(ask())
    for answer in (3, 4):
        questions.open["later"](answer)
    assert notes == [1, 3]


def test_an_exception_reaches_whoever_starts_the_flow_or_brings_the_answer() -> None:
    flows, questions = Flows(), Questions()

    async def fail(question: Asked[None]) -> None:
        await question
        raise ValueError("a bug")

    async def outer() -> None:
        await flows.together([fail(questions("late"))])

    with pytest.raises(ValueError, match="a bug"):
        flows.start(fail(at_once(None)))
    flows.start(outer())
    with pytest.raises(ValueError, match="a bug"):
        questions.open["late"](None)


def test_late_answers_do_not_continue_a_stopped_flow() -> None:
    flows, questions, notes = Flows(), Questions(), []
    others = Flows(beside=flows)
    flows.start(questions.noted("stopped", notes), notes.append)
    others.start(questions.noted("beside", notes))
    flows.stop()
    assert len(flows.everywhere) == 1
    for then in questions.open.values():
        then("late")
    assert notes == [("beside", "late")]
    flows.start(questions.noted("new", notes))
    questions.open["new"]("answer")
    assert notes[-1] == ("new", "answer")


def test_a_flow_that_stops_itself_ends_at_its_next_question() -> None:
    flows, questions, notes = Flows(), Questions(), []

    async def end() -> None:
        flows.stop()
        notes.append("still here")
        await questions("never asked")
        notes.append("never here")

    flows.start(end(), notes.append)
    assert (notes, questions.open, flows.everywhere) == (["still here"], {}, {})


def test_a_question_may_stop_the_flow_that_asks_it() -> None:
    flows, notes = Flows(), []

    async def ask() -> None:
        notes.append(await Asked(lambda then: [flows.stop(), then("too late")]))

    flows.start(ask(), notes.append)
    assert (notes, flows.everywhere) == ([], {})


@pytest.mark.parametrize("order", [("one", "two"), ("two", "one")])
def test_flows_run_together_until_all_have_ended(order: tuple[str, str]) -> None:
    flows, questions, notes = Flows(), Questions(), []

    async def outer(inner: list[Flow[Any]]) -> str:
        await flows.together(inner)
        return "all"

    flows.start(outer([questions.noted(name, notes) for name in ("one", "two")]), notes.append)
    for name in order:
        assert "all" not in notes
        questions.open[name](None)
    assert notes == [*((name, None) for name in order), "all"]
    flows.start(outer([]), notes.append)
    assert notes[-2:] == ["all", "all"]


def test_what_a_stopped_flow_has_started_elsewhere_goes_on() -> None:
    flows, questions, notes = Flows(), Questions(), []
    session = Flows(beside=flows)

    async def wait() -> None:
        notes.append(await flows.run(questions.noted("shared", notes)))

    session.start(wait())
    session.stop()
    questions.open["shared"]("answer")
    assert (notes, flows.everywhere) == ([("shared", "answer")], {})


def test_stopping_everywhere_lets_no_cleanup_resume_a_flow_of_any_scope():
    flows, waiting, notes = Flows(), [], []

    async def wake_the_others(name):
        try:
            await Asked(waiting.append)
            notes.append(f"{name} resumed")
        finally:
            notes.append(f"{name} closed")
            for wake in waiting:
                wake(None)

    flows.start(wake_the_others("first"))
    Flows(beside=flows).start(wake_the_others("second"))
    flows.stop_everywhere()
    assert (notes, flows.everywhere) == (["first closed", "second closed"], {})
