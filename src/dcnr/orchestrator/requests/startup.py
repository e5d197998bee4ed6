"""Holds back the requests that reach an orchestrator before it has read its store, so that a command right after a restart does not fail."""

from __future__ import annotations

from collections.abc import Callable

from dcnr.orchestrator.effects import Effects
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Request

_NEVER_HELD = m.Register, m.Join, m.GetStatus, m.ListNodes, m.ReportDomain
"""Requests that do not depend on the startup reads. PNodes must get in meanwhile, because they report a takeover."""


class StartupQueue:
    """Passes requests to ``dispatch``, and holds them while ``is_starting``. A start that takes longer than a few seconds holds nothing
    any more, so that clients learn the cause from a refusal."""

    def __init__(self, effects: Effects, is_starting: Callable[[], bool], dispatch: Callable[[Request], None]) -> None:
        self._effects = effects
        self._is_starting = is_starting
        self._dispatch = dispatch
        self._held: dict[int, Request] = {}

    def add(self, request: Request) -> None:
        if isinstance(request.message, _NEVER_HELD):
            self._dispatch(request)
        else:
            self._held[request.id] = request
            self.release_due()

    def gone(self, request: int) -> None:
        """Drops a held stream that its client has closed."""
        self._held.pop(request, None)

    def release_due(self) -> None:
        """Dispatches the held requests in the order of their arrival, unless they must still wait. Call it after each event."""
        if self._held and not self._must_wait():
            held, self._held = self._held, {}
            for request in held.values():
                self._dispatch(request)

    def _must_wait(self) -> bool:
        effects = self._effects
        patience_s = effects.limits.ask_peers_s + effects.limits.answer_within_s
        return effects.now < effects.started_at + patience_s and self._is_starting()
