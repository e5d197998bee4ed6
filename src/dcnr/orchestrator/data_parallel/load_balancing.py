"""Load balancing of a data-parallel step: assigns microbatches by measured speed, and speculatively repeats those of stragglers.

Measured speed decides where something is computed, never what.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice

from dcnr.ids import PeerId
from dcnr.machine import Instant
from dcnr.orchestrator.data_parallel.assignment import MicrobatchAssignment

CHUNK_SHARE = 0.5
"""Fraction of its fair share of the unassigned microbatches that a contributor gets at a time. So chunks are large at first and small at
the end, when the last contributor to finish decides the step time."""
MICROBATCH_SECONDS = 1e-6, 1e6
"""Bounds to which a contributor's reported seconds per microbatch are clamped."""


@dataclass(slots=True, kw_only=True)
class Throughput:
    """The measured speed of a contributor's processor and uplink."""

    threads: int = 1
    seconds: float = 0.0
    """Exponential moving average of the contributor's seconds per microbatch; 0 = unknown."""
    upload_s: float = 0.0
    """Seconds that the contributor needs to upload one gradient sum; 0 = unknown."""
    progress_at: Instant = Instant(0.0)
    """The time at which the contributor last finished a microbatch, or got work while idle. Its lateness is measured from there."""

    def measured(self, seconds: float, now: Instant) -> None:
        seconds = (
            min(max(seconds, MICROBATCH_SECONDS[0]), MICROBATCH_SECONDS[1]) if seconds >= 0 else MICROBATCH_SECONDS[1]
        )
        self.seconds = seconds if not self.seconds else 0.75 * self.seconds + 0.25 * seconds
        self.progress_at = now

    def rate(self, usual_s: float) -> float:
        """The contributor's microbatches per second, assuming ``usual_s`` per microbatch if nothing was measured."""
        return self.threads / max(self.seconds or usual_s, 1e-6)

    def left_s(self, count: int, now: Instant, usual_s: float) -> float:
        """Seconds until the contributor should finish ``count`` microbatches; negative if it is late."""
        return math.ceil(count / self.threads) * (self.seconds or usual_s) - (now - self.progress_at)

    def overdue(self, count: int, now: Instant, usual_s: float) -> bool:
        """Whether the contributor is late with ``count`` microbatches by more than the time of one."""
        return self.left_s(count, now, usual_s) < -(self.seconds or usual_s)


@dataclass(frozen=True, slots=True, kw_only=True)
class Quota:
    """A cap on the microbatches of a step that ``peers`` get together. These contributors never compute speculatively."""

    peers: Collection[PeerId] = ()
    most: int = 0

    def left(self, assignment: MicrobatchAssignment) -> int:
        shares = (share for peer in self.peers for share in assignment.workloads[peer].sums.values())
        return self.most - sum(len(share.given) for share in shares if not share.audit)


def assign_microbatches(
    assignment: MicrobatchAssignment,
    speeds: Mapping[PeerId, Throughput],
    able: Collection[PeerId],
    now: Instant,
    quota: Quota = Quota(),
    busy: Collection[PeerId] = (),
) -> None:
    """Assign microbatches to contributors that will soon be idle, and close the sums of those that get none. ``able``: contributors that
    will soon have the weights. ``busy``: contributors that still compute the previous step, whose shares wait for them."""
    known = [speed.seconds for speed in speeds.values() if speed.seconds]
    usual_s = sum(known) / len(known) if known else 1.0
    left = quota.left(assignment)
    able = {peer for peer in able if not assignment.workloads[peer].auditing and (left > 0 or peer not in quota.peers)}
    if assignment.waiting:
        _give(
            assignment, {peer: speeds[peer] for peer in assignment.workloads if peer in able}, now, usual_s, quota, busy
        )
    if not assignment.waiting:
        assignment.end_repetitions()
        if idle := [
            peer
            for peer, workload in assignment.workloads.items()
            if workload.idle and peer in able and peer not in quota.peers and peer not in busy
        ]:
            _repeat(assignment, idle, speeds, now, usual_s)
    for peer, workload in assignment.workloads.items():
        if workload.idle:
            assignment.close(peer)


