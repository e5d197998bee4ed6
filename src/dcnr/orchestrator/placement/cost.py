"""The cost model of pipeline placement: time and memory of each PNode, updated incrementally."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from dcnr.ids import PeerId, VNodeId
from dcnr.model.memory import Memory, edge_bytes, forward_cost, memory, training_passes
from dcnr.model.types import CATALOGUE
from dcnr.orchestrator.placement.problem import Candidate, Problem, StageTime
from dcnr.orchestrator.placement.units import Unit, UnitLink

KERNEL_SHARE = 0.4
"""Fraction of the measured peak speed that the kernels of a small model reach (measured: 44 of 100 GFLOP/s on one thread)."""
INT8_KERNEL_SHARE = 0.96
"""Fraction of the announced speed that the kernels for an int8 base reach. For SmolLM2-1.7B on two AVX2 cores, which announce 180 GFLOP/s,
it predicts 24.4 tokens/s (measured: 24.0 to 27.6, with shorter examples)."""
FRAME_S = 2e-5
"""Time to send a tensor between stages, besides that for its bytes. Latency does not count, because pipelining hides it. The processor time
is higher, 1.3 ms at each end (measured), but with that, small models would not be distributed at all."""
SLOWEST_GFLOPS = 1e-6
"""Smallest assumed speed of a PNode, which limits predicted times."""
CUT = 16
"""Each cut beyond those of a chain on as many PNodes costs the slowest PNode's time divided by this, because tensors that arrive wait
until a task ends. On two PNodes with eight microbatches, a second cut cost about 5 % (two short runs with and without it)."""
CUTS_MOST = 4
"""Most extra stage boundaries that the placement's cost penalizes. Those between parallel branches hardly cost time."""


def memory_of(problem: Problem, vnodes: Sequence[VNodeId], window: int, *, data_parallel: bool = False) -> Memory:
    return memory(
        problem.model,
        vnodes,
        rows=problem.rows,
        window=window,
        training=problem.training,
        delay=problem.delay,
        weight_prediction=problem.weight_prediction,
        optimizer=problem.optimizer,
        momentum=problem.momentum,
        weight_gradients=problem.weight_gradients,
        gradient_bits=problem.gradient_bits,
        data_parallel=data_parallel,
    )


def need_of(problem: Problem, vnodes: Sequence[VNodeId], window: int) -> int:
    return memory_of(problem, vnodes, window).total


def units_of(problem: Problem, windows: Sequence[int]) -> dict[int, list[Unit]]:
    """The model's groups of VNodes that must share a PNode, sized for each of ``windows`` (numbers of microbatches in flight)."""
    model = problem.model
    share = INT8_KERNEL_SHARE if model.int8_base else KERNEL_SHARE
    by_window: dict[int, list[Unit]] = {window: [] for window in windows}
    for groups in model.placement_units():
        vnodes = tuple(v for g in groups for v in model.groups[g].vnodes if problem.only is None or v in problem.only)
        if vnodes:
            need = memory_of(problem, vnodes, 1)
            work = problem.rows * sum(_flops(problem, v) for g in groups for v in model.groups[g].vnodes)
            for window, units in by_window.items():
                size = need.total + (window - 1) * need.activations
                units.append(
                    Unit(
                        vnodes=vnodes,
                        gflop=work / (1e9 * share),
                        alone_bytes=size,
                        held_bytes=size - need.transient,
                        transient_bytes=need.transient,
                    )
                )
    for window, units in by_window.items():
        _link_units(problem, units, window)
    return by_window


def _flops(problem: Problem, vnode: VNodeId) -> float:
    """The work of a VNode per example, without the padding that is trimmed."""
    info, fill = problem.model.vnodes[vnode], problem.fill
    passes = training_passes(problem.model, vnode) if problem.training else 1.0
    return forward_cost(info) * passes * (fill.targets if CATALOGUE[info.node.type].is_cost else fill.tokens)


