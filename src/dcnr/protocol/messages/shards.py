"""Sharded reduction of gradients and broadcast of weights in data-parallel training (:mod:`dcnr.protocol.messages.data_parallel`).

Both are cut into shards ("slices"), each a content-addressed object. The owner tracks who has which, and gives *orders*: to send a shard,
to fetch one, or to reduce several. Order numbers are unique within an epoch.
"""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, SessionId, Sha256, is_sha256
from dcnr.protocol.messages.base import Message
from dcnr.protocol.messages.references import Neighbour
from dcnr.protocol.ranges import Ranges


@dataclass(frozen=True, slots=True, kw_only=True)
class Slice(Message):
    """A shard: the content-addressed object with one part of a gradient sum or of the weights."""

    sha256: Sha256
    size_bytes: int

    def is_valid(self) -> bool:
        """Whether hash and size are well formed. Other PNodes use the hash as a file name."""
        return is_sha256(self.sha256) and self.size_bytes > 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Summand(Message):
    """One shard of a gradient sum, as an input of a reduction or an update."""

    slice: int
    """Index of the shard, from 0."""
    sha256: Sha256
    microbatches: Ranges
    digest: Sha256 = Sha256("")
    """Digest of the shard's values as its contributor has signed it; empty = the contributor is trusted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Transfer(Message):
    """An order to send a shard to ``peer``, or to fetch it from there."""

    number: int
    step: int
    """Step to which the shard belongs."""
    object: Slice
    peer: Neighbour
    token: str = ""
    """Upload token. If it is set, the shard goes to the owner's store as audit evidence."""
    grant: str = ""
    """Upload grant to present to ``peer`` (:mod:`dcnr.protocol.session.grants`); '' = the session's token."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Addition(Message):
    """An order to a reducer: add up the same shard of several gradient sums, all of which have arrived."""

    number: int
    step: int
    slices: int
    """Number of shards per gradient sum."""
    summands: tuple[Summand, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison(Message):
    """An order to an auditor: measure the distance between a contributor's gradient sum, whose shards it has fetched, and its own."""

    number: int
    step: int
    claimed: tuple[Summand, ...]
    """All shards of the audited sum, in order."""
    own: tuple[Slice, ...]
    loss: float
    """Mean loss of the sum's examples as the auditor has computed it, on which the tolerance depends."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Exchange(Message):
    """All pending orders for a PNode to send, fetch or add shards. It replaces the previous message, so unlisted orders are canceled."""

    session: SessionId
    epoch: Epoch
    number: int
    """Sequence number of this list of orders under the owner's epoch. The PNode ignores one that is lower than the newest."""
    send: tuple[Transfer, ...] = ()
    get: tuple[Transfer, ...] = ()
    add: tuple[Addition, ...] = ()
    unused: tuple[Sha256, ...] = ()
    """Shards that others have sent to this PNode, and that it can delete. Each is listed only once."""
    compare: tuple[Comparison, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome(Message):
    """The result of one transfer or reduction order."""

    number: int
    failure: str = ""
    """Why the order has failed; '' = it succeeded."""
    total: tuple[Slice, ...] = ()
    """The reduced shard, for an :class:`Addition`."""
    unusable: tuple[int, ...] = ()
    """Index of the summand that made an :class:`Addition` fail."""
    distance: float = 0.0
    """Result of a :class:`Comparison`, as a multiple of the tolerance."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Exchanged(Message):
    """A PNode's results of shard transfers and reductions: sent when one ends, and again for each :class:`Exchange` that still lists it."""

    session: SessionId
    epoch: Epoch
    outcomes: tuple[Outcome, ...]
