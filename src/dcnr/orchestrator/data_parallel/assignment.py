"""Who computes which microbatch of one step.

A microbatch belongs to one sum of one contributor at a time, and is added to no other. It moves to another contributor only when the first
one is lost, or has confirmed that it will not add it. So complete sums never overlap, and together they have each microbatch once.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.ranges import Ranges, microbatches, ranges


@dataclass(slots=True, kw_only=True, eq=False)
class PartialSum:
    """A sum of one contributor."""

    given: dict[int, None] = field(default_factory=dict)
    """The microbatches that it shall have, in the order in which they are computed."""
    added: frozenset[int] = frozenset()
    """Those that were added, as the contributor says."""
    audit: bool = False
    """Another contributor has the same microbatches, and it is that sum that counts."""
    written: bool = False
    """It is complete, and on its way to the updaters. It counts until it is void, even if the contributor is lost."""


@dataclass(slots=True, kw_only=True)
class Workload:
    """What one contributor does."""

    sum: int = 1
    """Number of the sum to which it adds."""
    sums: dict[int, PartialSum] = field(default_factory=dict)
    """By the number of the sum."""
    repeated: dict[int, None] = field(default_factory=dict)
    """Microbatches of others that it computes, too."""
    computed: set[int] = field(default_factory=set)
    """All that it has computed, whether they were added or not."""
    revoked: dict[int, int] = field(default_factory=dict)
    """Microbatches that another contributor shall have, with the number of the first order without them; 0 = it was not sent."""

    def unfinished(self) -> list[int]:
        """What it still has to compute of its own, in this order."""
        partial = self.sums.get(self.sum)
        if partial is None:
            return []
        return [number for number in partial.given if number not in self.computed and number not in partial.added]

    @property
    def idle(self) -> bool:
        return not self.unfinished() and not self.repeated

    @property
    def auditing(self) -> bool:
        """Whether it adds to the sum of an audit, so that it can get no other microbatches."""
        return self.sum in self.sums and self.sums[self.sum].audit

    @property
    def free(self) -> bool:
        """Whether it has nothing to compute, and no open sum."""
        return self.idle and not self.sums.get(self.sum, PartialSum()).given


@dataclass(frozen=True, slots=True, kw_only=True)
class WrittenSum:
    """A complete one."""

    peer: PeerId
    microbatches: Ranges
    shards: tuple[m.Slice, ...]
    receipt: tuple[m.Signed, ...]
    audit: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkOrder:
    """The part of :class:`~dcnr.protocol.messages.Work` that is decided here."""

    sum: int
    compute: Ranges
    repeat: Ranges
    deliver: tuple[int, ...]


class MicrobatchAssignment:
    """See the module's docstring. All methods may be repeated."""

    def __init__(self, step: int, count: int, shards: int) -> None:
        """``count``: the number of microbatches. ``slices``: of each sum."""
        self.step = step
        self.count = count
        self.shards = shards
        self.waiting = list(range(count))
        """Those that nobody computes, ascending."""
        self.workloads: dict[PeerId, Workload] = {}
        self.changed: dict[PeerId, None] = {}
        """Contributors whose orders have changed since they were sent."""
        self.written: list[WrittenSum] = []
        """New complete sums. The caller takes them away."""
        self._counted = 0
        """Number of microbatches in complete sums."""
        self._heirs: dict[int, PeerId] = {}
        """Who gets a revoked microbatch."""
        self._last_sums: dict[PeerId, int] = {}
        """Numbers of the newest sums of contributors that were lost. They may still add to them when they are back."""

    # --- who is there ---------------------------------------------------------------------------------------

    def join(
        self, peer: PeerId, reported: Sequence[m.Sum] = (), computed: Collection[int] = (), *, take: bool = False
    ) -> None:
        """A contributor begins, or begins again. ``said``: the sums of this step that it has. They are forgotten, or with ``take`` they count
        if nobody else computes the same: then it must not be adding anything to them. ``computed``: as in :meth:`heard`."""
        workload = self.workloads[peer] = Workload()
        workload.sum += max([self._last_sums.get(peer, 0), *(each.number for each in reported)])
        self.changed[peer] = None
        # It computes those of forgotten sums again.
        workload.computed = set(computed).difference(
            *(microbatches(each.microbatches, self.count) or () for each in reported)
        )
        for each in reported if take else ():
            found = microbatches(each.microbatches, self.count)
            if found and set(found) <= set(self.waiting) and self._usable(each):
                self.waiting = [number for number in self.waiting if number not in found]
                workload.sums[each.number] = PartialSum(given=dict.fromkeys(found))
        self._take(peer, reported)

    def lost(self, peer: PeerId) -> None:
        """Others compute what it had, except for its complete sums, which may have arrived."""
        workload = self.workloads.pop(peer, None)
        self.changed.pop(peer, None)
        if workload is None:
            return
        self._last_sums[peer] = workload.sum
        self._heirs = {number: heir for number, heir in self._heirs.items() if heir != peer}
        for partial in workload.sums.values():
            if not partial.written and not partial.audit:
                self._pass_on(partial.given)
        self._pass_on(workload.revoked)

    def void(self, sum: Ranges) -> None:
        """A complete sum does not count. Its contributor was lost since."""
        numbers = microbatches(sum, self.count) or ()
        self._counted -= len(numbers)
        self._pass_on(numbers)

    def _pass_on(self, numbers: Iterable[int]) -> None:
        """Nobody will add these. Who has computed one of them already gets it."""
        for number in numbers:
            heir = self._heirs.pop(number, None) or next(self._repeating(number), None)
            if heir is None:
                insort(self.waiting, number)
            else:
                self._give(heir, number)

    def _repeating(self, number: int) -> Iterator[PeerId]:
        return (
            peer
            for peer, workload in self.workloads.items()
            if number in workload.repeated and number in workload.computed
        )

    # --- handing out ----------------------------------------------------------------------------------------

    def _give(self, peer: PeerId, number: int) -> None:
        workload = self.workloads[peer]
        workload.repeated.pop(number, None)
        workload.sums.setdefault(workload.sum, PartialSum()).given[number] = None
        self.changed[peer] = None

    def give(self, peer: PeerId, count: int) -> None:
        """Let a contributor compute the next microbatches that wait."""
        for number in self.waiting[:count]:
            self._give(peer, number)
        del self.waiting[:count]

    def repeat(self, peer: PeerId, number: int) -> None:
        """Let a contributor compute a microbatch that another one has not finished."""
        self.workloads[peer].repeated[number] = None
        self.changed[peer] = None

    def end_repetitions(self) -> None:
        """Nobody waits for those whose microbatches others have finished."""
        open = {
            number for workload in self.workloads.values() for number in (*workload.unfinished(), *workload.revoked)
        }
        for peer, workload in self.workloads.items():
            for number in [number for number in workload.repeated if number not in open]:
                self._drop(peer, number)

    def close(self, peer: PeerId) -> None:
        """If a sum has everything that it shall have, nothing more is added to it, and the updaters get it."""
        workload = self.workloads[peer]
        partial = workload.sums.get(workload.sum)
        if partial is not None and partial.given and partial.added == partial.given.keys():
            workload.sum += 1
            self.changed[peer] = None

    # --- audits -----------------------------------------------------------------------------------------------

    def audit(self, peer: PeerId, sum: Ranges) -> PartialSum:
        """Let a contributor that is free compute the sum of another one."""
        workload = self.workloads[peer]
        partial = workload.sums[workload.sum] = PartialSum(
            given=dict.fromkeys(microbatches(sum, self.count) or ()), audit=True
        )
        workload.computed.difference_update(partial.given)  # It has forgotten those that it had repeated.
        self.changed[peer] = None
        return partial

    def audits(self, peer: PeerId, partial: PartialSum) -> bool:
        """Whether it still does."""
        return peer in self.workloads and partial in self.workloads[peer].sums.values()

    def end_audit(self, peer: PeerId, partial: PartialSum) -> None:
        """The contributor forgets the sum, so that it can be given its microbatches."""
        if self.audits(peer, partial):
            workload = self.workloads[peer]
            workload.sum += workload.sums.get(workload.sum) is partial
            workload.sums = {number: each for number, each in workload.sums.items() if each is not partial}
            workload.computed.difference_update(partial.given)
            self.changed[peer] = None

    # --- what contributors say ------------------------------------------------------------------------------

    def record(self, peer: PeerId, number: int, reported: Sequence[m.Sum], computed: Iterable[int]) -> bool:
        """A contributor has followed the order with this ``number``, and has these sums. False = it has added what it should not."""
        workload = self.workloads[peer]
        workload.computed.update(computed)
        if not self._take(peer, reported):
            return False
        added = frozenset[int]().union(*(partial.added for partial in workload.sums.values()))
        for revoked, since in list(workload.revoked.items()):
            if revoked not in added and 0 < since <= number:
                del workload.revoked[revoked]
                self._pass_on((revoked,))
        # What is repeated here and finished first moves here, if the other one agrees.
        for repeated in [number for number in workload.repeated if number in workload.computed]:
            self._revoke(repeated, peer)
        return True

    def _take(self, peer: PeerId, reported: Iterable[m.Sum]) -> bool:
        workload = self.workloads[peer]
        for each in reported:
            partial = workload.sums.get(each.number)
            if partial is None or partial.written:
                continue
            partial.added |= frozenset(microbatches(each.microbatches, self.count) or ())  # A report may be late.
            for number in partial.added & workload.revoked.keys():
                # It was added before the contributor heard that another one shall have it.
                del workload.revoked[number]
                partial.given[number] = None
                if (heir := self._heirs.pop(number, None)) is not None:
                    self._drop(heir, number)
            if not partial.added <= partial.given.keys() or not self._usable(each):
                return False
            if each.slices and each.number < workload.sum and partial.added == partial.given.keys():
                partial.written = True
                self._counted += 0 if partial.audit else len(partial.added)
                found = ranges(sorted(partial.added))
                self.written.append(
                    WrittenSum(
                        peer=peer, microbatches=found, shards=each.slices, receipt=each.receipt, audit=partial.audit
                    )
                )
        return True

    def _usable(self, reported: m.Sum) -> bool:
        return len(reported.slices) in (0, self.shards) and all(each.is_valid() for each in reported.slices)

    def _drop(self, peer: PeerId, number: int) -> None:
        """Another one has added what was repeated here."""
        self.workloads[peer].repeated.pop(number, None)
        self.changed[peer] = None

    def _revoke(self, number: int, heir: PeerId) -> None:
        for peer, workload in self.workloads.items():
            for partial in (partial for partial in workload.sums.values() if not partial.audit):
                if number in partial.added:
                    self._drop(heir, number)
                    return
                if number in partial.given:
                    del partial.given[number]
                    workload.revoked[number] = 0
                    self._heirs[number] = heir
                    self.changed[peer] = None
                    return

    # --- the result -----------------------------------------------------------------------------------------

    def order(self, peer: PeerId) -> WorkOrder:
        """What a contributor shall do."""
        workload = self.workloads[peer]
        partial = workload.sums.get(workload.sum, PartialSum())
        return WorkOrder(
            sum=workload.sum,
            compute=ranges(partial.given),
            repeat=ranges(workload.repeated),
            deliver=tuple(number for number, each in workload.sums.items() if number < workload.sum and each.given),
        )

    def ordered(self, peer: PeerId, number: int) -> None:
        """:meth:`order` was sent with this number."""
        workload = self.workloads[peer]
        self.changed.pop(peer, None)
        workload.revoked = {revoked: since or number for revoked, since in workload.revoked.items()}

    def unwritten(self, peer: PeerId) -> list[PartialSum]:
        """The sums that a contributor is to write."""
        workload = self.workloads.get(peer, Workload())
        return [
            partial
            for number, partial in workload.sums.items()
            if partial.given and number < workload.sum and not partial.written
        ]

    def owed(self, peer: PeerId) -> set[tuple[str, int]]:
        """What a contributor has to do that takes no time to speak of: write sums, add what it has computed, give microbatches back."""
        workload = self.workloads[peer]
        partial = workload.sums.get(workload.sum, PartialSum())
        return {
            *(("write", min(each.given)) for each in self.unwritten(peer)),
            *(
                ("add", number)
                for number in partial.given
                if number in workload.computed and number not in partial.added
            ),
            *(("return", number) for number in workload.revoked),
        }

    @property
    def complete(self) -> bool:
        """Whether complete sums have each microbatch once."""
        return self._counted == self.count
