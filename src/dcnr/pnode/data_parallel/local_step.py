"""A contributor's work in one step: fetches examples, computes microbatches, accumulates their gradients and writes the sums as shards."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Protocol

from dcnr.community.trust.sums import GPU_CLASS, SUM, SumReceipt, signable
from dcnr.ids import PeerId, Sha256
from dcnr.model.graph import Definition
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.data_parallel.exchange import ShardExchange
from dcnr.pnode.data_parallel.worker_process import ModelProcess
from dcnr.pnode.hosting.assignment import Sign
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Release, Retain, TensorRef
from dcnr.protocol.machine.flow import Flows
from dcnr.protocol.ranges import ranges


class StepListener(Protocol):
    """Receives the progress of the steps of a contributor."""

    computed: int

    def advance(self, *, report: bool = False) -> None: ...

    def spare_bytes(self) -> int: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class SumSigner:
    """The identity with which a contributor in a community signs the receipts of its gradient sums."""

    peer: PeerId
    numeric_class: str
    sign: Sign


@dataclass(slots=True, kw_only=True)
class _LocalSum:
    microbatches: set[int] = field(default_factory=set)
    written: bool = False
    """Whether writing this gradient sum as shards has begun, so that no more gradients are added to it."""
    shards: tuple[m.Slice, ...] = ()
    receipt: tuple[m.Signed, ...] = ()
    reported: bool = False
    """Whether the contributor has told the owner the shards of this gradient sum since the owner's newest ``Work`` message."""


