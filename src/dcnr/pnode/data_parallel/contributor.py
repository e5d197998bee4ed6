"""The contributor of data-parallel training: computes the gradients of the microbatches that the owner assigns to this PNode.

A ``Work`` message states the desired state. After each event, the contributor reconciles it with what it has and starts what is missing, so
late, lost and repeated messages do no harm.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache
from itertools import islice

from dcnr.base.limits import Limits
from dcnr.ids import Sha256
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
from dcnr.model.memory import contributor_bytes
from dcnr.model.model import Model
from dcnr.model.packed_base import PackedBase
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.data_parallel.base_download import BaseDownload
from dcnr.pnode.data_parallel.exchange import ShardExchange, discard_received, release_shards
from dcnr.pnode.data_parallel.group import GroupPartition
from dcnr.pnode.data_parallel.local_step import LocalStep, SumSigner
from dcnr.pnode.data_parallel.worker_process import ModelProcess, ModelProcessManager
from dcnr.pnode.jobs import Ids
from dcnr.pnode.packed_files import PackedFile, packed_base, trained_base
from dcnr.protocol import messages as m
from dcnr.protocol.machine import (
    Admit,
    Effect,
    Fetch,
    Fetched,
    Instant,
    Send,
    Settle,
    TensorRef,
    TransferEvent,
    TransferFailed,
)
from dcnr.protocol.machine.flow import Flows
from dcnr.protocol.ranges import microbatches
from dcnr.protocol.session.record import Record

_CONTRIBUTED_AHEAD = 2
"""Number of microbatches whose examples a contributor prefetches."""


@lru_cache(maxsize=1)
def _model_of(record: bytes, definition: bytes) -> Model:
    """Returns a session's model. The analysis takes a tenth of a second, and a PNode that refuses a session is asked again and again."""
    return Record.from_bytes(record).computed(analyse(from_canonical_json(definition)))


@dataclass(frozen=True, slots=True, kw_only=True)
class _RefusedRead:
    """A read of a microbatch's examples that waits for a new token, because a restarted orchestrator refuses those of its predecessor."""

    work: m.Work
    microbatch: int
    then: Callable[[tuple[TensorRef, ...]], None]
    reason: str
    at: Instant


