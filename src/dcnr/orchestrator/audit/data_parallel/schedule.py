"""Chooses the first auditors of a step's gradient sums: at random, but among those with which all audits end about as early as possible.

The step waits for its last audit, so one slow auditor of a large sum would cost more than all other audits together.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass

from dcnr.ids import PeerId
from dcnr.orchestrator.data_parallel.load_balancing import Throughput

SLOWER = 2.0
"""Factor by which an untrusted auditor may be slower than the audited PNode or the fastest trusted one. It also scales audit deadlines."""
SLOWEST = 20.0
"""An untrusted auditor may never be more than this many times slower than the fastest trusted PNode."""
SLACK = 0.25
"""Fraction of the longest audit by which a step's audits may end later than possible, so that there is a choice of auditors, which nobody can predict."""


@dataclass(frozen=True, slots=True)
class DrawnSum:
    """A gradient sum that is to be audited."""

    peer: PeerId
    microbatches: float
    """Total size of the microbatches in the audited sum, in units of a microbatch of mean length."""
    newcomer: bool
    """Whether its contributor has yet to pass its first audits."""
    asked: Collection[PeerId] = ()
    """Auditors that have not delivered."""


def least_rate(audited: Throughput | None, best_trusted: float) -> float:
    """The minimum microbatches per second of an untrusted auditor. PNodes can lie about their speed, so none has to be faster than a
    trusted one."""
    return max(min(best_trusted, math.inf if audited is None else audited.rate) / SLOWER, best_trusted / SLOWEST)


def schedule(
    sums: Sequence[DrawnSum],
    speeds: Mapping[PeerId, Throughput],
    *,
    trusted: Collection[PeerId],
    newcomers: int,
    busy_s: Mapping[PeerId, float],
    draw: Callable[[], int],
) -> dict[int, PeerId | None]:
    """Returns the auditor of each sum by its index, largest sum first; ``None`` = there is none.

    Trusted PNodes audit all sums of newcomers unless the step has more ``newcomers`` than trusted PNodes, and otherwise as many as they can
    in time. ``busy_s``: the time until PNodes are free. ``draw`` gives random numbers.
    """
    order = sorted(range(len(sums)), key=lambda index: -sums[index].microbatches)
    if not trusted:
        return dict.fromkeys(order)
    best = max(speeds[peer].rate for peer in trusted)

    def durations_s(drawn: DrawnSum) -> dict[PeerId, float]:
        """The time that each possible auditor needs. One that claims to be faster than the trusted ones attracts no more audits by it."""
        fastest_s = min(speeds[peer].duration_s(drawn.microbatches) for peer in trusted)
        least = math.inf if drawn.newcomer and newcomers <= len(trusted) else least_rate(speeds.get(drawn.peer), best)
        return {
            peer: max(speed.duration_s(drawn.microbatches), fastest_s)
            for peer, speed in speeds.items()
            if peer != drawn.peer and peer not in drawn.asked and (peer in trusted or speed.rate >= least)
        }

    options = {index: durations_s(sums[index]) for index in order}

    def assign(within_s: float) -> tuple[dict[int, PeerId | None], float]:
        """Gives each sum to a random auditor that ends ``within_s``, or else to the one that ends first. Also returns the last end."""
        chosen: dict[int, PeerId | None] = dict.fromkeys(order)
        free_s = {peer: busy_s.get(peer, 0.0) for peer in speeds}
        for index in filter(options.__getitem__, order):
            ends_s = {peer: free_s[peer] + seconds for peer, seconds in options[index].items()}
            timely = [peer for peer, end_s in ends_s.items() if end_s <= within_s]
            if sums[index].newcomer:
                timely = [peer for peer in timely if peer in trusted] or timely
            auditor = chosen[index] = timely[draw() % len(timely)] if timely else min(ends_s, key=ends_s.__getitem__)
            free_s[auditor] = ends_s[auditor]
        return chosen, max(free_s.values())

    longest_s = max((min(each.values(), default=0.0) for each in options.values()), default=0.0)
    return assign(assign(0.0)[1] + SLACK * longest_s)[0]
