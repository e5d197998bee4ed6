"""Decisions that need several answers, as coroutines. No event loop runs them: each answer lets them go on at once, in the call of
``handle`` that brought it. So they are deterministic, and an exception in them ends the process like one in ``handle``.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator, Iterable
from functools import partial
from typing import Any, Generic, TypeAlias, TypeVar

T = TypeVar("T")


class Asked(Generic[T]):
    """A question; ``ask`` gets the function that takes the answer. The first answer counts, so there may be several sources. An
    exception in ``ask`` does not reach the flow."""

    def __init__(self, ask: Callable[[Callable[[T], None]], None]) -> None:
        self.ask = ask

    def __await__(self) -> Generator[Asked[T], T, T]:
        return (yield self)


class Sleep(Asked[None]):
    """The answer comes with time."""


Flow: TypeAlias = Coroutine[Asked[Any], Any, T]


class NoAnswer(Exception):
    """Ends the flow in which it is raised, because the answer that it needs will never come. Nobody gets its result."""


class _FirstAnswer:
    """Takes the first answer: at once, or when nobody waits for it on the stack any more."""

    def __init__(self, later: Callable[[Any], None]) -> None:
        self._later = later
        self._at_once = True
        self.answers: list[Any] = []

    def __call__(self, answer: Any) -> None:
        if self.answers:
            return
        self.answers.append(answer)
        if not self._at_once:
            self._later(answer)

    def wait(self) -> bool:
        """Whether the answer has yet to come."""
        self._at_once = False
        return not self.answers


class Flows:
    """Flows that stop together, for example when their session has ended or has another owner."""

    def __init__(self, beside: Flows | None = None) -> None:
        """``beside``: :attr:`everywhere` also lists the flows of that object."""
        self._running: dict[Flow[Any], None] = {}
        self.everywhere: dict[Flow[Any], None] = {} if beside is None else beside.everywhere
        """Those of all objects that belong together. The simulator looks there for flows that never end."""

    def start(self, flow: Flow[T], then: Callable[[T], None] = lambda result: None) -> None:
        """Run ``flow`` up to its first question, and on with every answer. ``then`` gets its result."""
        self._running[flow] = self.everywhere[flow] = None
        self._resume(flow, None, then)

    def run(self, flow: Flow[T]) -> Asked[T]:
        """The result of ``flow``, which goes on here even if who waits for it is stopped."""
        return Asked(partial(self.start, flow))

    def stop(self) -> None:
        """End every flow at its question: answers that still come have no effect. One that is just running, because it has called
        this itself, ends at its next question."""
        running, self._running = self._running, {}
        for flow in running:
            del self.everywhere[flow]
            if not flow.cr_running:  # type: ignore[attr-defined]
                flow.close()

    def _resume(self, flow: Flow[T], answer: Any, then: Callable[[T], None]) -> None:
        while flow in self._running:  # A loop, because a long chain of immediate answers must not fill the stack.
            try:
                asked = flow.send(answer)
            except StopIteration as end:
                if self._forget(flow):
                    then(end.value)
                return
            except NoAnswer:
                self._forget(flow)
                return
            except BaseException:
                self._forget(flow)
                raise
            if flow not in self._running:
                flow.close()
                return
            reply = _FirstAnswer(lambda later: self._resume(flow, later, then))
            asked.ask(reply)
            if reply.wait():
                return
            answer = reply.answers[0]

    def _forget(self, flow: Flow[Any]) -> bool:
        """Whether it has ended by itself, not by :meth:`stop`."""
        self.everywhere.pop(flow, None)
        return flow in self._running and self._running.pop(flow) is None

    def together(self, flows: Iterable[Flow[object]]) -> Asked[None]:
        """Run flows beside each other until all have ended."""

        def ask(then: Callable[[None], None]) -> None:
            waiting = 1

            def ended(_: object) -> None:
                nonlocal waiting
                waiting -= 1
                if waiting == 0:
                    then(None)

            for flow in flows:
                waiting += 1
                self.start(flow, ended)
            ended(None)

        return Asked(ask)
