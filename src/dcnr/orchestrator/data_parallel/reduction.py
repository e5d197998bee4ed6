"""Gradient reduction: a sharded tree reduction of the contributors' quantized gradient sums to the updaters.

An updater that received every sum would be the bottleneck. So each shard has a tree of *reducers*: several contributors send the shard to
one reducer, which sends their total on. Each contributor sends one sum and receives about one, as in a reduce-scatter. Integers have the
same total in any tree, so a reducer can be replaced at any time.

Only the PNode that made a shard sends it. If that PNode is lost before the shard has arrived, a total is reduced again, and the
microbatches of a sum are recomputed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

from dcnr.base.limits import Limits
from dcnr.ids import PeerId, Sha256
from dcnr.orchestrator.data_parallel.transfers import LATE, OrderId, TransferOrders
from dcnr.protocol import messages as m
from dcnr.protocol.ranges import Ranges, joined

_EXCHANGE_ATTEMPTS = 3
"""Failed sends of a shard after which another reducer is chosen, and number of such reducers after which the sender is
at fault."""


class ReducedStep(Protocol):
    """The interface of a data-parallel step to its gradient reduction."""

    def updaters(self) -> Sequence[PeerId]: ...

    def reducers(self) -> Sequence[PeerId]:
        """The contributors that may add up the gradient shards of others in this step."""

    def is_full(self, peer: PeerId) -> bool:
        """Whether a PNode has announced that its home has no room."""

    def void(self, microbatches: Ranges) -> None:
        """Recompute these microbatches, because their gradient sum is lost."""

    def leave_out(self, peer: PeerId, reason: str) -> None:
        """Drop a PNode from the step, if that is possible."""

    def refuse(self, peer: PeerId, reason: str) -> None:
        """Discard all sums of a contributor, and drop it from the step."""

    def doubt(self, peer: PeerId) -> None:
        """Record a strike against a PNode that has delayed the step. An untrusted one is excluded if that recurs."""

    def later(self, then: Callable[[], None]) -> None:
        """Call ``then`` when a failed transfer may be retried."""


@dataclass(slots=True, kw_only=True, eq=False)
class _SumShard:
    """One shard of a contributor's gradient sum, or of a reducer's total."""

    object: m.Slice
    microbatches: Ranges
    digest: Sha256 = Sha256("")
    """Hash of the gradient shard's values as signed by its untrusted contributor, for the reducer to check; empty = it is trusted."""
    maker: PeerId | None
    """The contributor or reducer that computed this gradient shard, and alone sends it; ``None`` = that PNode is lost."""
    at: set[PeerId]
    """The PNodes that hold a copy of this gradient shard."""
    sending: dict[PeerId, OrderId | None] = field(default_factory=dict)
    """The shard's open transfers, by destination; ``None`` = the transfer has failed and is retried later."""
    failures: Counter[PeerId] = field(default_factory=Counter)


@dataclass(slots=True, kw_only=True, eq=False)
class _TreeNode:
    """A node of one shard's reduction tree: a reducer or, at the root, the updaters."""

    index: int
    parent: _TreeNode | None
    children: list[_TreeNode] = field(default_factory=list)
    shards: dict[Ranges, _SumShard] = field(default_factory=dict)
    """The contributors' gradient shards that are sent directly to this node of the reduction tree, by their microbatches."""
    reducer: PeerId | None = None
    adding: OrderId | None = None
    total: _SumShard | None = None
    sums: int = 0
    """Number of contributors' gradient sums that enter the reduction tree at or below this node."""

    def inputs(self) -> list[_SumShard]:
        return [*self.shards.values(), *(child.total for child in self.children if child.total is not None)]

    def upwards(self) -> Iterator[_TreeNode]:
        node: _TreeNode | None = self
        while node is not None:
            yield node
            node = node.parent