def _link_units(problem: Problem, units: list[Unit], window: int) -> None:
    model = problem.model
    where = {v: u for u, unit in enumerate(units) for v in unit.vnodes}
    for index, edge in enumerate(model.definition.edges):
        source, target = where.get(edge.source), where.get(edge.target)
        if source is None or target is None or source == target:
            continue
        size = problem.rows * edge_bytes(model, index)
        gradient = index in model.gradient_edges
        frames = 2 if problem.training and gradient else 1
        arriving = window * size * (2 if gradient else 1)
        # Without backward the sender keeps its outputs. An output with several readers counts as if one were on another PNode.
        alone = model.vnodes[edge.source].out_edges[edge.source_slot] == (index,)
        leaving = window * size if alone and not problem.training else 0
        for one, other, here, there in ((source, target, leaving, arriving), (target, source, arriving, leaving)):
            link = units[one].links.setdefault(other, UnitLink(unit=other))
            link.frames += frames
            link.bytes += round(frames * size * problem.fill.tokens)
            link.kept_bytes += here
            link.kept_there_bytes += there
            units[one].held_bytes -= here


class _LinkTimes(dict[int, int]):
    """Transfer time in picoseconds between two groups of VNodes, by PNode. Computed lazily: few of many PNodes are tried for each."""

    def __init__(self, link: UnitLink, candidates: list[Candidate]) -> None:
        super().__init__()
        self._link = link
        self._candidates = candidates

    def __missing__(self, host: int) -> int:
        speed = self._candidates[host].link_bytes_per_s
        cost = self[host] = round(1e12 * (self._link.frames * FRAME_S + self._link.bytes / speed))
        return cost


def slowest_of(spent: Sequence[int], cuts: int, hosts: int) -> int:
    """The slowest PNode's time per microbatch, with a penalty for more stage boundaries than a chain on ``hosts`` PNodes has."""
    slowest, additional = max(spent), cuts - hosts + 1
    return slowest if additional <= 0 else slowest + slowest * min(additional, CUTS_MOST) // CUT


def cost_of(spent: Sequence[int], cuts: int, hosts: int) -> tuple[int, int]:
    """The score that placement minimizes: the slowest PNode's time with a penalty for extra stage boundaries, then the total time."""
    return slowest_of(spent, cuts, hosts), sum(spent)


