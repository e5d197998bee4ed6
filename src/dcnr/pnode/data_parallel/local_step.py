"""What a contributor (:mod:`dcnr.pnode.data_parallel.contributor`) does for one step: it reads rows, computes microbatches, adds and writes their sums."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Protocol

from dcnr.flow import Flows
from dcnr.ids import PeerId, Sha256
from dcnr.machine import Effect, Release, Retain, TensorRef
from dcnr.model.graph import Definition
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.data_parallel.exchange import Exchanging
from dcnr.pnode.data_parallel.worker_process import Process
from dcnr.pnode.hosting.assignment import Sign
from dcnr.protocol import messages as m
from dcnr.protocol.ranges import ranges
from dcnr.trust.sums import SUM, SumReceipt, signable


class StepListener(Protocol):
    """Receives the progress of the steps of a contributor."""

    computed: int

    def go_on(self, *, report: bool = False) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """Who signs sums in a community."""

    peer: PeerId
    numeric_class: str
    sign: Sign


@dataclass(slots=True, kw_only=True)
class _Sum:
    microbatches: set[int] = field(default_factory=set)
    written: bool = False
    """It gets nothing more."""
    slices: tuple[m.Slice, ...] = ()
    receipt: tuple[m.Signed, ...] = ()
    told: bool = False
    """The owner has heard of the slices since its newest message."""


class Round:
    """The microbatches of ``step`` with the weights ``version``. Effects are appended to ``out``."""

    def __init__(
        self,
        step: int,
        version: str,
        listener: StepListener,
        definition: Definition,
        identity: Identity | None,
        exchange: Exchanging,
        flows: Flows,
        out: list[Effect],
    ) -> None:
        self._listener, self._definition, self._identity = listener, definition, identity
        self._exchange, self._flows, self._out = exchange, flows, out
        self.step, self.version = step, version
        self.work: m.Work | None = None
        """The newest one of this owner and placement."""
        self._wanted: tuple[int, ...] = ()
        """The microbatches that it names, in their order."""
        self._credited: tuple[int, ...] = ()
        """Those of them whose gradients are to be added."""
        self._rows: dict[int, tuple[TensorRef, ...] | None] = {}
        """Of microbatches that have not begun; ``None`` = they are being read."""
        self._begun: set[int] = set()
        self._hashes: dict[int, tuple[Sha256, ...]] = {}
        """Of the columns of the microbatches that have begun."""
        self._computed: dict[int, m.Computed] = {}
        self._apart: set[int] = set()
        """Those whose gradients wait in the process."""
        self._sums: dict[int, _Sum] = {}
        self._untold: list[int] = []
        """Computed ones that the owner has not heard of."""

    def follow(self, work: m.Work, compute: tuple[int, ...], repeat: tuple[int, ...]) -> None:
        self.work, self._credited = work, compute
        self._wanted = tuple(dict.fromkeys((*compute, *repeat)))
        self.repeat_everything()

    # --- reports --------------------------------------------------------------------------------------------

    def repeat_everything(self) -> None:
        """The owner may have had no use for what it was told before."""
        self._untold = sorted(self._computed)
        for found in self._sums.values():
            found.told = False

    def tell(self) -> m.StepContribution:
        """Everything that the owner does not know."""
        said = m.StepContribution(
            step=self.step,
            number=0 if self.work is None else self.work.number,
            computed=tuple(self._computed[number] for number in self._untold),
            sums=tuple(
                m.Sum(
                    number=number,
                    microbatches=ranges(sorted(found.microbatches)),
                    slices=() if found.told else found.slices,
                    receipt=() if found.told else found.receipt,
                )
                for number, found in self._sums.items()
                if found.microbatches
            ),
        )
        self._untold = []
        for found in self._sums.values():
            found.told = bool(found.slices)
        return said

    # --- forgetting -----------------------------------------------------------------------------------------

    def forget(self, process: Process | None, microbatches: Iterable[int] | None = None) -> None:
        """As if they had never been computed; ``None`` = all."""
        forgotten = set(self._begun if microbatches is None else microbatches)
        if not forgotten:
            return
        if process is not None and process.computes(self.step, self.version):
            process.run(tasks.Forget(step=self.step, microbatches=tuple(sorted(forgotten)))).ask(lambda ready: None)
        self._begun -= forgotten
        self._apart -= forgotten
        self._computed = {number: found for number, found in self._computed.items() if number not in forgotten}
        self._untold = [number for number in self._untold if number not in forgotten]
        self._sums = {number: found for number, found in self._sums.items() if not found.microbatches & forgotten}

    def end(self) -> None:
        """Release its rows."""
        if handles := tuple(t.handle for tensors in self._rows.values() for t in tensors or ()):
            self._out.append(Release(handles=handles))
        self._rows, self._begun = {}, set()

    # --- microbatches ---------------------------------------------------------------------------------------

    def open(self) -> list[int]:
        """The microbatches that are wanted and have not begun."""
        return [] if self.work is None else [number for number in self._wanted if number not in self._begun]

    def read(self, number: int, fetch: Callable[[m.Work, int, Callable[[tuple[TensorRef, ...]], None]], None]) -> None:
        """Get the rows of one of them, also while the weights are on their way."""

        def arrived(tensors: tuple[TensorRef, ...]) -> None:
            if number in self._rows:
                self._rows[number] = tensors
                self._listener.go_on()
            else:
                self._out.append(Release(handles=tuple(tensor.handle for tensor in tensors)))

        if number not in self._rows and self.work is not None:
            self._rows[number] = None
            fetch(self.work, number, arrived)

    def compute(self, process: Process, work: m.Work, threads: int) -> bool:
        """Begin what is possible. ``True`` = that was everything."""
        for number in self.open():
            rows = self._rows.get(number)
            if rows is None or not process.free(threads):
                return False
            del self._rows[number]
            self._begin(process, work, number, rows)
        return True

    def _begin(self, process: Process, work: m.Work, number: int, rows: tuple[TensorRef, ...]) -> None:
        self._begun.add(number)
        self._hashes[number] = tuple(Sha256(column.digest or "") for column in rows)
        if self._identity is not None:
            # As evidence of a wrong sum. Any microbatch may become part of an audit while it is being computed.
            self._out += (Retain(session=tasks.shared(work.session), step=work.step, tensor=each) for each in rows)

        def finished(result: tasks.MicrobatchDone) -> None:
            self._listener.computed += 1
            if new := number in self._begun and number not in self._computed:
                squares, metrics = dict(result.squares), self._definition.metrics
                self._computed[number] = m.Computed(
                    microbatch=number,
                    losses=result.losses,
                    squares=tuple(squares[each.name] for each in metrics if each.type == "activation_rms"),
                    finite=result.finite,
                    seconds=result.seconds,
                )
                self._untold.append(number)
                if result.finite and all(map(math.isfinite, result.losses)):
                    self._apart.add(number)
            self._listener.go_on(report=new and len(self._computed) == len(self._begun) and not self._rows)

        task = tasks.Microbatch(step=self.step, microbatch=number, columns=rows, valid_targets=self._valid(work))
        process.run(task).ask(finished)

    def _valid(self, work: m.Work) -> tuple[int, ...]:
        """The number of targets of each cost."""
        valid = {cost.vnode: cost.count for cost in work.valid_targets}
        return tuple(valid[cost.node_id] for cost in self._definition.costs)

    # --- sums -----------------------------------------------------------------------------------------------

    def add(self, process: Process, work: m.Work) -> None:
        """Add the gradients that the owner credits, and write the sums that it wants."""
        # Others have got the credit for what was repeated here.
        self.forget(process, self._apart.difference(self._wanted))
        for number, found in list(self._sums.items()):
            if number >= work.sum:
                continue
            if number not in work.deliver:
                self.forget(process, found.microbatches)
            elif not found.written:
                found.written = True
                self._flows.start(self._write(process, work, found))
        if credited := sorted(self._apart.intersection(self._credited)):
            self._apart.difference_update(credited)
            self._sums.setdefault(work.sum, _Sum()).microbatches.update(credited)
            process.run(tasks.Credit(step=self.step, microbatches=tuple(credited))).ask(lambda credited: None)

    async def _write(self, process: Process, work: m.Work, found: _Sum) -> None:
        numbers = sorted(found.microbatches)
        rows, losses = tuple(self._hashes[n] for n in numbers), tuple(self._computed[n].losses for n in numbers)
        squares, identity = tuple(signable(self._computed[n].squares) for n in numbers), self._identity
        task = tasks.WriteSum(step=work.step, slices=work.slices, digests=identity is not None)
        written: tasks.Sliced = await process.run(task)
        found.slices = self._exchange.written(work.step, written.slices)
        if identity is not None:
            receipt = SumReceipt(
                peer=identity.peer,
                session=work.session,
                step=work.step,
                version=work.version,
                numeric_class=identity.numeric_class,
                microbatches=ranges(numbers),
                valid_targets=self._valid(work),
                rows=rows,
                losses=losses,
                squares=squares,
                digests=written.digests,
            )
            found.receipt = (identity.sign(SUM, receipt.to_bytes()),)
        self._listener.go_on(report=True)
