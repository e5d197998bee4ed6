"""Divides a session's steps into the intervals that are audited together, and collects the hosts' receipts for them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace

from dcnr.community.trust.intervals import IntervalReceipts
from dcnr.community.trust.receipts import StepReceipt, directed_edges
from dcnr.community.trust.verdict import BEHIND, TRAFFIC
from dcnr.errors import ProtocolError
from dcnr.ids import Instance, PeerId, Sha256, VNodeId
from dcnr.model.memory import edge_bytes
from dcnr.orchestrator.audit.context import AuditContext
from dcnr.orchestrator.audit.pipeline.audit import Audit, Interval
from dcnr.orchestrator.audit.pipeline.receipt_checks import ReceiptChecks
from dcnr.orchestrator.steps.commits import RestorePoint
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.session.log import Spot

WAITING_MOST = 2
"""Number of intervals (step ranges) that may wait for their audits. If auditors cannot keep up, the last one grows, up to what hosts can
retain for one. Further ones are not audited if the hosts have no space for them."""
KEPT_INTERVALS = WAITING_MOST + 2
"""Number of step ranges whose received tensors a host retains for audits: the queued ones, the audited one, and the one in training."""
BACKLOG_STEPS = 500
"""Number of steps by which idle audits may lag before no more are queued. Their receipts are in memory."""
IDLE_UPLINK_SHARE = 0.25
"""Largest share of a host's uplink that the tensors for its idle audits may take."""


