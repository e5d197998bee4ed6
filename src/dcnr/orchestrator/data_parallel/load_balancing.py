"""Load balancing of a data-parallel step: assigns microbatches by measured speed, and speculatively repeats those of stragglers.

Work is counted in microbatches of the session's mean length (:attr:`MicrobatchAssignment.sizes`), so that speeds are per token.
Measured speed decides where something is computed, never what.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby, islice

from dcnr.ids import PeerId
from dcnr.model.model import Model
from dcnr.orchestrator.data_parallel.assignment import MicrobatchAssignment
from dcnr.orchestrator.placement.numeric_classes import offered_classes
from dcnr.orchestrator.placement.problem import offer_for
from dcnr.protocol.machine import Instant
from dcnr.protocol.messages import Capabilities

CHUNK_SHARE = 0.5
"""Fraction of its fair share of the unassigned microbatches that a contributor gets at a time. So chunks are large at first and small at
the end, when the last contributor to finish decides the step time."""
SPLIT_SUMS = 4
"""Number of sums into which a contributor's share of a long step may be split. Less is then lost with the contributor, and several auditors
share its audit."""
SPLIT_SUM_S, SPLIT_SUM_UPLOADS = 30.0, 10.0
"""Least time for which such a sum is computed, in seconds and in times for its upload: each costs an upload and a pause of the threads."""
MICROBATCH_SECONDS = 1e-6, 1e6
"""Bounds to which a contributor's reported seconds per microbatch are clamped."""
_GFLOPS_LEAST, _GFLOPS_MOST = 1e-6, 1e9
"""Bounds of a plausible speed, in GFLOP/s. A PNode's announcement outside them is ignored."""


@dataclass(slots=True, kw_only=True)
class Throughput:
    """The measured speed of a contributor's processor and uplink."""

    threads: int = 1
    """Number of microbatches that the contributor computes at once. With an int8 base, one has all threads of a machine."""
    seconds: float = 0.0
    """Exponential moving average of the contributor's seconds per microbatch of mean length; 0 = unknown."""
    gflops: float = 1.0
    """The announced speed with which one microbatch is computed."""
    expected_s: float = 1.0
    """The seconds per microbatch that follow from ``gflops``."""
    upload_s: float = 0.0
    """Seconds that the contributor needs to upload one gradient sum; 0 = unknown."""
    progress_at: Instant = Instant(0.0)
    """The time at which the contributor last finished a microbatch, or got work while idle. Its lateness is measured from there."""
    gpu: bool = False
    """Whether this is the speed of a GPU, whose ``threads`` are the microbatches in flight."""
    rests: int = 0
    """Number of steps in which the contributor has computed nothing since it last had a share of one."""
    trial_after: int = 1
    """The number of ``rests`` from which the contributor's next trial is due (:func:`_try_rested`)."""
    on_trial: bool = False
    """Whether the contributor's next measurement is that of a trial, which replaces the earlier ones."""

    def measured(self, seconds: float, now: Instant) -> None:
        seconds = (
            min(max(seconds, MICROBATCH_SECONDS[0]), MICROBATCH_SECONDS[1]) if seconds >= 0 else MICROBATCH_SECONDS[1]
        )
        self.seconds = seconds if self.on_trial or not self.seconds else 0.75 * self.seconds + 0.25 * seconds
        self.progress_at, self.on_trial = now, False

    def worked(self) -> None:
        """Record that the contributor has had a share of a step."""
        self.rests, self.trial_after, self.on_trial = 0, 1, False

    def rested(self) -> None:
        """Doubt a slow measurement after a step without work: otherwise one outlier would keep the contributor idle for ever."""
        self.seconds = min(self.seconds, 0.75 * self.seconds + 0.25 * self.expected_s)
        self.rests, self.on_trial = self.rests + 1, False

    @property
    def microbatch_s(self) -> float:
        return self.seconds or self.expected_s

    @property
    def rate(self) -> float:
        """The contributor's microbatches per second."""
        return self.threads / self.microbatch_s

    def duration_s(self, size: float) -> float:
        """Seconds that the contributor needs for microbatches of this total ``size``. Several threads compute them in whole rounds."""
        return (size if self.threads == 1 else math.ceil(size / self.threads)) * self.microbatch_s

    def left_s(self, size: float, now: Instant) -> float:
        """Seconds until the contributor should finish microbatches of this total ``size``; negative if it is late."""
        return self.duration_s(size) - (now - self.progress_at)

    def overdue(self, size: float, now: Instant) -> bool:
        """Whether the contributor is late with microbatches of this total ``size`` by more than the time of a mean one."""
        return size > 0 and self.left_s(size, now) < -self.microbatch_s


