"""Remarks on a session that leaves connected machines unused, for ``dcnr train``, ``nodes`` and ``explain``."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from dcnr.client.blocking import Client
from dcnr.model.analysis import analyse
from dcnr.model.network import Network
from dcnr.model.rewrite import rewritten
from dcnr.orchestrator.placement.data_parallel import mixed_speedup, step_estimator
from dcnr.orchestrator.placement.numeric_classes import are_alike
from dcnr.orchestrator.placement.occupancy import idle_cores
from dcnr.orchestrator.placement.problem import Candidate
from dcnr.orchestrator.placement.search import solve
from dcnr.planning.candidates import usable
from dcnr.planning.forecast import pipeline_forecast, placement_problem
from dcnr.protocol.messages import NodeInfo, SessionInfo
from dcnr.session.record import Record


def session_models(net: Client, info: SessionInfo) -> tuple[Network, Network]:
    """Returns two graphs of a session's model: as written in its file, and after the rewrites with which it is trained."""
    written = analyse(net.network(info.network)[1])
    return written, rewritten(written, Record.from_bytes(info.record).rewrites)


def _candidates(nodes: Sequence[NodeInfo]) -> list[Candidate]:
    """The usable PNodes with all their memory, which the session itself may have reserved already."""
    return usable(replace(node, memory_free_bytes=node.capabilities.memory_bytes, kept_bytes=0) for node in nodes)


def idle_remark(net: Client, info: SessionInfo) -> str:
    """Says that a data-parallel session has too few microbatches for the cores of the connected PNodes, and the remedy; '' = it has not."""
    recipe = Record.from_bytes(info.record).recipe
    if not recipe.gradient_bits or recipe.redundancy > 1:
        return ""
    candidates = _candidates(net.nodes())
    if recipe.microbatches >= sum(one.threads for one in candidates):
        return ""
    problem = placement_problem(*session_models(net, info), recipe, candidates)
    estimator = step_estimator(problem, recipe.gradient_bits, untrusted=True)
    return "" if estimator is None else idle_cores(recipe, estimator.threads.values())


def mixed_remark(net: Client, info: SessionInfo) -> str:
    """Says how much faster a session would be with ``--exact mixed``; '' = not clearly."""
    recipe, candidates = Record.from_bytes(info.record).recipe, _candidates(net.nodes())
    if recipe.mixed or recipe.redundancy > 1 or are_alike(candidates):
        return ""
    problem = placement_problem(*session_models(net, info), recipe, candidates)
    if isinstance(placement := solve(problem), str):
        return ""
    pipeline_s = 0.0
    if not placement.data_parallel:
        pipeline_s = pipeline_forecast(problem.network, recipe, placement.spots, placement.stages)["step_s"]
    speedup = mixed_speedup(problem, recipe.microbatches, pipeline_s)
    return f"session {info.session[:8]} would be {mixed_advice(speedup)}" if speedup else ""


def mixed_advice(speedup: float) -> str:
    """Describes the predicted ``speedup`` of ``--exact mixed``; '' if that is 0."""
    text = f"about {speedup:.1f} times as fast with --exact mixed, which uses every CPU type and GPU at its full speed"
    return f"{text}; repeating such a run gives other bits" if speedup else ""
