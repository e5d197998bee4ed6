"""Predicts the session of a training request, before its examples are tokenized."""

from __future__ import annotations

import asyncio
from dataclasses import asdict
from typing import Any

from dcnr.cli.planning.candidates import idle_candidates, readers
from dcnr.client.requests import Requests
from dcnr.client.train_options import TrainOptions
from dcnr.community.trust.readers import COMMUNITY_DATA
from dcnr.errors import NoCapacity, NotInThisVersion, UsageError
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.model.lora import INT8, LoRA, implied_lora
from dcnr.orchestrator.placement.problem import Candidate
from dcnr.protocol.session.release import Release


async def forecast(client: Requests, release: str, examples: int, mean_characters: float) -> dict[str, Any]:
    """Returns the expected seconds as ``expected_s`` (``None`` = they are unknown), and whether the PNodes lack the memory. ``home_links``
    has the fields of :class:`~dcnr.cli.planning.home_links.HomeLinksForecast`; ``None`` = that choice is not offered."""
    # All memory counts, because a session takes turns with the models that are served.
    idle = idle_candidates(readers(await client.nodes(), COMMUNITY_DATA))
    unknown = {"expected_s": None, "lacks_memory": False, "home_links": None}
    if not examples or not idle:
        return unknown
    current = (await client.release(release)).release
    definition = (await client.network(current.network))[1]
    try:
        return unknown | await asyncio.to_thread(_predict, definition, current, idle, examples, mean_characters)
    except NoCapacity:
        return unknown | {"lacks_memory": True}
    except (UsageError, NotInThisVersion):  # The model has no int8 base.
        return unknown


def _predict(
    definition: Definition, current: Release, pnodes: list[Candidate], examples: int, mean_characters: float
) -> dict[str, Any]:
    # These load the importers of models.
    from dcnr.cli.planning.home_links import home_links_forecast
    from dcnr.cli.planning.inputs import PlannedModel, approved_data
    from dcnr.cli.planning.session import session_forecast
    from dcnr.cli.planning.training import plan_training

    # No download of the base counts: the PNodes that serve the model have it, and no step waits for the others.
    model = PlannedModel(written=analyse(definition), release=current)
    options = TrainOptions("", "", lora=implied_lora(LoRA(base_precision=INT8), current.rewrites))
    plan = plan_training(model, approved_data(examples, mean_characters), options, pnodes)
    home = home_links_forecast(plan, from_scratch=False)
    return {"expected_s": session_forecast(plan)["total_s"], "home_links": home and asdict(home)}
