"""The performance model of data-parallel training: predicts the time and traffic of a step.

Gradient sums go to the two updaters: directly if they are few, otherwise by a sharded tree reduction. The weight delta is broadcast in
shards, which PNodes pass on. Relays are assumed not to limit that. ``dcnr bench scale`` checks these predictions against the simulator.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

from dcnr.base.limits import LIMITS
from dcnr.base.sizes import mb
from dcnr.community.trust.tolerance import why_not_mixed
from dcnr.ids import PeerId
from dcnr.model.int8_memory import recomputed_bytes
from dcnr.model.memory import RECOMPUTED_WORK
from dcnr.model.recipe.recipe import MIXED_GRADIENT_BITS, PORTABLE
from dcnr.orchestrator.placement.cost import SLOWEST_GFLOPS, units_of
from dcnr.orchestrator.placement.numeric_classes import contributor_class, offered_classes
from dcnr.orchestrator.placement.problem import Candidate, Placement, Problem
from dcnr.orchestrator.placement.refusals import possible_contributors, usable
from dcnr.orchestrator.placement.search import place_updaters, updating_bytes
from dcnr.protocol.session import shards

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
_MIXED_GAIN_LEAST = 1.1
"""Smallest speedup for which ``--exact mixed`` is suggested."""
_MICROBATCHES_MOST = 1 << 16


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelCosts:
    """Work and traffic of data-parallel training for one model. Work is in GFLOP at the speed that a PNode announces."""

    values: int
    """Number of values in a gradient."""
    bits: int
    delta_bits: int = 0
    """Bits of the weight delta; 0 = ``bits``, those of the gradients."""
    microbatch_gflop: float
    """Work per microbatch: forward, backward, and quantizing and adding the gradient."""
    batched: bool = False
    """Whether a GPU computes several microbatches in one batch, as it does with LoRA."""
    all_threads: bool = False
    """Whether all threads of a PNode compute one microbatch, as they do with an int8 base."""
    recomputed_gflop: float = 0.0
    """The share of ``microbatch_gflop`` that activation checkpointing costs. A PNode with ``recomputed_bytes`` to spare saves it."""
    recomputed_bytes: float = 1.0

    def microbatch_s(self, gflops: float, threads: int, spare_bytes: int = 0, size: float = 1.0) -> float:
        """Seconds for a microbatch on a PNode whose ``threads`` share ``gflops``. ``size``: its tokens as a multiple of the mean."""
        if not self.all_threads:
            return self.microbatch_gflop * threads / gflops
        kept = min(max(spare_bytes, 0) / (size * self.recomputed_bytes), 1.0)
        passes_gflop = size * (self.microbatch_gflop - self.quantizing_gflop - kept * self.recomputed_gflop)
        return (passes_gflop + self.quantizing_gflop * threads) / gflops  # One thread quantizes.

    @property
    def quantizing_gflop(self) -> float:
        """The share of ``microbatch_gflop`` that stays on the CPU if a GPU does the forward and backward passes."""
        return self.values * ROUNDING_FLOPS / 1e9

    def gpu_microbatch_s(self, gpu_gflops: float, thread_gflops: float, threads: int) -> float:
        """Seconds between two microbatches of a PNode whose GPU does the forward and backward passes, while ``threads`` quantize."""
        gpu_s, cpu_s = (
            (self.microbatch_gflop - self.quantizing_gflop) / gpu_gflops,
            self.quantizing_gflop / thread_gflops,
        )
        # Without batches, one microbatch per thread is in flight, and at least two.
        return max(gpu_s, cpu_s / threads, 0.0 if self.batched else (gpu_s + cpu_s) / max(threads, 2))

    @property
    def coding_gflop(self) -> float:
        """Work to encode or decode all shards of a gradient sum or a weight delta."""
        return self.values * CODING_FLOPS / 1e9

    @property
    def update_gflop(self) -> float:
        return self.values * UPDATE_FLOPS / 1e9

    @property
    def update_bytes(self) -> int:
        return shards.update_bytes(self.values, self.delta_bits or self.bits)

    def sum_bytes(self, microbatches: int) -> int:
        return shards.sum_bytes(self.values, self.bits, microbatches) if microbatches else 0


def costs_of(problem: Problem) -> ModelCosts:
    values = shards.trained_values(problem.model)
    gflop = sum(unit.gflop for unit in units_of(problem, [1])[1]) + values * ROUNDING_FLOPS / 1e9
    costs = ModelCosts(
        values=values,
        bits=problem.gradient_bits,
        delta_bits=problem.delta_bits,
        microbatch_gflop=gflop,
        batched=bool(problem.model.frozen),
    )
    if not problem.model.int8_base:
        return costs
    return replace(
        costs,
        all_threads=True,
        recomputed_gflop=RECOMPUTED_WORK * forward_gflop(problem),
        recomputed_bytes=max(problem.fill.tokens * recomputed_bytes(problem.model, rows=problem.rows), 1.0),
    )


def forward_gflop(problem: Problem) -> float:
    """The work of a microbatch's forward pass."""
    return sum(unit.gflop for unit in units_of(replace(problem, training=False), [1])[1])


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

    def seconds(self, delay: int) -> float:
        return self.delayed_s if delay else self.step_s


