"""Flows: coroutines for those decisions of a state machine that wait for several events.

No event loop runs them: each result resumes its flow inside the call of ``handle`` that brought it. So they are
deterministic, and an exception in a flow ends the process like one in ``handle``.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator, Iterable
from functools import partial
from typing import Any


class Asked[T]:
    """The awaitable of a flow, like a future. ``ask`` starts the operation, and is given a callback for its result.

    The first result counts, so there may be several sources. An exception in ``ask`` does not reach the flow.
    """

    def __init__(self, ask: Callable[[Callable[[T], None]], None]) -> None:
        self.ask = ask

    def __await__(self) -> Generator[Asked[T], T, T]:
        return (yield self)


class Sleep(Asked[None]):
    """An awaitable that a timer completes."""


type Flow[T] = Coroutine[Asked[Any], Any, T]


class NoAnswer(Exception):
    """Silently ends the flow that raises it, because what it awaits will never come. Its caller gets no result."""


class _FirstAnswer:
    """Callback that records the first result of an awaitable, and resumes the flow if that arrives asynchronously."""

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
        """Makes a later result resume the flow. Returns whether the awaited result has yet to arrive."""
        self._at_once = False
        return not self.answers


class Flows:
    """A cancellation scope: flows that stop together, such as when their session has ended or has another owner."""

    def __init__(self, beside: Flows | None = None) -> None:
        """Creates a scope that shares the registry :attr:`everywhere` with the scope ``beside``."""
        self.everywhere: dict[Flow[Any], Flows] = {} if beside is None else beside.everywhere
        """The scope of each running flow of all related scopes. The simulator searches it for flows that never end."""

    def start[T](self, flow: Flow[T], then: Callable[[T], None] = lambda result: None) -> None:
        """Runs ``flow`` to its first ``await``, and resumes it with every result. ``then`` gets its return value."""
        self.everywhere[flow] = self
        self._resume(flow, None, then)

    def run[T](self, flow: Flow[T]) -> Asked[T]:
        """Returns an awaitable that runs ``flow`` in this scope, where it continues if the awaiting flow is stopped."""
        return Asked(partial(self.start, flow))

    def stop(self) -> None:
        """Cancels all flows; late results are ignored. A flow that calls this itself ends at its next ``await``."""
        self._cancel([flow for flow, scope in self.everywhere.items() if scope is self])

    def stop_everywhere(self) -> None:
        """Cancels the flows of all related scopes, for :meth:`~dcnr.protocol.machine.Machine.close`."""
        self._cancel(list(self.everywhere))

    def _cancel(self, flows: list[Flow[Any]]) -> None:
        for flow in flows:  # First all, so that the ``finally`` of one resumes none of the others.
            del self.everywhere[flow]
        for flow in flows:
            if not flow.cr_running:  # type: ignore[attr-defined]
                flow.close()

    def _resume[T](self, flow: Flow[T], answer: Any, then: Callable[[T], None]) -> None:
        while flow in self.everywhere:  # A loop, because a long chain of immediate answers must not fill the stack.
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
            if flow not in self.everywhere:
                flow.close()
                return
            reply = _FirstAnswer(lambda later: self._resume(flow, later, then))
            asked.ask(reply)
            if reply.wait():
                return
            answer = reply.answers[0]

    def _forget(self, flow: Flow[Any]) -> bool:
        """Unregisters a flow. Returns whether it has ended by itself, not by :meth:`stop`."""
        return self.everywhere.pop(flow, None) is not None

    def together(self, flows: Iterable[Flow[object]]) -> Asked[None]:
        """Runs flows concurrently until all have ended, like ``asyncio.gather``."""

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
