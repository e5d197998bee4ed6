"""Remarks on a session that leaves connected machines unused or waiting, for ``dcnr train``, ``nodes`` and ``explain``."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from dcnr.cli.planning.candidates import idle_candidates, readers
from dcnr.cli.planning.forecast import pipeline_forecast, placement_problem
from dcnr.cli.planning.home_links import NEEDLESS, has_slow_links, home_links_forecast
from dcnr.cli.planning.inputs import PlannedData, PlannedModel
from dcnr.cli.planning.training import plan_recipe
from dcnr.client.blocking import Client
from dcnr.community.trust.readers import Audience, Privacy
from dcnr.errors import NoCapacity
from dcnr.model.analysis import analyse
from dcnr.model.lora import implied_lora
from dcnr.model.model import Model
from dcnr.model.recipe.dataset import Manifest
from dcnr.model.recipe.defaults import DataSize
from dcnr.model.recipe.hyperparameters import Hyperparameters
from dcnr.model.recipe.recipe import MIXED, NOT_REPEATABLE
from dcnr.model.rewrite import rewritten
from dcnr.orchestrator.placement.data_parallel import mixed_speedup, step_estimator
from dcnr.orchestrator.placement.numeric_classes import are_alike
from dcnr.orchestrator.placement.occupancy import idle_cores
from dcnr.orchestrator.placement.problem import Candidate
from dcnr.orchestrator.placement.search import solve
from dcnr.protocol.messages import SessionInfo
from dcnr.protocol.session.record import Record


def session_models(net: Client, info: SessionInfo) -> tuple[Model, Model]:
    """Returns two graphs of a session's model: as written in its file, and after the rewrites with which it is trained."""
    written = analyse(net.network(info.network)[1])
    return written, rewritten(written, Record.from_bytes(info.record).rewrites)


def privacy_of(info: SessionInfo) -> Privacy:
    """Returns the privacy of an unfinished session."""
    return Privacy(audience=Audience(info.audience or Audience.PUBLIC))


def _candidates(net: Client, info: SessionInfo) -> list[Candidate]:
    """Returns the connected PNodes that may read a session, with all their memory."""
    return idle_candidates(readers(net.nodes(), privacy_of(info)))


def start_remarks(net: Client, info: SessionInfo, asked: Hyperparameters) -> Iterator[str]:
    """Yields all remarks on a session that has just been created, with '' for each that does not apply."""
    yield left_out_remark(info)
    yield idle_remark(net, info)
    yield NOT_REPEATABLE if asked.exact == MIXED else mixed_remark(net, info)
    yield links_remark(net, info, asked)
    if turns := net.memory_fit(session=info.session).turns:
        yield f"warning: {turns}"


def left_out_remark(info: SessionInfo) -> str:
    """Says which PNodes may not read a session; '' = all may."""
    return info.left_out and f"session {info.session[:8]}: {info.left_out}"


def idle_remark(net: Client, info: SessionInfo) -> str:
    """Says that a data-parallel session has too few microbatches for the cores of the connected PNodes, and the remedy; '' = it has not."""
    recipe = Record.from_bytes(info.record).recipe
    if not recipe.gradient_bits or recipe.redundancy > 1:
        return ""
    candidates = _candidates(net, info)
    if recipe.microbatches >= sum(one.threads for one in candidates):
        return ""
    problem = placement_problem(*session_models(net, info), recipe, candidates)
    estimator = step_estimator(problem, recipe.gradient_bits, untrusted=True)
    return "" if estimator is None else idle_cores(recipe, estimator.threads.values())


def mixed_remark(net: Client, info: SessionInfo) -> str:
    """Says how much faster a session would be with ``--exact mixed``; '' = not clearly."""
    recipe, candidates = Record.from_bytes(info.record).recipe, _candidates(net, info)
    if recipe.mixed or recipe.redundancy > 1 or are_alike(candidates):
        return ""
    problem = placement_problem(*session_models(net, info), recipe, candidates)
    if isinstance(placement := solve(problem), str):
        return ""
    pipeline_s = 0.0
    if not placement.data_parallel:
        pipeline_s = pipeline_forecast(problem.model, recipe, placement.spots, placement.stages)["step_s"]
    speedup = mixed_speedup(problem, recipe.microbatches, pipeline_s)
    return f"session {info.session[:8]} would be {mixed_advice(speedup)}" if speedup else ""


def mixed_advice(speedup: float) -> str:
    """Describes the predicted ``speedup`` of ``--exact mixed``; '' if that is 0."""
    text = f"about {speedup:.1f} times as fast with --exact mixed, which uses every CPU type and GPU at its full speed"
    return f"{text}; repeating such a run gives other bits" if speedup else ""


def links_remark(net: Client, info: SessionInfo, asked: Hyperparameters) -> str:
    """Says how much faster a new session would be with ``--links home``, or that it is needless; '' = nothing applies.
    ``asked``: the options that the user has given."""
    record, candidates = Record.from_bytes(info.record), _candidates(net, info)
    recipe = record.recipe
    if recipe.needs_home_links:
        return "" if has_slow_links(candidates) else NEEDLESS
    if asked.against_home_links or not has_slow_links(candidates):
        return ""
    base = net.named_release(info.init_release) if info.init_release else None
    if base is not None and (lora := implied_lora(asked.lora, base.release.rewrites)) is not None:
        # The record does not say whether the rank was chosen.
        recipe = replace(recipe, lora=lora.on_base(recipe.base_precision))
    manifest = Manifest.from_bytes(net.dataset(info.dataset)[1])
    model = PlannedModel(written=session_models(net, info)[0])
    data = PlannedData(size=DataSize.of(manifest, record.context), manifest=manifest)
    try:
        home = home_links_forecast(plan_recipe(model, data, recipe, candidates), from_scratch=record.init is None)
    except NoCapacity:
        return ""
    if home is None or not home.pays:
        return ""
    return f"{home.advice}. To switch, run `dcnr session stop {info.session[:8]}` and train again"
