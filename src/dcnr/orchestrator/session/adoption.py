"""Acquires a session. If it runs, its hosts continue, and their reports tell the new owner where it stands.

A change of the owner loses no results: hosts keep every report that a new owner may need, send them again, and then send
what the reports do not contain.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from dcnr.flow import Asked, Flows
from dcnr.ids import Incarnation, Instance, PeerId, SessionId
from dcnr.machine import Instant
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.session.phase import ENDED, Phase
from dcnr.orchestrator.session_log import SessionLog
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.protocol import messages as m
from dcnr.session.log import CORRECTING, PLACING, RESUMING, Kind

if TYPE_CHECKING:
    from dcnr.orchestrator.session.owner import Owner


async def acquire(owner: Owner) -> None:
    """Write ``Acquire``. Then a new session is placed. The hosts of an interrupted one continue, or it is rolled back to its newest
    complete state."""
    await owner.log.acquire()
    if owner.state.status in ENDED:  # An earlier process of this orchestrator has written that.
        owner.become(Phase(owner.state.status))
        owner.reason = owner.state.reason
        return
    if owner.done_step() < owner.state.furthest().step:
        await owner.effects.flows.run(owner.history.load())
    if owner.state.since in ("", *RESUMING):
        owner.placing.next_kind = Kind.PLACE
        owner.placing.place()
        return
    owner.placing.next_kind = Kind.ROLLBACK
    newest = owner.state.newest()
    await owner.effects.flows.run(owner.commits.load_base())
    owner.peer_snapshots.recall()
    # Hosts delete states that a commit contains, so the session cannot continue from a damaged commit.
    sound = owner.state.newest() == newest and owner.commits.has_losses(owner.state.base.step)
    if not sound or owner.state.since == CORRECTING or not await _adopt(owner):
        owner.placing.roll_back()


async def _adopt(owner: Owner) -> bool:
    """Take over while the hosts continue; only their commander changes. Returns whether that is possible."""
    owner.become(Phase.ADOPTING)
    owner.audits.began(owner.hosting.base(), taken_over=owner.commits.known())
    owner.twins.begin(owner.state.base.step)
    owner.takeover = Takeover(
        effects=owner.effects,
        log=owner.log,
        id=owner.id,
        hosts=owner.everybody(),
        shelf_token=owner.peer_snapshots.token if owner.state.data_parallel else "",
    )
    adoption, accepted = owner.takeover.adoption, await owner.takeover.accepted(owner.flows)
    base, instance, answers = owner.state.base, owner.state.instance, adoption.answers
    if accepted and owner.state.two_updaters:
        accepted = await _keep_updaters(owner, adoption)
    owner.takeover = None
    if not accepted:
        return False
    late = sorted(p for p, a in answers.items() if a.instance != instance)
    if late and not (owner.state.since in PLACING and untouched(adoption, instance, base.step)):
        return False
    if not owner.commits.has_losses(base.step) or (
        late and owner.state.on_pnodes() and owner.peer_snapshots.base() is None
    ):
        return False  # The states of the base are lost.
    owner.placing.begin(base.step)
    if late:
        # The previous owner logged this placement and did not send all tickets.
        owner.become(Phase.RECOVERING if owner.done_step() else Phase.STARTING)
        owner.hosting.adopt(late)
        await owner.effects.flows.run(owner.commits.load())
        owner.hosting.send_tickets()
        return True
    assert owner.steps is not None
    stateful = frozenset(s.peer for v, s in owner.state.placement.items() if owner.network.vnodes[v].parameters)
    find = updated if owner.state.data_parallel else standing
    found = find(adoption, owner.steps, owner.state.furthest().step, stateful)
    if found is None:
        for _, message in adoption.reports:
            owner.failures.inherited(message)
        return False
    owner.effects.emit("adopted", owner.id, {"step": found.done_step, "hosts": len(answers), "instance": instance})
    _continue(owner, found, adoption)
    return True


async def _keep_updaters(owner: Owner, adoption: Adoption) -> bool:
    """If only one of two updaters has the session, it goes on alone. Returns whether any is left."""
    state, answers = owner.state, adoption.answers
    missing = [p for p in owner.everybody() if p not in answers or answers[p].instance != state.instance]
    if len(answers) == 2 and state.since in PLACING and untouched(adoption, state.instance, state.base.step):
        return True  # Tickets can still be sent.
    if len(missing) == 1:
        await owner.effects.flows.run(owner.updaters.log(missing[0], "it was gone when the orchestrator took over"))
        answers.pop(missing[0], None)
        adoption.reports = [(peer, message) for peer, message in adoption.reports if peer != missing[0]]
    return len(missing) < 2 and bool(answers)


def _continue(owner: Owner, found: Standing, adoption: Adoption) -> None:
    """Continue where the previous owner was: with its steps, its open microbatches, and its planned snapshot."""
    steps = owner.begin_steps(found.done_step)
    steps.reopen(found.last_opened)
    opened_step = found.last_opened[0] if found.last_opened is not None else found.done_step
    owner.checkpoints.adopt(adoption.answers, found.snapshot_at, opened_step)
    owner.evaluations.resume_after(owner.checkpoints.newest_due())
    owner.become(Phase.RUNNING)
    for step, loss in sorted(found.losses.items()):
        owner.history.add(step, loss, found.scales.get(step, 1.0), {})
    for peer, message in adoption.reports:
        if isinstance(message, m.Published) or owner.audits.report(peer, message) or owner.twins.report(peer, message):
            continue
        if owner.updaters.report(peer, message):
            continue
        if isinstance(message, m.TaskFailed):
            owner.failures.task_failed(message.vnode, message.step, message.reason, cause=message.cause)
        else:
            owner.reports.take(peer, message)
        if not owner.running:
            return
    owner.twins.resume_from(found.done_step)
    owner.reports.finish_steps()
    if owner.running:
        for key in steps.still_open():
            owner.open(*key)  # Send it again to all hosts; those that have it will recognise it.
        owner.finish_if_done()
        owner.advance()
    if owner.state.data_parallel:
        owner.moves.began(found.done_step)
        # One updater may be a step ahead of the other.
        for peer, message in adoption.reports:
            if isinstance(message, m.Published) and message.step > found.done_step:
                owner.contributors.published(peer, message)


@dataclass(slots=True, kw_only=True)
class Adoption:
    """The hosts that were asked, and their answers. ``until``: hosts without an answer by then count as lost."""

    waiting: set[PeerId]
    until: Instant
    answers: dict[PeerId, m.Adopted] = field(default_factory=dict)
    reports: list[tuple[PeerId, m.Message]] = field(default_factory=list)
    """Reports in the order of arrival, each at least once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Standing:
    """The common state of the hosts."""

    done_step: int
    """Reports of all later steps have been repeated."""
    last_opened: tuple[int, int] | None
    """The last open (step, microbatch); all before it were opened too."""
    losses: Mapping[int, float]
    """Losses of the steps since the newest commit, up to ``done_step``."""
    scales: Mapping[int, float]
    snapshot_at: int
    """Step of the snapshot that every host plans or has stored; 0 = none."""


