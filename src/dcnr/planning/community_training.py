"""Predicts the session of a training request, before its examples are tokenized."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

from dcnr.client.requests import Requests
from dcnr.errors import NotInThisVersion, UsageError
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.planning.candidates import as_candidate, unfit_reason
from dcnr.protocol.messages import NodeInfo
from dcnr.training.chat import default_held_out
from dcnr.training.defaults import DataSize

_CHARACTERS_PER_TOKEN = 3.5
"""Between English and German prose, with the tokenizers of the recommended models."""
_TEMPLATE_TOKENS = 45
"""Tokens that a chat template adds to an example: measured 30 for SmolLM2, and 65 for SmolLM3."""


async def forecast(client: Requests, release: str, examples: int, mean_characters: float) -> dict[str, Any]:
    """Returns the expected seconds as ``expected_s`` (``None`` = they are unknown), and whether the PNodes lack the memory."""
    nodes = [node for node in await client.nodes() if not unfit_reason(node)]
    unknown = {"expected_s": None, "lacks_memory": False}
    if not examples or not nodes:
        return unknown
    definition = (await client.network((await client.release(release)).release.network))[1]
    held, tokens = default_held_out(examples), _TEMPLATE_TOKENS + mean_characters / _CHARACTERS_PER_TOKEN
    size = DataSize(train=examples - held, validation=held, mean_tokens=tokens, chat=True, longest=round(tokens))
    try:
        hours = await asyncio.to_thread(_hours, definition, nodes, size)
    except (UsageError, NotInThisVersion):  # The model has no int8 base.
        return unknown
    return {"expected_s": None if hours is None else 3600 * hours, "lacks_memory": hours is None}


def _hours(definition: Definition, nodes: list[NodeInfo], size: DataSize) -> float | None:
    from dcnr.planning.suggestions import fine_tuning_forecast  # It loads the importers of models.

    # All memory counts, because a session takes turns with the models that are served.
    idle = [as_candidate(replace(node, memory_free_bytes=node.capabilities.memory_bytes)) for node in nodes]
    hours: float | None = fine_tuning_forecast(analyse(definition), idle, size)["hours"]
    return hours
