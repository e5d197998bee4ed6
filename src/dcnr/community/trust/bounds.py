"""Anomaly detection: running bounds on the tensors that a PNode receives. An outlier raises suspicion, but proves nothing.

Bounds cannot be fixed, because norms and directions change while a model learns. So they follow what arrives, step by step, and only what
stays outside for several steps counts. A PNode that has always given wrong results is therefore not noticed, and neither is one whose
results are wrong by less than honest ones vary.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

FIRST_STEPS = 16
"""Number of warm-up steps from which anomaly detection estimates its first bounds. No anomaly is reported before."""
MEMORY_STEPS = 16
"""Window of anomaly detection's moving averages, in steps. In small models, norms double within as many at the start of training."""
UNUSUAL_STEPS = 5
"""Number of consecutive steps outside the bounds that count as an anomaly. Honest training had up to 2, after a change of direction."""
WIDTH = 5.0
"""Distance of the anomaly bounds from the mean, in mean deviations. Once training is stable, honest steps stay within 4."""
NORM_TOLERANCE, COSINE_TOLERANCE = 0.01, 0.05
"""Minimum half-width of the bounds, for values that hardly change: a factor of 1.01 on norms, and an absolute amount on cosines."""
LEAST_NORM = 1e-30
"""Lower clamp on norms, so that a tensor of zeros has a logarithm."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TensorMeasure:
    """Norm and direction of one received tensor. ``direction``: sums over fixed subsets of its elements. Gradients have none, because their
    direction is stable only while a model learns what is easy."""

    norm: float
    direction: tuple[float, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class _Band:
    """The range in which a statistic of received tensors counts as normal, from its running mean and mean deviation."""

    tolerance: float
    mean: float = 0.0
    deviation: float = 0.0
    outside: int = 0
    """Number of consecutive steps in which the value was outside the band."""

    @property
    def distance(self) -> float:
        """Distance from the mean to either bound."""
        return WIDTH * self.deviation + self.tolerance

    def after(self, value: float, steps: int, *, above: bool) -> _Band:
        """Returns the band updated with ``value``, after ``steps`` earlier ones. ``above``: whether large values can be outliers, too.

        An outlier moves the band no more than a value at its border would, so that a single one does not hide the next ones.
        """
        if steps == 0:
            return _Band(tolerance=self.tolerance, mean=value)
        error, share = value - self.mean, 1 / min(steps + 1, MEMORY_STEPS)
        deviation, outside = abs(error), 0
        if steps >= FIRST_STEPS:
            outside = error < -self.distance or (above and error > self.distance)
            error = min(max(error, -self.distance), self.distance)
            deviation = min(deviation, 2 * self.deviation + self.tolerance)
        return _Band(
            tolerance=self.tolerance,
            mean=self.mean + share * error,
            deviation=self.deviation + share * (deviation - self.deviation),
            outside=self.outside + 1 if outside else 0,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Bounds:
    """Running bounds on the norm and direction of the tensors that arrive along one edge, forward or backward."""

    steps: int = 0
    norm: _Band = _Band(tolerance=NORM_TOLERANCE)
    """Band of the logarithm of the norm, averaged over the microbatches of a step."""
    cosine: _Band = _Band(tolerance=COSINE_TOLERANCE)
    """Band of the cosine between a step's direction and the mean of earlier directions."""
    direction: tuple[float, ...] = ()
    """Moving average of the direction (a short projection) of the tensors that were received in earlier steps."""

    def after(self, measures: Sequence[TensorMeasure]) -> tuple[Bounds, str]:
        """Returns the bounds after a step with these microbatch ``measures``, and a description of an anomaly or ''.

        After an anomaly the bounds start anew, and so accept what was unusual.
        """
        norm = sum(math.log(max(measure.norm, LEAST_NORM)) for measure in measures) / len(measures)
        direction = _unit([sum(parts) for parts in zip(*(measure.direction for measure in measures), strict=True)])
        if not math.isfinite(norm) or not all(map(math.isfinite, direction)):
            return self, ""  # The step fails anyway: the host that finds the non-finite numbers reports them.
        before = _unit(self.direction)
        cosine = sum(a * b for a, b in zip(before, direction, strict=False))
        share = 1 / min(self.steps + 1, MEMORY_STEPS)
        mean = self.direction or (0.0,) * len(direction)
        bounds = Bounds(
            steps=self.steps + 1,
            norm=self.norm.after(norm, self.steps, above=True),
            # The first direction has none to be compared with.
            cosine=self.cosine.after(cosine, max(self.steps - 1, 0), above=False),
            direction=tuple(old + share * (new - old) for old, new in zip(mean, direction, strict=True)),
        )
        if bounds.steps == FIRST_STEPS and bounds.norm.mean == math.log(LEAST_NORM):
            return bounds, f"nothing but zeros for {FIRST_STEPS} steps"
        if bounds.norm.outside >= UNUSUAL_STEPS:
            least, most = (math.exp(min(self.norm.mean + side * self.norm.distance, 700)) for side in (-1, 1))
            average = sum(measure.norm for measure in measures) / len(measures)
            return Bounds(), f"norm {average:.3g}, expected {least:.3g} to {most:.3g}"
        if bounds.cosine.outside >= UNUSUAL_STEPS:
            least = self.cosine.mean - self.cosine.distance
            return Bounds(), f"cosine to the mean of earlier directions {cosine:.2f}, expected at least {least:.2f}"
        return bounds, ""


def _unit(direction: Sequence[float]) -> tuple[float, ...]:
    """Normalizes a vector to length 1; a zero vector stays as it is."""
    length = math.hypot(*direction)
    return tuple(part / length for part in direction) if length else tuple(direction)