class LocalStep:
    """A contributor's microbatches and gradient sums of ``step``, computed with the weights ``version``."""

    def __init__(
        self,
        step: int,
        version: str,
        listener: StepListener,
        definition: Definition,
        identity: SumSigner | None,
        exchange: ShardExchange,
        flows: Flows,
        out: list[Effect],
    ) -> None:
        self._listener, self._definition, self._identity = listener, definition, identity
        self._exchange, self._flows, self._out = exchange, flows, out
        self.step, self.version = step, version
        self.work: m.Work | None = None
        """The newest ``Work`` message for this step from the current owner and placement."""
        self._assigned: tuple[int, ...] = ()
        """The microbatches that the owner has assigned to this contributor, in order, including speculative repeats of a straggler's."""
        self._credited: tuple[int, ...] = ()
        """The microbatches whose gradients the owner wants in this contributor's sum: the assigned ones without speculative repeats."""
        self._examples: dict[int, tuple[TensorRef, ...] | None] = {}
        """Prefetched examples of the microbatches that have not started; ``None`` = they are being fetched."""
        self._begun: set[int] = set()
        self._hashes: dict[int, tuple[Sha256, ...]] = {}
        """Hashes of the example columns of each started microbatch, for the receipt."""
        self._computed: dict[int, m.Computed] = {}
        self._uncredited: set[int] = set()
        """Computed microbatches whose gradients are not in a sum yet: the worker process keeps them until the owner wants them added."""
        self._from_gpu: Counter[int] = Counter()
        """Per microbatch, the computations that may run on the GPU, or whose gradient from the GPU the worker process may hold."""
        self._sums: dict[int, _LocalSum] = {}
        self._unreported: list[int] = []
        """Microbatches that this contributor has computed, and whose losses its next report to the session's owner must include."""

    def follow(self, work: m.Work, compute: tuple[int, ...], repeat: tuple[int, ...]) -> None:
        self.work, self._credited = work, compute
        self._assigned = tuple(dict.fromkeys((*compute, *repeat)))
        self._release_examples(sorted(self._examples.keys() - self._assigned))
        self.repeat_everything()

    # --- reports --------------------------------------------------------------------------------------------

    def repeat_everything(self) -> None:
        """Puts all computed microbatches and sums of the step into the next report again, because the owner may have discarded them."""
        self._unreported = sorted(self._computed)
        for local_sum in self._sums.values():
            local_sum.reported = False

    def report(self) -> m.StepContribution:
        """Returns the step's microbatch results and sums that the contributor has yet to tell the owner, and marks them as reported."""
        report = m.StepContribution(
            step=self.step,
            number=0 if self.work is None else self.work.number,
            computed=tuple(self._computed[number] for number in self._unreported),
            sums=tuple(
                m.Sum(
                    number=number,
                    microbatches=ranges(sorted(local_sum.microbatches)),
                    slices=() if local_sum.reported else local_sum.shards,
                    receipt=() if local_sum.reported else local_sum.receipt,
                )
                for number, local_sum in self._sums.items()
                if local_sum.microbatches
            ),
        )
        self._unreported = []
        for local_sum in self._sums.values():
            local_sum.reported = bool(local_sum.shards)
        return report

    # --- forgetting -----------------------------------------------------------------------------------------

    def forget(self, process: ModelProcess | None, microbatches: Iterable[int] | None = None) -> None:
        """Discards the gradients of these microbatches (``None`` = all) and the sums that contain them, so that they can be recomputed."""
        forgotten = set(self._begun if microbatches is None else microbatches)
        if not forgotten:
            return
        if process is not None and process.computes(self.step, self.version):
            process.run(tasks.Forget(step=self.step, microbatches=tuple(sorted(forgotten)))).ask(lambda ready: None)
        self._from_gpu.subtract(number for number, done in self._computed.items() if done.gpu and number in forgotten)
        self._begun -= forgotten
        self._uncredited -= forgotten
        self._computed = {number: result for number, result in self._computed.items() if number not in forgotten}
        self._unreported = [number for number in self._unreported if number not in forgotten]
        self._sums = {
            number: local_sum for number, local_sum in self._sums.items() if not local_sum.microbatches & forgotten
        }

    def end(self) -> None:
        """Releases the step's prefetched examples."""
        self._release_examples(list(self._examples))
        self._begun = set()

    def _release_examples(self, numbers: Iterable[int]) -> None:
        if handles := tuple(tensor.handle for number in numbers for tensor in self._examples.pop(number) or ()):
            self._out.append(Release(handles=handles))

    # --- microbatches ---------------------------------------------------------------------------------------

    def pending(self) -> list[int]:
        """Returns the assigned microbatches that have not started."""
        return [] if self.work is None else [number for number in self._assigned if number not in self._begun]

    def read(self, number: int, fetch: Callable[[m.Work, int, Callable[[tuple[TensorRef, ...]], None]], None]) -> None:
        """Prefetches the examples of a microbatch with ``fetch``, even while the weights are still on their way."""

        def arrived(tensors: tuple[TensorRef, ...]) -> None:
            # A microbatch that was withdrawn and assigned again has two fetches.
            if number in self._examples and self._examples[number] is None:
                self._examples[number] = tensors
                self._listener.advance()
            else:
                self._out.append(Release(handles=tuple(tensor.handle for tensor in tensors)))

        if number not in self._examples and self.work is not None:
            self._examples[number] = None
            fetch(self.work, number, arrived)

    def compute(self, process: ModelProcess, work: m.Work, threads: int) -> bool:
        """Starts pending microbatches in order, as far as examples and threads allow. Returns whether all have started."""
        for number in self.pending():
            rows = self._examples.get(number)
            if rows is None or not process.has_capacity((work.gpu and process.gpu_lanes) or threads):
                return False
            del self._examples[number]
            self._begin(process, work, number, rows, threads)
        return True

    def _begin(
        self, process: ModelProcess, work: m.Work, number: int, rows: tuple[TensorRef, ...], threads: int
    ) -> None:
        self._begun.add(number)
        self._from_gpu[number] += work.gpu
        self._hashes[number] = tuple(Sha256(column.digest or "") for column in rows)
        if self._identity is not None:
            # Retain the examples as evidence: any microbatch may become part of an audit while it is being computed.
            self._out += (Retain(session=tasks.shared(work.session), step=work.step, tensor=each) for each in rows)

        def finished(result: tasks.MicrobatchDone) -> None:
            self._listener.computed += 1
            self._from_gpu[number] -= work.gpu and not result.gpu
            if new := number in self._begun and number not in self._computed:
                squares, metrics = dict(result.squares), self._definition.metrics
                self._computed[number] = m.Computed(
                    microbatch=number,
                    losses=result.losses,
                    squares=tuple(squares[each.name] for each in metrics if each.type == "activation_rms"),
                    finite=result.finite,
                    seconds=result.seconds,
                    gpu=result.gpu,
                )
                self._unreported.append(number)
                if result.finite and all(map(math.isfinite, result.losses)):
                    self._uncredited.add(number)
            self._listener.advance(report=new and all(each in self._computed for each in self._assigned))

        task = tasks.Microbatch(
            step=self.step,
            microbatch=number,
            columns=rows,
            valid_targets=self._valid(work),
            gpu=work.gpu,
            gpu_failure=process.gpu_failure or work.gpu_failure,
            threads=threads,
            spare_bytes=self._listener.spare_bytes(),
        )
        process.run(task).ask(finished)

    def _valid(self, work: m.Work) -> tuple[int, ...]:
        """Returns the step's number of valid targets for each loss."""
        valid = {cost.vnode: cost.count for cost in work.valid_targets}
        return tuple(valid[cost.node_id] for cost in self._definition.costs)

    # --- sums -----------------------------------------------------------------------------------------------

    def add(self, process: ModelProcess, work: m.Work) -> None:
        """Adds the gradients that the owner wants from this PNode to the open sum, and writes the closed sums that it wants as shards."""
        # Discard the speculative repeats whose gradients the owner takes from another contributor.
        self.forget(process, self._uncredited.difference(self._assigned))
        for number, local_sum in list(self._sums.items()):
            if number >= work.sum:
                continue
            if number not in work.deliver:
                self.forget(process, local_sum.microbatches)
            elif not local_sum.written:
                local_sum.written = True
                self._flows.start(self._write(process, work, local_sum))
        if credited := sorted(self._uncredited.intersection(self._credited)):
            self._uncredited.difference_update(credited)
            self._sums.setdefault(work.sum, _LocalSum()).microbatches.update(credited)
            process.run(tasks.Credit(step=self.step, microbatches=tuple(credited))).ask(lambda credited: None)

    async def _write(self, process: ModelProcess, work: m.Work, local_sum: _LocalSum) -> None:
        numbers = sorted(local_sum.microbatches)
        rows, losses = tuple(self._hashes[n] for n in numbers), tuple(self._computed[n].losses for n in numbers)
        squares, identity = tuple(signable(self._computed[n].squares) for n in numbers), self._identity
        from_gpu = any(self._from_gpu[n] > 0 for n in numbers)
        task = tasks.WriteSum(step=work.step, slices=work.slices, digests=identity is not None)
        written: tasks.Sliced = await process.run(task)
        local_sum.shards = self._exchange.written(work.step, written.slices)
        if identity is not None:
            receipt = SumReceipt(
                peer=identity.peer,
                session=work.session,
                step=work.step,
                version=work.version,
                numeric_class=GPU_CLASS if from_gpu else identity.numeric_class,
                microbatches=ranges(numbers),
                valid_targets=self._valid(work),
                rows=rows,
                losses=losses,
                squares=squares,
                digests=written.digests,
            )
            local_sum.receipt = (identity.sign(SUM, receipt.to_bytes()),)
        self._listener.advance(report=True)
