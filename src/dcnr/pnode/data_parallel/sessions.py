"""The sessions to which this PNode contributes: accepts and refuses them, and passes messages and events on to each."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from dcnr.config import Limits
from dcnr.errors import DCNRError
from dcnr.flow import Flows
from dcnr.ids import DatasetId, NetworkId, PeerId, SessionId
from dcnr.machine import (
    Delete,
    Effect,
    Instant,
    Send,
)
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.data_parallel.contributor import Contributor
from dcnr.pnode.data_parallel.local_step import Identity
from dcnr.pnode.data_parallel.worker_process import Process, Processes
from dcnr.pnode.fence import Fence
from dcnr.pnode.jobs import Ids
from dcnr.protocol import messages as m


class Contributors(dict[SessionId, Contributor]):
    """Those of this PNode."""

    def __init__(
        self,
        *,
        processes: Processes,
        ids: Ids,
        limits: Limits,
        out: list[Effect],
        flows: Flows,
        fence: Fence,
        free_bytes: Callable[[], int],
        forbids: Callable[[NetworkId, DatasetId], str],
        identity: Identity | None,
    ) -> None:
        """``flows``: of the PNode, which lists those here. ``free_bytes``: memory that nobody has reserved. ``forbids``: why the charter does
        not allow to contribute to a session."""
        super().__init__()
        self.now = Instant(0.0)
        self._processes = processes
        self._ids = ids
        self._limits = limits
        self._out = out
        self._flows = flows
        self._fence = fence
        self._free_bytes = free_bytes
        self._forbids = forbids
        self._identity = identity

    def take(self, ticket: m.Contribute, away: str) -> None:
        """``away``: why this PNode takes nothing new; '' = it does."""
        session, known = ticket.session, self.get(ticket.session)
        if self._fence.refuses(ticket.owner, session, ticket.epoch) or (known and known.ticket.epoch > ticket.epoch):
            return
        if known is not None and not known.refusal:
            known.renew(ticket)
            return
        self.pop(session, None)
        missing = 0
        try:
            found = Contributor(
                ticket,
                processes=self._processes,
                ids=self._ids,
                limits=self._limits,
                out=self._out,
                flows=Flows(beside=self._flows),
                now=lambda: self.now,
                identity=self._identity,
            )
        except (DCNRError, ValueError, KeyError, TypeError) as error:
            reason = f"the ticket cannot be used: {error}"
        else:
            missing = max(found.fit(self._free_bytes()), 0)
            reason = "" if found.updates else away
            reason = reason or self._forbids(found.record.network, found.record.dataset)
            if not reason and missing:
                reason = f"needs {found.reserved_bytes} bytes, {found.reserved_bytes - missing} are free"
                reason += f"; {self._processes.group.advice()}"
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
            self._out.append(Send(peer=ticket.owner, message=refusal))
            return
        self[session] = found
        found.renew(ticket)

    def work(self, message: m.Work) -> None:
        found = self.get(message.session)
        if found is not None and found.ticket.epoch == message.epoch:
            found.work(message)

    def exchange(self, peer: PeerId, message: m.Exchange) -> None:
        found, process = self.get(message.session), self._processes.current
        if self._fence.refuses(peer, message.session, message.epoch):
            return
        if message.unused and process is not None and process.session == message.session:
            self._out.append(Delete(session=tasks.shared(message.session), objects=message.unused))
        if (
            found is not None
            and not found.refusal
            and (found.ticket.owner, found.ticket.epoch) == (peer, message.epoch)
        ):
            found.exchanging.follow(message)

    def withdraw(self, message: m.Withdraw) -> None:
        found = self.get(message.session)
        if found is not None and found.ticket.epoch <= message.epoch and found.ticket.instance < message.before:
            del self[message.session]
            found.end()

    def make_room(self) -> int:
        """Something else needs the memory of this PNode. Returns how much becomes free."""
        freed = 0
        for found in self.values():
            if not found.refusal and found.reserved_bytes:
                freed += found.reserved_bytes
                found.end("this machine needs its memory for something else")
        return freed

    def process_changed(self, process: Process) -> None:
        if (found := self.get(process.session)) is not None:
            found.go_on()

    def process_lost(self, process: Process, reason: str) -> None:
        if (found := self.get(process.session)) is not None:
            found.lost(reason)

    def link_up(self, peer: PeerId) -> None:
        for found in self.values():
            if found.ticket.owner == peer and not found.refusal:
                found.renew(found.ticket)

    def reserved_bytes(self) -> int:
        return sum(found.reserved_bytes for found in self.values() if not found.refusal)

    def progress(self) -> Iterator[m.Progress]:
        """For heartbeats, so that an owner which does not know of a contributor can withdraw the session."""
        for found in self.values():
            yield m.Progress(
                session=found.ticket.session,
                epoch=found.ticket.epoch,
                tasks_done=found.computed,
                task_age_s=0.0,
                task_usual_s=0.0,
                owner=found.ticket.owner,
                reserved_bytes=0,  # Hosts come first, so for them the memory is free.
            )

    def deadline(self) -> list[Instant | None]:
        return [found.tell_at for found in self.values()]

    def time_passed(self, now: Instant, away: str) -> None:
        """``away``: why this PNode hands over what it does; '' = it does not. Contributors just end, because that costs the others nothing.
        Who updates the model goes on until it has another place."""
        for session, found in list(self.items()):
            if away and not found.refusal and not found.updates:
                found.end(away)
            if found.refusal:
                del self[session]
            else:
                found.time_passed(now)