class TreeReduction:
    """Reduces the gradient sums of one step to the updaters, with one tree per shard. Call :meth:`advance` after every change."""

    def __init__(
        self, step: ReducedStep, orders: TransferOrders, limits: Limits, *, number: int, shards: int, senders: int
    ) -> None:
        """Set up the reduction of training step ``number``, with one tree for each of ``shards``, for about ``senders`` contributors."""
        self._step, self._orders, self._limits = step, orders, limits
        self._number = number
        self._roots = [_TreeNode(index=index, parent=None) for index in range(shards)]
        self._direct = senders <= limits.direct_senders_most
        self._places: list[Sequence[_TreeNode]] = []
        """Unused positions in the reduction trees (one leaf per shard), for contributors that have not sent a gradient sum yet."""
        self._expected = senders
        self._place_of: dict[PeerId, Sequence[_TreeNode]] = {}
        self._involved = set(step.updaters())
        """The contributors, reducers and updaters of this gradient reduction. The loss of any other PNode does not affect it."""
        self._delivered: set[PeerId] = set()
        """The PNodes that have sent a gradient shard successfully in this step. This helps to decide who is to blame for a failed transfer."""
        self._reached: set[PeerId] = set()
        """The PNodes that have received a gradient shard in this step, so that a failed transfer to them is blamed on its sender."""
        self._sums: dict[Ranges, tuple[PeerId, Sequence[_TreeNode]]] = {}
        self._complete = False
        """Whether the gradient sums in the reduction cover all microbatches of the step, so that the reducers may add them."""
        self._changed: dict[_TreeNode, None] = {}
        self._without_reducer: dict[_TreeNode, None] = {}
        self._shunned: set[PeerId] = set()
        """Reducers that have failed in this step, and are not chosen again while others are left."""
        self._forgiving = False
        """Whether all reducers have failed, and a retry with them is scheduled."""
        self._blamed: Counter[PeerId] = Counter()
        """Per sender of gradient shards, how often it was blamed for not reaching a reducer. With too many, it is dropped from the step."""
        self._turn = number * shards
        """Round-robin counter by which reducers are chosen, also across steps."""
        self._received: dict[PeerId, list[Sha256]] = {}

    # --- sums ---------------------------------------------------------------------------------------------

    def take(
        self, peer: PeerId, microbatches: Ranges, objects: Sequence[m.Slice], digests: Sequence[Sha256] = ()
    ) -> None:
        """Add a contributor's complete sum to the reduction. With ``digests``, the sum is untrusted, and a reducer checks each shard."""
        if peer not in self._place_of:
            few = self._direct and len(self._place_of) < self._limits.direct_senders_most
            # A sole updater keeps its sum: its uplink is busy with weights, checkpoints and peer snapshots.
            direct = few or [*self._step.updaters()] == [peer]
            self._place_of[peer] = self._roots if direct and not digests else self._next_place()
        # A PNode may have lost its certificate.
        nodes = self._next_place() if digests and self._place_of[peer] is self._roots else self._place_of[peer]
        self._involved.add(peer)
        self._sums[microbatches] = peer, nodes
        for node, each in zip(nodes, objects, strict=True):
            digest = digests[node.index] if digests else Sha256("")
            shard = _SumShard(object=each, microbatches=microbatches, digest=digest, maker=peer, at={peer})
            node.shards[microbatches] = shard
            self._count(node, 1)

    def _next_place(self) -> Sequence[_TreeNode]:
        """The next free position in the reduction trees. If more PNodes send than expected, as after a takeover, the trees are doubled."""
        if not self._places:
            group = self._limits.reducer_fan_in
            senders = max(self._expected, len(self._place_of), group)
            groups = list(zip(*(_grow(root, senders, group) for root in self._roots), strict=True))
            self._places = [*groups] * group
        return self._places.pop()

    def void(self, microbatches: Ranges) -> None:
        """Remove a sum from the reduction, if it is still in it, and have its microbatches recomputed."""
        if microbatches in self._sums:
            self._complete = False
            for node in self._sums.pop(microbatches)[1]:
                self._stop_sending(node.shards.pop(microbatches))
                self._count(node, -1)
            self._step.void(microbatches)

    def makers(self) -> dict[Ranges, PeerId]:
        """The microbatches of each sum in the reduction, with the sum's contributor."""
        return {microbatches: peer for microbatches, (peer, _) in self._sums.items()}

    def holders(self, microbatches: Ranges) -> list[PeerId] | None:
        """For each shard of a sum in the reduction, a PNode that has received it, or else its contributor if it will not be sent again.
        ``None`` = some are on their way."""
        maker, nodes = self._sums[microbatches]
        holders = []
        for node in nodes:
            others = node.shards[microbatches].at - {maker}
            targets = {*self._step.updaters()} if node.parent is None else {node.reducer}
            if not others and targets != {maker} and all(above.total is None for above in node.upwards()):
                return None
            holders.append(min(others, default=maker))
        return holders

    def _count(self, leaf: _TreeNode, sums: int) -> None:
        """Count a gradient sum that was added to (1) or removed from (-1) a leaf of the reduction tree, and discard the totals above it."""
        for node in leaf.upwards():
            node.sums += sums
            self._drop_total(node)

    def complete(self) -> None:
        """Let the reducers add up their shards, because the gradient sums now cover every microbatch of the step."""
        if not self._complete:
            self._complete = True
            self._changed |= dict.fromkeys(_below(self._roots))

    def summands(self) -> tuple[m.Summand, ...] | None:
        """The gradient shards that the updaters add for the optimizer step, with each microbatch once. ``None`` = some have not arrived."""
        updaters = self._step.updaters()
        if not self._complete or not all(self._has_all(root, updaters) for root in self._roots):
            return None
        return tuple(summand for root in self._roots for summand in _summands(root))

    def lacking(self, updater: PeerId) -> int:
        """The number of gradient shards that an updater has yet to receive."""
        return sum(updater not in shard.at for root in self._roots for shard in root.inputs())

    # --- losses -------------------------------------------------------------------------------------------

    def lost(self, peer: PeerId) -> None:
        """Replace a lost PNode as a sender and reducer. Only an updater still has the shards that it has received."""
        if peer not in self._involved:
            return
        stays = peer in self._step.updaters()
        self._changed |= dict.fromkeys(self._roots)  # It may have been an updater.
        for node in _below(self._roots):
            if node.reducer == peer:
                self._dismiss(node)
            for shard in node.inputs():
                if not stays:
                    shard.at.discard(peer)
                if shard.maker == peer:
                    self._stop_sending(shard)
                    shard.maker = None
                    self._changed[node] = None

    def end(self, needed: Collection[Sha256] = ()) -> None:
        """Cancel all transfers, and let PNodes delete the shards that they have received. ``needed`` objects stay, even if an untrusted
        PNode has named them as its sum."""
        for node in _below(self._roots):
            self._drop_total(node)
            for shard in node.shards.values():
                self._stop_sending(shard)
        for peer, objects in self._received.items():
            self._orders.unused(peer, (sha256 for sha256 in objects if sha256 not in needed))

    def _dismiss(self, node: _TreeNode) -> None:
        """Remove the reducer of a tree node. Another one is chosen if the total is still needed."""
        node.reducer = None
        self._stop_adding(node)
        for shard in node.inputs():
            self._stop_sending(shard)

    def _drop_total(self, node: _TreeNode) -> None:
        if node.total is not None:
            self._stop_sending(node.total)
            node.total = None
            # Nobody has checked meanwhile whether the shards below it are still there.
            self._changed |= dict.fromkeys(_below(node.children))
        self._stop_adding(node)

    def _stop_adding(self, node: _TreeNode) -> None:
        if node.adding is not None:
            self._orders.cancel(node.adding)
            node.adding = None
        self._changed[node] = None

    def _stop_sending(self, shard: _SumShard) -> None:
        for order in shard.sending.values():
            if order is not None:
                self._orders.cancel(order)
        shard.sending = {}

    # --- what is missing ----------------------------------------------------------------------------------

    def advance(self) -> None:
        """Choose reducers, and order the transfers and additions that the changes since the last call need."""
        self._changed |= self._without_reducer
        self._without_reducer = {}
        reducers: list[PeerId] | None = None
        while self._changed:
            changed, self._changed = self._changed, {}
            for node in changed:
                if not node.sums or any(above.total is not None for above in node.upwards()):
                    continue
                if node.parent is not None and node.reducer is None:
                    reducers = self._able() if reducers is None else reducers
                    if not reducers:
                        self._without_reducer[node] = None
                        continue
                    self._turn += 1
                    node.reducer = reducers[self._turn % len(reducers)]
                    self._involved.add(node.reducer)
                self._order_missing(node)

    def _able(self) -> list[PeerId]:
        reducers = self._step.reducers()
        able = [peer for peer in reducers if peer not in self._shunned]
        if reducers and not able and not self._forgiving:
            self._forgiving = True
            self._step.later(self._forgive)
        # The uplinks of the updaters are needed for the totals.
        others = [peer for peer in able if peer not in self._step.updaters()]
        return others if len(others) > self._limits.direct_senders_most else able

    def _forgive(self) -> None:
        self._shunned, self._forgiving = set(), False

    def _order_missing(self, node: _TreeNode) -> None:
        targets = self._step.updaters() if node.reducer is None else [node.reducer]
        for shard in node.inputs():
            if not shard.at.issuperset(targets) or shard.sending:
                self._bring(node, shard, targets)
        if node.reducer and node.adding is None and self._complete and self._has_all(node, targets):
            ended = partial(self._added, node)
            node.adding = self._orders.add(node.reducer, self._number, len(self._roots), _summands(node), ended)

    @staticmethod
    def _has_all(node: _TreeNode, peers: Collection[PeerId]) -> bool:
        added = all(child.total is not None for child in node.children if child.sums)
        return added and all(shard.at.issuperset(peers) for shard in node.inputs())

    def _bring(self, node: _TreeNode, shard: _SumShard, targets: Sequence[PeerId]) -> None:
        for peer in [peer for peer in shard.sending if peer not in targets]:  # An updater that is lost.
            if (order := shard.sending.pop(peer)) is not None:
                self._orders.cancel(order)
        for peer in targets:
            if peer in shard.at or peer in shard.sending:
                continue
            if shard.maker is None:
                self._make_again(node, shard)
                return
            self._received.setdefault(peer, []).append(shard.object.sha256)
            ended = partial(self._sent, node, shard, peer)
            shard.sending[peer] = self._orders.send(shard.maker, self._number, shard.object, peer, ended)

    def _make_again(self, node: _TreeNode, shard: _SumShard) -> None:
        if node.shards.get(shard.microbatches) is shard:
            self._step.doubt(self._sums[shard.microbatches][0])
            self.void(shard.microbatches)
        for child in node.children:
            if child.total is shard:
                self._drop_total(child)

    # --- outcomes -----------------------------------------------------------------------------------------

    def _sent(self, node: _TreeNode, shard: _SumShard, peer: PeerId, outcome: m.Outcome) -> None:
        if not outcome.failure:
            del shard.sending[peer]
            shard.at.add(peer)
            self._delivered.update([shard.maker] if shard.maker else [])
            self._reached.add(peer)
            self._changed[node] = None
            return

        def again() -> None:
            if shard.sending.get(peer, True) is None:
                del shard.sending[peer]
                self._changed[node] = None

        shard.sending[peer] = None
        self._step.later(again)
        shard.failures[peer] += 1
        if shard.maker is not None:
            self._blame(node, shard, shard.maker, peer, outcome.failure)

    def _blame(self, node: _TreeNode, shard: _SumShard, sender: PeerId, peer: PeerId, failure: str) -> None:
        """Decide whether the sender or the receiver ``peer`` is at fault for a failed transfer, and drop or replace it."""
        limits, failures, guilty = self._limits, shard.failures[peer], failure == LATE
        if node.reducer is None:
            # The receiver is an updater, which hands over its role if it has no room. If the other updater has the shard, the sender is
            # not at fault, and failover handles it.
            guilty |= failures * limits.contribution_interval_s >= limits.summing_patience_s
            guilty &= shard.at.isdisjoint(self._step.updaters())
        elif not guilty and self._step.is_full(peer):
            self._shun(peer)
        elif not guilty and failures >= _EXCHANGE_ATTEMPTS:
            del shard.failures[peer]
            self._blamed[sender] += peer in self._reached or sender not in self._delivered
            guilty = self._blamed[sender] > _EXCHANGE_ATTEMPTS
            if peer in self._reached:
                self._dismiss(node)
            else:
                self._shun(peer)
        if guilty:
            self._step.leave_out(sender, f"its sum does not arrive: {failure}")

    def _added(self, node: _TreeNode, outcome: m.Outcome) -> None:
        reducer, node.adding = node.reducer, None
        assert reducer is not None
        assert node.parent is not None
        for place, summand in enumerate(_summands(node)):
            if summand.digest and place in outcome.unusable:
                peer, _ = self._sums[summand.microbatches]
                self._step.refuse(peer, f"its sum cannot be used: {outcome.failure}")
                return
        if len(outcome.total) != 1 or not outcome.total[0].is_valid():
            # What it has received may be gone, so it has to be sent again, whoever adds it.
            for shard in node.inputs():
                if shard.maker != reducer:
                    shard.at.discard(reducer)
            self._shun(reducer)
            return
        microbatches = joined(shard.microbatches for shard in node.inputs())
        node.total = _SumShard(object=outcome.total[0], microbatches=microbatches, maker=reducer, at={reducer})
        self._changed[node.parent] = None

    def _shun(self, reducer: PeerId) -> None:
        self._shunned.add(reducer)
        for node in _below(self._roots):
            if node.reducer == reducer:
                self._dismiss(node)


def _grow(parent: _TreeNode, senders: int, group: int) -> list[_TreeNode]:
    """Add a subtree below a tree node, in which no reducer receives more than ``group`` shards. Returns its leaves."""
    node = _TreeNode(index=parent.index, parent=parent)
    parent.children.append(node)
    if senders <= group:
        return [node]
    count = min(-(-senders // group), group)
    return [leaf for _ in range(count) for leaf in _grow(node, -(-senders // count), group)]


def _below(level: Sequence[_TreeNode]) -> Iterator[_TreeNode]:
    """The given tree nodes and all their descendants, breadth first."""
    while level:
        yield from level
        level = [child for node in level for child in node.children]


def _summands(node: _TreeNode) -> tuple[m.Summand, ...]:
    shards = sorted(node.inputs(), key=lambda shard: shard.microbatches)
    return tuple(
        m.Summand(slice=node.index, sha256=p.object.sha256, microbatches=p.microbatches, digest=p.digest)
        for p in shards
    )
