"""Makes this orchestrator the owner of a session: places a new one, and continues a running one with its hosts or rolls it back."""

from __future__ import annotations

from dcnr.orchestrator.phase import ENDED, Phase
from dcnr.orchestrator.session.control import Control
from dcnr.orchestrator.session.corrections import replay_verdicts
from dcnr.orchestrator.session.failures import Failures
from dcnr.orchestrator.session.placing import Placing
from dcnr.orchestrator.session.reports import Reports
from dcnr.orchestrator.session.session import Session
from dcnr.orchestrator.session.takeover import Adoption, HostProgress, untouched
from dcnr.protocol.session.log import CORRECTING, PLACING, RESUMING, Kind


async def acquire(session: Session, placing: Placing, failures: Failures, reports: Reports) -> None:
    """Append ``Acquire``. Then place a new session; adopt the hosts of an interrupted one, or roll it back to its newest snapshot."""
    await session.log.acquire()
    if session.state.status in ENDED:  # An earlier process of this orchestrator has written that.
        session.become(Phase(session.state.status))
        session.reason = session.state.reason
        return
    if (await session.effects.flows.run(session.access.refresh())).withdrawn:
        Control(session, placing).stop_for_withdrawal()
        return
    if session.done_step() < session.state.furthest().step:
        await session.effects.flows.run(session.history.load())
    if session.state.since:
        await session.audits.wait_for_distrust()
    await replay_verdicts(session, placing)
    if session.state.since in ("", *RESUMING):
        placing.next_kind = Kind.PLACE
        placing.place()
        return
    session.taken_over = True
    placing.next_kind = Kind.ROLLBACK
    newest = session.state.newest()
    await session.effects.flows.run(session.commits.load_base())
    session.peer_snapshots.recall()
    contradicted = session.avoided.intersection(session.hosts())
    if contradicted and session.state.since != CORRECTING:
        session.audits.undo_contradicted(min(contradicted))
        return
    # Hosts delete states that a checkpoint contains, so the session cannot continue from a damaged checkpoint.
    sound = session.state.newest() == newest and session.commits.has_losses(session.state.base.step)
    if not sound or session.state.since == CORRECTING or not await _adopt(session, placing, failures, reports):
        placing.roll_back()


async def _adopt(session: Session, placing: Placing, failures: Failures, reports: Reports) -> bool:
    """Take over a running session's hosts from its previous owner without a rollback. Returns whether that was possible."""
    session.become(Phase.ADOPTING)
    session.audits.began(session.hosting.base(), taken_over=session.commits.known())
    adoption = await session.strategy.take_over()
    session.takeover = None
    if adoption is None or any(map(session.access.bars, session.participants())):
        return False
    state, base_step = session.state, session.state.base.step
    late = sorted(peer for peer, answer in adoption.answers.items() if answer.instance != state.instance)
    if late and not (state.since in PLACING and untouched(adoption, state.instance, base_step)):
        return False
    lost = late and state.on_pnodes() and session.peer_snapshots.base() is None
    if lost or not session.commits.has_losses(base_step):
        return False  # The states of the base are lost.
    placing.begin(base_step)
    if late:
        # The previous owner logged this placement and did not send all tickets.
        session.become(Phase.RECOVERING if session.done_step() else Phase.STARTING)
        session.hosting.adopt(late)
        await session.effects.flows.run(session.commits.load())
        session.hosting.send_tickets()
        return True
    assert session.steps is not None
    progress = session.strategy.progress(adoption, session.steps)
    if progress is None:
        for _, message in adoption.reports:
            failures.inherited(message)
        return False
    data = {"step": progress.done_step, "hosts": len(adoption.answers), "instance": state.instance}
    session.effects.emit("adopted", session.id, data)
    _continue(session, reports, progress, adoption)
    return True


def _continue(session: Session, reports: Reports, progress: HostProgress, adoption: Adoption) -> None:
    """Continue where the previous owner was: with its steps, its open microbatches, and its planned snapshot."""
    session.begin_steps(progress.done_step).reopen(progress.last_opened)
    opened_step = progress.last_opened[0] if progress.last_opened is not None else progress.done_step
    storing = {session.state.placement[vnode].peer for vnode in session.commits.owned}
    session.checkpoints.adopt(adoption.answers, adoption.snapshot_at(storing), opened_step)
    session.evaluations.resume_after(session.checkpoints.newest_due())
    session.become(Phase.RUNNING)
    for step, loss in sorted(progress.losses.items()):
        session.step_done(step, loss, progress.scales.get(step, 1.0), {})
    for peer, message in adoption.reports:
        if not session.strategy.intercepts(peer, message):
            reports.record(peer, message)
            if not session.running:
                return
    session.strategy.resume(adoption, progress.done_step)
