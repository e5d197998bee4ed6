"""A simulated training client: registers a model, creates a session, follows it across lost connections, and checks its events."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from dcnr.devtools.sim.checkers import SessionChecker
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.violation import Violation
from dcnr.devtools.sim.world import World
from dcnr.ids import DatasetId
from dcnr.model.graph import json_bytes
from dcnr.protocol import messages as m
from dcnr.protocol.session.events import (
    LAST_KINDS,
    CheckpointCommitted,
    Evaluated,
    ExactnessLost,
    Placed,
    StepDone,
    parse,
)

_RETRY_US = 400_000
_TIMEOUT_US = 30_000_000


class TrainingClient:
    """The client of one simulated session. ``ended`` is the kind of the event that ended the session; empty until then."""

    def __init__(
        self,
        world: World,
        orchestrators: list[Process],
        definition: bytes,
        dataset: DatasetId,
        checkers: SessionChecker,
        nonce: str = "the-only-session",
        first_orchestrator: int = 0,
        init_from: str = "",
    ) -> None:
        """Create the client of the session that ``checkers`` checks. ``init_from``: a release with the session's initial weights."""
        self._world = world
        self.checkers = checkers
        self._orchestrators = orchestrators
        self._in_use = first_orchestrator
        """Index of the orchestrator in use. The client moves to the next one if it does not respond or is not the owner."""
        self._definition = definition
        self._nonce = nonce
        self._dataset = dataset
        self._init_from = init_from
        self._oracle = checkers.oracle
        self._recipe = json_bytes(self._oracle.recipe.to_json())
        self.steps = self._oracle.recipe.steps
        self._session = ""
        self.seen = 0
        self.forgotten = 0
        """Step up to which the client accepts that ``StepDone`` events are missing, because their losses vanished with a lost store."""
        self.index = 0
        self.ended = ""
        self.reason = ""
        self.events: list[str] = []
        self._stream = 0

    def start(self) -> None:
        self._call(m.CreateNetwork(definition=self._definition), self._network_created)

    def control(self, action: str) -> None:
        """Send ``stop``, ``suspend`` or ``resume`` once the session exists, and retry until there is a reply."""
        if not self._session:
            self._world.after(_RETRY_US, lambda: self.control(action))
        elif action == "resume" or not self.ended:
            self._call(m.ControlSession(session=self._session, action=action), lambda reply: self._controlled(action))

    def _controlled(self, action: str) -> None:
        if action == "resume":
            self.ended = ""
            self._follow()

    def _network_created(self, reply: Any) -> None:
        assert isinstance(reply, m.NetworkCreated), reply
        message = m.CreateSession(
            network=reply.network,
            dataset=self._dataset,
            recipe=self._recipe,
            nonce=self._nonce,
            init_from=self._init_from,
        )
        self._call(message, self._session_created)

    def _session_created(self, reply: Any) -> None:
        assert isinstance(reply, m.SessionCreated), reply
        self._session = reply.session
        self._follow()

    # --- calls ---------------------------------------------------------------------------------------------

    def _call(self, message: Any, then: Callable[[Any], None]) -> None:
        """Retry a call until its reply is not a transient refusal."""
        world, orchestrator = self._world, self._orchestrator
        settled = [False]

        def retry() -> None:
            if not settled[0]:
                settled[0] = True
                self._in_use += 1
                world.after(_RETRY_US, lambda: self._call(message, then))

        def answer(reply: Any) -> None:
            if settled[0]:
                return
            if isinstance(reply, m.Refusal) and reply.kind == "Refused" and isinstance(message, m.ControlSession):
                # The request came too late or was repeated, so the session has already ended or is in the requested state.
                if reply.reason.startswith("unknown session"):
                    raise Violation("ClientView", f"an existing session is reported as unknown: {reply.reason}")
                settled[0] = True
            elif isinstance(reply, m.Refusal):
                world.line(None, f"client is refused {type(message).__name__}: {reply.kind}: {reply.reason}")
                transient = ("Unavailable", "Unreachable", "NotOwner", "NoCapacity", "StoreUnavailable", "StoreError")
                if reply.kind not in transient:
                    raise Violation("ClientView", f"{type(message).__name__} is refused: {reply.kind}: {reply.reason}")
                retry()
            else:
                settled[0] = True
                then(reply)

        def arrive() -> None:
            if orchestrator.machine is None:
                retry()
            else:
                world.request(
                    orchestrator, message, lambda reply, last: world.after(self._latency(), lambda: answer(reply))
                )

        world.after(self._latency(), arrive)
        world.after(_TIMEOUT_US, retry)

    @property
    def _orchestrator(self) -> Process:
        return self._orchestrators[self._in_use % len(self._orchestrators)]

    def _latency(self) -> int:
        return self._world.network.latency("client", self._orchestrator.name)

    # --- following -----------------------------------------------------------------------------------------

    def _follow(self) -> None:
        """Open the session's event stream, and reopen it if it ends without a final event."""
        world, orchestrator = self._world, self._orchestrator
        self._stream += 1
        stream = self._stream
        arrivals = [0]
        order = [0]

        def receive(reply: Any, last: bool) -> None:
            # A stream keeps its order.
            arrivals[0] = max(world.now_us + self._latency(), arrivals[0] + 1)
            world.at_us(arrivals[0], lambda: take(reply, last))

        def take(reply: Any, last: bool) -> None:
            if stream != self._stream:
                return
            if isinstance(reply, m.EventRecord):
                self._event(reply, order)
            if last and not self.ended:
                retry()

        def retry() -> None:
            if stream == self._stream and not self.ended:
                self._stream += 1
                self._in_use += 1
                world.after(_RETRY_US, self._follow)

        def arrive() -> None:
            if orchestrator.machine is None:
                retry()
            else:
                world.request(orchestrator, m.FollowSession(session=self._session, after_step=self.seen), receive)

        world.after(self._latency(), arrive)

    def _event(self, record: m.EventRecord, order: list[int]) -> None:
        """Check ClientView: each step arrives once, in order and with the oracle's loss; log indexes are durable and ascending."""
        oracle, mismatch = self._oracle, self._world.checker.report_mismatch
        event = parse(record.kind, record.data)
        self.events.append(record.kind)
        if isinstance(event, StepDone):
            if event.step <= self.seen:
                return
            if event.step > (self.seen or self.forgotten) + 1:
                raise Violation("ClientView", f"StepDone({event.step}) is told after {self.seen}")
            expected = oracle.loss(event.step)
            if event.loss != expected:
                mismatch(f"StepDone({event.step}) has loss {event.loss!r}, not {expected!r}", "ClientView")
            scale = oracle.scales[event.step]
            if event.grad_scale != scale:
                mismatch(f"StepDone({event.step}) has scale {event.grad_scale!r}, not {scale!r}", "ClientView")
            self.seen = event.step
        elif isinstance(event, Evaluated):
            expected, accuracies = oracle.evaluation(event.step, event.rows)
            if event.loss != expected:
                mismatch(f"Evaluated({event.step}) has loss {event.loss!r}, not {expected!r}", "ClientView")
            reported = tuple(share for share in (event.accuracy, event.top_k_accuracy) if share is not None)
            if reported != accuracies:
                mismatch(f"Evaluated({event.step}) has accuracies {reported}, not {accuracies}", "ClientView")
        elif isinstance(event, Placed | CheckpointCommitted | ExactnessLost):
            if not 1 <= event.index <= len(self.checkers.log):
                raise Violation("ClientView", f"{record.kind} names index {event.index}, which is not durable")
            if event.index < order[0]:
                raise Violation("ClientView", f"{record.kind} names index {event.index} after {order[0]}")
            order[0] = event.index
        if record.kind in LAST_KINDS:
            self.ended = record.kind
            self.reason = str(getattr(event, "reason", ""))
            if record.kind == "finished" and self.seen != self.steps:
                raise Violation("ClientView", f"the session finished, but only {self.seen} steps were told")