class Intervals:
    """The queue of a session's step ranges that await audits, with their receipts. ``added`` is called when the next may be ready."""

    def __init__(self, context: AuditContext, checks: ReceiptChecks, added: Callable[[], None]) -> None:
        self._context = context
        self._effects = context.effects
        self._log = context.log
        self._peer_snapshots = context.peer_snapshots
        self._checks = checks
        self._added = added
        self._commits: Sequence[RestorePoint] = ()
        """Saved states from before this owner took over, from which audits may start; empty without a takeover."""
        self._placed = context.log.state
        """Session state with the placement whose hosts sign receipts."""
        self.first_hosts: frozenset[PeerId] = frozenset()
        """The hosts at the start of the placement. Twins that have replaced hosts since then have not sent all their reports."""
        self._start = RestorePoint(step=0, states={})
        """The state from which the placement has started."""
        self._began_at = self._effects.awake
        self._step_bytes = 0
        """Largest number of bytes that a host receives from others in a step."""
        self._filled_from: int | None = None
        """Step after which hosts were retaining tensors for audits when the newest interval began; ``None`` = under another owner."""
        self.base: RestorePoint | None = None
        """The newest saved state, at which the next range of audited steps begins; ``None`` = none since a takeover, or the end."""
        self._receipts: dict[PeerId, dict[int, m.Signed]] = {}
        self._checked: dict[PeerId, Sha256] = {}
        """Hash of each host's last verified receipt, which its next one must name as its predecessor."""
        self._stored: dict[tuple[PeerId, int], dict[VNodeId, m.Stored]] = {}
        """Hosts' reports of uploaded states, by (host, step), held until the step's receipt arrives and they can be compared with it."""
        self._states: tuple[PeerId, int, Mapping[VNodeId, Sha256]] = PeerId(""), 0, {}
        """Cache of the last parsed receipt: host, step, and the hashes of its states after the step."""
        self.suspected: set[PeerId] = set()
        """Senders and reporters of anomalous tensors since the newest saved state. Further reports about them are ignored."""
        self._waiting: deque[Interval] = deque()
        self._snapshots = 0
        self.backlog: list[Audit] = []
        """Idle audits of the hosts that the draws have not selected, oldest first. Hosts still keep their states and tensors."""
        self.current: Interval | None = None
        """The range of steps whose audits are running now, or whose receipts are being stored for them."""
        self.ended = False
        """Whether the session has ended, or another orchestrator owns it."""

    def begin(self, start: RestorePoint, taken_over: Sequence[RestorePoint]) -> None:
        """Resets receipts and audit queue for a placement that begins at ``start``. ``taken_over``: a previous owner's saved states."""
        self.ended = False
        self._start, self.base, self._receipts, self._checked = start, None if taken_over else start, {}, {}
        self._commits, self._placed, self._began_at = taken_over, self._log.state, self._effects.awake
        self._filled_from = None if taken_over else self._unsettled_from(start)
        self._step_bytes = received_bytes(self._context, self._placed.spots()) if self._context.wanted else 0
        self.first_hosts = frozenset(self._placed.spots().values())
        self._states, self._stored = (PeerId(""), 0, {}), {}
        self.suspected.clear()
        self._checks.forget(after=start.step)
        if self.current is not None and self.current.kept.step > start.step:
            self.current.withdrawn = True
        for audit in self.backlog:
            audit.interval.withdrawn |= audit.interval.kept.step > start.step
        self._waiting = deque(interval for interval in self._waiting if interval.kept.step <= start.step)

    def end(self) -> None:
        self.ended = True
        self.base = None
        self._waiting.clear()
        self.backlog.clear()

    # --- restore points -------------------------------------------------------------------------------------

    def unsettled(self) -> tuple[Interval, ...]:
        """The step ranges whose audits are running or queued, oldest first."""
        return (*(() if self.current is None else (self.current,)), *self._waiting)

    def bases(self) -> list[RestorePoint]:
        """The saved states from which auditors may still have to recompute steps."""
        newest = (self.base,) if self.base is not None and self._context.wanted else ()
        intervals = *(audit.interval for audit in self.backlog), *self.unsettled()
        return [*(interval.base for interval in intervals), *newest]

    def states_of(self, peer: PeerId) -> set[Sha256]:
        """States that a PNode has to keep, because steps after them may be computed again."""
        return {
            state.sha256
            for base in (*self.bases(), *self._context.session.rollback_targets())
            for vnode, keepers in base.keepers.items()
            if (state := base.states[vnode]) is not None and any(keeper.peer == peer for keeper in keepers)
        }

    def kept(self, kept: RestorePoint) -> None:
        """Queues the steps since the previous saved state for audits, when a peer snapshot or a checkpoint (``kept``) is complete."""
        if self._log.state.instance == self._placed.instance:
            self._placed = self._log.state  # A twin may have taken the place of a host.
        if self._placed.data_parallel:
            return  # Its sums were audited within their steps, and its hosts give no receipts, even if a pipeline follows.
        spots = {spot.peer: spot for spot in self._placed.placement.values()}
        base = self.base or self._settled_base(spots, kept.step)
        if not self._context.wanted or self.ended or (base is not None and kept.step <= base.step):
            return
        self.base = kept
        self._snapshots += 1
        self.suspected.clear()
        if base is None or any(peer not in self._effects.nodes for peer in spots):
            # This orchestrator has just started.
            self._forget(kept.step)
            self.settle(kept.step, spots)
            self._filled_from = kept.step
            return
        until = Instant(self._effects.awake + self._effects.limits.receipt_patience_s)
        filled_from = base.step if self._filled_from is None else self._filled_from
        self._filled_from = self._unsettled_from(base)
        last = self._waiting[-1] if len(self._waiting) >= WAITING_MOST else None
        longer = last is not None and last.instance == self._placed.instance and last.reporter is None
        if last is not None and longer and (last.obstacle or not self._obstacle(last, kept.step)):
            last.kept, last.until = kept, until
            return
        self._add(
            Interval(
                first=base.step + 1,
                base=base,
                kept=kept,
                state=self._placed,
                hosts=self._neighbours(spots),
                until=until,
                step_s=self._step_s(kept.step),
                filled_from=filled_from,
                snapshots=self._snapshots,
                receipts=self._receipts,
                checked=self._checked,
            )
        )

    def add_not_finite(self, step: int, reporter: PeerId, confirmed: Callable[[bool], None]) -> bool:
        """Queues an audit of the steps from the newest saved state up to one with non-finite numbers. ``False`` = nobody can audit them."""
        spots = {spot.peer: spot for spot in self._log.state.placement.values()}
        if not self._context.wanted or self.base is None or any(peer not in self._effects.nodes for peer in spots):
            return False
        interval = self.up_to(step)
        interval.until = Instant(self._effects.awake + self._effects.limits.receipt_patience_s)
        interval.hosts = self._neighbours(spots)
        interval.filled_from = self._unsettled_from(interval.base)
        interval.reporter, interval.confirmed = reporter, confirmed
        self._add(interval)
        return True

    def _add(self, interval: Interval) -> None:
        interval.obstacle = self._obstacle(interval, interval.kept.step)
        self._waiting.append(interval)
        self._effects.after(self._effects.limits.receipt_patience_s, self._added, self._context.id)
        self._added()

    def _neighbours(self, spots: Mapping[PeerId, Spot]) -> dict[PeerId, m.Neighbour]:
        neighbour = self._effects.nodes.neighbour
        return {peer: replace(neighbour(peer), incarnation=spot.incarnation) for peer, spot in sorted(spots.items())}

    def up_to(self, step: int) -> Interval:
        """The steps from the last saved state to ``step``, for an ad hoc audit. After a takeover only that step: receipts may be missing."""
        # The state of the step itself may be kept already, when what its host has signed of it arrives.
        older = [base for base in self.bases() if base.step < step]
        base = older[-1] if older else self.base or self._start
        return Interval(
            first=step if self.base is None else base.step + 1,
            base=base,
            kept=RestorePoint(step=step, states={}),
            until=self._effects.awake,
            state=self._log.state,
            hosts={},
            step_s=self._step_s(step),
            receipts=self._receipts,
            before=_of_step(self._receipts, base.step),
        )

    def next(self) -> tuple[Interval, IntervalReceipts] | None:
        """Dequeues the next step range to audit with its receipts, if every host has signed all of it or the deadline has passed."""
        if self.current is not None or not self._waiting:
            return None
        interval = self._waiting[0]
        complete = [peer for peer in interval.hosts if self.has_signed(interval, peer)]
        if len(complete) < len(interval.hosts) and not self._effects.reached(interval.until):
            return None
        self.current = self._waiting.popleft()
        receipts = self.receipts_of(interval, complete)
        interval.before = _of_step(interval.receipts, interval.base.step)
        # A commit may be complete much later than peer snapshots of later steps.
        if interval.receipts is self._receipts and interval.reporter is None:
            self._forget(interval.kept.step, but=self._peer_snapshots.committing_step)
        return interval, receipts

    def settle(self, step: int, hosts: Collection[PeerId]) -> None:
        """Tells hosts that no audit needs the steps up to ``step``. They then delete older states, so it is capped at rollback targets."""
        step = min([step, *(target.step for target in self._context.session.rollback_targets())])
        step = min([step, *(audit.interval.base.step for audit in self.backlog)])
        self._checks.forget(until=step)
        for peer in sorted({*hosts, *(twin.peer for twin in self._log.state.standbys.values())}):
            self._effects.send(peer, m.Settled(session=self._context.id, epoch=self._log.state.epoch, step=step))

    def release(self, hosts: Collection[PeerId]) -> None:
        """Lets hosts delete what only an idle audit has needed."""
        if self._context.session.running and (bases := self.bases()):
            self.settle(min(base.step for base in bases), hosts)

    def _settled_base(self, hosts: Collection[PeerId], until: int) -> RestorePoint | None:
        """After a takeover, the oldest saved state from which audits can resume, because all hosts have resent their receipts since."""
        for base in self._commits:
            steps = range(base.step + 1, until + 1)
            if steps and all(step in self._receipts.get(peer, ()) for peer in hosts for step in steps):
                return base
        return None

    def _step_s(self, step: int) -> float:
        """How long the steps up to this one have taken on average, since this orchestrator has watched their placement."""
        steps = self._context.session.steps
        watched_from = steps.base_step if self._commits and steps is not None else self._start.step
        return (self._effects.awake - self._began_at) / max(1, step - watched_from)

    # --- space for what hosts have received -----------------------------------------------------------------

    def _unsettled_from(self, base: RestorePoint) -> int:
        """Step after which the hosts still retain their received tensors for audits. ``base``: the state before the newest interval."""
        return next((interval.base.step for interval in self.unsettled()), base.step)

    def _obstacle(self, interval: Interval, until: int) -> str:
        """Why a step range that ends at ``until`` cannot be audited, for lack of space for the hosts' received tensors; '' = it can."""
        if self._step_bytes * (until - interval.base.step) > self._kept_bytes:
            return TRAFFIC
        return BEHIND if self._step_bytes * (until - interval.filled_from) > KEPT_INTERVALS * self._kept_bytes else ""

    @property
    def _kept_bytes(self) -> int:
        """Bytes of received tensors that a host may retain for the audit of one range of steps."""
        return self._effects.limits.retained_bytes // KEPT_INTERVALS

    def can_spare(self, audit: Audit) -> bool:
        """Whether an idle audit leaves the hosts of this placement enough space for drawn audits, and enough bandwidth for training."""
        interval, peer, steps = audit.interval, audit.host.peer, self._context.session.steps
        if steps is None or interval.instance != self._placed.instance or peer not in self._effects.nodes:
            return False
        if self._backlog_share(interval, steps.next_step) > 1:
            return False
        # The peak throughput of a link is no limit: unless it was saturated, that is only what training has sent.
        uplink = self._effects.nodes.upload_speed(peer).bytes_per_s
        return not uplink or self._step_bytes / uplink <= IDLE_UPLINK_SHARE * interval.step_s

    def backlog_takes(self, step: int) -> bool:
        """Whether idle audits up to ``step`` may be queued. Half of the space is left for the time that the queued ones need."""
        queued = (audit.interval for audit in self.backlog)
        return all(step - each.first < BACKLOG_STEPS and 2 * self._backlog_share(each, step) <= 1 for each in queued)

    def _backlog_share(self, interval: Interval, step: int) -> float:
        """The share of their space for idle audits that hosts need for all tensors and states from an interval up to ``step``."""
        states_bytes = (self._snapshots - interval.snapshots) * self._peer_snapshots.size_bytes
        return (self._step_bytes * (step - interval.first) + states_bytes) / ((KEPT_INTERVALS - 1) * self._kept_bytes)

    def is_full(self, step: int) -> bool:
        """Whether a snapshot is due after this step, because hosts could not retain the inputs of more steps for one audit."""
        if self.base is None or self._step_bytes > self._kept_bytes:
            return False
        after = max(self.base.step, self._peer_snapshots.committing_step)
        return self._step_bytes * (step + 1 - after) > self._kept_bytes

    # --- receipts -------------------------------------------------------------------------------------------

    def receipt(self, peer: PeerId, message: m.Receipt) -> StepReceipt | None:
        """Stores a receipt of a host or twin, and returns it parsed; ``None`` = it is not needed, or malformed. Receipts are repeated to a
        new owner and on new links: the first one for a step counts."""
        settled = self._waiting[0].base if self._waiting else self.base
        # The receipt of the step before the oldest interval is evidence of the states from which the interval begins.
        if not self._may_be(message.instance, message.step) or (settled is not None and message.step < settled.step):
            return None
        try:
            claim = StepReceipt.from_bytes(message.receipt.body)
        except ProtocolError as error:
            self._effects.emit("receipt_refused", self._context.id, {"peer": peer, "reason": str(error)})
            return None
        self._receipts.setdefault(peer, {}).setdefault(message.step, message.receipt)
        return claim

    def late_receipt(self, peer: PeerId, message: m.Receipt) -> bool:
        """Stores a receipt of an earlier placement, because a session may move before the last ones arrive. ``False`` = it is not needed."""
        for interval in self._waiting:
            if interval.instance == message.instance and peer in interval.hosts and message.step in interval.steps:
                interval.receipts.setdefault(peer, {}).setdefault(message.step, message.receipt)
                return True
        return False

    def _may_be(self, instance: Instance, step: int) -> bool:
        """Whether the current hosts can have computed a step."""
        steps = self._context.session.steps
        current = self._context.wanted and instance == self._log.state.instance
        return current and (steps is None or step <= steps.next_step)

    def _forget(self, until: int, but: int = 0) -> None:
        """Drops the receipts of the steps before ``until``, except those of step ``but``."""
        for receipts in self._receipts.values():
            for step in [step for step in receipts if step < until and step != but]:
                del receipts[step]
        self._stored = {key: stored for key, stored in self._stored.items() if key[1] >= until or key[1] == but}

    def has_signed(self, interval: Interval, peer: PeerId) -> bool:
        return all(step in interval.receipts.get(peer, ()) for step in interval.steps)

    def receipts_of(self, interval: Interval, peers: Iterable[PeerId]) -> IntervalReceipts:
        return IntervalReceipts(
            session=self._context.id,
            instance=interval.instance,
            first=interval.first,
            last=interval.kept.step,
            receipts={peer: tuple(interval.receipts[peer][step] for step in interval.steps) for peer in peers},
        )

    def stored_before(self, peer: PeerId, step: int) -> Iterable[m.Stored]:
        """Removes and returns a host's reports of uploaded states that had arrived before its receipt for the step."""
        return self._stored.pop((peer, step), {}).values()

    def contradicted(self, peer: PeerId, message: m.Stored) -> m.Signed | None:
        """The receipt according to which a host had computed another state than the one that it has stored."""
        if not self._may_be(message.instance, message.step) or message.vnode not in self._log.state.placement:
            return None
        receipt = self._receipts.get(peer, {}).get(message.step)
        if receipt is None:
            self._stored.setdefault((peer, message.step), {})[message.vnode] = message
            return None
        if self._states[:2] != (peer, message.step):
            try:
                self._states = peer, message.step, StepReceipt.from_bytes(receipt.body).after
            except ProtocolError:
                return None  # The check of the interval reports it.
        return None if self._states[2].get(message.vnode, message.sha256) == message.sha256 else receipt


def received_bytes(context: AuditContext, spots: Mapping[VNodeId, PeerId]) -> int:
    """Largest number of bytes that a host receives from others in a step."""
    model, rows = context.model, context.record().recipe.batch_size
    segments = model.segments({vnode: str(peer) for vnode, peer in spots.items()})
    received = (directed_edges(peer, segments)[0] for peer in {*spots.values()})
    return rows * max((sum(edge_bytes(model, edge) for edge, _ in edges) for edges in received), default=0)


def _of_step(receipts: Mapping[PeerId, Mapping[int, m.Signed]], step: int) -> dict[PeerId, m.Signed]:
    return {peer: by_step[step] for peer, by_step in receipts.items() if step in by_step}
