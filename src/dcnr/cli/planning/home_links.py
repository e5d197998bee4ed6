"""Predicts whether ``--links home`` would make a session faster."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from dcnr.cli.planning.session import session_forecast
from dcnr.cli.planning.training import Plan, plan_recipe
from dcnr.errors import NoCapacity
from dcnr.model.recipe.hyperparameters import with_home_links
from dcnr.orchestrator.placement.data_parallel import HOME_BYTES_PER_S
from dcnr.orchestrator.placement.problem import Candidate
from dcnr.protocol.session.shards import trained_values

SPEEDUP_LEAST = 1.25
"""Smallest speedup that pays: the same loss may take up to that many more steps."""
NEEDLESS = "--links home learns slightly less per step, and only pays with several PNodes on slow uplinks"


@dataclass(frozen=True, slots=True, kw_only=True)
class HomeLinksForecast:
    """The predictions for a planned session, if it had ``--links home``."""

    step_s: float
    total_s: float
    speedup: float
    """How many times as fast the session would be once the PNodes have the base model. A plan without a length compares a step."""
    left_out: int = 0
    """Always 0. It is a key of released JSON output."""
    needs_muon: bool
    """Whether the session trains from random weights with an optimizer that suffers from the delay."""
    lowers_rank: bool
    """Whether the new adapter would get a lower rank, which all later trainings of it keep."""
    pays: bool

    @property
    def advice(self) -> str:
        options = "--links home --optimizer muon" if self.needs_muon else "--links home"
        rank = "; the adapter gets a lower rank, which later trainings keep" if self.lowers_rank else ""
        return f"steps would be about {self.speedup:.1f} times as fast with {options}, and learn slightly less{rank}"


def home_links_forecast(plan: Plan, *, from_scratch: bool) -> HomeLinksForecast | None:
    """Returns ``None`` if the plan has ``--links home`` already, or cannot have it: with twins, or without a trusted PNode that
    holds the model. ``from_scratch``: the session begins with random weights."""
    if plan.recipe.weight_prediction or plan.problem.twins:
        return None
    try:
        changed = plan_recipe(plan.model, plan.data, with_home_links(plan.recipe), plan.problem.candidates)
    except NoCapacity:
        return None
    if not changed.placement.data_parallel:
        return None
    usual, home = session_forecast(plan), session_forecast(changed)
    speedup = usual["step_s"] / home["step_s"]
    if plan.recipe.steps > 1:
        speedup = (usual["total_s"] - usual["base_s"]) / (home["total_s"] - home["base_s"])
    return HomeLinksForecast(
        step_s=home["step_s"],
        total_s=home["total_s"],
        speedup=speedup,
        needs_muon=from_scratch and changed.recipe.suffers_from_delay,
        lowers_rank=trained_values(changed.problem.model) < trained_values(plan.problem.model),
        pays=speedup >= SPEEDUP_LEAST and has_slow_links(plan.problem.candidates),
    )


def has_slow_links(candidates: Sequence[Candidate]) -> bool:
    """Whether there are several PNodes, of which one has a home connection. Otherwise only a lower rank could save time."""
    return len(candidates) > 1 and any(one.link_bytes_per_s < HOME_BYTES_PER_S for one in candidates)
