"""What a session does about failed tasks and numbers that are not finite: it rolls back once. The second failure at the same step ends
it. In a community, one PNode alone cannot end a session: other PNodes first compute again what is not finite, and if a PNode fails twice
at a step, the session continues without it if others have room. It also continues without a PNode that uploads states whose bytes are wrong."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dcnr.ids import PeerId, VNodeId
from dcnr.orchestrator.session.phase import Phase
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.protocol import messages as m
from dcnr.session import events
from dcnr.session.log import Kind

if TYPE_CHECKING:
    from dcnr.orchestrator.session.owner import Owner


class Failures:
    """See the module's docstring."""

    def __init__(self, owner: Owner) -> None:
        self._owner = owner
        self._new: list[tuple[int, str]] = []
        """Failures, as (step, VNode), that no placement in the log names yet."""
        self._hosts: dict[int, PeerId] = {}
        """By step: the PNode that has failed."""
        self._refused: dict[PeerId, int] = {}
        """PNodes of which a state was refused, with the step of the newest commit at that time."""
        self._confirming: StepMachine | None = None
        """That of the placement in which others compute a step again, because it has numbers that are not finite."""

        self._deciding: StepMachine | None = None
        """That of the placement in which a PNode has failed twice, until it is known whether others have room for the session."""

    def known(self) -> tuple[tuple[int, str], ...]:
        """All that count, for the next placement's entry."""
        return (*self._owner.state.failures, *self._new)

    def logged(self) -> None:
        """A placement that names them is in the log, or the session was resumed."""
        self._new = []

    def inherited(self, message: m.Message) -> None:
        """Count a step that an updater found not to be finite for a previous owner, which has not logged it. A rollback follows."""
        if isinstance(message, m.Published) and message.not_finite and message.step not in dict(self.known()):
            self._new.append((message.step, message.not_finite[0]))

    def waits(self) -> bool:
        """Whether nothing may be opened until others have computed a step again."""
        return self._confirming is not None and self._confirming is self._owner.steps

    def check_finite(self, step: int) -> None:
        owner, steps = self._owner, self._owner.steps
        vnode = steps.not_finite(step) if steps is not None else None
        # Twins that disagree about the step are judged first.
        if vnode is None or not owner.running or self.waits() or not owner.twins.counts(step):
            return
        if owner.contributors.strangers.not_finite(step):
            return
        reason = "its loss, gradients or weights are not finite (NaN or infinity)"

        def confirmed(agreed: bool) -> None:
            self._confirming = None
            if owner.steps is steps:
                self.task_failed(vnode, step, reason, final=agreed)

        if owner.audits.audit_not_finite(step, owner.state.placement[vnode].peer, confirmed):
            self._confirming = steps
        else:
            self.task_failed(vnode, step, reason)

    def task_failed(
        self, vnode: VNodeId, step: int, reason: str, *, cause: str = "compute", final: bool = False
    ) -> None:
        """Handle a failed VNode on a living PNode: roll back once; the second failure at the same step ends the session, and so does one
        that is ``final``, because it would happen again."""
        owner = self._owner
        if not owner.running or self._deciding is owner.steps:
            return
        owner.effects.emit("task_failed", owner.id, {"vnode": vnode, "step": step, "cause": cause, "reason": reason})
        if cause == "state":
            self._state_unreadable(vnode, reason)
            return
        # The loss of a machine or a process says nothing about the step. Hosts of a pipeline have neither, and could say so for ever.
        if cause in ("member", "hang") and owner.state.data_parallel:
            owner.placing.roll_back()
            return
        if final or cause == "divergence":
            owner.effects.flows.start(self._fail(step, vnode, reason))
            return
        host = owner.state.placement[vnode].peer
        if step in {known for known, _ in self.known()}:
            # A previous owner may have known who had failed first.
            mine = self._hosts.setdefault(step, host) == host
            if mine and owner.audits.wanted and owner.audits.leave_out(host):
                owner.effects.flows.start(self._go_on_without(host, step, vnode, reason))
            else:
                owner.effects.flows.start(self._fail(step, vnode, reason))
            return
        if cause == "data":
            # Rows are never skipped: if some cannot be read, suspend the session, so that it can be resumed.
            owner.suspend(step, reason)
            return
        self._hosts[step] = host
        self._new.append((step, vnode))
        owner.placing.roll_back()

    async def _go_on_without(self, host: PeerId, step: int, vnode: VNodeId, reason: str) -> None:
        """Place the session on other PNodes. If they have no room, nobody can say whether they would fail as well."""
        owner, steps = self._owner, self._owner.steps
        self._deciding = steps
        answer = await owner.effects.planned(owner.placing.problem(last_resort=True, together=True))
        self._deciding = None
        if isinstance(answer, str):
            owner.audits.wrong.discard(host)
        else:
            owner.corrections.use_again_later()
        if not owner.running or owner.steps is not steps:
            return  # It was placed again for another reason.
        if isinstance(answer, str):
            await self._fail(step, vnode, reason)
        else:
            owner.placing.roll_back()

    def state_refused(self, peer: PeerId, reason: str) -> None:
        """The data service has refused a host's state, because its bytes do not have the hash or size that the host has announced. That may
        happen once. If it happens again before the next commit, the session could never store anything with this host."""
        owner, newest = self._owner, self._owner.state.newest().step
        hosted = tuple(v for v, spot in owner.state.placement.items() if spot.peer == peer)
        if not owner.running or not hosted:
            return
        if self._refused.get(peer) != newest:
            self._refused[peer] = newest
        elif owner.audits.leave_out(peer):
            del self._refused[peer]
            told = f"the session continues without it, because the states that it uploads are refused: {reason}"
            owner.emit(events.PNodeLost(peer=peer, reason=told, vnodes=hosted))
            owner.corrections.use_again_later()
            owner.placing.roll_back()

    def _state_unreadable(self, vnode: VNodeId, reason: str) -> None:
        """A host could not read its state: find out whether the commit is damaged or the error was temporary."""
        owner = self._owner
        base, peer_snapshots, commits = owner.state.base, owner.peer_snapshots, owner.commits
        if base.manifest is None and owner.record.init is not None:
            owner.suspend(0, f"the initial weights of the session cannot be read: {reason}")
            return
        if owner.state.on_pnodes():
            if (holder := owner.hosting.holder(vnode)) is not None:
                peer_snapshots.drop_keeper(vnode, holder)
            else:
                peer_snapshots.forget()
        if base.manifest is None or base.manifest not in commits.manifests or owner.state.on_pnodes():
            owner.placing.roll_back()
            return
        owner.become(Phase.RECOVERING)
        owner.interrupt()
        owner.steps = None
        owner.effects.flows.start(commits.check(base), lambda _: owner.placing.place())

    async def _fail(self, step: int, vnode: VNodeId, reason: str) -> None:
        owner = self._owner
        owner.become(Phase.FAILING)
        where = f"VNode {vnode}: "
        text = f"step {step}, {where}{reason.removeprefix(where)}"
        await owner.log.written(Kind.FAIL, lambda index: {"step": step, "vnode": vnode, "reason": text})
        owner.end(Phase.FAILED, text)
        owner.emit(events.Failed(step=step, vnode=vnode, reason=text))
