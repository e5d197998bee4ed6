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
class Share:
    """A sum of one contributor."""

    given: dict[int, None] = field(default_factory=dict)
    """The microbatches that it shall have, in the order in which they are computed."""
    has: frozenset[int] = frozenset()
    """Those that were added, as the contributor says."""
    audit: bool = False
    """Another contributor has the same microbatches, and it is that sum that counts."""
    written: bool = False
    """It is complete, and on its way to the updaters. It counts until it is void, even if the contributor is lost."""


@dataclass(slots=True, kw_only=True)
class Part:
    """What one contributor does."""

    sum: int = 1
    """Number of the sum to which it adds."""
    shares: dict[int, Share] = field(default_factory=dict)
    """By the number of the sum."""
    repeated: dict[int, None] = field(default_factory=dict)
    """Microbatches of others that it computes, too."""
    computed: set[int] = field(default_factory=set)
    """All that it has computed, whether they were added or not."""
    revoked: dict[int, int] = field(default_factory=dict)
    """Microbatches that another contributor shall have, with the number of the first order without them; 0 = it was not sent."""

    def unfinished(self) -> list[int]:
        """What it still has to compute of its own, in this order."""
        share = self.shares.get(self.sum)
        if share is None:
            return []
        return [number for number in share.given if number not in self.computed and number not in share.has]

    @property
    def idle(self) -> bool:
        return not self.unfinished() and not self.repeated

    @property
    def auditing(self) -> bool:
        """Whether it adds to the sum of an audit, so that it can get no other microbatches."""
        return self.sum in self.shares and self.shares[self.sum].audit

    @property
    def free(self) -> bool:
        """Whether it has nothing to compute, and no open sum."""
        return self.idle and not self.shares.get(self.sum, Share()).given


@dataclass(frozen=True, slots=True, kw_only=True)
class WrittenSum:
    """A complete one."""

    peer: PeerId
    microbatches: Ranges
    slices: tuple[m.Slice, ...]
    receipt: tuple[m.Signed, ...]
    audit: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """The part of :class:`~dcnr.protocol.messages.Work` that is decided here."""

    sum: int
    compute: Ranges
    repeat: Ranges
    deliver: tuple[int, ...]


