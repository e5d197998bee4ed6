"""The assignment of one step's microbatches to contributors, which guarantees that each gradient counts exactly once.

A microbatch belongs to one gradient sum of one contributor at a time, and is added to no other. It moves to another contributor only when
the first one is lost, or has confirmed that it will not add it. So complete sums never overlap.
"""

from __future__ import annotations

import math
from bisect import bisect_left, insort
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.ranges import Ranges, microbatches, ranges


@dataclass(slots=True, kw_only=True, eq=False)
class PartialSum:
    """One contributor's sum of the gradients of some microbatches."""

    given: dict[int, None] = field(default_factory=dict)
    """The microbatches whose gradients a contributor is to add to this sum, in the order in which it computes them."""
    added: frozenset[int] = frozenset()
    """The microbatches whose gradients the contributor has reported as added to this gradient sum."""
    audit: bool = False
    """Whether this sum only recomputes another contributor's sum for an audit."""
    written: bool = False
    """Whether the contributor has written this gradient sum as shards. It then counts until it is voided, even if the contributor is lost."""


@dataclass(slots=True, kw_only=True)
class Workload:
    """The microbatches and gradient sums of one contributor in one step."""

    sum: int = 1
    """Sequence number of the contributor's open gradient sum, to which it currently adds. Sums with lower numbers are closed."""
    sums: dict[int, PartialSum] = field(default_factory=dict)
    """The contributor's gradient sums, by number."""
    repeated: dict[int, None] = field(default_factory=dict)
    """Microbatches of stragglers that this contributor computes speculatively."""
    computed: set[int] = field(default_factory=set)
    """All microbatches of the step that the contributor has computed, whether or not it has added their gradients to a sum."""
    revoked: dict[int, int] = field(default_factory=dict)
    """Microbatches that this contributor must give up to a faster one, with the number of its first work order without them; 0 = unsent."""

    def unfinished(self) -> list[int]:
        """The contributor's own microbatches that it has yet to compute, in order."""
        partial = self.sums.get(self.sum)
        if partial is None:
            return []
        return [number for number in partial.given if number not in self.computed and number not in partial.added]

    def speculative(self) -> list[int]:
        """The microbatches of stragglers that the contributor has yet to compute."""
        return [number for number in self.repeated if number not in self.computed]

    @property
    def open(self) -> PartialSum:
        """The gradient sum to which the contributor currently adds."""
        return self.sums.get(self.sum) or PartialSum()

    @property
    def given(self) -> int:
        """Number of microbatches in the contributor's sums, except those for audits."""
        return sum(len(each.given) for each in self.sums.values() if not each.audit)

    @property
    def idle(self) -> bool:
        return not self.unfinished() and not self.repeated

    @property
    def auditing(self) -> bool:
        """Whether the contributor's open sum is for an audit, so that it can get no other microbatches."""
        return self.sum in self.sums and self.sums[self.sum].audit

    @property
    def free(self) -> bool:
        """Whether the contributor has nothing to compute, and no open sum."""
        return self.idle and not self.open.given


@dataclass(frozen=True, slots=True, kw_only=True)
class WrittenSum:
    """A complete gradient sum that a contributor has written as shards."""

    peer: PeerId
    microbatches: Ranges
    shards: tuple[m.Slice, ...]
    receipt: tuple[m.Signed, ...]
    audit: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkOrder:
    """The fields of a :class:`~dcnr.protocol.messages.Work` message that say which microbatches to compute and which sums to write."""

    sum: int
    compute: Ranges
    repeat: Ranges
    deliver: tuple[int, ...]


