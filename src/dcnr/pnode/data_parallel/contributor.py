"""Computes microbatches of sessions that this PNode does not host, or whose model it updates, too (:mod:`dcnr.pnode.data_parallel.updater`).

A :class:`~dcnr.protocol.messages.Work` says what is wanted, not what to do: after each event, a contributor compares it with what it has, and
begins what is missing. So a message that is late, lost or repeated does no harm.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice

from dcnr.config import Limits
from dcnr.flow import Flows
from dcnr.ids import Sha256
from dcnr.machine import (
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
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
from dcnr.model.memory import contributor_bytes
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.data_parallel.exchange import ShardExchange, discard_received, release_shards
from dcnr.pnode.data_parallel.group import GroupPartition
from dcnr.pnode.data_parallel.local_step import LocalStep, SumSigner
from dcnr.pnode.data_parallel.worker_process import ModelProcess, ModelProcessManager
from dcnr.pnode.jobs import Ids
from dcnr.protocol import messages as m
from dcnr.protocol.ranges import microbatches
from dcnr.session.record import Record
from dcnr.session.rows import microbatch_rows


class ContributorSession:
    """For one session. Effects are appended to ``out``."""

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
    ) -> None:
        """Raises errors of :mod:`dcnr.errors`, ``ValueError``, ``KeyError`` and ``TypeError`` if the ticket cannot be used."""
        self.ticket = ticket
        self.record = Record.from_bytes(ticket.record)
        self.network = self.record.computed(analyse(from_canonical_json(ticket.definition)))
        rows, delay = self.record.recipe.rows, self.record.recipe.delay
        one, two = (contributor_bytes(self.network, rows=rows, threads=count, delay=delay) for count in (1, 2))
        self._bytes = one, two - one
        """What it needs with one thread, and for each more."""
        self._threads = 1
        self._cut: GroupPartition | None = None
        self.refusal = ""
        """Why it has ended by itself."""
        self.computed = 0
        """Number of microbatches, for display."""
        self.report_at: Instant | None = None
        """When the owner hears of it next, at the latest."""
        self._processes = processes
        self._ids = ids
        self._limits = limits
        self._out = out
        self._flows = flows
        self._now = now
        self._identity = identity
        self._work: m.Work | None = None
        """The newest one, of any step."""
        self._steps: dict[int, LocalStep] = {}
        """By step, ascending. There are two with a delay."""
        self._loading = False
        self._reading: tuple[Sha256, ...] = ()
        """Slices of the weights that the process is loading, which stay in the home until it has done so."""
        self._report_due = False
        """The owner has to hear something."""
        self._reads: dict[int, Callable[[TransferEvent], None]] = {}
        self.shard_exchange = ShardExchange(self, ids, out, Flows(beside=flows), limits.sent_at_once)

    @property
    def microbatches(self) -> int:
        """Of a step."""
        return self.record.recipe.microbatches

    @property
    def updates(self) -> bool:
        """Whether this PNode also updates the model."""
        return self.process is not None and self.process.updates

    @property
    def cut(self) -> GroupPartition | None:
        """If a group holds the model."""
        return self._cut if self.process is None else self.process.cut

    @property
    def threads(self) -> int:
        """Number of microbatches that it computes side by side."""
        return self._threads if self.cut is None else self.cut.window

    @property
    def reserved_bytes(self) -> int:
        if self.cut is not None:
            return 0 if self.updates else self.cut.own_bytes
        one, more = self._bytes
        # The ticket of an updater includes one thread.
        return (0 if self.updates else one) + (self.threads - 1) * more

    def fit(self, free_bytes: int) -> int:
        """Use as many threads as there is memory for. Returns the number of missing bytes, not positive if there is room."""
        if self.process is None:
            self._cut = self._processes.group.cut(self.network, self.record.recipe, free_bytes, updates=False)
        missing = self.reserved_bytes - free_bytes
        if self.cut is None:
            self._threads += min(max(-missing // max(self._bytes[1], 1), 0), self._processes.threads - 1)
        return missing

    # --- messages -------------------------------------------------------------------------------------------

    def renew(self, ticket: m.Contribute) -> None:
        """The link, the placement or the owner have changed."""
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
            definition = self.network.definition
            new = LocalStep(
                step, message.version, self, definition, self._identity, self.shard_exchange, self._flows, self._out
            )
            self._steps = dict(sorted((self._steps | {step: new}).items()))
        self._work = message
        self._steps[step].follow(message, compute, repeat)
        self.advance(report=True)

    def _report(self) -> None:
        """Tell the owner everything that it does not know."""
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
        )
        self._out.append(Send(peer=self.ticket.owner, message=message))

    def time_passed(self, now: Instant) -> None:
        """Tell the owner from time to time."""
        if self.report_at is not None and self.report_at <= now:
            self.report_at = None
            if self._work is not None:
                self.advance(report=True)

    # --- the process ----------------------------------------------------------------------------------------

    @property
    def process(self) -> ModelProcess | None:
        """The process, if this session has it."""
        current = self._processes.current
        return current if current is not None and current.session == self.ticket.session else None

    def lost(self, reason: str) -> None:
        """The process has ended, and with it the sums. Without a ``reason``, an updater has taken it or given it up."""
        if not self.refusal:
            self.end(reason or "this machine needs its process for something else")

    def _clear(self) -> None:
        self._flows.stop()
        self.shard_exchange.stop()
        self._reads = {}
        self._loading, self._reading = False, ()
        for each in self._steps.values():
            each.end()
        self._steps = {}
        self._settle(None)

    def _settle(self, step: int | None) -> None:
        """Delete the rows that were kept as evidence, up to a step."""
        if self._identity is not None:
            self._out.append(Settle(session=tasks.shared(self.ticket.session), step=step))

    def end(self, reason: str = "") -> None:
        """Contribute no more. ``reason``: for the owner, if it does not know. It may ask again."""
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
            self._refuse(reason)

    def _refuse(self, reason: str) -> None:
        self.refusal = reason
        self._report()

    # --- what is missing ------------------------------------------------------------------------------------

    def advance(self, *, report: bool = False) -> None:
        """Begin what is wanted and not there."""
        self._report_due |= report
        if self._work is not None and not self.refusal:
            self._start_missing_work(self._work)
        if self._report_due and not self.refusal:
            self._report()

    def _start_missing_work(self, work: m.Work) -> None:
        process = self.process
        if process is None:
            other = self._processes.current
            if other is not None:
                self.end(f"this machine contributes to session {other.session[:12]}")
                return
            process = self._processes.begin(
                self.ticket.session, updates=False, delay=self.record.recipe.delay, cut=self._cut
            )
        steps = (each for each in self._steps.values() if each.step > process.step or each.work is work)
        wanted = ((each, number) for each in steps for number in each.pending())
        for each, number in islice(wanted, self.threads + self._limits.contributed_ahead) if process.columns else ():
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
                    self._report_due |= (
                        begins  # The step's last microbatch has started, so the owner should assign more.
                    )

    def _next_weights(self, process: ModelProcess) -> m.Weights | None:
        """The next ones on the way to the newest weights, if their slices have arrived."""
        way = () if self._work is None or process.updates else self._work.weights
        known = [weights.version for weights in way]
        weights = next(iter(way[known.index(process.version) + 1 if process.version in known else 0 :]), None)
        if weights is None or not (weights.complete or weights.before == process.version):
            return None  # If something is missing, the owner hears what is here, and then says how to go on.
        return weights if self.shard_exchange.has(weights) else None

    async def _load(self, process: ModelProcess) -> None:
        while (weights := self._next_weights(process)) is not None:
            slices = self._reading = tuple(each.sha256 for each in weights.slices)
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
                        weights=slices,
                    )
                )
                earlier = opened.earlier
            else:
                await process.change(tasks.ApplyUpdate(step=weights.step, slices=slices))
            self._report_due = True
            process.set_weights(weights.version, weights.step, earlier)
        self._loading, self._reading = False, ()

    # --- rows -----------------------------------------------------------------------------------------------

    def _fetch_examples(self, work: m.Work, microbatch: int, then: Callable[[tuple[TensorRef, ...]], None]) -> None:
        """Get the rows of a microbatch."""
        record, recipe, process = self.record, self.record.recipe, self.process
        assert process is not None
        rows = microbatch_rows(
            step=work.step,
            microbatch=microbatch,
            batch_size=recipe.batch_size,
            rows=recipe.rows,
            total=record.rows_train,
            seed=recipe.seed,
        )
        ref = m.RowsRef(
            dataset=record.dataset,
            split="train",
            context=record.context,
            rows=rows,
            columns=process.columns,
            token=work.rows_token,
        )

        def answered(answer: TransferEvent) -> None:
            if isinstance(answer, TransferFailed):
                self.end(f"rows cannot be read: {answer.reason}")
            else:
                assert isinstance(answer, Fetched)
                then(answer.tensors)

        id = self._ids.next()
        self._reads[id] = answered
        self._out.append(Fetch(id=id, peer=self.ticket.owner, ref=ref, order=record.order.after(work.step, microbatch)))

    # --- transfers ------------------------------------------------------------------------------------------

    def owns(self, id: int) -> bool:
        return id in self._reads or self.shard_exchange.owns(id)

    def transferred(self, event: TransferEvent) -> None:
        if event.id in self._reads:
            self._reads.pop(event.id)(event)
        else:
            self.shard_exchange.transferred(event)