class Stages:
    """The search's partial assignment of units (VNodes that must share a PNode) to PNodes (-1 = none yet), with incrementally updated time
    and memory. Times are integer picoseconds, so that removing a unit exactly reverses adding it."""

    def __init__(self, units: list[Unit], candidates: list[Candidate]) -> None:
        self.units = units
        self.candidates = candidates
        self.hosts = range(len(candidates))
        speeds = [max(c.gflops, SLOWEST_GFLOPS) for c in candidates]
        self._work = [[round(work / speed) for speed in speeds] for work in (1e12 * unit.gflop for unit in units)]
        self._links = [[(link, _LinkTimes(link, candidates)) for link in unit.links.values()] for unit in units]
        self.load([-1] * len(units))

    def load(self, assignment: Sequence[int]) -> None:
        """Replaces the whole assignment, and recomputes its costs."""
        self.assignment = [-1] * len(self.units)
        self.spent = [0] * len(self.candidates)
        """Predicted picoseconds per microbatch of each candidate PNode: computing, and transfers to the VNodes assigned so far."""
        self.members: list[set[int]] = [set() for _ in self.candidates]
        self._held = [0] * len(self.candidates)
        self._open = [0] * len(self.candidates)
        """Per PNode, buffer bytes for tensors exchanged with unassigned VNodes: needed unless those are assigned to the same PNode."""
        self._transient = [0] * len(self.candidates)
        self.cuts = 0
        """Number of stage boundaries in the assignment: pairs of connected VNode groups that are on different PNodes."""
        for unit, host in enumerate(assignment):
            if host != -1:
                self.put(unit, host)

    def put(self, unit: int, host: int) -> None:
        """Assigns an unassigned group of VNodes (``unit``) to a PNode, and updates the predicted time and memory."""
        self._change(unit, host, 1)
        self.assignment[unit] = host
        self.members[host].add(unit)
        self._transient[host] = max(self._transient[host], self.units[unit].transient_bytes)

    def take(self, unit: int) -> int:
        """Removes a group of VNodes (``unit``) from its PNode, exactly reversing :meth:`put`. Returns that PNode's index."""
        host = self.assignment[unit]
        self.assignment[unit] = -1
        self.members[host].remove(unit)
        if self._transient[host] == self.units[unit].transient_bytes:
            self._transient[host] = max((self.units[u].transient_bytes for u in self.members[host]), default=0)
        self._change(unit, host, -1)
        return host

    def _change(self, unit: int, host: int, sign: int) -> None:
        spent, held = self.spent, self._held
        spent[host] += sign * self._work[unit][host]
        held[host] += sign * self.units[unit].held_bytes
        for link, times in self._links[unit]:
            other = self.assignment[link.unit]
            if other == -1:
                self._open[host] += sign * link.kept_bytes
                continue
            self._open[other] -= sign * link.kept_there_bytes
            if other != host:
                spent[host] += sign * times[host]
                spent[other] += sign * times[other]
                self.cuts += sign
                held[host] += sign * link.kept_bytes
                held[other] += sign * link.kept_there_bytes

    def after(self, moves: Mapping[int, int]) -> tuple[list[int], int]:
        """Predicts the PNodes' times and the number of stage boundaries after moving VNode groups, much faster than moving them."""
        spent, cuts = list(self.spent), self.cuts
        for unit, host in moves.items():
            here = self.assignment[unit]
            spent[host] += self._work[unit][host]
            if here != -1:
                spent[here] -= self._work[unit][here]
            for link, times in self._links[unit]:
                there = self.assignment[link.unit]
                if there == -1 or (link.unit < unit and link.unit in moves):
                    continue  # It costs nothing yet, or was counted with the other unit.
                if here not in (-1, there):
                    cuts -= 1
                    spent[here] -= times[here]
                    spent[there] -= times[there]
                now = moves.get(link.unit, there)
                if host != now:
                    cuts += 1
                    spent[host] += times[host]
                    spent[now] += times[now]
        return spent, cuts

    def after_each(self, unit: int) -> Iterator[tuple[int, list[int], int]]:
        """Yields (PNode, ``spent``, ``cuts``) for each possible host of an unassigned unit, least loaded first. Between two items, the
        caller may assign units if it takes them back."""
        links = [(there, times) for link, times in self._links[unit] if (there := self.assignment[link.unit]) != -1]
        computed = [spent + work for spent, work in zip(self.spent, self._work[unit], strict=True)]
        for host in sorted(self.hosts, key=computed.__getitem__):
            spent, cuts = self.spent.copy(), self.cuts
            spent[host] = computed[host]
            for there, times in links:
                if there != host:
                    cuts += 1
                    spent[host] += times[host]
                    spent[there] += times[there]
            yield host, spent, cuts

    def compute(self, unit: int, host: int) -> int:
        return self._work[unit][host]

    def need(self, host: int) -> int:
        """Memory in bytes that the assignment needs on a PNode. Before all VNodes are assigned, this is a lower bound."""
        return self._held[host] + self._transient[host]

    def may_fit(self, hosts: Iterable[int]) -> bool:
        return all(self.need(host) <= self.candidates[host].memory_bytes for host in hosts)

    def fits(self, hosts: Iterable[int]) -> bool:
        """Whether the memory of ``hosts`` suffices, wherever the remaining units are assigned."""
        return all(self.need(host) + self._open[host] <= self.candidates[host].memory_bytes for host in hosts)

    def score(self) -> tuple[int, int]:
        """The assignment's score, lower is better: (the slowest PNode's time with the penalty for cuts, the total time)."""
        return cost_of(self.spent, self.cuts, sum(1 for members in self.members if members))

    def predicted(self) -> dict[PeerId, StageTime]:
        """Predicted times of the PNodes that host something."""
        times = {}
        for host in self.hosts:
            if self.members[host]:
                compute = sum(self.compute(unit, host) for unit in self.members[host])
                times[self.candidates[host].peer] = StageTime(
                    compute_s=compute / 1e12, links_s=(self.spent[host] - compute) / 1e12
                )
        return times

    def around(self, unit: int) -> set[int]:
        """The PNodes that host a group of VNodes (``unit``) and the groups with which it exchanges tensors."""
        return {self.assignment[other] for other in (unit, *self.units[unit].links)} - {-1}


def predicted(problem: Problem, spots: Mapping[VNodeId, PeerId]) -> dict[PeerId, StageTime]:
    """Predicted times of any given placement, for the problem's candidates that host something, in their order."""
    units, candidates = units_of(problem, [1])[1], list(problem.candidates)
    here = {c.peer: h for h, c in enumerate(candidates)}
    stages = Stages(units, candidates)
    stages.load([here[spots[unit.vnodes[0]]] for unit in units])
    return stages.predicted()