class Takeover:
    """Asks the hosts of a session to accept its new owner. After a start of this orchestrator, hosts get some time to reconnect."""

    def __init__(
        self,
        *,
        effects: Effects,
        log: SessionLog,
        id: SessionId,
        hosts: Mapping[PeerId, Incarnation],
        shelf_token: str = "",
    ) -> None:
        patience_s = max(effects.limits.red_after_s, effects.started_at + effects.limits.recover_wait_s - effects.now)
        self.adoption = Adoption(waiting=set(hosts), until=Instant(effects.now + patience_s))
        self._effects = effects
        self._log = log
        self._id = id
        self._hosts = hosts
        self._shelf_token = shelf_token
        self._one_is_enough = log.state.two_updaters
        self._then: Callable[[bool], None] = lambda accepted: None

    async def accepted(self, flows: Flows) -> bool:
        """Whether all hosts have accepted; false as soon as one is gone or has not answered in time. ``flows``: where to repeat the
        question. Of two updaters, one is enough."""

        def ask(then: Callable[[bool], None]) -> None:
            self._then = then
            flows.start(self._ask())
            self._notice_loss()

        return await Asked[bool](ask)

    async def _ask(self) -> None:
        """Repeat the question to hosts without an answer."""
        while waiting := sorted(self.adoption.waiting):
            if self._effects.now >= self.adoption.until:
                self._effects.emit("not_adopted", self._id, {"peers": waiting})
                self._end(self._one_is_enough and bool(self.adoption.answers))
                return
            for peer in waiting:
                self._send(peer)
            await self._effects.pause(self._effects.limits.resend_after_s)

    def _end(self, accepted: bool) -> None:
        then, self._then = self._then, lambda accepted: None
        self.adoption.waiting.clear()
        then(accepted)

    def goes_on_without(self, peer: PeerId) -> bool:
        """A PNode is lost. Returns whether it is one of two updaters, so that the other one is asked alone."""
        if not self._one_is_enough or peer not in self._hosts:
            return False
        self.adoption.waiting.discard(peer)
        self.adoption.answers.pop(peer, None)
        if not self.adoption.waiting:
            self._end(bool(self.adoption.answers))
        return True

    def _send(self, peer: PeerId) -> None:
        node = self._effects.nodes.usable(peer)
        if node is not None and node.descriptor.incarnation == self._hosts[peer]:
            message = m.Adopt(
                session=self._id,
                epoch=self._log.state.epoch,
                owner=self._effects.author.peer,
                acquire=self._log.acquired,
                token=self._effects.token(f"objects/{self._id}/read"),
                authority=self._log.state.authority,
                batched=self._log.state.data_parallel or not self._log.state.twins,
                shelf_token=self._shelf_token,
            )
            self._effects.send(peer, message)

    def _notice_loss(self) -> None:
        """If a host is lost and all others are back, the session cannot be taken over without a rollback."""
        nodes = [self._effects.nodes.get(peer) for peer in self._hosts]
        here = all(node is not None and (node.usable or node.gone) for node in nodes)
        lost = [peer for peer, incarnation in self._hosts.items() if self._effects.nodes.is_lost(peer, incarnation)]
        if here and not all(map(self.goes_on_without, lost)):
            self._end(False)

    def link_up(self, peer: PeerId) -> None:
        if peer in self.adoption.waiting:
            self._send(peer)
            self._notice_loss()

    def answered(self, peer: PeerId, message: m.Adopted) -> None:
        adoption = self.adoption
        if message.epoch != self._log.state.epoch or peer not in adoption.waiting:
            return
        if self._effects.nodes[peer].descriptor.incarnation != self._hosts[peer]:
            return
        adoption.waiting.discard(peer)
        adoption.answers[peer] = message
        if not adoption.waiting:
            self._end(True)

    def report(self, peer: PeerId, message: m.Message) -> None:
        """Read data again that could not be read from the previous owner, when a host has accepted."""
        unread = isinstance(message, m.TaskFailed) and message.cause in ("data", "state")
        if not (unread and peer in self.adoption.waiting):
            self.adoption.reports.append((peer, message))


