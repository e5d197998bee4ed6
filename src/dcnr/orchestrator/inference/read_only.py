"""Read-only placements: the VNodes of a checkpoint on PNodes, for evaluation, forward passes and generation without a KV cache.

They never use weights that are in training. A placement has serving tickets under a random session id and is not logged: if it is lost, its
requests are retried on a new one. No audit covers its results, so in a community only trusted PNodes are its hosts.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from functools import partial

from dcnr.ids import SERVING, Epoch, Incarnation, Instance, PeerId, SessionId, Sha256, VNodeId
from dcnr.model.compatibility import required
from dcnr.model.graph import canonical_json
from dcnr.model.memory import memory
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import PORTABLE
from dcnr.orchestrator.community.rules import trusts
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.source import ModelSource
from dcnr.orchestrator.placement.planner import Planner, plan
from dcnr.orchestrator.placement.problem import Problem
from dcnr.protocol import messages as m
from dcnr.protocol.machine.flow import Flow
from dcnr.protocol.session.checkpoint import CheckpointManifest
from dcnr.protocol.session.light_pnodes import lacks_torch
from dcnr.protocol.session.log import Base

MakeRoom = Callable[[SessionId, Problem], Flow[bool]]
"""Unloads models for a placement that has found no room, and returns whether it has: :meth:`.ServedModels.make_room`."""
RESULT = -1
"""Edge number of the first model output sent to the orchestrator; others count down. Outputs are awaited, as ``Done`` may come first."""
_TRUSTED_ONLY = "only trusted PNodes compute results that no audit covers"
_RENEWALS_PER_TTL = 3
"""How often a busy placement renews its tickets within their time to live, so that one late renewal does not lose them."""


@dataclass(slots=True)
class Registry:
    """The state that an orchestrator's read-only placements share."""

    effects: Effects
    planner: Planner
    make_room: MakeRoom
    placements: dict[SessionId, ReadOnlyPlacement] = field(default_factory=dict)
    unreadable: set[tuple[SessionId, int]] = field(default_factory=set)
    """(session, step) of checkpoints that a host could not read; older ones are used instead."""

    def readable(self, source: ModelSource) -> list[Base]:
        """The source's committed checkpoints that no host has failed to read, oldest first."""
        return [commit for commit in source.checkpoints if (source.id, commit.step) not in self.unreadable]

    def newest(self, source: ModelSource) -> Base:
        """The source's newest readable checkpoint, or else its initial weights."""
        return next(reversed(self.readable(source)), Base())


