"""The sequential test of a vote: a confidence sequence for the share of ballots that prefer the candidate.

It is the beta-binomial mixture of Robbins (1970, "Statistical methods related to the law of the iterated logarithm") with a uniform prior.
For independent ballots with a true share p, the likelihood ratio of the mixture against p is a martingale. By Ville's inequality it ever
reaches 1 / alpha with a probability of at most alpha, so the tally may be tested after every ballot.
"""

from __future__ import annotations

import math
from bisect import bisect_left

ALPHA = 0.05
"""Upper bound of the probability that the interval ever excludes the true share."""
_RESOLUTION = 1000
"""The bounds of an interval are rounded outwards to thousandths."""


def excludes(wins: int, losses: int, share: float, alpha: float) -> bool:
    """Whether the confidence interval after so many ballots for and against the candidate excludes a ``share`` between 0 and 1."""
    mixture = math.lgamma(wins + 1) + math.lgamma(losses + 1) - math.lgamma(wins + losses + 2)
    return mixture - wins * math.log(share) - losses * math.log1p(-share) >= -math.log(alpha)


def is_better(wins: int, losses: int, alpha: float) -> bool:
    """Whether the whole confidence interval is above one half."""
    return wins > losses and excludes(wins, losses, 0.5, alpha)


def wins_needed(wins: int, losses: int, alpha: float, most: int) -> int:
    """The fewest further wins after which :func:`is_better` holds; above ``most`` if that many are not enough."""
    return bisect_left(range(most + 1), True, key=lambda more: is_better(wins + more, losses, alpha))


def interval(wins: int, losses: int, alpha: float) -> tuple[float, float]:
    """The bounds of the confidence interval."""

    def lower(wins: int, losses: int) -> int:
        below = range(1, _RESOLUTION * wins // max(wins + losses, 1))
        return bisect_left(below, True, key=lambda step: not excludes(wins, losses, step / _RESOLUTION, alpha))

    return lower(wins, losses) / _RESOLUTION, (_RESOLUTION - lower(losses, wins)) / _RESOLUTION
