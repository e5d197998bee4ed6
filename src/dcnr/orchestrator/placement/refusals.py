"""Explains why there is no placement: which PNodes cannot be used, and how much memory is missing."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace

from dcnr.base.name_lists import fewer
from dcnr.base.sizes import mb
from dcnr.model.recipe.recipe import LORA_INT8, PORTABLE, missing_features, remedy_for
from dcnr.orchestrator.placement.cost import memory_of, need_of
from dcnr.orchestrator.placement.problem import Candidate, Problem
from dcnr.orchestrator.placement.units import Unit


def usable(problem: Problem) -> tuple[list[Candidate], str]:
    """The candidates whose software can run the session, whatever their memory, and why the others cannot."""
    here: list[Candidate] = []
    without: list[frozenset[str]] = []
    """The missing node types of each PNode that lacks some."""
    lacking: Counter[frozenset[str]] = Counter()
    """The number of PNodes that lack each set of features."""
    light = 0
    """The number of PNodes that lack torch."""
    for pnode in problem.candidates:
        missing_types = problem.node_types - pnode.node_types if pnode.node_types else frozenset()
        if not pnode.has_torch and not problem.model.int8_base:
            light += 1
        elif missing_types:
            without.append(missing_types)
        elif pnode.features is not None and (features := missing_features(problem.features, pnode.features)):
            lacking[features] += 1
        else:
            here.append(pnode)
    reasons = []
    if light:
        reasons.append(
            f"{light} {'PNodes have' if light > 1 else 'PNode has'} no torch, without which a PNode only serves models and "
            "trains LoRA on quantized weights: `dcnr doctor` there names the command that adds it"
        )
    if without:
        lack = "PNodes lack" if len(without) > 1 else "PNode lacks"
        reasons.append(
            f"{len(without)} {lack} this model's node types ({_names(without)}): install the version or package that has them, and "
            f"restart the PNode{'s' if len(without) > 1 else ''}"
        )
    for features, count in lacking.items():
        lack = "PNodes lack" if count > 1 else "PNode lacks"
        instead = ", or train with --base-precision float32" if features == {LORA_INT8} else ""
        reasons.append(f"{count} {lack} {remedy_for(features)}{instead}")
    return here, "; ".join(reasons)


def possible_contributors(problem: Problem) -> list[Candidate]:
    """The candidates whose software can take part in the session if it is data-parallel. For ``--exact portable``, it is enough that a
    PNode offers the portable class."""

    def offering(pnode: Candidate) -> Candidate:
        if pnode.features is None or PORTABLE in pnode.features or not pnode.portable_class:
            return pnode
        return replace(
            pnode,
            features=pnode.features | {PORTABLE},
            contributing_class=pnode.portable_class,
            gflops=pnode.portable_gflops,
        )

    if PORTABLE in problem.features:
        problem = replace(problem, candidates=tuple(map(offering, problem.candidates)))
    return [pnode for pnode in usable(problem)[0] if pnode.contributing_class or pnode.portable_class]


def _names(lacking: Iterable[frozenset[str]]) -> str:
    return ", ".join(fewer(sorted({name for names in lacking for name in names})))


def missing_memory(problem: Problem, units: list[Unit], candidates: list[Candidate]) -> str:
    """Why the model does not fit in memory. ``units`` are sized for one open microbatch."""
    need = need_of(problem, [v for u in units for v in u.vnodes], 1)
    have = sum(c.memory_bytes for c in candidates)
    largest = max(units, key=lambda u: u.alone_bytes)
    room = max(c.memory_bytes for c in candidates)
    if need > have:
        offered = f"the {len(candidates)} PNodes together have"
        return (
            f"the model needs {mb(need)}, {'the PNode has' if len(candidates) == 1 else offered} {mb(have)} free: "
            f"{mb(need - have)} are missing"
        )
    if largest.alone_bytes > room:
        return (
            f"{largest.vnodes[0]} and the VNodes that must be with it need {mb(largest.alone_bytes)}, the largest PNode has "
            f"{mb(room)} free: {mb(largest.alone_bytes - room)} are missing there"
        )
    return f"the model needs {mb(need)}, but its VNodes do not fit into the {mb(have)} that the PNodes have free"


def memory_saving_hint(problem: Problem) -> str:
    """A hint on how much memory ``--weight-gradients microbatch`` would save, or with LoRA what shorter examples would; '' = none."""
    if problem.model.frozen and problem.training:
        activations = memory_of(problem, tuple(problem.model.vnodes), 1).activations
        return f" ({mb(activations)} are activations, which shrink with --context and with more --microbatches)"
    if problem.gradient_bits:  # There is no other way for it.
        return ""
    everything = tuple(v for v in problem.model.vnodes if problem.only is None or v in problem.only)
    less = need_of(problem, everything, 1) - need_of(replace(problem, weight_gradients="microbatch"), everything, 1)
    return f" (--weight-gradients microbatch needs {mb(less)} less)" if less else ""
