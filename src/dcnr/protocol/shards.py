"""How sums and weights travel between the PNodes of a session with contributors (:mod:`dcnr.protocol.data_parallel`).

They are cut into slices, each of which is an object. The owner knows who has which, and gives *orders*: to send one, to get one, or to add
several. Each order has a number that no other one of the epoch has.
"""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, SessionId, Sha256
from dcnr.protocol.base import Message
from dcnr.protocol.ranges import Ranges
from dcnr.protocol.references import Neighbour


@dataclass(frozen=True, slots=True, kw_only=True)
class Slice(Message):
    """An object with a part of a sum or of weights."""

    sha256: Sha256
    size_bytes: int

    def is_valid(self) -> bool:
        """Whether it can be passed on to other PNodes, which use the hash as the name of a file."""
        return len(self.sha256) == 64 and set(self.sha256) <= set("0123456789abcdef") and self.size_bytes > 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Summand(Message):
    """A slice of a sum that counts."""

    slice: int
    """Which one it is, from 0."""
    sha256: Sha256
    microbatches: Ranges
    digest: Sha256 = Sha256("")
    """Of its numbers, as its contributor has signed it; empty = that one is trusted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Transfer(Message):
    """An order to send an object to ``peer``, or to get it from there."""

    number: int
    step: int
    """To which the object belongs."""
    object: Slice
    peer: Neighbour
    token: str = ""
    """With it, the object is sent to the store of the owner, as evidence."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Addition(Message):
    """An order to add the same slice of several sums, which have arrived."""

    number: int
    step: int
    slices: int
    """Number of slices of a sum."""
    summands: tuple[Summand, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Exchange(Message):
    """All orders for a PNode whose outcome the owner does not know. It replaces the one before, so what it does not name is given up."""

    session: SessionId
    epoch: Epoch
    number: int
    """In the epoch. Those with a lower one than the newest are ignored."""
    send: tuple[Transfer, ...] = ()
    get: tuple[Transfer, ...] = ()
    add: tuple[Addition, ...] = ()
    unused: tuple[Sha256, ...] = ()
    """Objects that others have sent to this PNode, and that it can delete. They are named once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome(Message):
    """The end of an order."""

    number: int
    failure: str = ""
    """Why it has failed; '' = it is done."""
    total: tuple[Slice, ...] = ()
    """The result of an :class:`Addition`."""
    unusable: tuple[int, ...] = ()
    """The place of the summand because of which it has failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Exchanged(Message):
    """Sent when an order ends, and again for each :class:`Exchange` that still names it."""

    session: SessionId
    epoch: Epoch
    outcomes: tuple[Outcome, ...]
