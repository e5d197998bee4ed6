"""Handles failed tasks and non-finite numbers: the session rolls back once, and a second failure at the same step ends it.

In a community, one PNode alone cannot end a session. Other PNodes first recompute a non-finite step, and if a PNode fails twice at a step,
the session continues without it if others have room. It also excludes a PNode that uploads corrupt states.
"""

from __future__ import annotations

from dcnr.ids import PeerId, VNodeId
from dcnr.orchestrator.phase import ONGOING, Phase
from dcnr.orchestrator.placement.planner import plan
from dcnr.orchestrator.session.placing import Placing
from dcnr.orchestrator.session.session import Session
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.protocol import messages as m
from dcnr.protocol.machine.flow import Flow
from dcnr.protocol.session import events
from dcnr.protocol.session.log import Kind


class Failures:
    """Decides whether a failed task or a non-finite step leads to a rollback, a suspension or the failure of the session."""

    def __init__(self, session: Session, placing: Placing) -> None:
        self._session, self._placing = session, placing
        self._hosts: dict[int, PeerId] = {}
        """Per training step, the first host whose task failed in it, to tell whether a second failure comes from the same PNode."""
        self._refused: dict[PeerId, int] = {}
        """Hosts that have uploaded a corrupt VNode state, with the newest checkpoint's step then. A repeat at that step excludes them."""
        self._confirming: StepMachine | None = None
        """The placement (identified by its step tracker) that is paused while auditors recompute a step whose numbers were not finite."""
        self._deciding: StepMachine | None = None
        """The placement (identified by its step tracker) in which a host has failed twice, while one without that host is searched for."""

    def inherited(self, message: m.Message) -> None:
        """Record a non-finite step that an updater reported to a previous owner, which did not log it. The caller then rolls back."""
        if (
            isinstance(message, m.Published)
            and message.not_finite
            and message.step not in dict(self._placing.known_failures())
        ):
            self._placing.new_failures.append((message.step, message.not_finite[0]))

    def waits(self) -> bool:
        """Whether training must pause until auditors have recomputed a non-finite step."""
        return self._confirming is not None and self._confirming is self._session.steps

    def check_finite(self, step: int) -> None:
        session, steps = self._session, self._session.steps
        vnode = steps.not_finite(step) if steps is not None else None
        # Twins that disagree about the step are judged first.
        if vnode is None or not session.running or self.waits() or not session.strategy.is_confirmed(step):
            return
        if any(strategy.blames_unaudited(step) for strategy in session.strategies):
            return
        reason = "its loss, gradients or weights are not finite (NaN or infinity)"

        def confirmed(agreed: bool) -> None:
            self._confirming = None
            if session.steps is steps:
                self.task_failed(vnode, step, reason, final=agreed)

        if session.audits.audit_not_finite(step, session.state.placement[vnode].peer, confirmed):
            self._confirming = steps
        else:
            self.task_failed(vnode, step, reason)

    def task_failed(
        self, vnode: VNodeId, step: int, reason: str, *, cause: str = "compute", final: bool = False
    ) -> None:
        """Handle a failed VNode on a living PNode: roll back once; the second failure at the same step ends the session, and so does one
        that is ``final``, because it would happen again."""
        session = self._session
        if not session.running or self._deciding is session.steps:
            return
        session.effects.emit(
            "task_failed", session.id, {"vnode": vnode, "step": step, "cause": cause, "reason": reason}
        )
        if cause == "state":
            self._state_unreadable(vnode, reason)
            return
        if cause in session.strategy.transient_failures:
            self._placing.roll_back()
            return
        if final or cause == "divergence":
            session.effects.flows.start(self._fail(step, vnode, reason))
            return
        host = session.state.placement[vnode].peer
        if step in {known for known, _ in self._placing.known_failures()}:
            # If only a previous owner knew which host failed first, assume that it was this one.
            mine = self._hosts.setdefault(step, host) == host
            if mine and session.audits.wanted and session.audits.leave_out(host):
                session.effects.flows.start(self._place_elsewhere(host, step, vnode, reason))
            else:
                session.effects.flows.start(self._fail(step, vnode, reason))
            return
        if cause == "data" and session.effects.nodes[host].linked_at > self._placing.running_since[0]:
            # The host has lost its link since it was placed, so the data service may have been away, or its token has expired.
            self._placing.roll_back()
            return
        if cause == "data":
            # Examples are never skipped: if some cannot be read, suspend the session, so that it can be resumed.
            session.suspend(step, reason)
            return
        self._hosts[step] = host
        self._placing.new_failures.append((step, vnode))
        self._placing.roll_back()

    async def _place_elsewhere(self, host: PeerId, step: int, vnode: VNodeId, reason: str) -> None:
        """Place the session without a ``host`` that has failed twice. If the others cannot train it, the session fails."""
        session, steps = self._session, self._session.steps
        self._deciding = steps
        problem = self._placing.problem(last_resort=True, together=True)
        answer = await session.audits.trusted.permitted(problem, await plan(session.effects, problem))
        self._deciding = None
        if isinstance(answer, str):
            session.excluded.discard(host)
        else:
            self._placing.readmit_later()
        if not session.running or session.steps is not steps:
            return  # It was placed again for another reason.
        if isinstance(answer, str):
            await self._fail(step, vnode, reason)
        else:
            self._placing.roll_back()

    def state_refused(self, peer: PeerId, reason: str) -> None:
        """Handle a host's state upload that does not have its announced hash or size. That may happen once. If it happens again before the
        next checkpoint, the session excludes the host, because it could never store anything with it."""
        session, newest = self._session, self._session.state.newest().step
        hosted = tuple(v for v, spot in session.state.placement.items() if spot.peer == peer)
        if not session.running or not hosted:
            return
        if self._refused.get(peer) != newest:
            self._refused[peer] = newest
        elif session.audits.leave_out(peer):
            del self._refused[peer]
            text = f"the session continues without it, because the states that it uploads are refused: {reason}"
            session.emit(events.PNodeLost(peer=peer, reason=text, vnodes=hosted))
            self._placing.readmit_later()
            self._placing.roll_back()

    def _state_unreadable(self, vnode: VNodeId, reason: str) -> None:
        """Handle a host that could not load its state: check whether the checkpoint is damaged or the error was temporary."""
        session = self._session
        base, peer_snapshots, commits = session.state.base, session.peer_snapshots, session.commits
        if vnode in commits.frozen():
            # Its disk may be too small for the base model.
            self._placing.avoid(session.state.placement[vnode].peer, reason)
            self._recover_after(self._check_frozen(vnode))
            return
        if base.manifest is None and session.record.init is not None:
            session.suspend(0, f"the initial weights of the session cannot be read: {reason}")
            return
        if session.state.on_pnodes():
            if (holder := session.hosting.holder(vnode)) is not None:
                peer_snapshots.drop_keeper(vnode, holder)
            else:
                peer_snapshots.forget()
        if base.manifest is None or base.manifest not in commits.manifests or session.state.on_pnodes():
            self._placing.roll_back()
            return
        self._recover_after(commits.check(base))

    def _recover_after(self, check: Flow[None]) -> None:
        """Stop training, and place the session again when the ``check`` of its stored objects is done."""
        session = self._session
        session.become(Phase.RECOVERING)
        session.interrupt()
        session.steps = None
        session.effects.flows.start(check, lambda _: self._placing.place())

    async def _check_frozen(self, vnode: VNodeId) -> None:
        """Suspend the session if the release's object of a frozen VNode is damaged. Its checkpoints stay valid: all name that object."""
        session = self._session
        if (damage := await session.commits.frozen_damage(vnode)) and session.phase in ONGOING:
            session.suspend(
                session.state.newest().step,
                f"the base model cannot be read ({damage}): repair the store (`dcnr store check`), then resume the session",
            )

    async def _fail(self, step: int, vnode: VNodeId, reason: str) -> None:
        session = self._session
        session.become(Phase.FAILING)
        where = f"VNode {vnode}: "
        text = f"step {step}, {where}{reason.removeprefix(where)}"
        await session.log.written(Kind.FAIL, lambda index: {"step": step, "vnode": vnode, "reason": text})
        session.end(Phase.FAILED, text)
        session.emit(events.Failed(step=step, vnode=vnode, reason=text))
