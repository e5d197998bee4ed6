"""The placement search: decides which PNode hosts which VNodes, as a pure function of the model and the PNodes' resources.

It minimizes the time of the slowest pipeline stage, transfers included, with few cuts, and respects memory, colocation, tied weights and
numeric class. It never changes a bit of a weight. Local search runs from several starting points. For few units, branch and bound follows,
so that the result is close to the optimum; for many units there is no such guarantee.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import combinations

from dcnr.base.sizes import mb
from dcnr.ids import PeerId
from dcnr.model.group_partition import VNodes
from dcnr.model.recipe.recipe import PORTABLE
from dcnr.orchestrator.placement.cost import (
    SLOWEST_GFLOPS,
    Stages,
    cost_of,
    memory_of,
    predicted,
    slowest_of,
    units_of,
)
from dcnr.orchestrator.placement.numeric_classes import offered_classes, session_class
from dcnr.orchestrator.placement.problem import Candidate, Placement, Problem
from dcnr.orchestrator.placement.refusals import memory_saving_hint, missing_memory, possible_contributors, usable
from dcnr.orchestrator.placement.units import merged, paired

IMPROVE_MOST = 1500
"""Largest placement problem, in units x (units + PNodes), that gets a local search. A placement then takes up to 0.6 s (measured)."""
EXACT_UNITS_MOST = 24
"""Largest number of units (groups of VNodes that must share a PNode) for which placement also runs branch and bound."""
BRANCHES_MOST = 10_000
"""Budget of branch and bound, in branches: 0.2 s (measured). Seven units on four PNodes have 22,000, of which it tries a few hundred."""
GOOD_ENOUGH = 1.01
"""Branch and bound ignores gains of less than one percent."""
STAY_FACTOR = 1.03
"""A placement may be slower than the best one by this factor if it moves fewer VNodes."""
_UNTRUSTED = (
    "training is not data-parallel, because only untrusted PNodes or groups have room for the whole model: an operator can certify one "
    "(dcnr trust issue)"
)


def solve(problem: Problem) -> Placement | str:
    """Compute a placement, or the reason why there is none, with the missing memory."""
    here, unfit = usable(problem)
    if problem.unpaired:
        return (
            "with redundancy 2, each pipeline stage needs two PNodes of one numeric class that are not certified by the same operator "
            f"(`dcnr nodes --json` shows both), found none among {problem.unpaired} connected: wait for machines of others to join, or "
            "train without redundancy"
        )
    shared = place_updaters(problem)
    if isinstance(shared, Placement):
        return shared
    if not here:
        portable = " --portable" if PORTABLE in problem.features else ""
        return (
            unfit
            or f"no PNode is connected: start one with `dcnr pnode{portable}`, in a community with `dcnr join`, or wait for one to join. "
            "A PNode that rests does not count"
        )
    result = _pipeline(problem, here, unfit)
    if not shared:
        # Only a group of another numeric class may have the memory.
        other = isinstance(result, str) and problem.prefer_class and place_updaters(replace(problem, prefer_class=""))
        return other if isinstance(other, Placement) else result
    if isinstance(result, str):
        return f"{result}; {shared}" if shared == _UNTRUSTED else result
    return replace(result, why={vnode: f"{why}; {shared}" for vnode, why in result.why.items()})


def _pipeline(problem: Problem, here: list[Candidate], unfit: str) -> Placement | str:
    """Partitions the model into pipeline stages, within one numeric class if possible, or returns why it does not fit."""
    classes = sorted({c.numeric_class for c in here})
    by_class = {k: [c for c in here if c.numeric_class == k] for k in classes}
    order = sorted(classes, key=lambda k: (k != problem.prefer_class, -sum(c.gflops for c in by_class[k]), k))
    tries = [by_class[k] for k in order]
    if len(classes) > 1:
        tries.append(here)
    # One open microbatch is slower than two, but better than waiting for memory.
    windows = sorted({1 + problem.window_extra, 1}, reverse=True)
    units = units_of(problem, windows)
    for candidates in (some for each in tries for some in _steady_first(each)):
        candidates.sort(key=lambda c: (-c.gflops, c.peer))
        for window in windows:
            stages = Stages(units[window], candidates)
            assignment = _assignment(problem, stages)
            if assignment is not None:
                placed = _finish(problem, stages, *_near_data(problem, stages, assignment))
                if placed.window < 1:
                    continue
                instead, trusted = _on_trusted(problem, stages, assignment)
                if not trusted:
                    return placed
                other = _finish(problem, stages, *_near_data(problem, stages, instead), trusted)
                return placed if other.window < placed.window else other
    missing = missing_memory(problem, units[1], here) + memory_saving_hint(problem)
    return f"{missing}; {unfit}" if unfit else missing


def _steady_first(candidates: list[Candidate]) -> Iterator[list[Candidate]]:
    """Yields the candidates without those that are often away, and then with 1, 2, 4, ... of these, the largest first."""
    steady = [c for c in candidates if not c.often_away]
    away = sorted((c for c in candidates if c.often_away), key=lambda c: (-c.memory_bytes, c.peer))
    count = 0 if steady else len(away)
    while count < len(away):
        yield steady + away[:count]
        count = max(2 * count, 1)
    yield candidates


def updating_bytes(problem: Problem, vnodes: VNodes) -> int:
    """Memory that an updater needs for these VNodes, including the microbatches that it computes itself."""
    return memory_of(problem, vnodes, 1, data_parallel=True).total + problem.contributing_bytes(vnodes, updates=True)


def place_updaters(problem: Problem) -> Placement | str:
    """Places data-parallel training: chooses an updater for the whole model and, if possible, a second one. Otherwise returns why the
    session has to be pipeline-parallel; '' = that needs no explanation."""
    whole = problem.training and problem.only is None
    if not problem.gradient_bits or not whole or problem.twins:
        return ""

    need, prefer = updating_bytes(problem, tuple(problem.model.vnodes)), problem.prefer_class
    here = possible_contributors(problem)
    large = [c for c in here if c.holds(problem.model, partial(updating_bytes, problem), need)]
    # The work of updaters is not audited.
    fitting = [c for c in large if c.trusted]
    kept = any(prefer in offered_classes(c) for c in fitting)
    if not kept and not problem.mixed and any(c.numeric_class == prefer for c in usable(problem)[0]):
        return ""  # A pipeline gives the same bits as before.
    if not fitting:
        if large:
            return _UNTRUSTED
        reason = f"training is not data-parallel, because none has the {mb(need)} for the whole model"
        return (
            f"{reason}; near machines can hold it as a group (dcnr join --lead)" if any(c.trusted for c in here) else ""
        )
    numeric_class = prefer if kept else session_class(fitting, here, community=any(c.operator for c in fitting))
    stays = set(problem.current.values())
    host, *others = sorted(
        (c for c in fitting if numeric_class in offered_classes(c)),
        # Prefer a single machine: a group is lost with any of its machines.
        key=lambda c: (c.peer not in stays, c.often_away, c.memory_bytes < need, -c.gflops, c.peer),
    )
    # Two of one operator could publish the same wrong weights, and two on one machine are lost together.
    second = min(
        others, key=lambda c: (c.often_away, c.operator == host.operator, c.hostname == host.hostname), default=None
    )
    how = f"as PNode {second.peer[:8]} does" if second else "alone"
    free = f"{mb(host.group_bytes)} free" + (" in its group" if host.member_bytes else "")
    why = f"it updates the model {how}, {mb(need)} of {free}; others compute microbatches, too"
    spots = dict.fromkeys(problem.model.vnodes, host.peer)
    return Placement(
        spots=spots,
        window=1,
        why=dict.fromkeys(spots, why),
        stages=predicted(problem, spots),
        standbys={host.peer: second.peer} if second else {},
        data_parallel=True,
        numeric_class=numeric_class,
    )


def _assignment(problem: Problem, stages: Stages, in_pairs: bool = True) -> list[int] | None:
    """The best placement that is found from several starting points, the current placement included; ``None`` = nothing fits.

    Among those within :data:`STAY_FACTOR` of the best, the one that moves the fewest VNodes is chosen, because a VNode that
    stays finds its snapshot in its host's home. ``in_pairs``: also start with a placement of pairs of units, which has few cuts.
    """
    units, candidates = stages.units, stages.candidates
    few = len(units) * (len(units) + len(candidates)) <= IMPROVE_MOST
    here = {c.peer: h for h, c in enumerate(candidates)}
    stays = [here.get(problem.current.get(unit.vnodes[0], PeerId("")), -1) for unit in units]
    starts = [_split(stages), _spread(stages, [-1] * len(units))]
    if problem.current:
        starts.append(_spread(stages, stays))
    if in_pairs and len(set(part_of := paired(units))) < len(units):
        wholes = _assignment(problem, Stages(merged(units, part_of), candidates), in_pairs=False)
        starts.append(wholes and [wholes[whole] for whole in part_of])
    stages.load([0] * len(units))
    # Everything on the fastest PNode with enough memory.
    starts.append(next(([h] * len(units) for h in stages.hosts if stages.need(0) <= candidates[h].memory_bytes), None))
    scores: dict[tuple[int, ...], tuple[int, int]] = {}

    def keep() -> None:
        scores[tuple(stages.assignment)] = stages.score()

    for start in starts:
        if start is None:
            continue
        stages.load(start)
        if stages.fits(stages.hosts):
            keep()
            if few:
                _local_search(stages)
                keep()
    if len(units) <= EXACT_UNITS_MOST:
        searched = _branch_and_bound(stages, min(scores.values(), default=None))
        if searched is not None:
            stages.load(searched)
            _local_search(stages)
            keep()

    def moved(assignment: Sequence[int]) -> int:
        return sum(len(unit.vnodes) for unit, old, new in zip(units, stays, assignment, strict=True) if old != new)

    enough = STAY_FACTOR * min((slowest for slowest, _ in scores.values()), default=0)
    ranked = ((s[0] > enough, moved(a) if problem.current and s[0] <= enough else 0, s, a) for a, s in scores.items())
    best = min(ranked, default=(None,))[-1]
    return None if best is None else list(best)


def _staying(problem: Problem, stages: Stages, assignment: Sequence[int]) -> set[int]:
    """The PNodes on which a new assignment leaves at least one VNode of the current placement."""
    return {
        host
        for unit, host in zip(stages.units, assignment, strict=True)
        if problem.current.get(unit.vnodes[0]) == stages.candidates[host].peer
    }


def _on_trusted(problem: Problem, stages: Stages, assignment: list[int]) -> tuple[list[int], frozenset[int]]:
    """Replaces untrusted PNodes by trusted ones that would host nothing. The slowest PNode may become slower by :data:`STAY_FACTOR`, and no
    VNode moves that could stay. Returns the new assignment and the PNodes chosen for this reason."""
    candidates = stages.candidates
    if all(candidates[host].trusted for host in assignment):
        return assignment, frozenset()
    stages.load(assignment)
    enough = STAY_FACTOR * max(stages.spent)
    free = [host for host in stages.hosts if candidates[host].trusted and not stages.members[host]]
    staying = _staying(problem, stages, assignment)
    # The busiest PNode is replaced first. PNodes are in the order of their speed.
    for here in sorted(set(assignment) - staying, key=lambda host: (-stages.spent[host], host)):
        if candidates[here].trusted:
            continue
        units = sorted(stages.members[here])
        for there in free:
            if sum(stages.compute(unit, there) for unit in units) > enough:
                break
            moves = dict.fromkeys(units, there)
            if stages.need(here) <= candidates[there].memory_bytes and stages.after(moves)[0][there] <= enough:
                for unit in units:
                    stages.take(unit)
                for unit in units:
                    stages.put(unit, there)
                free.remove(there)
                break
    return list(stages.assignment), frozenset(stages.assignment) - frozenset(assignment)


def _near_data(problem: Problem, stages: Stages, assignment: list[int]) -> tuple[list[int], frozenset[int]]:
    """Swaps the stages of PNodes for data locality, so that those with inputs and costs read the data directly. The slowest PNode may
    become slower by :data:`STAY_FACTOR`, and no VNode moves that could stay. Returns the assignment and the PNodes chosen for this."""
    candidates = stages.candidates
    near = [host for host in stages.hosts if candidates[host].peer in problem.readers]
    near.sort(key=lambda host: not candidates[host].trusted)
    if not near:
        return assignment, frozenset()
    definition = problem.model.definition
    names = {entry.node_id for entry in definition.inputs} | {cost.node_id for cost in definition.costs}
    reading = {host for unit, host in zip(stages.units, assignment, strict=True) if not names.isdisjoint(unit.vnodes)}
    taken = _staying(problem, stages, assignment)
    stages.load(assignment)
    enough = STAY_FACTOR * max(stages.spent)
    chosen: set[int] = set()
    for here in sorted(reading.difference(near, taken)):
        for there in near:
            work = sum(stages.compute(unit, there) for unit, host in enumerate(assignment) if host == here)
            if there in reading | taken | chosen or work > enough:
                continue
            stages.load([{here: there, there: here}.get(host, host) for host in assignment])
            if max(stages.spent) <= enough and stages.fits(stages.hosts):
                assignment = list(stages.assignment)
                chosen.add(there)
                break
    return assignment, frozenset(chosen)


def _split(stages: Stages) -> list[int] | None:
    """Assigns contiguous runs of units, in topological order, to PNodes by speed. Bisection finds approximately the smallest bottleneck
    that a greedy fill can reach."""
    units = range(len(stages.units))

    def fill(most: float) -> list[int] | None:
        stages.load([-1] * len(units))
        host = 0
        for unit in units:
            while True:
                stages.put(unit, host)
                if stages.spent[host] <= most and stages.fits([host]):
                    break
                stages.take(unit)
                host += 1
                if host == len(stages.hosts):
                    return None
        return stages.assignment

    best = fill(float("inf"))
    low, high = 0, max(stages.spent)
    while best is not None and high - low > high // 1000:
        middle = (low + high) // 2
        filled = fill(middle)
        if filled is None:
            low = middle
        else:
            best, high = filled, middle
    return best


def _spread(stages: Stages, stays: Sequence[int]) -> list[int] | None:
    """Greedy first placement: VNode groups stay as in ``stays``; the others go, largest first, to the PNode with room that finishes first."""
    stages.load(stays)
    for unit in sorted((u for u, host in enumerate(stays) if host == -1), key=lambda u: -stages.units[u].alone_bytes):
        for host in sorted(stages.hosts, key=lambda h: stages.spent[h] + stages.compute(unit, h)):
            stages.put(unit, host)
            if stages.fits([host]):
                break
            stages.take(unit)
        else:
            return None
    return stages.assignment


def _local_search(stages: Stages) -> None:
    """Local search: moves single units, and swaps pairs of units and whole stages, while the score improves."""
    units, where = range(len(stages.units)), stages.assignment
    best = stages.score()

    def attempt(moves: Mapping[int, int]) -> bool:
        nonlocal best
        if cost_of(*stages.after(moves), len(stages.hosts)) >= best:
            return False
        old = {unit: stages.take(unit) for unit in moves}
        for unit, host in moves.items():
            stages.put(unit, host)
        if stages.fits(stages.hosts) and (score := stages.score()) < best:
            best = score
            return True
        for unit in moves:
            stages.take(unit)
        for unit, host in old.items():
            stages.put(unit, host)
        return False

    gained = True
    while gained:
        gained = False
        for unit in units:
            for host in stages.hosts:
                gained |= host != where[unit] and attempt({unit: host})
            for other in range(unit):
                gained |= where[other] != where[unit] and attempt({unit: where[other], other: where[unit]})
        for pair in combinations(stages.hosts, 2):
            here, there = (sorted(stages.members[host]) for host in pair)
            gained |= attempt(dict.fromkeys(here, pair[1]) | dict.fromkeys(there, pair[0]))


def _branch_and_bound(stages: Stages, known: tuple[int, int] | None) -> list[int] | None:
    """Finds an assignment that is better than ``known``, assigning units in order. A branch is pruned if a stage is not faster than the
    best one so far, if all PNodes together could not do the remaining work in time, or if the memory of a PNode is full."""
    units, speeds = range(len(stages.units)), [max(c.gflops, SLOWEST_GFLOPS) for c in stages.candidates]
    rest = [1e12 * sum(unit.gflop for unit in stages.units[first:]) for first in range(len(units) + 1)]
    speed = sum(speeds)
    most = float("inf") if known is None else known[0] / GOOD_ENOUGH
    kinds = [replace(candidate, peer=PeerId(""), trusted=True) for candidate in stages.candidates]
    alike = [kinds.index(kind) for kind in kinds]
    best: list[int] | None = None
    branches = 0
    stages.load([-1] * len(units))

    def extend(unit: int) -> None:
        nonlocal best, most, branches
        if unit == len(units):
            if (cost := stages.score()[0]) < most:
                best, most = list(stages.assignment), cost / GOOD_ENOUGH
            return
        empty: set[int] = set()
        for host, spent, cuts in stages.after_each(unit):
            if branches == BRANCHES_MOST:
                return
            # Try only one of several equal, empty PNodes.
            if not stages.members[host]:
                if alike[host] in empty:
                    continue
                empty.add(alike[host])
            branches += 1
            if slowest_of(spent, cuts, len(stages.hosts)) >= most:
                continue
            if sum([s * v for s, v in zip(spent, speeds, strict=True)]) + rest[unit + 1] >= most * speed:
                continue
            stages.put(unit, host)
            if stages.may_fit(stages.around(unit)):
                extend(unit + 1)
            stages.take(unit)

    extend(0)
    return best


def _finish(
    problem: Problem,
    stages: Stages,
    assignment: list[int],
    near_data: frozenset[int],
    trusted: frozenset[int] = frozenset(),
) -> Placement:
    """Turns an assignment into a placement with reasons, and with the largest window that fits: at most a few more microbatches than
    segments. ``near_data`` and ``trusted``: PNodes that were chosen by :func:`_near_data` and :func:`_on_trusted`."""
    model, candidates = problem.model, stages.candidates
    peers = {v: candidates[host].peer for unit, host in zip(stages.units, assignment, strict=True) for v in unit.vnodes}
    spots = {v: peers[v] for v in model.vnodes if v in peers}
    window = len(model.segments({v: str(p) for v, p in spots.items()}, problem.only)) + problem.window_extra
    stages.load(assignment)
    predicted = stages.predicted()
    times = {c.peer: predicted[c.peer] for c in problem.candidates if c.peer in predicted}
    hosts = [c for c in candidates if c.peer in times]
    held = [memory_of(problem, [v for v, peer in spots.items() if peer == c.peer], 1) for c in hosts]
    for need, host in zip(held, hosts, strict=True):
        if need.activations:
            # This is below 1 only if ``stages`` has missed a tensor that an int8 base keeps both for its own PNode and for another.
            window = min(window, 1 + (host.memory_bytes - need.total) // need.activations)
    total = sum(stage.compute_s for stage in times.values()) or 1.0
    chosen = {candidates[host].peer: "it is trusted" for host in trusted}
    chosen |= {candidates[host].peer: "it reads the data directly" for host in near_data}
    why = {
        c.peer: f"{times[c.peer].compute_s / total:.0%} of the predicted work at {c.gflops:.0f} GFLOP/s, "
        f"{mb(need.total + (window - 1) * need.activations)} of {mb(c.memory_bytes)} free, class {c.numeric_class[:8]}"
        + (f"; chosen from PNodes of similar speed because {chosen[c.peer]}" if c.peer in chosen else "")
        for c, need in zip(hosts, held, strict=True)
    }
    return Placement(spots=spots, window=window, why={v: why[peer] for v, peer in spots.items()}, stages=times)
