"""Checks the invariant Questions: no PNode gets a prompt, or its activations, that it may not read.

The checker knows by itself who may read, and asks none of the code that decides it.
"""

from __future__ import annotations

from dcnr.community.trust.responses import ResponseReceipt
from dcnr.devtools.sim.liveness import LivenessChecker
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.readers import KNOWN_US
from dcnr.devtools.sim.timeline import Timeline
from dcnr.devtools.sim.violation import Violation
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Event, Received


class QuestionsChecker:
    """Watches the requests of a community's clients on their way to replicas, pipeline stages and auditors."""

    def __init__(self, world: Timeline, liveness: LivenessChecker, trusted: set[PeerId]) -> None:
        self._world, self._liveness, self._trusted = world, liveness, trusted
        self.owners: dict[PeerId, str] = {}
        """The person who owns each member's PNode at the start."""
        self.privacies: dict[int, m.Privacy] = {}
        """The privacy of each request, by its sampling seed."""
        self._removed_us: dict[PeerId, int] = {}

    def removed(self, pnode: Process) -> None:
        """Record that an orchestrator has acknowledged the removal of a PNode's owner."""
        self._removed_us.setdefault(pnode.peer, self._world.now_us)

    def asked(self, pnode: Process, request: m.Ask) -> None:
        """Check the PNode at which a request arrives, and the later stages of its replica."""
        replica = pnode.servings.get(request.serving)
        for peer in (pnode.peer, *(part.host.peer for part in (replica.model.parts if replica else ()))):
            self._check(peer, request.sampling.seed, "computes")

    def event(self, process: Process, event: Event) -> None:
        if self.privacies and isinstance(event, Received) and isinstance(event.message, m.AuditAnswer):
            self._check(process.peer, ResponseReceipt.from_bytes(event.message.receipt).sampling.seed, "audits")

    def _check(self, peer: PeerId, seed: int, does: str) -> None:
        privacy, owner = self.privacies.get(seed), self.owners.get(peer, "")
        if privacy is None or peer in self._trusted or privacy.audience == "public":
            return
        if peer in self._removed_us:
            since_us = max(self._removed_us[peer], self._liveness.disturbed_until_us)
            owner = "" if self._world.now_us > since_us + KNOWN_US else owner
        if not owner or (privacy.audience == "trusted" and owner != privacy.person):
            asker = privacy.person or "no person"
            raise Violation(
                "Questions",
                f"the PNode of {owner or 'a guest'} {does} a prompt of {asker} for {privacy.audience} machines",
            )