class MicrobatchAssignment:
    """Tracks which contributor computes which microbatch of one step. All methods are idempotent."""

    def __init__(
        self, step: int, count: int, shards: int, shard_bytes: float = math.inf, sizes: Sequence[float] = ()
    ) -> None:
        """``count`` is the number of microbatches in the step, and ``shards`` the number of shards of each gradient sum. A sum with a
        shard of more than ``shard_bytes`` is not used, because its receiver would have to store that. ``sizes``: see :attr:`sizes`."""
        self.step = step
        self.count = count
        self.shards, self._shard_bytes = shards, shard_bytes
        self.sizes = sizes or (1.0,) * count
        """The tokens of each microbatch, as a multiple of the session's mean. They are all 1 if the lengths of examples are not known."""
        self.waiting = sorted(range(count), key=self._rank)
        """The step's microbatches that are not assigned to any contributor: the longest first, and equal ones ascending."""
        self.workloads: dict[PeerId, Workload] = {}
        self.changed: dict[PeerId, None] = {}
        """Contributors whose work orders have changed since they were sent."""
        self.written: list[WrittenSum] = []
        """Queue of the gradient sums that contributors have just completed. The step takes them from here into its reduction."""
        self._counted = 0
        """Number of the step's microbatches that are in complete gradient sums. The step is computed when all are."""
        self._heirs: dict[int, PeerId] = {}
        """Per microbatch that is being taken from a straggler, the contributor that has computed it speculatively and will get it."""
        self._last_sums: dict[PeerId, int] = {}
        """Per lost contributor, the number of its newest gradient sum. If it returns, it gets a higher one, since it may still add to that."""

    def _rank(self, number: int) -> tuple[float, int]:
        return -self.sizes[number], number

    def size_of(self, numbers: Iterable[int]) -> float:
        """The total size of these microbatches."""
        return sum(self.sizes[number] for number in numbers)

    # --- who is there ---------------------------------------------------------------------------------------

    def join(
        self, peer: PeerId, reported: Sequence[m.Sum] = (), computed: Collection[int] = (), *, take: bool = False
    ) -> None:
        """Add a contributor to the step, or start it afresh. Its ``reported`` sums of this step are forgotten or, with ``take``, count if
        nobody else computes the same: then it must not be adding to them. ``computed``: the microbatches that it has computed."""
        workload = self.workloads[peer] = Workload()
        workload.sum += max([self._last_sums.get(peer, 0), *(each.number for each in reported)])
        self.changed[peer] = None
        # It computes those of forgotten sums again.
        workload.computed = set(computed).difference(
            *(microbatches(each.microbatches, self.count) or () for each in reported)
        )
        for each in reported if take else ():
            numbers = microbatches(each.microbatches, self.count)
            if numbers and set(numbers) <= set(self.waiting) and self._usable(each):
                self.waiting = [number for number in self.waiting if number not in numbers]
                workload.sums[each.number] = PartialSum(given=dict.fromkeys(numbers))
        self._take(peer, reported)

    def lost(self, peer: PeerId) -> None:
        """Reassign the microbatches of a lost contributor, except those in its complete sums, which may have arrived."""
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
        """Reassign the microbatches of a complete sum that has been lost or rejected."""
        numbers = microbatches(sum, self.count) or ()
        self._counted -= len(numbers)
        self._pass_on(numbers)

    def _pass_on(self, numbers: Iterable[int]) -> None:
        """Reassign microbatches, preferably to a contributor that has already computed them speculatively."""
        for number in numbers:
            heir = self._heirs.pop(number, None) or next(self._repeating(number), None)
            if heir is None:
                insort(self.waiting, number, key=self._rank)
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

    def give(self, peer: PeerId, count: int, size: float = math.inf) -> None:
        """Assign to a contributor the next ``count`` unassigned microbatches of at most this ``size``."""
        first = bisect_left(self.waiting, (-size, 0), key=self._rank)
        for number in self.waiting[first : first + count]:
            self._give(peer, number)
        del self.waiting[first : first + count]

    def repeat(self, peer: PeerId, number: int) -> None:
        """Let a contributor speculatively compute a microbatch that a straggler has not finished."""
        self.workloads[peer].repeated[number] = None
        self.changed[peer] = None

    def end_repetitions(self) -> None:
        """Cancel the speculative computation of microbatches that their own contributors have finished."""
        open = {
            number for workload in self.workloads.values() for number in (*workload.unfinished(), *workload.revoked)
        }
        for peer, workload in self.workloads.items():
            for number in [number for number in workload.repeated if number not in open]:
                self._drop(peer, number)

    def close(self, peer: PeerId) -> None:
        """Close a contributor's open sum if it has all its microbatches, so that it is written and reduced."""
        workload = self.workloads[peer]
        partial = workload.sums.get(workload.sum)
        if partial is not None and partial.given and partial.added == partial.given.keys():
            workload.sum += 1
            self.changed[peer] = None

    # --- audits -----------------------------------------------------------------------------------------------

    def audit(self, peer: PeerId, sum: Ranges) -> PartialSum:
        """Assign to an idle contributor the microbatches of another one's gradient sum, to recompute it for an audit."""
        workload = self.workloads[peer]
        partial = workload.sums[workload.sum] = PartialSum(
            given=dict.fromkeys(microbatches(sum, self.count) or ()), audit=True
        )
        workload.computed.difference_update(partial.given)  # It has forgotten those that it had repeated.
        self.changed[peer] = None
        return partial

    def audits(self, peer: PeerId, partial: PartialSum) -> bool:
        """Whether a contributor is still computing the audit sum ``partial``."""
        return peer in self.workloads and partial in self.workloads[peer].sums.values()

    def end_audit(self, peer: PeerId, partial: PartialSum) -> None:
        """Make an auditor forget its audit sum, so that it can be assigned the same microbatches."""
        if self.audits(peer, partial):
            workload = self.workloads[peer]
            workload.sum += workload.sums.get(workload.sum) is partial
            workload.sums = {number: each for number, each in workload.sums.items() if each is not partial}
            workload.computed.difference_update(partial.given)
            self.changed[peer] = None

    # --- reports of contributors ----------------------------------------------------------------------------

    def record(self, peer: PeerId, number: int, reported: Sequence[m.Sum], computed: Iterable[int]) -> bool:
        """Record a contributor's report on work order ``number``. Returns ``False`` if a sum is malformed or has unassigned microbatches."""
        workload = self.workloads[peer]
        workload.computed.update(computed)
        if not self._take(peer, reported):
            return False
        added = frozenset[int]().union(*(partial.added for partial in workload.sums.values()))
        for revoked, since in list(workload.revoked.items()):
            if revoked not in added and 0 < since <= number:
                del workload.revoked[revoked]
                self._pass_on((revoked,))
        # A microbatch that was computed speculatively moves here, once its contributor confirms that it has not added it.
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
                summed = ranges(sorted(partial.added))
                self.written.append(
                    WrittenSum(
                        peer=peer, microbatches=summed, shards=each.slices, receipt=each.receipt, audit=partial.audit
                    )
                )
        return True

    def _usable(self, reported: m.Sum) -> bool:
        valid = all(each.is_valid() and each.size_bytes <= self._shard_bytes for each in reported.slices)
        return valid and len(reported.slices) in (0, self.shards)

    def _drop(self, peer: PeerId, number: int) -> None:
        """Cancel a contributor's speculative computation of a microbatch, because another one has computed it."""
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
        """The current work order of a contributor."""
        workload = self.workloads[peer]
        partial = workload.open
        return WorkOrder(
            sum=workload.sum,
            compute=ranges(partial.given),
            repeat=ranges(workload.repeated),
            deliver=tuple(number for number, each in workload.sums.items() if number < workload.sum and each.given),
        )

    def ordered(self, peer: PeerId, number: int) -> None:
        """Record that a contributor's current work order was sent with the sequence ``number``."""
        workload = self.workloads[peer]
        self.changed.pop(peer, None)
        workload.revoked = {revoked: since or number for revoked, since in workload.revoked.items()}

    def unwritten(self, peer: PeerId) -> list[PartialSum]:
        """The gradient sums that a contributor was told to close, but has not written as shards yet."""
        workload = self.workloads.get(peer, Workload())
        return [
            partial
            for number, partial in workload.sums.items()
            if partial.given and number < workload.sum and not partial.written
        ]

    def owed(self, peer: PeerId) -> set[tuple[str, int]]:
        """A contributor's outstanding actions that should take almost no time: write sums, add computed gradients, return microbatches."""
        workload = self.workloads[peer]
        partial = workload.open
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
        """Whether the contributors' complete gradient sums cover every microbatch of the step."""
        return self._counted == self.count