class StepEstimator:
    """Predicts data-parallel steps on the updaters of a placement and the trusted candidates that could contribute. ``untrusted``: on
    the others too, without their audits."""

    def __init__(self, problem: Problem, placement: Placement, *, untrusted: bool = False) -> None:
        self._costs, self._longest = costs_of(problem), problem.fill.longest
        self._shards = shards.shard_count(self._costs.values, LIMITS.shard_values)
        updaters = (*dict.fromkeys(placement.spots.values()), *placement.standbys.values())
        everything = tuple(problem.model.vnodes)
        need = problem.contributing_bytes(everything)
        here = {}
        self.unused: dict[PeerId, str] = {}
        """Why PNodes, or their GPUs in a mixed session, do not compute."""
        for one in possible_contributors(problem):
            name = contributor_class(one, placement.numeric_class, mixed=problem.mixed and one.peer not in updaters)
            fits = one.peer in updaters or one.holds(problem.model, problem.contributing_bytes, need)
            if name and fits and (one.trusted or untrusted):
                here[one.peer] = replace(one, gflops=max(offered_classes(one)[name], SLOWEST_GFLOPS))
            elif not name or not fits:
                self.unused[one.peer] = (
                    f"it lacks the {mb(need)} for the model" if name else "it has another numeric class"
                )
        for pnode in problem.candidates:
            if pnode.peer not in here and (reason := usable(replace(problem, candidates=(pnode,)))[1]):
                self.unused.setdefault(pnode.peer, reason)
        self._updaters = len(updaters)
        self._thread_bytes = max(problem.contributing_bytes(everything, 2) - need, 1)
        updating = updating_bytes(problem, everything)
        self._least_bytes = {one.peer: updating if one.peer in updaters else need for one in here.values()}
        spare = {peer: max(one.memory_bytes - self._least_bytes[peer], 0) for peer, one in here.items()}
        self.threads = {
            peer: 1 if self._costs.all_threads else min(1 + spare[peer] // self._thread_bytes, one.threads)
            for peer, one in here.items()
        }
        """Number of microbatches that each PNode computes at once: one per thread as far as its memory allows, or one with an int8 base."""
        self._lanes = {
            peer: (
                self._costs.microbatch_s(one.gflops, one.threads, spare[peer] - LIMITS.pnode_overhead_bytes),
                self.threads[peer],
            )
            for peer, one in here.items()
        }
        """For each PNode, the seconds per microbatch, and how many it computes at once."""
        self.gpus: set[PeerId] = set()
        """The PNodes that compute on their GPUs."""
        audited_s = 1 / max(self._rate(peer) for peer, one in here.items() if one.trusted)
        for peer, one in here.items():
            if problem.mixed and one.gpu_gflops:
                seconds = self._costs.gpu_microbatch_s(one.gpu_gflops, one.gflops / one.threads, self.threads[peer])
                seconds = seconds if one.trusted else max(seconds, audited_s)
                if need > min(one.gpu_bytes, one.memory_bytes):
                    self.unused[peer] = f"its GPU lacks the {mb(need)} for the model"
                elif seconds * self._rate(peer) >= 1:
                    self.unused[peer] = "its GPU is no faster than its CPU" + (
                        "" if one.trusted else ", or than a trusted auditor"
                    )
                else:
                    self._lanes[peer] = seconds, 1
                    self.gpus.add(peer)
        others = sorted(here.keys() - updaters, key=lambda peer: (-self._rate(peer), peer))
        self._pnodes = tuple(here[peer] for peer in (*updaters, *others))
        self.threads = {one.peer: self.threads[one.peer] for one in self._pnodes}

    def _rate(self, peer: PeerId) -> float:
        seconds, lanes = self._lanes[peer]
        return lanes / seconds

    def memory_bytes(self, peer: PeerId) -> int:
        """The memory that a PNode reserves, with all its :attr:`threads`."""
        return self._least_bytes[peer] + (self.threads[peer] - 1) * self._thread_bytes

    def step(self, microbatches: int, delay: int = 0) -> StepEstimate:
        """Predicts a step on the number of PNodes that makes it fastest."""
        counts, most = [1], min(len(self._pnodes), microbatches)
        while counts[-1] < most:
            counts.append(min(counts[-1] + 1 + counts[-1] // 8, most))
        return min((self.step_with(count, microbatches) for count in counts), key=lambda each: each.seconds(delay))

    def step_with(self, count: int, microbatches: int) -> StepEstimate:
        """Predicts a step on ``count`` PNodes: the updaters and the fastest others."""
        costs, pnodes = self._costs, self._pnodes[:count]
        # The update and the coding of shards have one thread.
        speeds = [one.gflops / one.threads for one in pnodes]
        lanes = [self._lanes[one.peer] for one in pnodes]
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
        high = max(high, self._longest * min(lanes)[0])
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
            exchange_s=sums_s + update_s + (HOME_WAITS_S if homes else 0.0),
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
        trusted = sum(pnode.trusted for pnode in pnodes)
        reducers = min(trusted / groups, self._shards)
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
        # If the updaters are the only reducers, each keeps its own totals.
        copies = len(updaters) - 1 if trusted <= len(updaters) else len(updaters)
        seconds += max(total * copies / reducers / up, total / min(map(_download_speed, updaters)))
        return seconds, size + total * min(copies, len(updaters) * (1 - 1 / len(pnodes)))

    def _broadcast(self, pnodes: Sequence[Candidate]) -> tuple[float, float]:
        """Seconds and total bytes of broadcasting the weight delta to all PNodes."""
        size, updaters, others = self._costs.update_bytes, pnodes[: self._updaters], pnodes[self._updaters :]
        if not others:
            return 0.0, 0
        first, passing = (sum(one.link_bytes_per_s for one in some) for some in (updaters, pnodes))
        seconds = size / min(first, passing / len(others), *map(_download_speed, others))
        # The last shard still has to be passed on, and each hop doubles the PNodes that have it.
        hops = math.log2(len(pnodes) / len(updaters))
        return seconds + hops * size / self._shards / (passing / len(pnodes)), size * len(others)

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


def step_estimator(problem: Problem, gradient_bits: int, *, untrusted: bool = False) -> StepEstimator | None:
    """The performance model for a problem with ``gradient_bits``; ``None`` if no PNode can update the whole model."""
    problem = replace(problem, gradient_bits=gradient_bits, weight_gradients="step")
    placement = place_updaters(problem)
    return None if isinstance(placement, str) else StepEstimator(problem, placement, untrusted=untrusted)


def mixed_speedup(problem: Problem, microbatches: int, pipeline_s: float) -> float:
    """Predicts how many times as fast a session would be with ``--exact mixed``; 0 = not clearly faster, or
    the session cannot be mixed. ``pipeline_s`` is its step time if it is a pipeline, else 0."""
    if problem.mixed or problem.twins or problem.model.int8_base or why_not_mixed(problem.model):
        return 0.0
    features = tuple(name for name in problem.features if name != PORTABLE)
    bits = problem.gradient_bits or MIXED_GRADIENT_BITS
    exact, mixed = (
        step_estimator(each, bits, untrusted=True)
        for each in (problem, replace(problem, features=features, mixed=True, prefer_class=""))
    )
    if exact is None or mixed is None:
        return 0.0
    exact_s, mixed_s = (each.step(microbatches, problem.delay).seconds(problem.delay) for each in (exact, mixed))
    own_s = pipeline_s or exact_s
    return own_s / mixed_s if mixed_s * _MIXED_GAIN_LEAST < min(exact_s, own_s) else 0.0


def _download_speed(one: Candidate) -> float:
    """Estimated download speed of a PNode, which only reports its upload speed."""
    return one.link_bytes_per_s * (HOME_DOWN_FACTOR if one.link_bytes_per_s < HOME_BYTES_PER_S else 1)