def untouched(adoption: Adoption, instance: Instance, base_step: int) -> bool:
    """Whether no host with a ticket has started, so that the others may still get theirs. A host with reports or with a planned
    snapshot has started; then the others have been released."""
    here = [a for a in adoption.answers.values() if a.instance == instance]
    begun = any(a.open_microbatches or a.snapshot_at or any(v != base_step for _, v in a.versions) for a in here)
    return not begun and not adoption.reports


def standing(
    adoption: Adoption, steps: StepMachine, committed_step: int, stateful: frozenset[PeerId]
) -> Standing | None:
    """Combine the answers. ``None`` if something is missing: then the session goes back to its newest commit.

    ``steps`` knows the session's costs. ``stateful``: hosts of VNodes with parameters.
    """
    answers = adoption.answers
    done = max(committed_step, max(a.kept_from for a in answers.values()) - 1)
    if any(version < done for a in answers.values() for _, version in a.versions):
        return None
    said = [message for _, message in adoption.reports if isinstance(message, m.Loss)]
    losses = {step: steps.loss_of(step, said) for step in range(committed_step + 1, done + 1)}
    known = {step: loss for step, loss in losses.items() if loss is not None}
    if len(known) < len(losses):
        return None
    opened = [key for a in answers.values() for key in a.open_microbatches if key[0] > done]
    planned = {answers[peer].snapshot_at for peer in stateful}
    return Standing(
        done_step=done,
        last_opened=max(opened, default=None),
        losses=known,
        scales={step: scale for a in answers.values() for step, scale in a.scales},
        snapshot_at=planned.pop() if len(planned) == 1 else 0,
    )


def updated(
    adoption: Adoption, steps: StepMachine, committed_step: int, stateful: frozenset[PeerId]
) -> Standing | None:
    """The same where others compute the microbatches: the updaters know all that is needed. The contributors are asked later what they
    have of the next step."""
    answers = adoption.answers
    done = min(version for a in answers.values() for _, version in a.versions)
    said = {message.step: message for _, message in adoption.reports if isinstance(message, m.Published)}
    known = {step: said[step] for step in range(committed_step + 1, done + 1) if step in said}
    if done < committed_step or len(known) < done - committed_step or any(each.not_finite for each in known.values()):
        return None
    planned = {answers[peer].snapshot_at for peer in stateful}
    return Standing(
        done_step=done,
        last_opened=None,
        losses={step: each.loss for step, each in known.items()},
        scales={step: each.grad_scale for step, each in known.items()},
        snapshot_at=planned.pop() if len(planned) == 1 else 0,
    )
