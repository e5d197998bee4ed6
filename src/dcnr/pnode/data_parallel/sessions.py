"""The data-parallel sessions to which this PNode contributes."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass

from dcnr.base.limits import Limits
from dcnr.base.sizes import mb
from dcnr.errors import DCNRError
from dcnr.ids import DatasetId, NetworkId, PeerId, SessionId
from dcnr.model.memory_budget import Budget, Demand, Priority
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.data_parallel.contributor import ContributorSession
from dcnr.pnode.data_parallel.local_step import SumSigner
from dcnr.pnode.data_parallel.worker_process import ModelProcess, ModelProcessManager
from dcnr.pnode.fence import Fence
from dcnr.pnode.jobs import Ids
from dcnr.pnode.memory import PNodeMemory
from dcnr.pnode.packed_files import mapping
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Delete, Effect, Instant, Send
from dcnr.protocol.machine.flow import Flows
from dcnr.protocol.session.shards import exchanged_bytes, trained_values


@dataclass(eq=False, repr=False, kw_only=True)
class ContributorSessions(dict[SessionId, ContributorSession]):
    """This PNode's contributors, by session. It accepts or refuses their tickets, and routes messages and events to them."""

    processes: ModelProcessManager
    ids: Ids
    limits: Limits
    out: list[Effect]
    flows: Flows
    fence: Fence
    memory: PNodeMemory
    drop_idle_audits: Callable[[], None]
    forbids: Callable[[NetworkId, DatasetId], str]
    """Returns why the charter forbids a session, or ''."""
    identity: SumSigner | None

    def __post_init__(self) -> None:
        self.now = Instant(0.0)
        self.reserve_disk: Callable[[SessionId, int], str] = lambda session, size_bytes: ""
        """Reserves bytes in the home for a session. Returns why the disk limit has no room for them, or ''."""

    def take(self, ticket: m.Contribute, away: str) -> None:
        """Accepts, renews or refuses a contributor's ticket. ``away`` says why this PNode accepts no new work; '' = it does."""
        session, known = ticket.session, self.get(ticket.session)
        if self.fence.refuses(ticket.owner, session, ticket.epoch) or (known and known.ticket.epoch > ticket.epoch):
            return
        if known is not None and not known.refusal:
            if self.processes.worker_of(known.ticket.numeric_class) == self.processes.worker_of(ticket.numeric_class):
                known.renew(ticket)
                return
            known.end()  # The session has moved to another numeric class.
        self.pop(session, None)
        missing = 0
        try:
            contributor = ContributorSession(
                ticket,
                processes=self.processes,
                ids=self.ids,
                limits=self.limits,
                out=self.out,
                flows=Flows(beside=self.flows),
                now=lambda: self.now,
                identity=self.identity,
                spare_bytes=self.memory.activation_bytes,
            )
        except (DCNRError, ValueError, KeyError, TypeError) as error:
            reason = f"the ticket cannot be used: {error}"
        else:
            self.drop_idle_audits()
            contributor.fit(self.memory.free_bytes())
            plan = self.memory.plan(contributor, self._demand(contributor))
            missing = plan.missing.get(contributor, 0)
            reason = "" if contributor.updates else away
            reason = reason or self.forbids(contributor.record.network, contributor.record.dataset)
            if not reason and not contributor.updates:
                reason = self.reserve_disk(session, exchanged_bytes(trained_values(contributor.model)))
            if not reason and missing:
                reason = f"it needs {mb(contributor.reserved_bytes)} of memory, and {mb(contributor.reserved_bytes - missing)} are free"
                reason += f"; {self.processes.group.advice()}"
        if reason:
            refusal = m.Contribution(
                session=session,
                epoch=ticket.epoch,
                instance=ticket.instance,
                number=0,
                version="",
                steps=(),
                threads=0,
                refusal=reason,
                missing_bytes=missing,
            )
            self.out.append(Send(peer=ticket.owner, message=refusal))
            return
        self.memory.apply(plan)
        self[session], contributor.waits_for_memory = contributor, bool(self.memory.shrinking)
        contributor.renew(ticket)

    def work(self, message: m.Work) -> None:
        contributor = self.get(message.session)
        if contributor is not None and contributor.ticket.epoch == message.epoch:
            contributor.work(message)

    def exchange(self, peer: PeerId, message: m.Exchange) -> None:
        contributor, process = self.get(message.session), self.processes.current
        if self.fence.refuses(peer, message.session, message.epoch):
            return
        if message.unused and process is not None and process.session == message.session:
            self.out.append(Delete(session=tasks.shared(message.session), objects=message.unused))
        if (
            contributor is not None
            and not contributor.refusal
            and (contributor.ticket.owner, contributor.ticket.epoch) == (peer, message.epoch)
        ):
            contributor.shard_exchange.follow(message)

    def withdraw(self, message: m.Withdraw) -> None:
        contributor = self.get(message.session)
        if (
            contributor is not None
            and contributor.ticket.epoch <= message.epoch
            and contributor.ticket.instance < message.before
        ):
            del self[message.session]
            contributor.end()

    def active(self) -> list[ContributorSession]:
        return [contributor for contributor in self.values() if not contributor.refusal]

    def demands(self) -> dict[Hashable, Demand]:
        return {contributor: self._demand(contributor) for contributor in self.active()}

    def _demand(self, contributor: ContributorSession) -> Demand:
        demand = Demand(
            name=f"microbatches of session {contributor.ticket.session[:8]}",
            priority=Priority.CONTRIBUTOR,
            least_bytes=contributor.reserved_bytes,
            headroom_bytes=self.limits.pnode_overhead_bytes if contributor.model.int8_base else 0,
        )
        return mapping(demand, contributor.packed)

    def obey(self, plan: Budget[Hashable]) -> None:
        for contributor in self.active():
            if contributor in plan.missing:
                contributor.end("this machine needs its memory for something else")

    def open_passes(self) -> int:
        return sum(contributor.open_passes() for contributor in self.active())

    def process_changed(self, process: ModelProcess) -> None:
        if (contributor := self.get(process.session)) is not None:
            contributor.advance()

    def process_lost(self, process: ModelProcess, reason: str, reason_code: str) -> None:
        if (contributor := self.get(process.session)) is not None:
            contributor.lost(reason)

    def link_up(self, peer: PeerId) -> None:
        for contributor in self.values():
            if contributor.ticket.owner == peer and not contributor.refusal:
                contributor.renew(contributor.ticket)

    def progress(self) -> Iterator[m.Progress]:
        """Yields a heartbeat entry for each contributor, so that an owner that does not know of it can withdraw the session."""
        for contributor in self.values():
            yield m.Progress(
                session=contributor.ticket.session,
                epoch=contributor.ticket.epoch,
                tasks_done=contributor.computed,
                task_age_s=0.0,
                task_usual_s=0.0,
                owner=contributor.ticket.owner,
                reserved_bytes=0,  # Hosts come first, so for them the memory is free.
            )

    def deadline(self) -> list[Instant | None]:
        return [contributor.report_at for contributor in self.values()]

    def time_passed(self, now: Instant, away: str) -> None:
        """Sends due reports and removes ended contributors. ``away`` says why this PNode hands its work over; '' = it does not.

        Contributors then simply end, which costs the others nothing. An updater continues until it is replaced.
        """
        for session, contributor in list(self.items()):
            if away and not contributor.refusal and not contributor.updates:
                contributor.end(away)
            if contributor.refusal:
                del self[session]
            else:
                contributor.time_passed(now)
