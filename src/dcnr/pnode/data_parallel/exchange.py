"""This PNode's share of the sharded tree reduction of gradients and of the broadcast of weights (:mod:`dcnr.protocol.messages.shards`)."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Protocol

from dcnr.ids import SessionId, Sha256
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.data_parallel.worker_process import ModelProcess
from dcnr.pnode.jobs import Ids
from dcnr.protocol import messages as m
from dcnr.protocol.machine import (
    Admit,
    Delete,
    Discard,
    Effect,
    Obtain,
    Send,
    StopUpload,
    TransferEvent,
    TransferFailed,
    Upload,
)
from dcnr.protocol.machine.flow import Flows
from dcnr.protocol.ranges import microbatches


class ExchangeClient(Protocol):
    """The view that :class:`ShardExchange` has of its contributor."""

    ticket: m.Contribute

    @property
    def microbatches(self) -> int:
        """Number of microbatches per step."""

    @property
    def process(self) -> ModelProcess | None: ...

    def advance(self) -> None:
        """Called when a shard of the weights has arrived."""


class ShardExchange:
    """Uploads, downloads and, as a reducer, adds shards, as the owner orders. It also deletes the shards that are too old."""

    def __init__(
        self, contributor: ExchangeClient, ids: Ids, out: list[Effect], flows: Flows, max_uploads: int
    ) -> None:
        self._max_uploads = max_uploads
        self._contributor = contributor
        self._shared = tasks.shared(contributor.ticket.session)
        self._ids = ids
        self._out = out
        self._flows = flows
        self._number = 0
        """Sequence number of the owner's newest list of shards to send, fetch and add (``Exchange``). Older lists are ignored."""
        self._orders: dict[int, m.Outcome | None] = {}
        """Outcome of each shard upload, download or addition that the owner has ordered, by order number; ``None`` = not finished."""
        self._running: dict[int, int] = {}
        """Transfer id of each running shard upload or download, by the number of the owner's order."""
        self._unsent: dict[int, m.Transfer] = {}
        """The shard uploads that the owner has ordered and that have not finished, by order number, in the order of their turns."""
        self._transfers: dict[int, Callable[[TransferEvent], None]] = {}
        self._sums: dict[Sha256, int] = {}
        """Step of each gradient shard that was written on this PNode, by hash."""
        self._weights: dict[Sha256, int] = {}
        """Step of each shard of weights, or of an audited sum, whose download was ordered, by hash."""
        self._arrived: set[Sha256] = set()

    # --- orders ---------------------------------------------------------------------------------------------

    def follow(self, message: m.Exchange) -> None:
        if message.number <= self._number:
            return
        self._number = message.number
        orders: tuple[m.Transfer | m.Addition | m.Comparison, ...] = (
            *message.send,
            *message.get,
            *message.add,
            *message.compare,
        )
        self._keep({each.number for each in orders})
        if known := tuple(outcome for outcome in self._orders.values() if outcome is not None):
            self._report(known)
        for transfer in message.send:
            if not self._is_new(transfer.number):
                continue
            if transfer.peer.addresses or transfer.token:
                self._unsent[transfer.number] = transfer
            else:
                self._transfer(Upload, transfer)  # It fails at once, and so takes no turn.
        # Older steps come first. Hashes give every sender another order, so that not all send to the same reducer.
        self._unsent = dict(sorted(self._unsent.items(), key=lambda each: (each[1].step, each[1].object.sha256)))
        self._send()
        for transfer in message.get:
            if self._is_new(transfer.number):
                self._weights[transfer.object.sha256] = transfer.step
                self._transfer(Obtain, transfer)
        for addition in message.add:
            if self._is_new(addition.number):
                self._flows.start(self._reduce(addition))
        for comparison in message.compare:
            if self._is_new(comparison.number):
                self._flows.start(self._compare(comparison))

    def stop(self) -> None:
        """Cancels all shard transfers and additions, because the session's owner has changed or the contribution has ended."""
        self._number = 0
        self._keep(set())
        self._flows.stop()
        self._transfers = {}

    def _keep(self, numbers: set[int]) -> None:
        """Cancels the shard transfers and forgets the owner's orders, except those with these numbers."""
        self._orders = {number: outcome for number, outcome in self._orders.items() if number in numbers}
        self._unsent = {number: order for number, order in self._unsent.items() if number in numbers}
        for number in [number for number in self._running if number not in numbers]:
            self._out.append(StopUpload(id=self._running.pop(number)))

    def _is_new(self, number: int) -> bool:
        new = number not in self._orders
        self._orders.setdefault(number, None)
        return new

    def _ended(self, outcome: m.Outcome) -> None:
        if outcome.number in self._orders:
            self._orders[outcome.number] = outcome
            self._report((outcome,))

    def _report(self, outcomes: tuple[m.Outcome, ...]) -> None:
        ticket = self._contributor.ticket
        message = m.Exchanged(session=ticket.session, epoch=ticket.epoch, outcomes=outcomes)
        self._out.append(Send(peer=ticket.owner, message=message))

    def _send(self) -> None:
        """Starts uploads to ``max_uploads`` different destinations, so that one that hangs cannot stop those to the others. If there are
        fewer destinations, they share the spare slots."""
        running = [order for order in self._unsent.values() if order.number in self._running]
        destinations = {order.peer.peer for order in running}
        for order in list(self._unsent.values()):
            if len(destinations) < self._max_uploads and order.peer.peer not in destinations:
                destinations.add(order.peer.peer)
                running.append(order)
                self._transfer(Upload, order)
        waiting = [order for order in self._unsent.values() if order.number not in self._running]
        for order in waiting[: max(self._max_uploads - len(running), 0)]:
            self._transfer(Upload, order)

    def _transfer(self, kind: type[Upload | Obtain], order: m.Transfer) -> None:
        id, sha256 = self._ids.next(), order.object.sha256

        def ended(event: TransferEvent) -> None:
            self._running.pop(order.number, None)
            reason = (event.reason or "it has failed") if isinstance(event, TransferFailed) else ""
            self._ended(m.Outcome(number=order.number, failure=reason))
            if self._unsent.pop(order.number, None) is not None:
                self._send()
            if kind is Obtain and not reason:
                self._weights.setdefault(sha256, order.step)  # It may have become too old on its way.
                self._arrived.add(sha256)
                self._contributor.advance()

        if not order.peer.addresses and not order.token:
            ended(TransferFailed(id=id, reason=f"PNode {order.peer.peer[:8]} has no address"))
            return
        self._transfers[id] = ended
        self._running[order.number] = id
        self._out.append(
            kind(
                id=id,
                peer=self._contributor.ticket.owner if order.token else order.peer.peer,
                session=self._shared,
                sha256=sha256,
                size_bytes=order.object.size_bytes,
                token=order.token or order.grant or self._contributor.ticket.token,  # The last is for downloads.
                address="" if order.token else ",".join(order.peer.addresses),
            )
        )

    def owns(self, id: int) -> bool:
        return id in self._transfers

    def transferred(self, event: TransferEvent) -> None:
        self._transfers.pop(event.id)(event)

    async def _reduce(self, order: m.Addition) -> None:
        process, count = self._contributor.process, self._contributor.microbatches
        parts = tuple((each.sha256, microbatches(each.microbatches, count) or ()) for each in order.summands)
        written: tasks.Written | tasks.Unusable | str = "it has nothing to add"
        if process is not None and parts:
            index, digests = order.summands[0].slice, tuple(each.digest for each in order.summands)
            task = tasks.AddSlices(step=order.step, slice=index, slices=order.slices, parts=parts, digests=digests)
            written = await process.run(task)
        if isinstance(written, str):
            self._ended(m.Outcome(number=order.number, failure=written))
        elif isinstance(written, tasks.Unusable):
            self._ended(m.Outcome(number=order.number, failure=written.reason, unusable=(written.part,)))
        else:
            self._ended(m.Outcome(number=order.number, total=self.written(order.step, [written])))

    async def _compare(self, order: m.Comparison) -> None:
        process = self._contributor.process
        compared: tasks.Compared | str = "it has nothing to compare"
        if process is not None and order.claimed:
            task = tasks.CompareSums(
                step=order.step,
                microbatches=microbatches(order.claimed[0].microbatches, self._contributor.microbatches) or (),
                own=tuple(each.sha256 for each in order.own),
                claimed=tuple(each.sha256 for each in order.claimed),
                digests=tuple(each.digest for each in order.claimed),
                loss=order.loss,
            )
            compared = await process.run(task)
        if isinstance(compared, tasks.Compared):
            self._ended(m.Outcome(number=order.number, distance=compared.distance))
        else:
            self._ended(m.Outcome(number=order.number, failure=compared))

    # --- objects --------------------------------------------------------------------------------------------

    def written(self, step: int, written: Iterable[tasks.Written]) -> tuple[m.Slice, ...]:
        """Registers the shards of a gradient sum that were written to the home, and returns their descriptions for the owner."""
        shards = as_shards(written)
        self._sums |= {each.sha256: step for each in shards}
        return shards

    def has(self, weights: m.Weights) -> bool:
        return all(each.sha256 in self._arrived for each in weights.slices)

    def delete_unused(self, step: int, kept: int, reading: Collection[Sha256]) -> None:
        """Deletes gradient shards older than ``step``, and weight shards more than ``kept`` steps older, which others may need until then.

        Shards that the worker process is ``reading`` stay.
        """
        sums = [sha256 for sha256, of in self._sums.items() if of < step]
        weights = [sha256 for sha256, of in self._weights.items() if of < step - kept and sha256 not in reading]
        for sha256 in sums:
            del self._sums[sha256]
        for sha256 in weights:
            del self._weights[sha256]
            self._arrived.discard(sha256)
        if sums or weights:
            self._out.append(Delete(session=self._shared, objects=(*sums, *weights)))


def release_shards(session: SessionId) -> list[Effect]:
    """Returns the effects that refuse further uploads and delete all shards of a session."""
    shared = tasks.shared(session)
    return [
        Admit(session=shared, token=""),
        Discard(session=shared, keep=(), guarded=True),
        Discard(session=shared, keep=()),
    ]


def discard_received(session: SessionId) -> Effect:
    """Deletes the gradient shards that others have sent here. Only the previous owner knew their names; a new one has them sent again."""
    return Discard(session=tasks.shared(session), keep=(), guarded=True)


def as_shards(written: Iterable[tasks.Written]) -> tuple[m.Slice, ...]:
    return tuple(m.Slice(sha256=each.sha256, size_bytes=each.size_bytes) for each in written)
