"""Checks the invariant Readers: no PNode gets examples, activations, gradients or states of a session that it may not read.

The checker knows by itself who may read, and asks none of the code that decides it.
"""

from __future__ import annotations

from dcnr.devtools.sim.liveness import LivenessChecker
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.timeline import Timeline
from dcnr.devtools.sim.violation import Violation
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Downloaded, Effect, Event, Fetched, Received, Send

_GRANTS = m.Tickets | m.Contribute | m.OpenMicrobatch | m.Work | m.Guard
"""The commands that give a PNode a part in a session, with the tokens for its examples and states."""
KNOWN_US = 15_000_000
"""Time without a fault after which all processes know of a removal, and no transfer from before it is in flight."""


class ReadersChecker:
    """Watches the PNodes that may not read the sessions' dataset."""

    def __init__(self, world: Timeline, liveness: LivenessChecker) -> None:
        self._world, self._liveness = world, liveness
        self.guests: set[PeerId] = set()
        """The PNodes that have never been allowed to read the dataset."""
        self.members: set[PeerId] = set()
        """The PNodes that may read the dataset only as long as their owner is a member."""
        self.doomed: set[PeerId] = set()
        """The PNodes whose owner's removal was requested. They may be told to delete their states before that is acknowledged."""
        self._removed: dict[PeerId, tuple[int, Process, int]] = {}
        """For each PNode whose owner was removed: the time, and the orchestrator that has acknowledged it, with its restart counter."""

    def removed(self, pnode: Process, orchestrator: Process) -> None:
        """Record that an orchestrator has acknowledged the removal of a PNode's owner."""
        if pnode.peer in self.members:
            self._removed.setdefault(pnode.peer, (self._world.now_us, orchestrator, orchestrator.life))

    def may_read(self, pnode: Process) -> bool:
        return pnode.peer not in self.guests | (self.doomed & self.members)

    def effect(self, process: Process, effect: Effect) -> None:
        """Check that a removal holds at once at the orchestrator that has acknowledged it."""
        if isinstance(effect, Send) and isinstance(effect.message, _GRANTS) and effect.peer in self._removed:
            _, orchestrator, life = self._removed[effect.peer]
            if process is orchestrator and process.life == life:
                raise Violation("Readers", f"{type(effect.message).__name__} goes to the PNode of a removed person")

    def event(self, process: Process, event: Event) -> None:
        if isinstance(event, Fetched | Downloaded):
            self.gets(process, "examples, tensors or states")
        elif isinstance(event, Received) and isinstance(event.message, _GRANTS | m.TensorFrame):
            self.gets(process, type(event.message).__name__)

    def gets(self, pnode: Process, what: str) -> None:
        """Check a PNode that receives something of a session."""
        if pnode.peer in self.guests:
            raise Violation("Readers", f"{pnode.name}, a guest's, gets {what}")
        if pnode.peer in self._removed:
            since_us = max(self._removed[pnode.peer][0], self._liveness.disturbed_until_us)
            if self._world.now_us > since_us + KNOWN_US:
                raise Violation("Readers", f"{pnode.name} gets {what} long after its owner was removed")
