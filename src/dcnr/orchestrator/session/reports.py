"""What hosts report about the steps of a session, up to the end of a step."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dcnr.ids import PeerId
from dcnr.protocol import messages as m

if TYPE_CHECKING:
    from dcnr.orchestrator.session.owner import Owner


class Reports:
    """See the module's docstring."""

    def __init__(self, owner: Owner) -> None:
        self._owner = owner

    def handle(self, peer: PeerId, message: m.Message) -> None:
        """Handle reports of the current hosts about steps."""
        owner = self._owner
        if owner.takeover is not None:
            owner.takeover.report(peer, message)
        elif any(part.report(peer, message) for part in (owner.audits, owner.twins, owner.updaters)):
            pass
        elif isinstance(message, m.TaskFailed):
            owner.failures.task_failed(message.vnode, message.step, message.reason, cause=message.cause)
        elif owner.running:
            self.take(peer, message)
            if not isinstance(message, m.Done) or message.squares:  # No step waits for the others.
                self.finish_steps()
            owner.advance()

    def take(self, peer: PeerId, message: m.Message) -> None:
        """Add a report to what is known of its step."""
        owner, steps = self._owner, self._owner.steps
        if steps is None or (isinstance(message, m.Done) and steps.host(message.segment) != peer):
            return
        match message:
            case m.Done():
                steps.squares(message.step, message.microbatch, ((v.name, v.value) for v in message.squares))
                took = message.forward_s, message.backward_s
                if steps.done(message.segment, message.step, message.microbatch, *took):
                    owner.opens.done(message.step, message.microbatch)
            case m.Loss():
                if owner.has(peer, message.vnode):
                    steps.loss(message.vnode, message.step, message.microbatch, message.loss)
                owner.failures.check_finite(message.step)
            case m.StepSummaries():
                for summary in message.summaries:
                    if owner.has(peer, summary.vnode):
                        steps.summary(message.step, summary.vnode, summary.grad_sq, summary.finite)
                scale = steps.close(message.step)
                if scale is not None:
                    owner.audits.closed(message.step, scale, steps.norms(message.step))
                    for host in sorted(owner.everybody()):
                        self._send_close(host, message.step, scale)
                owner.failures.check_finite(message.step)
            case m.Updated():
                for vnode in message.vnodes:
                    if owner.has(peer, vnode):
                        steps.updated(message.step, vnode, vnode not in message.not_finite)
                steps.metrics(message.step, ((v.name, v.value) for v in message.metrics))
                owner.failures.check_finite(message.step)
            case m.Loaded():
                self._loaded(peer, message)
            case _:
                raise AssertionError(f"not a report: {type(message).__name__}")

    def _send_close(self, peer: PeerId, step: int, scale: float) -> None:
        owner = self._owner
        owner.effects.send(
            peer,
            m.StepClose(
                session=owner.id, epoch=owner.epoch, instance=owner.state.instance, step=step, grad_scale=scale
            ),
        )

    def repeat_to(self, peer: PeerId) -> None:
        """A link was opened: repeat the answers to reports that an older one may have lost."""
        steps = self._owner.steps
        for step, scale in steps.closed() if steps is not None else ():
            self._send_close(peer, step, scale)

    def _loaded(self, peer: PeerId, message: m.Loaded) -> None:
        owner = self._owner
        owner.effects.emit(
            "states_loaded",
            owner.id,
            {"vnodes": list(message.vnodes), "local": message.local, "base_step": owner.state.base.step},
        )
        owner.hosting.unloaded.discard(peer)
        if not owner.hosting.unloaded:
            owner.recovery.reached("loaded")

    def finish_steps(self) -> None:
        """Tell clients and the other parts of the session which steps are done."""
        owner, steps = self._owner, self._owner.steps
        if steps is None:
            return
        for done in steps.finish_steps():
            owner.audits.done(done.step, done.losses)
            owner.history.add(done.step, done.loss, done.scale, done.metrics)
            owner.recovery.step_done(done.step)
        owner.checkpoints.step_done()
        owner.peer_snapshots.step_done()
        owner.failures.check_finite(steps.done_step + 1)