def microbatch_gflops(model: Model, offered: Capabilities, numeric_class: str) -> float:
    """The speed that a PNode announces for a microbatch in a numeric class: that of one thread or, with an int8 base, of all. It is 1 if
    that cannot be true."""
    gflops = offered_classes(offer_for(model, offered))[numeric_class]
    lanes = 1 if model.int8_base else offered.threads
    return gflops / lanes if _GFLOPS_LEAST < gflops < _GFLOPS_MOST and lanes > 0 else 1.0


def _expect(speeds: Collection[Throughput]) -> None:
    """Derive each contributor's expected time per microbatch from its announced speed, and from what was measured on the others."""
    works = [each.seconds * each.gflops for each in speeds if each.seconds and not each.gpu] or [
        each.gflops for each in speeds
    ]
    gflop = sorted(works)[len(works) // 2]
    for speed in speeds:
        speed.expected_s = min(max(gflop / speed.gflops, MICROBATCH_SECONDS[0]), MICROBATCH_SECONDS[1])


@dataclass(frozen=True, slots=True, kw_only=True)
class Quota:
    """A cap on the microbatches of a step that ``peers`` get together, and on those of ``single`` contributors. None of them computes
    speculatively, except in a trial."""

    peers: Collection[PeerId] = ()
    most: int = 0
    single: Mapping[PeerId, int] = field(default_factory=dict)

    def left(self, assignment: MicrobatchAssignment) -> int:
        return self.most - sum(assignment.workloads[peer].given for peer in self.peers)

    def left_for(self, assignment: MicrobatchAssignment, peer: PeerId) -> int:
        return self.single[peer] - assignment.workloads[peer].given if peer in self.single else assignment.count

    def exhausted(self, assignment: MicrobatchAssignment) -> set[PeerId]:
        """The contributors that may get no further microbatch."""
        single = {peer for peer in self.single if self.left_for(assignment, peer) <= 0}
        return single.union(self.peers) if self.left(assignment) <= 0 else single

    def limits(self, peer: PeerId) -> bool:
        return peer in self.peers or peer in self.single


def fair_shares(
    speeds: Mapping[PeerId, Throughput], ready: Sequence[Throughput], contributors: int, microbatches: int
) -> dict[PeerId, int]:
    """Returns the share of a step's ``microbatches`` for each of ``speeds``, among so many ``contributors``. Those that are not
    ``ready``, because they still load the weights, count with the mean speed of the others."""
    if not ready:
        return {}
    rate = sum(speed.rate for speed in ready) * (contributors / len(ready))
    return {peer: math.ceil(microbatches * speed.rate / rate) for peer, speed in speeds.items()}


def assign_microbatches(
    assignment: MicrobatchAssignment,
    speeds: Mapping[PeerId, Throughput],
    able: Collection[PeerId],
    now: Instant,
    quota: Quota = Quota(),
    busy: Collection[PeerId] = (),
    split: Collection[PeerId] = (),
) -> None:
    """Assign microbatches to contributors that will soon be idle, and close the sums of those that get none. ``able``: contributors that
    will soon have the weights. ``busy``: contributors that still compute the previous step, whose shares wait for them. ``split``:
    contributors whose shares are split into several sums."""
    if speeds:
        _expect(speeds.values())
    able = {peer for peer in able if not assignment.workloads[peer].auditing} - quota.exhausted(assignment)
    if assignment.waiting:
        _give(
            assignment,
            {peer: speeds[peer] for peer in assignment.workloads if peer in able},
            now,
            quota,
            busy,
            split,
        )
    if not assignment.waiting:
        assignment.end_repetitions()
        if idle := [
            peer
            for peer, workload in assignment.workloads.items()
            if workload.idle and peer in able and not quota.limits(peer) and peer not in busy
        ]:
            _repeat(assignment, idle, speeds, now)
        _try_rested(assignment, able.difference(busy, quota.exhausted(assignment)), speeds, now)
    for peer, workload in assignment.workloads.items():
        if workload.idle:
            assignment.close(peer)


def _give(
    assignment: MicrobatchAssignment,
    speeds: Mapping[PeerId, Throughput],
    now: Instant,
    quota: Quota,
    busy: Collection[PeerId],
    split: Collection[PeerId],
) -> None:
    """Assign microbatches in such shares that all contributors' gradient sums would arrive together. One with a slow uplink therefore stops
    earlier, and one that would make the step longer gets nothing."""
    unfinished = {peer: assignment.workloads[peer].unfinished() for peer in speeds}
    rate = sum(speed.rate for speed in speeds.values())
    hungry: dict[PeerId, int] = {}
    """The contributors that need more microbatches, and how many their open sums can take."""
    for peer, speed in speeds.items():
        if len(unfinished[peer]) <= speed.threads and peer not in busy:
            room = _room(assignment, peer, speed, assignment.count / rate) if peer in split else assignment.count
            hungry |= {peer: room} if room > 0 else {}
    if not hungry:
        return
    # Nobody is left without work for the sake of one that may hang.
    prompt = {
        peer: assignment.size_of((*numbers, *assignment.workloads[peer].speculative()))
        for peer, numbers in unfinished.items()
        if not speeds[peer].overdue(assignment.size_of(numbers), now)
    }
    shares, left = _shares(assignment, speeds, prompt, now), quota.left(assignment)
    # Those that are late may only be waiting for the weights, and would then find the microbatches gone.
    chunk_share = CHUNK_SHARE * sum(speeds[peer].rate for peer in prompt) / rate
    for peer in filter(shares.__contains__, hungry):
        speed, share = speeds[peer], len(shares[peer])
        if not unfinished[peer]:
            speed.progress_at = now
        count = min(
            share, hungry[peer], quota.left_for(assignment, peer), max(speed.threads, math.ceil(chunk_share * share))
        )
        if peer in quota.peers:
            count = min(count, left)
            left -= count
        for size, equal in groupby(shares[peer][:count]):
            assignment.give(peer, len(list(equal)), size)


def _room(assignment: MicrobatchAssignment, peer: PeerId, speed: Throughput, step_s: float) -> int:
    """Returns how many more microbatches the open sum of a split share takes. A full one is closed as soon as it is computed."""
    sum_s = max(step_s / SPLIT_SUMS, SPLIT_SUM_S, SPLIT_SUM_UPLOADS * speed.upload_s)
    rounds = min(sum_s / speed.microbatch_s, assignment.count)  # A reported uplink can make the time infinite.
    most, workload = speed.threads * math.ceil(rounds), assignment.workloads[peer]
    if workload.idle and len(workload.open.given) >= most:
        assignment.close(peer)
    return most - len(workload.open.given)


def _shares(
    assignment: MicrobatchAssignment,
    speeds: Mapping[PeerId, Throughput],
    unfinished: Mapping[PeerId, float],
    now: Instant,
) -> dict[PeerId, list[float]]:
    """List scheduling: counts each unassigned microbatch, the longest first, for the thread from which its gradient would arrive first.
    ``unfinished``: the total size of each contributor's microbatches. Returns the sizes of those that each should get."""
    threads = []
    for order, (peer, size) in enumerate(unfinished.items()):
        speed, sending_s = speeds[peer], _sending_s(assignment, peer, speeds[peer])
        for thread in range(min(speed.threads, len(assignment.waiting))):
            queued = size if speed.threads == 1 else (size + thread) // speed.threads
            free_s = max(queued * speed.microbatch_s - (now - speed.progress_at), 0.0) if queued else 0.0
            threads.append((free_s + sending_s, thread, order, peer))
    shares: dict[PeerId, list[float]] = {}
    before = 0.0
    for size in (assignment.sizes[number] for number in assignment.waiting) if threads else ():
        if size != before:  # The threads are ordered by when they would deliver a microbatch of this size.
            threads = [
                (end_s + (size - before) * speeds[peer].microbatch_s, thread, order, peer)
                for end_s, thread, order, peer in threads
            ]
            heapq.heapify(threads)
            before = size
        end_s, thread, order, peer = threads[0]
        shares.setdefault(peer, []).append(size)
        heapq.heapreplace(threads, (end_s + size * speeds[peer].microbatch_s, thread, order, peer))
    return shares


def _sending_s(assignment: MicrobatchAssignment, peer: PeerId, speed: Throughput) -> float:
    """Upper bound on a contributor's upload time after its next microbatch: a sum that it has closed may still be on its way."""
    workload = assignment.workloads[peer]
    return speed.upload_s * (1 + any(number < workload.sum for number in workload.sums))


def _repeat(
    assignment: MicrobatchAssignment,
    idle: Sequence[PeerId],
    speeds: Mapping[PeerId, Throughput],
    now: Instant,
) -> None:
    """Straggler mitigation: let idle contributors speculatively compute the microbatches that others are late with, or would deliver later."""
    repeated: set[int] = set()
    for peer, workload in assignment.workloads.items():
        # A contributor that is late with its speculative work may hang too, so others may repeat that work again.
        if not (speeds[peer].on_trial or speeds[peer].overdue(assignment.size_of(workload.speculative()), now)):
            repeated.update(workload.repeated)
    late = []
    for peer, workload in assignment.workloads.items():
        unfinished = [number for number in workload.unfinished() if number not in repeated]
        if unfinished and not workload.auditing:
            speed = speeds[peer]
            late.append(
                (speed.left_s(assignment.size_of(unfinished), now), _sending_s(assignment, peer, speed), unfinished)
            )
    # Whoever should have finished long ago comes first, then who needs longest.
    late.sort(key=lambda entry: (entry[0] >= 0, -abs(entry[0])))
    # Those come first that are known to compute, and whose sums are open, so that they need not send another one.
    free = (
        (not assignment.workloads[peer].computed, _sending_s(assignment, peer, speeds[peer]), peer) for peer in idle
    )
    for _, own_sending_s, peer in sorted(free) if late else ():
        own_s = speeds[peer].microbatch_s
        overdue = (
            unfinished
            for left_s, sending_s, unfinished in late
            if unfinished
            and abs(left_s) > own_s * assignment.sizes[unfinished[-1]] + max(own_sending_s - sending_s, 0.0)
        )
        for unfinished in islice(overdue, speeds[peer].threads):
            assignment.repeat(peer, unfinished.pop())
            speeds[peer].progress_at = now


def _try_rested(
    assignment: MicrobatchAssignment, able: Collection[PeerId], speeds: Mapping[PeerId, Throughput], now: Instant
) -> None:
    """Let a contributor that seems too slow for any microbatch prove its speed, which only work can measure. In this
    *trial* it speculatively computes the microbatch that will be finished last, so the step does not wait for it. One
    runs at a time."""
    workloads = assignment.workloads
    due = [
        peer
        for peer, workload in workloads.items()
        if speeds[peer].rests >= speeds[peer].trial_after and peer in able and workload.idle and not workload.sums
    ]
    if not due or any(speed.on_trial for speed in speeds.values()):
        return
    left_s = {
        peer: speeds[peer].left_s(assignment.size_of(unfinished), now) + speeds[peer].upload_s
        for peer, workload in workloads.items()
        if not workload.auditing and (unfinished := workload.unfinished())
    }
    last_s = max(left_s.values(), default=0.0)
    # Speed does not help one whose uplink alone would delay the step.
    if fitting := [peer for peer in due if speeds[peer].upload_s < last_s]:
        peer = min(fitting, key=lambda peer: speeds[peer].trial_after)
        assignment.repeat(peer, workloads[max(left_s, key=left_s.__getitem__)].unfinished()[-1])
        speed = speeds[peer]
        speed.on_trial, speed.trial_after, speed.progress_at = True, 2 * speed.rests, now