class StepWork:
    """See the module's docstring. All methods may be repeated."""

    def __init__(self, step: int, count: int, slices: int) -> None:
        """``count``: the number of microbatches. ``slices``: of each sum."""
        self.step = step
        self.count = count
        self.slices = slices
        self.waiting = list(range(count))
        """Those that nobody computes, ascending."""
        self.parts: dict[PeerId, Part] = {}
        self.changed: dict[PeerId, None] = {}
        """Contributors whose orders have changed since they were sent."""
        self.written: list[WrittenSum] = []
        """New complete sums. The caller takes them away."""
        self._counted = 0
        """Number of microbatches in complete sums."""
        self._heirs: dict[int, PeerId] = {}
        """Who gets a revoked microbatch."""
        self._sums: dict[PeerId, int] = {}
        """Numbers of the newest sums of contributors that were lost. They may still add to them when they are back."""

    # --- who is there ---------------------------------------------------------------------------------------

    def join(
        self, peer: PeerId, said: Sequence[m.Sum] = (), computed: Collection[int] = (), *, take: bool = False
    ) -> None:
        """A contributor begins, or begins again. ``said``: the sums of this step that it has. They are forgotten, or with ``take`` they count
        if nobody else computes the same: then it must not be adding anything to them. ``computed``: as in :meth:`heard`."""
        part = self.parts[peer] = Part()
        part.sum += max([self._sums.get(peer, 0), *(each.number for each in said)])
        self.changed[peer] = None
        # It computes those of forgotten sums again.
        part.computed = set(computed).difference(*(microbatches(each.microbatches, self.count) or () for each in said))
        for each in said if take else ():
            found = microbatches(each.microbatches, self.count)
            if found and set(found) <= set(self.waiting) and self._usable(each):
                self.waiting = [number for number in self.waiting if number not in found]
                part.shares[each.number] = Share(given=dict.fromkeys(found))
        self._take(peer, said)

    def lost(self, peer: PeerId) -> None:
        """Others compute what it had, except for its complete sums, which may have arrived."""
        part = self.parts.pop(peer, None)
        self.changed.pop(peer, None)
        if part is None:
            return
        self._sums[peer] = part.sum
        self._heirs = {number: heir for number, heir in self._heirs.items() if heir != peer}
        for share in part.shares.values():
            if not share.written and not share.audit:
                self._pass_on(share.given)
        self._pass_on(part.revoked)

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
        return (peer for peer, part in self.parts.items() if number in part.repeated and number in part.computed)

    # --- handing out ----------------------------------------------------------------------------------------

    def _give(self, peer: PeerId, number: int) -> None:
        part = self.parts[peer]
        part.repeated.pop(number, None)
        part.shares.setdefault(part.sum, Share()).given[number] = None
        self.changed[peer] = None

    def give(self, peer: PeerId, count: int) -> None:
        """Let a contributor compute the next microbatches that wait."""
        for number in self.waiting[:count]:
            self._give(peer, number)
        del self.waiting[:count]

    def repeat(self, peer: PeerId, number: int) -> None:
        """Let a contributor compute a microbatch that another one has not finished."""
        self.parts[peer].repeated[number] = None
        self.changed[peer] = None

    def end_repetitions(self) -> None:
        """Nobody waits for those whose microbatches others have finished."""
        open = {number for part in self.parts.values() for number in (*part.unfinished(), *part.revoked)}
        for peer, part in self.parts.items():
            for number in [number for number in part.repeated if number not in open]:
                self._drop(peer, number)

    def close(self, peer: PeerId) -> None:
        """If a sum has everything that it shall have, nothing more is added to it, and the updaters get it."""
        part = self.parts[peer]
        share = part.shares.get(part.sum)
        if share is not None and share.given and share.has == share.given.keys():
            part.sum += 1
            self.changed[peer] = None

    # --- audits -----------------------------------------------------------------------------------------------

    def audit(self, peer: PeerId, sum: Ranges) -> Share:
        """Let a contributor that is free compute the sum of another one."""
        part = self.parts[peer]
        share = part.shares[part.sum] = Share(given=dict.fromkeys(microbatches(sum, self.count) or ()), audit=True)
        part.computed.difference_update(share.given)  # It has forgotten those that it had repeated.
        self.changed[peer] = None
        return share

    def audits(self, peer: PeerId, share: Share) -> bool:
        """Whether it still does."""
        return peer in self.parts and share in self.parts[peer].shares.values()

    def end_audit(self, peer: PeerId, share: Share) -> None:
        """The contributor forgets the sum, so that it can be given its microbatches."""
        if self.audits(peer, share):
            part = self.parts[peer]
            part.sum += part.shares.get(part.sum) is share
            part.shares = {number: each for number, each in part.shares.items() if each is not share}
            part.computed.difference_update(share.given)
            self.changed[peer] = None

    # --- what contributors say ------------------------------------------------------------------------------

    def heard(self, peer: PeerId, number: int, said: Sequence[m.Sum], computed: Iterable[int]) -> bool:
        """A contributor has followed the order with this ``number``, and has these sums. False = it has added what it should not."""
        part = self.parts[peer]
        part.computed.update(computed)
        if not self._take(peer, said):
            return False
        added = frozenset[int]().union(*(share.has for share in part.shares.values()))
        for revoked, since in list(part.revoked.items()):
            if revoked not in added and 0 < since <= number:
                del part.revoked[revoked]
                self._pass_on((revoked,))
        # What is repeated here and finished first moves here, if the other one agrees.
        for repeated in [number for number in part.repeated if number in part.computed]:
            self._revoke(repeated, peer)
        return True

    def _take(self, peer: PeerId, said: Iterable[m.Sum]) -> bool:
        part = self.parts[peer]
        for each in said:
            share = part.shares.get(each.number)
            if share is None or share.written:
                continue
            share.has |= frozenset(microbatches(each.microbatches, self.count) or ())  # A report may be late.
            for number in share.has & part.revoked.keys():
                # It was added before the contributor heard that another one shall have it.
                del part.revoked[number]
                share.given[number] = None
                if (heir := self._heirs.pop(number, None)) is not None:
                    self._drop(heir, number)
            if not share.has <= share.given.keys() or not self._usable(each):
                return False
            if each.slices and each.number < part.sum and share.has == share.given.keys():
                share.written = True
                self._counted += 0 if share.audit else len(share.has)
                found = ranges(sorted(share.has))
                self.written.append(
                    WrittenSum(
                        peer=peer, microbatches=found, slices=each.slices, receipt=each.receipt, audit=share.audit
                    )
                )
        return True

    def _usable(self, said: m.Sum) -> bool:
        return len(said.slices) in (0, self.slices) and all(each.is_valid() for each in said.slices)

    def _drop(self, peer: PeerId, number: int) -> None:
        """Another one has added what was repeated here."""
        self.parts[peer].repeated.pop(number, None)
        self.changed[peer] = None

    def _revoke(self, number: int, heir: PeerId) -> None:
        for peer, part in self.parts.items():
            for share in (share for share in part.shares.values() if not share.audit):
                if number in share.has:
                    self._drop(heir, number)
                    return
                if number in share.given:
                    del share.given[number]
                    part.revoked[number] = 0
                    self._heirs[number] = heir
                    self.changed[peer] = None
                    return

    # --- the result -----------------------------------------------------------------------------------------

    def order(self, peer: PeerId) -> Order:
        """What a contributor shall do."""
        part = self.parts[peer]
        share = part.shares.get(part.sum, Share())
        return Order(
            sum=part.sum,
            compute=ranges(share.given),
            repeat=ranges(part.repeated),
            deliver=tuple(number for number, each in part.shares.items() if number < part.sum and each.given),
        )

    def ordered(self, peer: PeerId, number: int) -> None:
        """:meth:`order` was sent with this number."""
        part = self.parts[peer]
        self.changed.pop(peer, None)
        part.revoked = {revoked: since or number for revoked, since in part.revoked.items()}

    def unwritten(self, peer: PeerId) -> list[Share]:
        """The sums that a contributor is to write."""
        part = self.parts.get(peer, Part())
        return [
            share for number, share in part.shares.items() if share.given and number < part.sum and not share.written
        ]

    def owed(self, peer: PeerId) -> set[tuple[str, int]]:
        """What a contributor has to do that takes no time to speak of: write sums, add what it has computed, give microbatches back."""
        part = self.parts[peer]
        share = part.shares.get(part.sum, Share())
        return {
            *(("write", min(each.given)) for each in self.unwritten(peer)),
            *(("add", number) for number in share.given if number in part.computed and number not in share.has),
            *(("return", number) for number in part.revoked),
        }

    @property
    def complete(self) -> bool:
        """Whether complete sums have each microbatch once."""
        return self._counted == self.count
