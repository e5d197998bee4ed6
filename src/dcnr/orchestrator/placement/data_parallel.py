"""The performance model of data-parallel training: predicts the time and traffic of a step.

Gradient sums go to the two updaters: directly if they are few, otherwise by a sharded tree reduction. The weight delta is broadcast in
shards, which PNodes pass on. All are assumed to be reachable. ``dcnr bench scale`` checks these predictions against the simulator.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

from dcnr.config import LIMITS
from dcnr.ids import PeerId
from dcnr.orchestrator.placement.cost import SLOWEST_GFLOPS, units_of
from dcnr.orchestrator.placement.problem import Candidate, Placement, Problem
from dcnr.orchestrator.placement.refusals import usable
from dcnr.orchestrator.placement.search import place_updaters, updating_bytes
from dcnr.session import shards

ROUNDING_FLOPS, CODING_FLOPS, UPDATE_FLOPS = 600, 250, 1000
"""Cost per gradient value of quantizing and adding it, of encoding or decoding it, and of its AdamW update, in FLOPs of a matrix
multiplication that takes the same time (measured on one thread)."""
HOME_BYTES_PER_S = 1e7
"""Upload speed below which a PNode is assumed to be on a home connection, with a faster downlink and high latency."""
HOME_DOWN_FACTOR = 5
"""Ratio of download to upload speed on a home connection."""
HOME_WAITS_S = 1.0
"""Latency per step on home connections: some ten dependent round trips."""
_GAIN_LEAST = 1.05
"""Smallest speedup that is worth a larger batch."""
_MICROBATCHES_MOST = 1 << 16


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelCosts:
    """Work and traffic of data-parallel training for one model. Work is in GFLOP at the speed that a PNode announces."""

    values: int
    """Number of values in a gradient."""
    bits: int
    microbatch_gflop: float
    """Work per microbatch: forward, backward, and quantizing and adding the gradient."""

    @property
    def coding_gflop(self) -> float:
        """Work to encode or decode all shards of a gradient sum or a weight delta."""
        return self.values * CODING_FLOPS / 1e9

    @property
    def update_gflop(self) -> float:
        return self.values * UPDATE_FLOPS / 1e9

    @property
    def update_bytes(self) -> int:
        return shards.update_bytes(self.values, self.bits)

    def sum_bytes(self, microbatches: int) -> int:
        return shards.sum_bytes(self.values, self.bits, microbatches) if microbatches else 0


def costs_of(problem: Problem) -> ModelCosts:
    values = shards.trained_values(problem.network)
    gflop = sum(unit.gflop for unit in units_of(problem, [1])[1]) + values * ROUNDING_FLOPS / 1e9
    return ModelCosts(values=values, bits=problem.gradient_bits, microbatch_gflop=gflop)


@dataclass(frozen=True, slots=True, kw_only=True)
class StepEstimate:
    """Predictions for one data-parallel step. ``microbatches``: how many each PNode computes, the updaters first."""

    microbatches: dict[PeerId, int]
    compute_s: float
    """Time for computing the microbatches and the update."""
    exchange_s: float
    """Time for transferring the gradient sums and the weight delta."""
    sent_bytes: int
    """Mean bytes that a PNode sends per step. It receives as many."""

    @property
    def step_s(self) -> float:
        return self.compute_s + self.exchange_s

    @property
    def delayed_s(self) -> float:
        """Step time with ``--delay 1``, where computing a step overlaps with the exchange of the previous one."""
        return max(self.compute_s, self.exchange_s)


class StepEstimator:
    """Predicts data-parallel steps on the given ``updaters`` and the trusted candidates that could contribute."""

    def __init__(self, problem: Problem, updaters: Sequence[PeerId]) -> None:
        self._costs = costs_of(problem)
        self._shards = shards.shard_count(self._costs.values, LIMITS.shard_values)
        here = {pnode.peer: pnode for pnode in problem.candidates}
        everything = tuple(problem.network.vnodes)
        need = problem.contributing_bytes(everything)
        others = (
            pnode
            for pnode in sorted(problem.candidates, key=lambda pnode: (-pnode.gflops, pnode.peer))
            if pnode.peer not in updaters
            and pnode.trusted
            and pnode.contributing_class == here[updaters[0]].contributing_class
            and pnode.holds(problem.network, problem.contributing_bytes, need)
        )
        self._updaters = len(updaters)
        self._pnodes: tuple[Candidate, ...] = (*(here[peer] for peer in updaters), *others)
        self._thread_bytes = max(problem.contributing_bytes(everything, 2) - need, 1)
        updating = updating_bytes(problem, everything)
        self._least_bytes = {one.peer: updating if one.peer in updaters else need for one in self._pnodes}
        self.threads = {
            one.peer: min(1 + max(one.memory_bytes - self._least_bytes[one.peer], 0) // self._thread_bytes, one.threads)
            for one in self._pnodes
        }
        """Number of microbatches that each PNode computes at once: one per thread, as far as its memory allows."""

    def memory_bytes(self, peer: PeerId) -> int:
        """The memory that a PNode reserves, with all its :attr:`threads`."""
        return self._least_bytes[peer] + (self.threads[peer] - 1) * self._thread_bytes

    def step(self, microbatches: int) -> StepEstimate:
        """Predicts a step on the number of PNodes that makes it fastest."""
        counts, most = [1], min(len(self._pnodes), microbatches)
        while counts[-1] < most:
            counts.append(min(counts[-1] + 1 + counts[-1] // 8, most))
        return min((self.step_with(count, microbatches) for count in counts), key=lambda each: each.step_s)

    def step_with(self, count: int, microbatches: int) -> StepEstimate:
        """Predicts a step on ``count`` PNodes: the updaters and the fastest others."""
        costs, pnodes = self._costs, self._pnodes[:count]
        # A microbatch has one thread, and so have the update and the coding of shards.
        speeds = [max(one.gflops, SLOWEST_GFLOPS) / one.threads for one in pnodes]
        lanes = [
            (costs.microbatch_gflop / speed, self.threads[one.peer]) for one, speed in zip(pnodes, speeds, strict=True)
        ]
        # Bisect for the shortest time in which the PNodes compute all microbatches, each thread an integer number of them.
        low, high = 0.0, min(lanes)[0] * microbatches
        while high - low > 1e-3 * high:
            middle = (low + high) / 2
            if sum(threads * int(middle / seconds) for seconds, threads in lanes) >= microbatches:
                high = middle
            else:
                low = middle
        shares, left = [], microbatches
        for seconds, threads in lanes:
            shares.append(min(left, threads * int(high / seconds + 1e-9)))
            left -= shares[-1]
        updaters = pnodes[: self._updaters]
        few = len(pnodes) <= LIMITS.direct_senders_most
        sums_s, sums_bytes = (self._direct if few else self._tree_reduction)(pnodes, shares)
        update_s, update_bytes = self._broadcast(pnodes)
        # An updater writes its sum, reads the sums and writes the update, which others read.
        coding = 2 + (len(pnodes) if few else 1) + (len(pnodes) > len(updaters))
        homes = len(pnodes) > 1 and any(one.link_bytes_per_s < HOME_BYTES_PER_S for one in pnodes)
        return StepEstimate(
            microbatches={one.peer: share for one, share in zip(pnodes, shares, strict=True) if share},
            compute_s=high + (costs.update_gflop + coding * costs.coding_gflop) / min(speeds[: len(updaters)]),
            exchange_s=sums_s + update_s + homes * HOME_WAITS_S,
            sent_bytes=round((sums_bytes + update_bytes) / len(pnodes)),
        )

    def _direct(self, pnodes: Sequence[Candidate], shares: Sequence[int]) -> tuple[float, float]:
        """Seconds and total bytes of sending each gradient sum directly to each updater."""
        updaters = pnodes[: self._updaters]
        sums = [self._costs.sum_bytes(share) for share in shares]
        sent = [size * (len(updaters) - (one in updaters)) for one, size in zip(pnodes, sums, strict=True)]
        sending_s = max(size / one.link_bytes_per_s for one, size in zip(pnodes, sent, strict=True))
        receiving_s = max((sum(sums) - own) / _download_speed(one) for one, own in zip(updaters, sums, strict=False))
        return max(sending_s, receiving_s), sum(sent)

    def _tree_reduction(self, pnodes: Sequence[Candidate], shares: Sequence[int]) -> tuple[float, float]:
        """Seconds and total bytes of the tree reduction: reducers add each shard within groups, then the groups' totals, and so on."""
        costs, microbatches = self._costs, sum(shares)
        up, down = min(one.link_bytes_per_s for one in pnodes), min(map(_download_speed, pnodes))
        groups = math.ceil(len(pnodes) / LIMITS.reducer_fan_in)
        reducers = min(len(pnodes) / groups, self._shards)
        """Number of reducers per group."""
        # A reducer keeps its own shards.
        sent = [costs.sum_bytes(share) * (1 - groups / len(pnodes)) for share in shares]
        sending_s = max(size / one.link_bytes_per_s for one, size in zip(pnodes, sent, strict=True))
        seconds, size = max(sending_s, sum(sent) / groups / reducers / down), sum(sent)
        while groups > 1:
            total, above = costs.sum_bytes(microbatches // groups), math.ceil(groups / LIMITS.reducer_fan_in)
            seconds += total / reducers * max(1 / up, groups / above / down)
            size += total * (groups - above)
            groups = above
        total, updaters = costs.sum_bytes(microbatches), pnodes[: self._updaters]
        seconds += max(total * len(updaters) / reducers / up, total / min(map(_download_speed, updaters)))
        return seconds, size + total * len(updaters) * (1 - 1 / len(pnodes))

    def _broadcast(self, pnodes: Sequence[Candidate]) -> tuple[float, float]:
        """Seconds and total bytes of broadcasting the weight delta to all PNodes."""
        size, updaters, others = self._costs.update_bytes, pnodes[: self._updaters], pnodes[self._updaters :]
        if not others:
            return 0.0, 0
        first, passing = (sum(one.link_bytes_per_s for one in some) for some in (updaters, pnodes))
        return size / min(first, passing / len(others), *map(_download_speed, others)), size * len(others)

    def worthwhile(self, alone_s: float, least: int) -> int:
        """The smallest number of microbatches, ``least`` or twice, four times, ... as many, with which several PNodes are faster than
        ``alone_s`` for each microbatch; 0 = there is none."""
        count = least
        while count <= _MICROBATCHES_MOST:
            step = self.step(count)
            if len(step.microbatches) > 1 and step.step_s * _GAIN_LEAST < alone_s * count:
                return count
            count *= 2
        return 0


def step_estimator(problem: Problem, gradient_bits: int) -> StepEstimator | None:
    """The performance model for a problem with ``gradient_bits``; ``None`` if no PNode can update the whole model."""
    problem = replace(problem, gradient_bits=gradient_bits, weight_gradients="step")
    placement = place_updaters(problem, usable(problem)[0])
    if isinstance(placement, str):
        return None
    return StepEstimator(problem, (*dict.fromkeys(placement.spots.values()), *placement.standbys.values()))


def contributing(problem: Problem, placement: Placement) -> StepEstimator:
    """The performance model for a data-parallel placement and all PNodes that can contribute, also untrusted ones, without their audits."""
    everybody = tuple(replace(one, trusted=True) for one in usable(problem)[0])
    updaters = (*dict.fromkeys(placement.spots.values()), *placement.standbys.values())
    return StepEstimator(replace(problem, candidates=everybody), updaters)


def _download_speed(one: Candidate) -> float:
    """Estimated download speed of a PNode, which only reports its upload speed."""
    return one.link_bytes_per_s * (HOME_DOWN_FACTOR if one.link_bytes_per_s < HOME_BYTES_PER_S else 1)