@dataclass(kw_only=True, eq=False)
class ReadOnlyPlacement(ABC):
    """Places a checkpoint, sends its tickets and tracks its microbatches. Subclasses decide which microbatches to open."""

    registry: Registry
    source: ModelSource
    base: Base
    rows: int
    """Largest number of examples in a microbatch, for which memory is reserved."""
    results: tuple[m.OutputRef, ...] = ()
    """Model outputs that hosts send to the orchestrator; () = they report losses instead."""
    top_k: int = 0
    """The k of the top-k accuracy that hosts count with a loss; 0 = none."""

    def __post_init__(self) -> None:
        self.effects = self.registry.effects
        self.id = SessionId(f"{SERVING}{self.effects.nonce()}")
        self.locations: dict[VNodeId, PeerId] = {}
        self.hosts: dict[PeerId, Incarnation] = {}
        self.segments = 0
        self.unticketed: set[PeerId] = set()
        """Hosts that have not accepted their tickets yet."""
        self.ready = self.closed = False
        self.used_at = self._renewed_at = self.effects.now
        self.newest_step = self.done_step = 0
        """The newest microbatch that was started, and the one up to which all are done. Here each microbatch counts as a step."""
        self.waiting: dict[int, set[int]] = {}
        """Per open microbatch, the segments and outputs (see :data:`RESULT`) that are outstanding."""
        self.opened: dict[int, dict[PeerId, m.OpenMicrobatch]] = {}
        """Per open microbatch, the messages that opened it. They are resent after a reconnect."""

    # --- subclasses -----------------------------------------------------------------------------------------

    @abstractmethod
    def _open_next(self) -> None:
        """Opens as many microbatches as the window allows."""

    @abstractmethod
    def _on_microbatch_done(self) -> None: ...

    @abstractmethod
    def _on_lost(self, reason: str) -> None:
        """Retries or fails the work of a placement that has lost a host or cannot read its checkpoint."""

    @abstractmethod
    def _on_refused(self, reason: str) -> None:
        """Fails the work of a placement for which there is no capacity."""

    @property
    def window(self) -> int:
        """Number of microbatches that may be in flight."""
        return 1

    # --- placing --------------------------------------------------------------------------------------------

    @property
    def model(self) -> Model:
        """The model that the hosts compute: rewritten for inference if outputs are needed, else as in training."""
        return self.source.served if self.results else self.source.model

    @property
    def _vnodes(self) -> frozenset[VNodeId]:
        model = self.model
        return model.upstream(result.vnode for result in self.results) if self.results else frozenset(model.vnodes)

    def start(self, operator: str = "") -> None:
        """Places the VNodes where they train, or else by a search. ``operator``: use only PNodes that this operator certifies."""
        session, nodes = self.source.session, self.effects.nodes
        self.registry.placements[self.id] = self
        locations = None if operator else self._training_locations()
        # Without optimizer states, a PNode that has room to train frozen weights may have none for a second copy.
        # Nor may the copy take the memory of an audit.
        audited = locations is not None and session is not None and bool(session.audits.trusted.needs(session.state))
        if (
            locations is not None
            and self._trusts(locations.values())
            and (not (self.model.frozen or audited) or self._fits(locations))
        ):
            self._load_manifest(locations)
            return
        problem = replace(self._problem(), model=self.model, training=False, only=self._vnodes, rows=self.rows)
        if session is not None and locations is not None:
            session.yielding[self.id] = self.lose
            free = (
                replace(c, memory_bytes=nodes.free_bytes(nodes[c.peer], None, self.model)) for c in problem.candidates
            )
            problem = replace(problem, candidates=tuple(free))
        trusted = (c for c in problem.candidates if self._trusts([c.peer]) and operator in ("", nodes[c.peer].operator))
        self.effects.flows.start(self._search(replace(problem, candidates=tuple(trusted)), operator))

    def _trusts(self, peers: Iterable[PeerId]) -> bool:
        nodes = self.effects.nodes
        return all(trusts(self.effects, nodes[peer]) for peer in peers if peer in nodes)

    async def _search(self, problem: Problem, operator: str) -> None:
        answer = await plan(self.effects, problem)
        freed = isinstance(answer, str) and not self.closed and await self.registry.make_room(self.source.id, problem)
        if self.closed:
            return
        if freed:
            self.start(operator)
        elif isinstance(answer, str):
            self._refuse(answer if self._trusts(self.effects.nodes) else f"{_TRUSTED_ONLY}: {answer}")
        else:
            self._load_manifest(dict(answer.spots))

    def _training_locations(self) -> dict[VNodeId, PeerId] | None:
        """The PNodes on which the needed VNodes are being trained; ``None`` = not all of them are."""
        session, only = self.source.session, self._vnodes
        if session is None or not session.running:
            return None
        spots = session.state.placement

        def still_hosted(vnode: VNodeId) -> bool:
            node = self.effects.nodes.usable(spots[vnode].peer) if vnode in spots else None
            if node is None or lacks_torch(self.model, node.capabilities):
                return False
            return node.descriptor.incarnation == spots[vnode].incarnation

        return {v: spots[v].peer for v in self.model.vnodes if v in only} if all(map(still_hosted, only)) else None

    def _problem(self) -> Problem:
        """The problem of placing the source's model for training, from which that of a read-only placement is derived."""
        source, record, nodes = self.source, self.source.record, self.effects.nodes
        if source.session is None:
            node_types = required((source.written, source.model), record.catalogue, record.node_types)
            return self.registry.planner.problem(
                source.model,
                record,
                node_types,
                lambda _, node: nodes.free_bytes(node, None, self.model),
                last_resort=False,
            )
        problem = source.session.placing.problem()
        if source.session.state.data_parallel:
            # Its PNodes may only have the portable kernels in the worker process of training.
            return replace(problem, features=tuple(name for name in problem.features if name != PORTABLE))
        return problem

    def _fits(self, locations: dict[VNodeId, PeerId]) -> bool:
        """Whether these PNodes have room for their VNodes beside all training."""
        nodes, window = self.effects.nodes, len(set(locations.values())) + 1
        for peer in set(locations.values()):
            vnodes = [vnode for vnode, host in locations.items() if host == peer]
            needed = memory(self.model, vnodes, rows=self.rows, window=window, training=False)
            if needed.total > nodes.free_bytes(nodes[peer], None, self.model):
                return False
        return True

    @property
    def _manifest(self) -> CheckpointManifest | None:
        """The checkpoint's manifest, if it has been read."""
        return self.source.manifest(self.base)

    @property
    def _from_seed(self) -> bool:
        """Whether hosts initialize the weights themselves, so that there is no manifest."""
        return self.base.manifest is None and self.source.record.init is None

    def _load_manifest(self, locations: dict[VNodeId, PeerId]) -> None:
        """Reads the checkpoint's manifest if necessary, then sends the tickets."""

        def loaded(_: None) -> None:
            if self.closed:
                return
            if self._manifest is None:
                self.lose(f"the checkpoint of step {self.base.step} cannot be read")
            else:
                self._send_tickets(locations)

        if self._from_seed or self._manifest is not None:
            self._send_tickets(locations)
        else:
            self.effects.flows.start(self.source.load_manifests(), loaded)

    def _send_tickets(self, locations: dict[VNodeId, PeerId]) -> None:
        peers = sorted(set(locations.values()))
        if any(self.effects.nodes.usable(peer) is None for peer in peers):
            self.lose("a PNode left while its tickets were being made")
            return
        self.locations = locations
        self.hosts = {peer: self.effects.nodes[peer].descriptor.incarnation for peer in peers}
        self.segments = len(self.model.segments({v: str(p) for v, p in locations.items()}, self._vnodes))
        self.unticketed = set(peers)
        for peer in peers:
            self.effects.send(peer, self._tickets(peer))

    def _tickets(self, peer: PeerId) -> m.Tickets:
        source, manifest = self.source, self._manifest
        token = self.effects.token(f"objects/{source.id}/read")
        stored = {} if manifest is None else manifest.states
        states = tuple(
            m.StateRef(vnode=v, sha256=s.sha256, size_bytes=s.size_bytes, token=token)
            for v, s in stored.items()
            if self.locations.get(v) == peer
        )
        # The others follow from the seed, such as the adapters of a LoRA session before its first step.
        states += tuple(
            m.StateRef(vnode=v, sha256=Sha256(""), size_bytes=0, token="")
            for v, info in self.model.vnodes.items()
            if info.parameters and v not in stored and self.locations.get(v) == peer
        )
        return m.Tickets(
            session=self.id,
            epoch=Epoch(0),
            owner=self.effects.author.peer,
            instance=Instance(0),
            network=source.model.id,
            definition=canonical_json(source.written.definition),
            record=source.record.to_bytes(),
            placement=tuple(m.Location(vnode=v, peer=p) for v, p in self.locations.items()),
            neighbours=tuple(self.effects.nodes.neighbour(p) for p in sorted(self.hosts)),
            window=self.window,
            base_step=self.base.step,
            states=states,
            serving=True,
            trained=source.id,
            results=self.results,
            rows=self.rows,
            time_to_live_s=self.effects.limits.serving_ttl_s,
            top_k=self.top_k,
            model_name=self.effects.model_name(source.record),
        )

    def ticket_answer(self, peer: PeerId, answer: m.TicketAnswer) -> None:
        if peer not in self.unticketed:
            return
        if not answer.accepted:
            self._refuse(f"{peer} cannot host it: {answer.reason}")
            return
        self.unticketed.discard(peer)
        if not self.unticketed:
            self.ready = True
            self.advance()

    # --- failures -------------------------------------------------------------------------------------------

    def host_reconnected(self, peer: PeerId) -> None:
        """Resends the messages that the host's previous link may have lost."""
        if self.effects.nodes[peer].descriptor.incarnation != self.hosts[peer]:
            self.lose(f"PNode {peer} was restarted")
            return
        if peer in self.unticketed and (self._manifest is not None or self._from_seed):
            self.effects.send(peer, self._tickets(peer))
        for messages in self.opened.values():
            if peer in messages:
                self.effects.send(peer, messages[peer])

    def renew(self) -> None:
        """Repeats the newest open microbatch now and then, so that hosts keep their tickets while a download or a forward pass takes longer than
        their time to live. A host that has dropped its ticket refuses it. A middle stage, which has none, gets its ticket again."""
        if (
            not self.waiting
            or self.effects.now - self._renewed_at < self.effects.limits.serving_ttl_s / _RENEWALS_PER_TTL
        ):
            return
        self._renewed_at = self.effects.now
        for peer in sorted(self.hosts):
            opened = [messages[peer] for messages in self.opened.values() if peer in messages]
            self.effects.send(peer, opened[-1] if opened else self._tickets(peer))

    def lose(self, reason: str) -> None:
        self.close()
        self._on_lost(reason)

    def _refuse(self, reason: str) -> None:
        self.close()
        self._on_refused(reason)

    def close(self) -> None:
        self.closed = True
        self.registry.placements.pop(self.id, None)
        if self.source.session is not None:
            self.source.session.yielding.pop(self.id, None)
        for peer in sorted(self.hosts):
            if self.effects.nodes.usable(peer) is not None:
                self.effects.send(peer, m.Withdraw(session=self.id, epoch=Epoch(0), before=Instance(1)))

    # --- microbatches ---------------------------------------------------------------------------------------

    def advance(self) -> None:
        self.used_at = self.effects.now
        if not self.ready or self.closed:
            return
        if self._trusts(self.hosts):
            self._open_next()
        else:
            self.lose(_TRUSTED_ONLY)

    def _open(
        self,
        *,
        rows: tuple[int, ...] = (),
        targets: tuple[m.CostTargets, ...] = (),
        tensors: tuple[m.InlineTensor, ...] = (),
    ) -> None:
        """Opens a microbatch of the given ``tensors``, or else of the validation examples with the indexes ``rows``."""
        record, definition = self.source.record, self.model.definition
        self.newest_step += 1
        if not self.waiting:
            self._renewed_at = self.effects.now
        columns: dict[PeerId, dict[str, None]] = {}
        for entry in definition.inputs:
            if entry.node_id in self.locations:
                columns.setdefault(self.locations[entry.node_id], {})[entry.name if tensors else entry.column] = None
        for cost in definition.costs:
            if cost.node_id in self.locations:
                columns.setdefault(self.locations[cost.node_id], {})[cost.target] = None
        token = self.effects.token(f"rows/{record.dataset}")
        messages = self.opened[self.newest_step] = {
            peer: m.OpenMicrobatch(
                session=self.id,
                epoch=Epoch(0),
                instance=Instance(0),
                step=self.newest_step,
                microbatch=0,
                rows=() if tensors else (record.reference("validation", rows, names, token),),
                valid_targets=targets,
                inline=tuple(tensor for tensor in tensors if tensor.column in names),
                done_step=self.done_step,
                accepted_silently=True,
            )
            for peer, names in columns.items()
        }
        self.waiting[self.newest_step] = {*range(self.segments), *(RESULT - n for n in range(len(self.results)))}
        for peer, message in messages.items():
            self.effects.send(peer, message)

    def report(self, peer: PeerId, message: m.Message) -> None:
        """Handles a host's report about a microbatch."""
        match message:
            case m.Done(step=step, segment=segment) if segment >= 0:
                self._done(step, segment)
            case m.TaskFailed(cause=cause, reason=reason):
                if cause == "state":
                    checkpoint = self.source.id, self.base.step
                    self.registry.unreadable.add(checkpoint)
                    # The cause may have been that PNode's disk or connection.
                    forget = partial(self.registry.unreadable.discard, checkpoint)
                    self.effects.after(self.effects.limits.serving_retry_s, forget)
                    data = {"step": self.base.step, "peer": peer, "reason": reason}
                    self.effects.emit("checkpoint_unreadable", self.source.id, data)
                self.lose(reason)
            case m.TaskAnswer(accepted=False, reason=reason):
                # The host had a ticket before anything was opened, so it must have dropped it.
                self.lose(f"{peer}: {reason}")

    def _done(self, step: int, segment_or_output: int) -> None:
        """Records that a segment of a microbatch has finished, or that an output has arrived."""
        waiting = self.waiting.get(step, set())
        if segment_or_output not in waiting:
            return
        waiting.discard(segment_or_output)
        if not waiting:
            del self.waiting[step], self.opened[step]
            while self.done_step < self.newest_step and self.done_step + 1 not in self.waiting:
                self.done_step += 1
            self._on_microbatch_done()
