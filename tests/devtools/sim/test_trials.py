"""A contributor whose speed is underestimated gets its share after all, and one that is slow delays nobody."""

from collections import Counter
from dataclasses import replace
from statistics import fmean

import pytest

from dcnr.devtools.sim import network
from dcnr.devtools.sim.bandwidth import Bandwidth
from dcnr.devtools.sim.scale import ScaleSetting, ScaleWorld
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import gpt
from dcnr.orchestrator.audit.data_parallel.contributor_trust import ContributorTrust

STEPS, MICROBATCHES = 12, 4


def run(gflops, monkeypatch, **changes):
    """Returns the microbatches that each PNode has contributed to each step, and the mean time of a step."""
    shares, counted = [], ContributorTrust.counted

    def count(self, step, counts, auditors):
        shares.append(Counter(counts))
        counted(self, step, counts, auditors)

    monkeypatch.setattr(ContributorTrust, "counted", count)
    setting = ScaleSetting(
        definition=gpt(layers=1, dim=64, heads=2, vocab=256, context=1024).definition(),
        context=1024,
        recipe=Recipe(steps=100, batch_size=MICROBATCHES, microbatches=MICROBATCHES, gradient_bits=8),
        gflops=gflops,
        line=Bandwidth(up_bytes_per_s=1e7, down_bytes_per_s=1e7),
        latency_us=(1_000, 5_000),
        heartbeat_factor=4,
        **changes,
    )
    result = ScaleWorld(setting, seed=0).measure(STEPS, 600.0)
    return shares, fmean(result.step_s)


@pytest.mark.parametrize(("name", "trusted_every"), [("pnode-1", 0), ("pnode-2", 2)], ids=["alike", "with audits"])
def test_a_pnode_that_has_announced_a_tenth_of_its_speed_gets_an_equal_share(name, trusted_every, monkeypatch):
    def understated(offered, _):
        return replace(offered, gflops=offered.gflops / 10) if offered.hostname == name else offered

    monkeypatch.setattr(network, "announced", understated)
    shares, _ = run((5.0, 5.0), monkeypatch, trusted_every=trusted_every)
    assert list(shares[0].values()) == [MICROBATCHES]
    assert list(shares[-1].values()) == [MICROBATCHES // 2] * 2


def test_the_trials_of_a_slow_pnode_delay_no_step(monkeypatch):
    shares, step_s = run((5.0, 5.0, 0.5), monkeypatch)
    assert {len(step) for step in shares} == {2}
    assert step_s == pytest.approx(run((5.0, 5.0), monkeypatch)[1], rel=0.02)
