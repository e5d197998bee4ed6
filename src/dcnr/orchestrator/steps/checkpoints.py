"""Checkpoints of one session: when the state after a step is uploaded to the store, and how it is committed.

A checkpoint is atomic: all objects are stored before the manifest, and the manifest before its log entry.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from dcnr.errors import Unavailable
from dcnr.ids import LogIndex, PeerId
from dcnr.orchestrator.session_log import SessionLog
from dcnr.orchestrator.steps.commits import Commits
from dcnr.orchestrator.steps.save_interval import SaveInterval
from dcnr.orchestrator.steps.snapshots import PendingSnapshot, SnapshotOwner, Snapshots
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.session import events
from dcnr.protocol.session.log import Base, Kind
from dcnr.protocol.session.tokens import writing


@dataclass(slots=True, kw_only=True)
class Checkpoint(PendingSnapshot):
    committing: bool = False
    tokens_at: dict[PeerId, Instant] = field(default_factory=dict)
    """When each host last got an upload token."""


class Checkpoints(Snapshots[Checkpoint]):
    """Schedules a session's checkpoints, one at a time, and commits each when all its states are in the store."""

    def __init__(self, *, log: SessionLog, commits: Commits, owner: SnapshotOwner) -> None:
        super().__init__(log=log, commits=commits, owner=owner, vnodes=commits.owned)
        self.full = ""
        """Why the store is too full for this session's checkpoints; '' = it accepts them."""
        self.busy = False
        """Whether a commit is being verified or older ones are being dropped. No checkpoint starts meanwhile."""
        self.on_commit: Callable[[int], None] = lambda step: None
        """Called with the step of every commit."""
        self.needed_step = 0
        """A step that a checkpoint has to include soon, because the session is to yield its memory then."""
        self._parting = False
        """Whether training pauses after the next checkpoint, because a host exits and no other PNode can take its states."""
        self._gated = 0
        """Newest step whose checkpoint has been started or is not to be taken any more, so that it is not considered again."""
        self._save_interval = SaveInterval(
            log.effects.now, prior_s=log.effects.limits.fallback_prior_s, least_s=log.effects.limits.commit_least_s
        )
        """Schedule of the checkpoints that are taken in addition to those of the recipe."""
        self._refusals = 0
        """Number of consecutive failures of the session's final checkpoint."""
        self._reported: set[str] = set()
        """Reasons for which the session's final checkpoint has failed, and which clients were already told."""
        self._pause_s = 0.0
        """Backoff before the session's final checkpoint is requested again after a failure."""
        self._again_at = Instant(0.0)
        self._busy_since = log.effects.now
        """When the current verification or deletion of checkpoints began; for a new checkpoint, when its step was done."""
        self._due = 0, log.effects.now
        """The newest step whose checkpoint has fallen due, and when that step was ready to begin."""
        self._interval_s = 0.0
        """Time between the last two steps whose checkpoints fell due."""
        self._took_s = 0.0
        """Duration of the last complete checkpoint, from the end of its step until it was verified."""
        self._polling = False
        self._placed_at, self._waited_s = log.effects.now, 0.0
        """When the placement began, and how long its steps have waited for previous checkpoints."""
        self._warned: set[str] = set()
        """Kinds of events about slow checkpoints that were emitted for this placement."""

    @property
    def committing(self) -> bool:
        """Whether a checkpoint is fully uploaded and its ``Commit`` entry is being written, so that it cannot be abandoned any more."""
        return self._current is not None and self._current.committing

    # --- when -----------------------------------------------------------------------------------------------

    def due(self, step: int) -> bool:
        """Whether the recipe asks for a checkpoint after ``step``. On a slow store it may still be skipped."""
        recipe = self._owner.recipe
        return step == recipe.steps or (recipe.checkpoint_every > 0 and step % recipe.checkpoint_every == 0)

    def _early(self, step: int) -> bool:
        """Whether a checkpoint beyond the recipe's is worth its cost, because steps are slow or failures often force a rollback to one. It
        must be complete before the recipe's next one is due."""
        every, last = self._owner.recipe.checkpoint_every, self._owner.recipe.steps
        if not every or not self._save_interval.due(self._effects.now):
            return False
        return min(every - step % every, last - step) >= step - self._log.state.newest().step

    def newest_due(self) -> int:
        """The newest checkpoint's step, rounded down to a multiple of ``checkpoint_every``: extra checkpoints do not shift evaluations."""
        newest, every = self._log.state.newest().step, self._owner.recipe.checkpoint_every
        return newest - newest % every if every else newest

    def fell_back(self) -> None:
        """Records a rollback. The more often rollbacks go to a checkpoint and not to a peer snapshot, the more checkpoints are taken."""
        if not self._log.state.on_pnodes():
            self._save_interval.lost()

    def part(self) -> bool:
        """Asks for a checkpoint of the next step, after which training pauses until the next placement or :meth:`stay`. Returns whether
        there is nothing to wait for: the store has all steps, or is full."""
        self._parting, newest = True, self._log.state.newest().step
        return bool(self.full) or newest == self._owner.recipe.steps or 0 < self._hold == newest

    def stay(self) -> None:
        """Ends the pause of :meth:`part`."""
        if self._parting:
            self._parting, self._hold = False, self._hold if self.wanted else 0
            self._owner.advance()

    def _gate(self, step: int) -> bool:
        needed = self._log.state.newest().step < self.needed_step <= step
        if step <= self._gated or not (self.due(step) or self.wanted or self._parting or needed or self._early(step)):
            return True
        if self.due(step) and step != self._due[0]:
            self._due, self._interval_s = (step, self._effects.now), self._effects.now - self._due[1]
        if self._current is not None or self.busy:
            # The last checkpoint is never skipped, however slow the store is.
            return step != self._owner.recipe.steps and not (self.due(step) and self._waits_for_store(step))
        if self.due(step):
            self._count_wait(step)
        self._gated = step
        self._hold = step if self.wanted or self._parting else 0
        self._begin(Checkpoint(step=step, waiting=set(self._owner.hosts())))
        return False

    def _waits_for_store(self, step: int) -> bool:
        """Whether a step whose checkpoint is due waits for the previous checkpoint; otherwise its own is skipped.

        Steps overlap in a pipeline and with a delay, so one may begin before the previous checkpoint has had any time. That one gets as
        long as the steps between the two take, and at least ``store_patience_s``. Nothing waits for a store that is known to be slower.
        """
        effects, current = self._effects, self._current
        took_s = max(self._took_s, effects.now - (self._busy_since if current is None else current.done_at))
        if self.full:
            return False
        if took_s >= max(effects.limits.store_patience_s, self._interval_s):
            self._warn_once("checkpoint_skipped", step, took_s)
            return False
        if not self._polling:
            self._polling = True
            effects.after(effects.limits.store_retry_s, self._poll)
        return True

    def _count_wait(self, step: int) -> None:
        """Adds up the time that steps wait for previous checkpoints, and warns followers if that is most of the session's time."""
        now = self._effects.now
        self._waited_s += now - self._due[1]
        most_s = max(self._effects.limits.store_patience_s, (now - self._placed_at) / 2)
        if self._waited_s >= most_s and step != self._owner.recipe.steps:
            self._warn_once("checkpoints_slow", step, self._took_s)

    def _warn_once(self, kind: str, step: int, took_s: float) -> None:
        if kind not in self._warned:
            self._warned.add(kind)
            self._effects.emit(kind, self._id, {"step": step, "took_s": round(took_s, 1)})

    def _poll(self) -> None:
        self._polling = False
        self._owner.advance()

    # --- placements and owners ------------------------------------------------------------------------------

    def begin(self, base_step: int) -> None:
        """Resets the checkpoint schedule for a placement that starts from ``base_step``. A checkpoint in progress is forgotten."""
        self._current = None
        self._hold, self._parting = 0, False
        self._gated, self._warned = base_step, set()
        self._placed_at, self._waited_s = self._effects.now, 0.0
        self._due = base_step, self._effects.now
        self._refusals, self._reported, self._pause_s, self._again_at = 0, set(), 0.0, self._effects.now

    def adopt(self, answers: Mapping[PeerId, m.Adopted], snapshot_at: int, opened_step: int) -> None:
        """Takes over the checkpoint that a previous owner had begun. ``snapshot_at``: its step, as all hosts plan it. Up to ``opened_step``
        all have acknowledged it. A later one is given up, because that step may not be due for this owner."""
        newest = self._log.state.newest().step
        self._gated = max(opened_step, newest)
        if newest < snapshot_at <= opened_step:
            # The hosts need a token that this orchestrator's data service accepts.
            asked = {peer for peer, answer in answers.items() if answer.snapshot_at == snapshot_at}
            self._current = Checkpoint(step=snapshot_at, waiting=asked)
        for peer, answer in sorted(answers.items()):
            if self._current is not None and self._current.step == answer.snapshot_at:
                self._request(peer, self._current)
            elif answer.snapshot_at > 0:
                self._send_outcome(peer, answer.snapshot_at)

    def forget(self) -> None:
        self._current = None

    def end(self) -> None:
        self._current = None
        self.full = ""
        self.busy = self.wanted = False

    def space(self, reason: str) -> None:
        """Records why the store is full, or that it has space again (''). Hosts retry their uploads, so a reason is reported once."""
        if not self._owner.active or reason == self.full:
            return
        self.full = reason
        if reason:
            self._owner.emit(events.StoreIsFull(reason=reason))

    # --- the snapshot in progress ---------------------------------------------------------------------------

    def _destination(self, peer: PeerId, snapshot: Checkpoint) -> tuple[str, tuple[m.Neighbour, ...]]:
        snapshot.tokens_at[peer] = self._effects.now
        return self._effects.token(writing(self._id, peer)), ()

    def renew_token(self, peer: PeerId) -> None:
        """Sends a host a fresh upload token if needed, because the step and the uploads together may outlast a token."""
        current, now = self._current, self._effects.now
        if current is None or current.committing:
            return
        if now - current.tokens_at.get(peer, now) > self._effects.limits.token_ttl_s / 2:
            self._request(peer, current)

    def host_lost(self, peer: PeerId) -> None:
        """Abandons the checkpoint in progress, because the lost host's replacement has not copied the state."""
        if self._current is not None:
            self._abandon(f"PNode {peer} is lost")

    def _abandon(self, reason: str) -> None:
        checkpoint = self._current
        assert checkpoint is not None
        if checkpoint.committing:
            return
        self._current = None
        self._save_interval.put_off(Instant(self._effects.now + self._effects.limits.store_give_up_s))
        last = checkpoint.step == self._owner.recipe.steps
        self._refusals += last
        # A full disk causes repeated attempts. Report a reason when it is new, and at the 1st, 2nd, 4th and 8th time.
        if not last or reason not in self._reported or self._refusals & (self._refusals - 1) == 0:
            self._reported |= {reason} if last else set()
            self._owner.emit(events.CheckpointAbandoned(step=checkpoint.step, reason=reason))
        for peer in sorted(self._owner.hosts()):
            self._send_abandoned(peer, checkpoint.step)
        if last:
            # The last state must be stored, so request it again; the hosts do not change it any more.
            instance, limits = self._log.state.instance, self._effects.limits
            self._pause_s = min(max(limits.resend_after_s, 2 * self._pause_s), limits.checkpoint_retry_most_s)
            self._again_at = Instant(self._effects.now + self._pause_s)

            def again() -> None:
                if self._log.state.instance == instance:
                    self._keep_last()

            self._effects.after(self._pause_s, again, self._id)
        self._owner.advance()

    def _keep_last(self) -> None:
        """Requests the final checkpoint again, if all steps are done and no commit has the last state."""
        last = self._owner.recipe.steps
        steps = self._owner.steps
        done = steps is not None and steps.done_step == last
        idle = self._current is None and not self.busy and self._effects.now >= self._again_at
        if self._owner.running and done and idle and self._log.state.newest().step != last:
            self._begin(Checkpoint(step=last, waiting=set(self._owner.hosts())))

    def stored(self, peer: PeerId, message: m.Stored) -> None:
        """Handles a host's report that a state is in the store. Hosts repeat it until it is answered."""
        if not self._is_current(message):
            return
        committed = any(c.step == message.step for c in self._log.state.commits)
        if not committed and self._current is not None and self._current.step == message.step:
            self._add(self._current, message)
        elif committed or self._owner.running:
            self._send_outcome(peer, message.step)

    def _send_outcome(self, peer: PeerId, step: int) -> None:
        """Tells a host whether the checkpoint of ``step`` was committed or abandoned."""
        state = self._log.state
        manifest = next((c.manifest for c in state.commits if c.step == step), None)
        if manifest is None:
            self._send_abandoned(peer, step)
        else:
            self._effects.send(peer, m.Committed(session=self._id, epoch=state.epoch, step=step, manifest=manifest))

    # --- the commit -----------------------------------------------------------------------------------------

    def step_done(self) -> None:
        super().step_done()
        self._keep_last()

    def _complete(self, snapshot: Checkpoint) -> None:
        if not snapshot.committing:
            snapshot.committing = True
            self._effects.flows.start(self._commit(snapshot))

    async def _commit(self, checkpoint: Checkpoint) -> None:
        instance = self._log.state.instance
        states = checkpoint.states | {v: replace(each, instance=instance) for v, each in self._commits.frozen().items()}
        base = await self._commits.write(checkpoint.step, {v: states[v] for v in self._commits.stateful})
        if self._current is not checkpoint:
            return  # The session has ended meanwhile, and may train again from an older state.
        index = await self._log.written(
            Kind.COMMIT,
            lambda index: {"step": base.step, "manifest": base.manifest, **self._owner.evaluations.logged()},
        )
        self._committed(index, checkpoint, base)

    def _committed(self, index: LogIndex, checkpoint: Checkpoint, base: Base) -> None:
        assert base.manifest is not None
        self.full = ""
        if self._current is checkpoint:
            self._save_interval.saved(self._effects.now, self._effects.now - checkpoint.done_at)
            self._current = None
        state = self._log.state
        # A second updater keeps its base and the losses until there is a newer commit.
        for peer in sorted({*self._owner.hosts(), *state.updaters}):
            self._send_outcome(peer, base.step)
        size_bytes = sum(checkpoint.states[v].size_bytes for v in self._vnodes)
        self._owner.emit(
            events.CheckpointCommitted(step=base.step, manifest=base.manifest, index=index, size_bytes=size_bytes)
        )
        self.busy, self._busy_since = True, checkpoint.done_at
        self.on_commit(base.step)
        if self.due(base.step) or self.wanted:  # Which steps are evaluated must not depend on the speed of machines.
            self._owner.evaluations.evaluate_if_due(base)
        self._effects.flows.start(self._commits.verify(base), self._verified)
        self._owner.place_if_needed()

    def _verified(self, _: None) -> None:
        self._took_s = self._effects.now - self._busy_since
        self._free()

    def drop_unused(self) -> None:
        """Deletes old checkpoints that were still in use when newer ones were verified."""
        if not self.busy and self._owner.running:
            self.busy, self._busy_since = True, self._effects.now
            self._effects.flows.start(self._commits.drop_old(), self._free)

    def _free(self, _: None = None) -> None:
        self.busy = False
        self._owner.finish_if_done()
        self._keep_last()
        self._owner.advance()

    async def collect(self, *, delete: bool) -> tuple[str, ...]:
        """Finds, and with ``delete`` removes, the session's unused store objects. Raises :class:`Unavailable` if that is refused. No
        checkpoint starts meanwhile, because it could have the same bytes as an object to be deleted."""
        if self._current is not None or self.busy:
            raise Unavailable("a checkpoint is being written, read back or dropped: try again in a moment")
        self.busy, self._busy_since = True, self._effects.now
        result = await self._commits.collect(delete=delete)
        self._free()
        if isinstance(result, str):
            raise Unavailable(result)
        return result
