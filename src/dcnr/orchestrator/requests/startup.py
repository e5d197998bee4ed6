"""Holds back the requests that reach an orchestrator before it has read its store, so that a command right after a restart does not fail."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from dcnr.machine import Request
from dcnr.orchestrator.effects import Effects
from dcnr.protocol import messages as m

_NEVER_HELD = m.Register, m.Join, m.GetStatus, m.ListNodes, m.ReportDomain
"""PNodes must get in during the start, because they report a takeover. The other requests need nothing that the start reads."""


class StartupQueue:
    """Passes each request to ``dispatch``: at once, when ``is_starting`` turns false, or when the start has taken too long."""

    def __init__(self, effects: Effects, is_starting: Callable[[], bool], dispatch: Callable[[Request], None]) -> None:
        self._effects = effects
        self._is_starting = is_starting
        self._dispatch = dispatch
        self._held: dict[int, Request] = {}

    def add(self, request: Request) -> None:
        if isinstance(request.message, _NEVER_HELD) or not self._is_starting():
            self._dispatch(request)
            return
        self._held[request.id] = request
        limits = self._effects.limits
        self._effects.after(limits.ask_peers_s + limits.answer_within_s, partial(self._release, request.id))

    def gone(self, request: int) -> None:
        """Drops a held request whose client has disconnected."""
        self._held.pop(request, None)

    def release_if_started(self) -> None:
        """Dispatches the held requests in the order of their arrival."""
        if self._held and not self._is_starting():
            for request in list(self._held):
                self._release(request)

    def _release(self, request: int) -> None:
        if request in self._held:
            self._dispatch(self._held.pop(request))
