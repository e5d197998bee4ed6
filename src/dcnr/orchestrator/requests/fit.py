"""Answers ``CheckFit``: whether a model or a session fits into the PNodes' memory, alone and beside ``current``."""

from __future__ import annotations

from dcnr.errors import NotInThisVersion, UnknownName
from dcnr.model.kv_cache_support import precision_for
from dcnr.model.lora import INT8
from dcnr.orchestrator.inference.memory_advice import demand_of, model_fit, why_in_turns
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.models import FindVersion
from dcnr.orchestrator.owner import Owner
from dcnr.protocol import messages as m
from dcnr.protocol.session.demands import least_training_demand
from dcnr.protocol.session.release import CURRENT, release_in


async def fit_of_model(name: str, find: FindVersion) -> m.Fit:
    """Raises the errors of ``find``."""
    return model_fit(await _version(name, find), await _current(find))


async def fit_of_session(owner: Owner, find: FindVersion) -> m.Fit:
    """A session that does not fit alone was refused at its creation."""
    current, base = await _current(find), ""
    if current is not None and owner.model.int8_base and (release := release_in(owner.record.init)):
        frozen = (await _version(release, find)).states
        if all(current.states.get(vnode) == frozen.get(vnode) for vnode in owner.model.frozen):
            base = current.need.base
    demand = least_training_demand(owner.model, owner.recipe, base or owner.id, owner.effects.limits)
    turns = "" if current is None else why_in_turns(owner.effects, demand_of(current), demand)
    return m.Fit(least_bytes=demand.least_bytes, turns=turns)


async def _version(name: str, find: FindVersion) -> ModelVersion:
    weights = await find(name, INT8)
    return weights.in_precision(precision_for(weights.model))


async def _current(find: FindVersion) -> ModelVersion | None:
    try:
        return await _version(CURRENT, find)
    except (UnknownName, NotInThisVersion):  # Nothing is promoted, or no model that has replicas.
        return None