class ContributorSession:
    """This PNode's contribution to one data-parallel session: follows its weights, computes microbatches, and reports to the owner."""

    def __init__(
        self,
        ticket: m.Contribute,
        *,
        processes: ModelProcessManager,
        ids: Ids,
        limits: Limits,
        out: list[Effect],
        flows: Flows,
        now: Callable[[], Instant],
        identity: SumSigner | None,
        spare_bytes: Callable[[], int],
    ) -> None:
        """Parses a contributor's ticket. Raises ``DCNRError``, ``ValueError``, ``KeyError`` or ``TypeError`` if it cannot be used."""
        self.ticket = ticket
        self.record = Record.from_bytes(ticket.record)
        self.model = _model_of(ticket.record, ticket.definition)
        rows, delay = self.record.recipe.rows, self.record.recipe.delay
        one, two = (contributor_bytes(self.model, rows=rows, threads=count, delay=delay) for count in (1, 2))
        self._bytes = one, two - one
        """Bytes of memory that the contributor needs: (with one thread, for each further thread)."""
        self._packed = packed_base(self.model, ticket.frozen)
        self._spare_bytes = spare_bytes
        self._threads = 1
        self._cut: GroupPartition | None = None
        self.refusal = ""
        """Why this contributor has ended; '' = it is active."""
        self.waits_for_memory = False
        """Whether a shrinking cache still has this contributor's memory."""
        self.computed = 0
        """Number of microbatches computed so far, for display."""
        self.report_at: Instant | None = None
        """Time at which the contributor's next periodic progress report to the session's owner is due."""
        self._processes = processes
        self._ids = ids
        self._limits = limits
        self._out = out
        self._flows = flows
        self._now = now
        self._identity = identity and replace(identity, numeric_class=ticket.numeric_class or identity.numeric_class)
        self._work: m.Work | None = None
        """The owner's newest ``Work`` message, of any step: the weights and microbatches that this contributor should have."""
        self._steps: dict[int, LocalStep] = {}
        """The training steps that this contributor works on, ascending. With the one-step delay there are two."""
        self._loading = False
        self._reading: tuple[Sha256, ...] = ()
        """Weight shards that the worker process is loading, which must stay in the home until it has finished."""
        self._report_due = False
        """Whether the contributor has progress to report to the session's owner at the next :meth:`advance`."""
        self._reads: dict[int, Callable[[TransferEvent], None]] = {}
        self._refused_reads: list[_RefusedRead] = []
        self._base = BaseDownload(ids, out)
        self.shard_exchange = ShardExchange(self, ids, out, Flows(beside=flows), limits.sent_at_once)

    @property
    def microbatches(self) -> int:
        """Number of microbatches per step."""
        return self.record.recipe.microbatches

    @property
    def updates(self) -> bool:
        """Whether this PNode is also an updater of the session."""
        return self.process is not None and self.process.updates

    @property
    def cut(self) -> GroupPartition | None:
        """Partition of the model over this PNode's group; ``None`` = this machine holds it alone."""
        return self._cut if self.process is None else self.process.cut

    @property
    def threads(self) -> int:
        """Number of microbatches that this contributor computes concurrently."""
        return self._threads if self.cut is None else self.cut.window

    @property
    def reserved_bytes(self) -> int:
        if self.cut is not None:
            return 0 if self.updates else self.cut.own_bytes
        one, more = self._bytes
        # The ticket of an updater includes one thread.
        return (0 if self.updates else one) + (self.threads - 1) * more

    @property
    def packed(self) -> PackedFile | None:
        """The file of packed weights that :attr:`reserved_bytes` includes."""
        return self._packed if self.cut is None and not self.updates else None

    @cached_property
    def _whole_base(self) -> PackedBase | None:
        """The packed file of the whole base, unless a group holds that: its leader sends the weight files on."""
        return trained_base(self.model, self.ticket.frozen) if self.cut is None else None

    def open_passes(self) -> int:
        """Returns the most forward passes on an int8 base that wait for their backward pass at once, and so may keep activations."""
        if not self.model.int8_base:
            return 0
        return 1 if self.cut is None else 2 * self.cut.window  # The leader may have the first and the last segment.

    def spare_bytes(self) -> int:
        return self._spare_bytes() if self.model.int8_base else 0

    def fit(self, free_bytes: int) -> None:
        """Partitions the model over the group, or uses as many threads as fit in memory. With an int8 base, all compute one microbatch."""
        if self.process is None:
            self._cut = self._processes.group.cut(self.model, self.record.recipe, free_bytes, updates=False)
        if self.cut is None and not self.model.int8_base:
            more = (free_bytes - self.reserved_bytes) // max(self._bytes[1], 1)
            self._threads += min(max(more, 0), self._processes.threads - 1)

    # --- messages -------------------------------------------------------------------------------------------

    def renew(self, ticket: m.Contribute) -> None:
        """Takes a new or repeated ticket, after a change of the connection, the placement or the owner."""
        if ticket.epoch != self.ticket.epoch:
            self.shard_exchange.stop()
            if not self.updates:  # An updater does so when it is adopted.
                self._out.append(discard_received(ticket.session))
        if (ticket.epoch, ticket.instance) != (self.ticket.epoch, self.ticket.instance):
            self._work = None  # Nothing is added that the new owner does not name.
        for each in self._steps.values():
            each.work = None if self._work is None else each.work
            if ticket.instance != self.ticket.instance:
                each.forget(self.process)
            each.repeat_everything()
        self.ticket = ticket
        self._out.append(Admit(session=tasks.shared(ticket.session), token=ticket.token))
        self._base.follow(ticket, lambda: self._whole_base)
        self.advance(report=True)

    def work(self, message: m.Work) -> None:
        count, step = self.microbatches, message.step
        compute, repeat = microbatches(message.compute, count), microbatches(message.repeat, count)
        if compute is None or repeat is None:
            return  # No owner sends that.
        if self._work is not None and message.number <= self._work.number:
            return
        for each in list(self._steps.values()):
            other = each.step == step and each.version != message.version
            if other or abs(each.step - step) > self.record.recipe.delay:
                each.forget(self.process)  # The session may return to these weights before the process has others.
                self._steps.pop(each.step).end()
                self._settle(step - self.record.recipe.delay - 1)  # After a rollback, `each` may be a later step.
        if step not in self._steps:
            definition = self.model.definition
            new = LocalStep(
                step, message.version, self, definition, self._identity, self.shard_exchange, self._flows, self._out
            )
            self._steps = dict(sorted((self._steps | {step: new}).items()))
        self._work = message
        self._steps[step].follow(message, compute, repeat)
        self.advance(report=True)

    def _report(self) -> None:
        """Sends the owner a ``Contribution`` with all progress that it has not been told."""
        self._report_due = False
        self.report_at = Instant(self._now() + self._limits.contribution_interval_s)
        message = m.Contribution(
            session=self.ticket.session,
            epoch=self.ticket.epoch,
            instance=self.ticket.instance,
            number=0 if self._work is None else self._work.number,
            version=self.process.version if self.process else "",
            steps=tuple(each.report() for each in self._steps.values()),
            threads=self.threads,
            refusal=self.refusal,
            gpu_lanes=self.process.gpu_lanes if self.process else 0,
            gpu_failure=self.process.gpu_failure if self.process else "",
        )
        self._out.append(Send(peer=self.ticket.owner, message=message))

    def time_passed(self, now: Instant) -> None:
        """Sends the periodic report if it is due."""
        if self.report_at is not None and self.report_at <= now:
            self.report_at = None
            if self._work is not None:
                self.advance(report=True)

    # --- the process ----------------------------------------------------------------------------------------

    @property
    def process(self) -> ModelProcess | None:
        """The PNode's data-parallel worker process, if it is assigned to this contributor's session."""
        current = self._processes.current
        return current if current is not None and current.session == self.ticket.session else None

    def lost(self, reason: str) -> None:
        """Ends the contribution, because the worker process and its sums are gone. Without a ``reason``, an updater took or released it."""
        if not self.refusal:
            self.end(reason or "this machine needs its process for something else")

    def _clear(self) -> None:
        self._flows.stop()
        self.shard_exchange.stop()
        self._base.stop()
        self._reads, self._refused_reads = {}, []
        self._loading, self._reading = False, ()
        for each in self._steps.values():
            each.end()
        self._steps = {}
        self._settle(None)

    def _settle(self, step: int | None) -> None:
        """Deletes the examples that the contributor has kept for audits, up to ``step``; ``None`` = all."""
        if self._identity is not None:
            self._out.append(Settle(session=tasks.shared(self.ticket.session), step=step))

    def end(self, reason: str = "") -> None:
        """Ends the contribution. A ``reason`` is reported to the owner, which may send a new ticket."""
        self.refusal = reason or "the session is withdrawn"
        if self.updates:
            # The process and the home stay as they are, and it may compute the same microbatches again.
            for each in self._steps.values():
                each.forget(self.process)
        else:
            if self.process is not None:
                self._processes.end()
            self._out += release_shards(self.ticket.session)
        self._clear()
        if reason:
            self._report()

    # --- reconciliation -------------------------------------------------------------------------------------

    def advance(self, *, report: bool = False) -> None:
        """Starts the assigned work that is missing, and reports to the owner if that is due, or if ``report`` is set."""
        self._report_due |= report
        if self._base.running or self.waits_for_memory:
            return  # The owner gives no work to a PNode that has not reported, and does not wait for it.
        if self._work is not None and not self.refusal:
            self._start_missing_work(self._work)
        if self._report_due and not self.refusal:
            self._report()

    def _start_missing_work(self, work: m.Work) -> None:
        if failure := self._retry_refused_reads(work.rows_token):
            self.end(failure)
            return
        process = self.process
        if process is None:
            other = self._processes.current
            if other is not None:
                self.end(f"this machine contributes to session {other.session[:12]}")
                return
            process = self._processes.begin(
                self.ticket.session,
                updates=False,
                delay=self.record.recipe.delay,
                cut=self._cut,
                numeric_class=self.ticket.numeric_class,
            )
        steps = (each for each in self._steps.values() if each.step > process.step or each.work is work)
        pending = ((each, number) for each in steps for number in each.pending())
        ahead = max(self.threads, process.gpu_lanes) + _CONTRIBUTED_AHEAD
        for each, number in islice(pending, ahead) if process.columns else ():
            each.read(number, self._fetch_examples)
        self.shard_exchange.delete_unused(work.step - process.delay, self._limits.published_kept, self._reading)
        if not self._loading and self._next_weights(process) is not None:
            self._loading = True
            self._flows.start(self._load(process))
        begins = True  # The older step comes first.
        for each in self._steps.values():
            if each.work is not None and process.computes(each.step, each.version):
                each.add(process, each.work)
                if begins and each.pending():
                    begins = each.compute(process, each.work, self.threads)
                    # Once the step's last microbatch has started, the owner should assign more.
                    self._report_due |= begins

    def _next_weights(self, process: ModelProcess) -> m.Weights | None:
        """Returns the weight delta or full weights that the contributor must load next, if all their shards have arrived."""
        chain = () if self._work is None or process.updates else self._work.weights
        known = [weights.version for weights in chain]
        weights = next(iter(chain[known.index(process.version) + 1 if process.version in known else 0 :]), None)
        if weights is None or not (weights.complete or weights.before == process.version):
            return None  # If something is missing, the owner hears what is here, and then says how to go on.
        return weights if self.shard_exchange.has(weights) else None

    async def _load(self, process: ModelProcess) -> None:
        while (weights := self._next_weights(process)) is not None:
            shards = self._reading = tuple(each.sha256 for each in weights.slices)
            earlier = None
            if weights.complete:
                for each in self._steps.values():
                    each.forget(self.process)
                opened: tasks.Opened = await process.change(
                    tasks.Open(
                        session=self.ticket.session,
                        definition=self.ticket.definition.decode(),
                        record=self.ticket.record.decode(),
                        step=weights.step,
                        states=tuple((ref.vnode, ref.sha256) for ref in self.ticket.frozen),
                        weights=shards,
                    )
                )
                earlier = opened.earlier
            else:
                await process.change(tasks.ApplyUpdate(step=weights.step, slices=shards))
            self._report_due = True
            process.set_weights(weights.version, weights.step, earlier)
        self._loading, self._reading = False, ()

    # --- examples -------------------------------------------------------------------------------------------

    def _fetch_examples(self, work: m.Work, microbatch: int, then: Callable[[tuple[TensorRef, ...]], None]) -> None:
        """Fetches the examples of a microbatch from the owner's data service."""
        record, recipe, process = self.record, self.record.recipe, self.process
        assert process is not None
        rows = record.examples(work.step, microbatch, recipe.rows)
        ref = record.reference("train", rows, process.columns, work.rows_token)

        def answered(answer: TransferEvent) -> None:
            if not isinstance(answer, TransferFailed):
                assert isinstance(answer, Fetched)
                then(answer.tensors)
            elif not answer.unreachable:
                self.end(f"rows cannot be read: {answer.reason}")
            else:
                refused = _RefusedRead(
                    work=work, microbatch=microbatch, then=then, reason=answer.reason, at=self._now()
                )
                self._refused_reads.append(refused)
                if self._work is not None and self._work.rows_token != work.rows_token:
                    self.advance()

        id = self._ids.next()
        self._reads[id] = answered
        self._out.append(Fetch(id=id, peer=self.ticket.owner, ref=ref, order=record.order.after(work.step, microbatch)))

    def _retry_refused_reads(self, token: str) -> str:
        """Repeats the refused reads that had another token. Returns why the contribution ends if one has got no new token in time."""
        refused, self._refused_reads = self._refused_reads, []
        for read in refused:
            if read.work.rows_token != token:
                self._fetch_examples(replace(read.work, rows_token=token), read.microbatch, read.then)
            elif self._now() - read.at < self._limits.red_most_s:
                self._refused_reads.append(read)
            else:
                return f"rows cannot be read: {read.reason}"
        return ""

    # --- transfers ------------------------------------------------------------------------------------------

    def owns(self, id: int) -> bool:
        return id in self._reads or self._base.owns(id) or self.shard_exchange.owns(id)

    def transferred(self, event: TransferEvent) -> None:
        if event.id in self._reads:
            self._reads.pop(event.id)(event)
        elif self._base.owns(event.id):
            if failure := self._base.transferred(event):
                self.end(f"the base model cannot be read: {failure}")
            self.advance()
        else:
            self.shard_exchange.transferred(event)