def _give(
    assignment: MicrobatchAssignment,
    speeds: Mapping[PeerId, Throughput],
    now: Instant,
    usual_s: float,
    quota: Quota,
    busy: Collection[PeerId],
) -> None:
    """Assign microbatches in such shares that all contributors' gradient sums would arrive together. One with a slow uplink therefore stops
    earlier, and one that would make the step longer gets nothing."""
    unfinished = {peer: len(assignment.workloads[peer].unfinished()) for peer in speeds}
    rates = {peer: (_sending_s(assignment, peer, speed), speed.rate(usual_s)) for peer, speed in speeds.items()}
    # Nobody is left without work for the sake of one that may hang.
    prompt = [peer for peer, count in unfinished.items() if not count or not speeds[peer].overdue(count, now, usual_s)]
    if not prompt:
        return
    end_s = _end_s(
        sorted(rates[peer] for peer in prompt), len(assignment.waiting) + sum(unfinished[peer] for peer in prompt)
    )
    shares = {peer: rate * (end_s - sending_s) for peer, (sending_s, rate) in rates.items() if sending_s < end_s}
    total, left = sum(shares.values()), quota.left(assignment)
    for peer, share in shares.items():
        speed = speeds[peer]
        if assignment.waiting and unfinished[peer] <= speed.threads and peer not in busy:
            if not unfinished[peer]:
                speed.progress_at = now
            count = max(speed.threads, math.ceil(CHUNK_SHARE * len(assignment.waiting) * share / total))
            if peer in quota.peers:
                count = min(count, left)
                left -= count
            assignment.give(peer, count)


def _sending_s(assignment: MicrobatchAssignment, peer: PeerId, speed: Throughput) -> float:
    """Upper bound on a contributor's upload time after its next microbatch: a sum that it has closed may still be on its way."""
    workload = assignment.workloads[peer]
    return speed.upload_s * (1 + any(number < workload.sum for number in workload.sums))


def _end_s(contributors: Sequence[tuple[float, float]], count: int) -> float:
    """The earliest time at which the sums of ``count`` microbatches could arrive. ``contributors``: (upload seconds, microbatches per
    second), ascending."""
    end_s, rates, lost = math.inf, 0.0, 0.0
    for sending_s, rate in contributors:
        if sending_s >= end_s:
            break
        rates, lost = rates + rate, lost + rate * sending_s
        end_s = (count + lost) / rates
    return end_s


def _repeat(
    assignment: MicrobatchAssignment,
    idle: Sequence[PeerId],
    speeds: Mapping[PeerId, Throughput],
    now: Instant,
    usual_s: float,
) -> None:
    """Straggler mitigation: let idle contributors speculatively compute the microbatches that others are late with, or would deliver later."""
    repeated: set[int] = set()
    for peer, workload in assignment.workloads.items():
        count = len(workload.repeated.keys() - workload.computed)
        if not count or not speeds[peer].overdue(count, now, usual_s):  # Else that one may hang, too.
            repeated.update(workload.repeated)
    late = []
    for peer, workload in assignment.workloads.items():
        unfinished = [number for number in workload.unfinished() if number not in repeated]
        if unfinished and not workload.auditing:
            speed = speeds[peer]
            late.append((speed.left_s(len(unfinished), now, usual_s), _sending_s(assignment, peer, speed), unfinished))
    # Whoever should have finished long ago comes first, then who needs longest.
    late.sort(key=lambda entry: (entry[0] >= 0, -abs(entry[0])))
    # Those come first that are known to compute, and whose sums are open, so that they need not send another one.
    free = (
        (not assignment.workloads[peer].computed, _sending_s(assignment, peer, speeds[peer]), peer) for peer in idle
    )
    for _, own_sending_s, peer in sorted(free) if late else ():
        own_s = speeds[peer].seconds or usual_s
        overdue = (
            unfinished
            for left_s, sending_s, unfinished in late
            if unfinished and abs(left_s) > own_s + max(own_sending_s - sending_s, 0.0)
        )
        for unfinished in islice(overdue, speeds[peer].threads):
            assignment.repeat(peer, unfinished.pop())
            speeds[peer].progress_at = now
