"""Audits across numeric classes: what is close enough, and what follows from it."""

import math

import pytest

from dcnr.community.trust.tolerance import SKETCH, tolerance
from dcnr.community.trust.verdict import CONSISTENT, FAILED, AuditorOutcome, verdict
from dcnr.ids import PeerId
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.model import Model, Segment
from dcnr.protocol.messages import Deviation
from dcnr.protocol.messages.frames import Direction
from tests.community.trust.test_receipts import claims

CLAIMED = claims(1)


def auditor(name: str, error: float, place: int = 0) -> AuditorOutcome:
    """``error``: as a multiple of the tolerance; ``place``: in which direction the result differs."""
    sketch = [0.0] * SKETCH
    sketch[place] = min(error, 1e6)
    found = claims(1, weights=name)
    return AuditorOutcome(
        auditor=PeerId(name), claims=tuple(found), deviations=(Deviation(error=error, sketch=tuple(sketch)),)
    )


@pytest.mark.parametrize(
    ("outcomes", "result"),
    [
        ([auditor("a", 0.9)], CONSISTENT),
        ([auditor("a", 1.1)], ""),
        ([auditor("a", math.nan)], ""),
        # One that is wrong, and two that are not.
        ([auditor("a", 50), auditor("b", 0.1)], ""),
        ([auditor("a", 50), auditor("b", 0.1), auditor("c", 0.2)], CONSISTENT),
        # Two that agree within the tolerance, and two that are as far from each other as from the audited PNode.
        ([auditor("a", 50), auditor("b", 50.5)], FAILED),
        ([auditor("a", math.inf), auditor("b", math.inf)], FAILED),
        ([auditor("a", 50), auditor("b", 50, place=1)], ""),
        ([auditor("a", 50), auditor("b", 50, place=1), auditor("c", 49.5, place=1)], FAILED),
    ],
)
def test_two_auditors_that_agree_decide(outcomes: list[AuditorOutcome], result: str) -> None:
    assert verdict(CLAIMED, outcomes, lambda peer: True) == result


def test_a_trusted_auditor_is_needed_for_an_accusation() -> None:
    outcomes = [auditor("a", 50), auditor("b", 50)]
    assert verdict(CLAIMED, outcomes, lambda peer: False) == ""
    assert verdict(CLAIMED, outcomes, lambda peer: peer == "b") == FAILED


def halves(network: Model) -> tuple[Segment, ...]:
    return network.segments({v: str(2 * info.group >= len(network.groups)) for v, info in network.vnodes.items()})


def test_the_gradient_of_a_small_loss_is_less_exact() -> None:
    network = analyse(templates.mlp(4, [4], 4, cost="ce_logits").definition())
    first, last = halves(network)
    assert tolerance(network, first, Direction.FORWARD, 0.0) < 1e-4
    assert tolerance(network, last, Direction.BACKWARD, 2.0) == tolerance(network, first, Direction.BACKWARD, 2.0)
    assert tolerance(network, last, Direction.BACKWARD, 0.01) == pytest.approx(
        100 * tolerance(network, first, Direction.BACKWARD, 0.01)
    )
    assert tolerance(network, last, Direction.BACKWARD, 0.0) == math.inf
    # The numbers that a squared error compares may be far larger than their difference.
    network = analyse(templates.mlp(4, [4], 4, cost="mse").definition())
    assert tolerance(network, halves(network)[1], Direction.BACKWARD, 1.0) == math.inf


def test_fewer_digits_have_a_larger_tolerance() -> None:
    found = []
    for precision in ("float64", "float32", "bf16"):
        network = analyse(templates.mlp(4, [4], 4, precision=precision).definition())
        found.append(tolerance(network, halves(network)[0], Direction.FORWARD, 1.0))
    assert found == sorted(found)
    assert len(set(found)) == 3


def test_a_cost_that_takes_bfloat16_has_the_tolerance_of_bfloat16() -> None:
    network = analyse(templates.mlp(4, [4], 4, cost="ce_logits", precision="bf16").definition())
    *others, cost = network.segments({v: v for v in network.vnodes})
    assert cost.costs
    assert {tolerance(network, segment, Direction.BACKWARD, 1.0) for segment in (*others, cost)} == {0.2}


def test_long_sums_have_a_larger_tolerance() -> None:
    def found(width: int, precision: str) -> float:
        network = analyse(templates.mlp(4, [width, 4], 4, precision=precision).definition())
        return tolerance(network, halves(network)[0], Direction.FORWARD, 1.0)

    assert found(2048, "float32") == found(4, "float32")
    assert found(4 * 2048, "float32") == pytest.approx(2 * found(4, "float32"))
    assert found(4 * 2048, "bf16") == found(4, "bf16")
