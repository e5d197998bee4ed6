"""The context that all components of a :class:`~dcnr.pnode.hosting.host.Host` share."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from dcnr.base.limits import Limits
from dcnr.ids import AUDIT, Incarnation, PeerId, SessionId, Sha256, VNodeId
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.recipe.rows import RowOrder
from dcnr.pnode import tasks
from dcnr.pnode.hosting.reports import ReportSender
from dcnr.pnode.jobs import HostedState, Ids, Job
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Handle, TensorRef
from dcnr.protocol.machine.flow import Asked, Flows

Sign = Callable[[str, bytes], m.Signed]
"""Function that signs (purpose, statement) with this PNode's key."""


@dataclass(eq=False, kw_only=True)
class Assignment:
    """The segments and states that a ticket assigns to this PNode, with the queue of their jobs and the reports to the owner."""

    tickets: m.Tickets
    model: Model
    recipe: Recipe
    me: PeerId
    incarnation: Incarnation
    ids: Ids
    limits: Limits
    out: list[Effect]
    sign: Sign | None = None
    """Signs with this PNode's key; ``None`` = the network has no identities."""
    numeric_class: str = ""
    order: RowOrder | None = None
    """The order in which the session reads its training examples, from which the next ones are prefetched."""
    from_release: bool = False
    """Whether the session began with the weights of a release."""
    spare_bytes: Callable[[], int] = lambda: 0
    """Returns the unreserved memory in which a forward pass may keep activations."""
    flows: Flows = field(default_factory=Flows)
    """The host's flows, which are stopped when it is dropped."""

    def __post_init__(self) -> None:
        tickets = self.tickets
        self.session, self.instance = tickets.session, tickets.instance
        self.epoch, self.owner = tickets.epoch, tickets.owner
        self.serving = tickets.serving
        self.auditing = tickets.session.startswith(AUDIT)
        """Whether this host recomputes another PNode's steps as an auditor. Its outputs are then hashed, not sent."""
        self.temporary = self.serving or self.auditing
        """Whether this host runs inference or an audit, not training. It then has no log, fence or snapshots, and expires if unused."""
        self.stored_in: SessionId = tickets.trained if self.temporary else self.session
        """The training session whose stored states this host reads: its own, or the one that it runs inference for or audits."""
        self.neighbours = {n.peer: n for n in tickets.neighbours}
        self.neighbours[self.me] = m.Neighbour(peer=self.me, incarnation=self.incarnation, addresses=())
        placement = {place.vnode: str(place.peer) for place in tickets.placement}
        self.all_segments = self.model.segments(placement, frozenset(placement) if self.serving else None)
        """All segments of the model, including those on other PNodes."""
        self.segments = {s.index: s for s in self.all_segments if s.host == self.me}
        self.enters = {edge: s for s in self.all_segments for edge in s.in_edges}
        self.leaves = {edge: s for s in self.all_segments for edge in s.out_edges}
        refs = {ref.vnode: ref for ref in tickets.states}
        needed = [v for s in self.segments.values() for v in s.states]
        if missing := sorted({v for v in needed if v not in refs or (v in self.model.frozen and not refs[v].sha256)}):
            raise ValueError(f"the ticket has no state for {', '.join(missing)}")
        self.states = {
            v: HostedState(
                ref=refs[v],
                updates=bool(self.model.uses(v)) and not self.serving,
                version=tickets.base_step,
                segments=frozenset(s.index for s in self.segments.values() if v in s.states),
            )
            for v in dict.fromkeys(needed)
        }
        self.begins_after = 0 if self.serving else tickets.base_step
        """The step before this host's first one. Serving starts with step 1, whatever the step of its checkpoint."""
        self.reports = ReportSender(self, self.begins_after)
        self._jobs: list[tuple[int, int, int, int, Job]] = []
        self._job_count = 0

    # --- the worker -----------------------------------------------------------------------------------------

    def compute(
        self, rank: int, step: int, microbatch: int, vnode: VNodeId, build: Callable[[], tasks.Task]
    ) -> Asked[Any]:
        """Queues a compute task, which ``build`` creates just before it starts. If it fails, no result comes: the owner decides."""

        def queue(done: Callable[[Any], None]) -> None:
            self._job_count += 1
            job = Job(step=step, microbatch=microbatch, vnode=vnode, rank=rank, build=build, done=done)
            heapq.heappush(self._jobs, (rank, step, microbatch, self._job_count, job))

        return Asked(queue)

    def next_job(self) -> Job | None:
        """Pops the job with the highest priority."""
        return heapq.heappop(self._jobs)[4] if self._jobs else None

    def has_job(self) -> bool:
        return bool(self._jobs)

    def handles(self, vnodes: Iterable[VNodeId]) -> tasks.States:
        """Returns the handles of those of these VNodes' states that are loaded."""
        return tuple((v, handle) for v in vnodes if (handle := self.states[v].handle) is not None)

    def expected(self, edge: int, digest: Sha256 | None = None) -> TensorRef:
        """Returns the shape and dtype of the tensors on an edge, as a reference without a handle."""
        ends = self.model.definition.edges[edge]
        spec = self.model.vnodes[ends.source].outputs[ends.source_slot]
        return TensorRef(handle=Handle(0), shape=(self.tickets.rows, *spec.shape), dtype=spec.dtype, digest=digest)

    # --- the owner ------------------------------------------------------------------------------------------

    def report(self, step: int, message: m.Message, *, waits: bool = False) -> None:
        """Sends a report to the owner, and keeps it for retransmission (:meth:`ReportSender.send`)."""
        self.reports.send(step, message, waits=waits)

    def fail(self, vnode: VNodeId, step: int, microbatch: int, cause: str, reason: str) -> None:
        self.report(
            step,
            m.TaskFailed(
                session=self.session,
                instance=self.instance,
                vnode=vnode,
                step=step,
                microbatch=microbatch,
                cause=cause,
                reason=reason,
            ),
        )
