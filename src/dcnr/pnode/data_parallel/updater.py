"""Updates the complete model of a session with the sums of its contributors (:mod:`dcnr.pnode.data_parallel.contributor`), and publishes the weights.

A :class:`~dcnr.pnode.hosting.host.Host` has these parts in place of those that compute microbatches. The states are in the process that computes them,
and their objects in the home.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace

from dcnr.ids import Sha256, VNodeId
from dcnr.machine import Admit, Delete, Download, Effect, Handle, Obtain
from dcnr.pnode.audit.receipts import Receipts
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.data_parallel.exchange import as_slices, discard_received, release
from dcnr.pnode.data_parallel.group import Cut
from dcnr.pnode.data_parallel.worker_process import Process, Processes
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.pnode.hosting.loading import Loading
from dcnr.pnode.hosting.snapshots import Snapshots
from dcnr.protocol import messages as m
from dcnr.protocol.ranges import microbatches


class ModelLoading(Loading):
    """Gets the states of all VNodes into the home. ``open`` is called when they are there."""

    def __init__(self, host: Assignment, receipts: Receipts, open: Callable[[], None]) -> None:
        super().__init__(host, receipts, lambda vnode: None)
        self._missing = set(host.states)
        self._open = open

    def _getting(self, download: Download) -> Effect:
        return Obtain(**{name: getattr(download, name) for name in Download.__slots__})

    def obtained(self, id: int) -> None:
        self._arrived(self._downloads.pop(id))

    async def _create(self, vnode: VNodeId, source: Handle | None) -> None:
        self._arrived(vnode)

    def _arrived(self, vnode: VNodeId) -> None:
        self._missing.discard(vnode)
        if not self._missing:
            self._open()


class ModelSnapshots(Snapshots):
    """The process writes the objects."""

    process: Process

    def inherit(self, before: Snapshots) -> None:
        super().inherit(before)
        self._delete_since(before.objects())

    def _uploads_most(self) -> float:
        """Sums need the line, too."""
        return self._host.limits.sent_at_once

    async def _write(self, step: int, vnodes: list[VNodeId]) -> None:
        written: tasks.StatesWritten = await self.process.run(tasks.WriteStates(vnodes=tuple(vnodes)))
        for vnode, sha256, size_bytes in written.states:
            self._in_home(vnode, step, sha256, size_bytes)

    def _delete_since(self, before: Collection[Sha256]) -> None:
        """By name, because the process may be writing others."""
        if unused := tuple(sorted(set(before) - self.objects())):
            self._host.out.append(Delete(session=self._host.session, objects=unused, own=True))


class Updating:
    """See the module's docstring."""

    def __init__(self, host: Assignment, processes: Processes, snapshots: ModelSnapshots) -> None:
        self._host = host
        self._processes = processes
        self._snapshots = snapshots
        self.cut: Cut | None = None
        """If a group holds the model."""
        self._process: Process | None = None
        self._shared = tasks.shared(host.session)
        self._wanted: m.Gather | None = None
        self._gathering = False
        self._published: dict[int, m.Published] = {}
        """By step, the newest ones. Others may still need their objects."""

    def begin(self) -> None:
        """The ticket is accepted."""
        process = self._processes.begin(self._host.session, updates=True, delay=self._host.recipe.delay, cut=self.cut)
        self._process = self._snapshots.process = process
        self.admit(self._host.tickets.shelf_token)

    def admit(self, token: str) -> None:
        """Let others with this token bring sums and read what is published."""
        self._host.out.append(Admit(session=self._shared, token=token))

    def adopted(self) -> None:
        """The owner has changed. An update that the previous one has ordered still needs its sums."""
        if not self._gathering and self._wanted is None:
            self._host.out.append(discard_received(self._host.session))

    def has(self, process: Process) -> bool:
        return process is self._process

    def open(self) -> None:
        """All states are in the home."""
        self._host.flows.start(self._open())

    async def _open(self) -> None:
        host, process = self._host, self._process
        assert process is not None
        tickets = host.tickets
        states = tuple((v, state.ref.sha256) for v, state in host.states.items() if state.ref.sha256)
        opened: tasks.Opened = await process.change(
            tasks.Open(
                session=host.session,
                definition=tickets.definition.decode(),
                record=tickets.record.decode(),
                step=tickets.base_step,
                states=states,
                begin=tickets.base_step == 0,  # Its initial weights may be those of another session.
                updates=True,
            )
        )
        host.report(
            host.begins_after,
            m.Loaded(session=host.session, instance=host.instance, vnodes=tuple(host.states), local=len(states)),
        )
        step = tickets.base_step
        self._published[step] = replace(self._message(step, opened.version), earlier=opened.earlier)
        process.has(opened.version, step, opened.earlier)
        for vnode, state in host.states.items():
            state.elsewhere = True
            self._snapshots.loaded(vnode)
        self._go_on()

    def gather(self, message: m.Gather) -> None:
        """A repetition is answered again."""
        self._wanted = message
        self._go_on()

    def _go_on(self) -> None:
        process, wanted = self._process, self._wanted
        if process is None or not process.version or wanted is None or self._gathering:
            return
        self._wanted = None
        known = self._published.get(wanted.step)
        complete = known is not None and any(weights.complete for weights in known.weights)
        if known is not None and (complete or not wanted.complete or wanted.step != process.step):
            self._host.report(wanted.step, known)
        elif wanted.step in (process.step, process.step + 1):
            self._gathering = True
            self._host.flows.start(self._gather(process, wanted))

    async def _gather(self, process: Process, wanted: m.Gather) -> None:
        host, step = self._host, wanted.step
        published = await self._update(process, wanted) if step > process.step else self._published[step]
        if wanted.complete and published.version:
            written: tasks.Sliced = await process.run(tasks.WriteWeights(slices=wanted.slices))
            weights = m.Weights(step=step, version=published.version, before="", slices=as_slices(written.slices))
            published = replace(published, weights=(*published.weights, weights))
        self._published[step] = published
        host.report(step, published)
        self._gathering = False
        self._go_on()

    def _message(self, step: int, version: str) -> m.Published:
        host = self._host
        return m.Published(session=host.session, instance=host.instance, step=step, version=version, weights=())

    async def _update(self, process: Process, wanted: m.Gather) -> m.Published:
        host, step = self._host, wanted.step
        self._discard()
        for each in wanted.summands:
            found = microbatches(each.microbatches, host.recipe.microbatches) or ()
            await process.run(
                tasks.AddSum(step=step, slice=each.slice, slices=wanted.slices, sha256=each.sha256, microbatches=found)
            )
        changing = [vnode for vnode, state in host.states.items() if state.updates]
        await self._snapshots.wait_for_copies(changing)
        done: tasks.ModelUpdated = await process.change(tasks.UpdateModel(step=step, slices=wanted.slices))
        for vnode in changing:
            host.states[vnode].version = step
        published = replace(
            self._message(step, ""),
            loss=wanted.loss,
            grad_scale=done.grad_scale,
            not_finite=done.not_finite,
            metrics=tuple(m.MetricValue(name=name, value=value) for name, value in done.metrics),
            update_s=done.seconds,
        )
        if done.not_finite:
            return published  # The owner decides, and nothing more is computed with these weights.
        weights = m.Weights(
            step=step, version=done.version, before=process.version, slices=as_slices(done.update.slices)
        )
        process.has(done.version, step)
        self._snapshots.updated(step, changing)
        return replace(published, version=done.version, earlier=process.earlier, weights=(weights,))

    def _discard(self) -> None:
        """Published weights that nobody needs any more. Sums may be arriving, so they are deleted by name."""
        old = [self._published.pop(step) for step in sorted(self._published)[: -self._host.limits.published_kept]]
        if unused := tuple(each.sha256 for one in old for weights in one.weights for each in weights.slices):
            self._host.out.append(Delete(session=self._shared, objects=unused))

    def end(self) -> None:
        """The host is dropped."""
        if self._process is not None:
            self._host.out += release(self._host.session)
            if self._processes.current is self._process:
                self._processes.end()
