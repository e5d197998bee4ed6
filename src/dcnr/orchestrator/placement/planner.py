"""Builds placement problems from the connected PNodes, and queues the sessions that wait for a placement."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace

from dcnr.community.membership.roster import Node
from dcnr.community.trust.ledger import Ledger
from dcnr.errors import InvalidData
from dcnr.ids import DatasetId, PeerId
from dcnr.model.model import Model
from dcnr.model.recipe.origin import can_read
from dcnr.model.recipe.recipe import Recipe
from dcnr.orchestrator.community.rules import trusts
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.placement.problem import (
    Fill,
    Placement,
    Problem,
    bytes_needed,
    candidate,
    fill_of,
    training_problem,
)
from dcnr.protocol.machine import Plan, Planned
from dcnr.protocol.machine.flow import Asked
from dcnr.protocol.session.record import Record

Age = tuple[float, str]


async def plan(effects: Effects, problem: Problem) -> Placement | str:
    """Runs the placement search outside the event loop. Returns the placement, or why there is none."""
    event: Planned = await effects.asked(lambda id: Plan(id=id, problem=problem))
    answer: Placement | str = event.answer
    if problem.twins and isinstance(answer, Placement):
        hosts = dict.fromkeys(answer.spots.values())
        answer = replace(answer, standbys={host: problem.twins[host] for host in hosts})
    return answer


def _fill_key(record: Record) -> tuple[DatasetId, int, bool]:
    """What decides the padding of a session's microbatches: their dataset, their examples, and whether the int8 kernels compute them."""
    return record.dataset, record.recipe.rows, record.recipe.int8_base


@dataclass(slots=True, kw_only=True, eq=False)
class _QueuedSession:
    """A session that waits for its placement to be computed."""

    age: Age
    problem: Callable[[], Problem]
    then: Callable[[tuple[Problem, Placement | str]], None] = lambda found: None


class Planner:
    """Runs the placement search for one session at a time. ``ledger`` is the community's; ``None`` = a network without identities."""

    def __init__(self, effects: Effects, ledger: Ledger | None) -> None:
        self.ledger = ledger
        self._effects = effects
        self._servers: dict[DatasetId, tuple[str, ...]] = {}
        """The web servers of each remote dataset, from which PNodes may read it directly."""
        self._fills: dict[tuple[DatasetId, int, bool], Fill] = {}
        """How much of a microbatch remains after its padding is trimmed, by :func:`_fill_key`."""
        self._to_place: list[_QueuedSession] = []
        self._placing = False
        """Whether a placement for a waiting session is being computed."""

    async def placement(self, age: Age, problem: Callable[[], Problem]) -> tuple[Problem, Placement | str]:
        """Runs the placement search for a session, one at a time and oldest first; ``problem`` is built when the search starts. The next one
        begins only when the calling flow waits again, so that it can reserve memory first."""
        queued = _QueuedSession(age=age, problem=problem)

        def ask(then: Callable[[tuple[Problem, Placement | str]], None]) -> None:
            queued.then = then
            self._to_place.append(queued)
            self._place_oldest()

        try:
            return await Asked[tuple[Problem, Placement | str]](ask)
        finally:
            if queued in self._to_place:  # The flow was stopped.
                self._to_place.remove(queued)

    def _place_oldest(self) -> None:
        if self._placing or not self._to_place:
            return
        oldest = min(self._to_place, key=lambda queued: queued.age)
        self._to_place.remove(oldest)
        problem = oldest.problem()
        self._placing = True

        def planned(answer: Placement | str) -> None:
            oldest.then((problem, answer))
            self._placing = False
            self._place_oldest()

        self._effects.flows.start(plan(self._effects, problem), planned)

    def problem(
        self,
        model: Model,
        record: Record,
        node_types: frozenset[str],
        room: Callable[[PeerId, Node], int],
        *,
        last_resort: bool = True,
        together: bool = False,
        without: Collection[PeerId] = (),
    ) -> Problem:
        """The problem of placing ``model`` for training on the connected PNodes, except ``without``. ``node_types``: tags that they must
        have. ``room``: bytes that each offers. ``last_resort``: also use PNodes on probation. ``together``: also use both of a pair that
        could not reach each other."""
        effects, nodes = self._effects, self._effects.nodes
        left_out = {p for p in nodes if not last_resort and nodes.on_probation(p)}
        left_out |= {*without} | nodes.weaker_of_parted(without, cut_off=not together)
        here = [(peer, node) for peer, node in sorted(nodes.items()) if node.available and peer not in left_out]
        problem = training_problem(
            model,
            record.recipe,
            [
                candidate(
                    peer,
                    node.capabilities,
                    room(peer, node),
                    trusted=trusts(effects, node),
                    upload_bytes_per_s=nodes.upload_speed(peer).bytes_per_s,
                )
                for peer, node in here
            ],
            window_extra=effects.limits.window_extra,
            node_types=node_types,
        )
        if effects.community is not None and (percent := effects.community.charter.limits.get("unvetted")) is not None:
            problem = self._without_newcomers(problem, record.recipe, percent)
        servers = self._servers.get(record.dataset, ())
        readers = frozenset(peer for peer, node in here if can_read(node.capabilities.data_from, servers))
        return replace(problem, readers=readers, fill=self._fills.get(_fill_key(record), Fill()))

    def _without_newcomers(self, problem: Problem, recipe: Recipe, percent: int) -> Problem:
        """Sybil defense: caps the memory of PNodes that are neither trusted nor proven, so that together they hold at most ``percent`` of a
        session, however many there are."""
        ledger, model = self.ledger, problem.model
        new = {
            c.peer
            for c in problem.candidates
            if not self._effects.nodes[c.peer].operator and not (ledger is not None and ledger.is_proven(c.peer))
        }
        if not new:
            return problem
        whole = bytes_needed(model, recipe, 1, dict.fromkeys(model.vnodes, PeerId("all")), {})[PeerId("all")]
        room = whole * percent // 100 // len(new)
        return replace(
            problem,
            candidates=tuple(
                replace(c, memory_bytes=min(c.memory_bytes, room)) if c.peer in new else c for c in problem.candidates
            ),
        )

    async def read_dataset(self, record: Record) -> None:
        """Looks up what :meth:`problem` needs of a session's dataset: its padding, and its web servers if any PNode can read from such."""
        dataset, recipe = record.dataset, record.recipe
        direct = any(node.capabilities.data_from for node in self._effects.nodes.values())
        if not recipe.trim_padding and (dataset in self._servers or not direct):
            return
        try:
            manifest = await self._effects.dataset(dataset)
        except InvalidData:
            manifest = None  # The error is reported when the examples are read.
        self._servers[dataset] = () if manifest is None or manifest.origin is None else manifest.origin.servers
        if recipe.trim_padding:
            self._fills[_fill_key(record)] = fill_of(manifest, recipe)

    def keep_datasets(self, datasets: Collection[DatasetId]) -> None:
        """Forgets what :meth:`read_dataset` has looked up about all other datasets."""
        self._servers = {dataset: servers for dataset, servers in self._servers.items() if dataset in datasets}
        self._fills = {key: fill for key, fill in self._fills.items() if key[0] in datasets}
