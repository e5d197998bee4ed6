"""Scales and repairs the replicas of one model version.

There is one on a fast and near PNode, a spare on another machine, more while requests wait, and a replacement for each that is lost, paused
or much slower than others. None of this is logged: PNodes drop a replica whose lease no orchestrator renews. Each orchestrator decides
alone, but all use the same id (:attr:`.ModelVersion.id`), so that a PNode loads a model once for all of them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace

from dcnr.ids import Incarnation, PeerId
from dcnr.machine import Instant
from dcnr.membership.roster import Node
from dcnr.orchestrator.community.rules import trusts
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.replica_placement import choose_pnode, speeds
from dcnr.orchestrator.inference.splitting import Split, beside_stages, divide, same_stages, states_of
from dcnr.protocol import messages as m
from dcnr.protocol.inference import FINGERPRINT_DIGITS

_YIELDED = "training or another model needs the memory"
_FIRST_WAVE = 4
"""Number of PNodes that load a model together for a batch job. Later waves are as large as the number of ready replicas."""


@dataclass(slots=True, kw_only=True)
class Replica:
    """One copy of a model, ready or loading, on one PNode or in pipeline stages on several."""

    serving: str
    """Id under which the PNodes know this replica, as in :class:`~dcnr.protocol.messages.ServeModel`."""
    parts: tuple[m.ModelPart, ...] = ()
    """The pipeline stages, if the model is split. The first one receives the requests."""
    hosts: dict[PeerId, Incarnation]
    """The PNodes of all stages, in order."""
    context: int
    """Longest sequence that the replica serves, in tokens: an estimate until its PNode has reported it."""
    positions: int = 0
    """The KV cache of each pipeline stage, in tokens."""
    token: str
    begun_at: Instant
    asked_at: Instant
    """Time of the last ``ServeModel`` message, which renews the replica's lease."""
    state: m.ServingState | None = None
    """The replica's state from the newest heartbeat: that of the first stage, or of a stage that is not ready."""

    @property
    def ready(self) -> bool:
        return self.state is not None and self.state.state == "ready"

    @property
    def load(self) -> int:
        return 0 if self.state is None else self.state.open + self.state.waiting


@dataclass(frozen=True, slots=True, kw_only=True)
class FormerSplit:
    """A split replica that is in no set any more. Its PNodes still have the weights of their stages on disk."""

    replica: Replica
    left_at: Instant
    running: str = ""
    """Id of the model version that its stages go on serving until their leases expire; '' = they were told to end."""

    def stages(self, effects: Effects) -> list[str]:
        """The states of the stages that PNodes still report."""
        nodes = filter(None, map(effects.nodes.usable, self.replica.hosts))
        return [one.state for node in nodes for one in node.servings if one.serving == self.replica.serving]


def _capacity(replicas: Iterable[Replica]) -> int:
    """Number of requests that the replicas can run at once."""
    return sum(replica.state.slots for replica in replicas if replica.state)


@dataclass(slots=True, kw_only=True, eq=False)
class ReplicaSet:
    """The replicas of one model version. :meth:`reconcile` takes all decisions; it is called whenever something may have changed."""

    effects: Effects
    weights: ModelVersion
    others: Collection[ReplicaSet] = ()
    """A live view of the orchestrator's replica sets."""
    former: dict[str, FormerSplit] = field(default_factory=dict)
    """The orchestrator's last split replica of each model and precision."""
    replicas: dict[PeerId, Replica] = field(default_factory=dict)
    reason: str = ""
    """The reason why no further replica could be added."""
    inherited_load: int = 0
    """Number of requests on the previous model version. This set needs capacity for as many before it takes over."""
    batch_replicas: int = 0
    """Number of replicas that batch jobs have asked for, whatever the load is."""
    _yielded: Collection[PeerId] = ()
    """PNodes whose memory this model version leaves to other work."""
    _failed: dict[PeerId, tuple[Instant, str]] = field(default_factory=dict)
    """PNodes on which a replica failed: the end of their backoff, and the reason."""
    _avoided: dict[PeerId, Instant] = field(default_factory=dict)
    """PNodes that did not respond to a client, each with the time until which its replica is not counted as capacity."""
    _needed_at: Instant = Instant(0.0)
    """The last time at which no replica was surplus. The slowest one is ended when this is ``serving_ttl_s`` ago."""
    _compared_at: Instant = Instant(0.0)
    _search_at: Instant = Instant(0.0)

    def __post_init__(self) -> None:
        self._needed_at = self._compared_at = self.effects.now
        if (session := self.weights.source.session) is not None:
            session.commits.held.append(self.weights.step)
        former = self.former.get(self.weights.need.model)
        if former is not None and former.running:
            self._resume(former)

    def _resume(self, former: FormerSplit) -> None:
        """Takes over the stages that the last client has left running, or ends them, because they have the memory for new ones."""
        replica, limits = former.replica, self.effects.limits
        # A stage that started again by itself would lack what the others have in their KV caches.
        leased = self.effects.now - replica.asked_at < limits.serving_ttl_s - limits.stage_silence_s
        if (
            leased
            and former.running == self.weights.id
            and former.stages(self.effects) == ["ready"] * len(replica.parts)
        ):
            self.replicas[replica.parts[0].host.peer] = replica
            del self.former[self.weights.need.model]
        else:
            self._end(replica)

    @property
    def sufficient(self) -> bool:
        """Whether these replicas can replace those of older weights: they have capacity for their requests, or will not soon gain any."""
        ready = [replica for replica in self.replicas.values() if replica.ready]
        begun = [replica.begun_at for replica in self.replicas.values() if not replica.ready]
        growing = any(self.effects.now - at < self.effects.limits.serving_retry_s for at in begun)
        return bool(ready) and (_capacity(ready) >= self.inherited_load or not growing)

    @property
    def load(self) -> int:
        return sum(replica.load for replica in self.replicas.values())

    @property
    def failing(self) -> bool:
        """Whether this model version has no replica after recent failures, for example because its weights were deleted."""
        return not self.replicas and bool(self._failed)

    @property
    def _context(self) -> int:
        """The longest context of any replica; 0 = there is none."""
        return max((replica.context for replica in self.replicas.values()), default=0)

    def avoid(self, peers: Collection[PeerId]) -> None:
        """Records that a client gets no responses from these PNodes."""
        for peer in peers:
            if peer in self.effects.nodes:
                self._avoided[peer] = Instant(self.effects.now + self.effects.limits.serving_retry_s)

    def yield_memory(self, peers: Collection[PeerId]) -> None:
        """Ends the replicas on these PNodes, and adds none there until the next call."""
        self._yielded = peers
        for peer, replica in list(self.replicas.items()):
            if any(host in peers for host in replica.hosts):
                self._dismiss(peer, _YIELDED)

    def release(self) -> None:
        """Unpins the checkpoint when the last subscriber has left. PNodes keep their replicas for a while, for the next request."""
        if (session := self.weights.source.session) is not None:
            session.commits.held.remove(self.weights.step)
        if split := next((replica for replica in self.replicas.values() if replica.parts), None):
            left = FormerSplit(replica=split, left_at=self.effects.now, running=self.weights.id)
            self.former[self.weights.need.model] = left

    def end(self, reason: str = "newer weights are ready") -> None:
        """Ends all replicas. Their open requests are finished."""
        for peer in list(self.replicas):
            self._dismiss(peer, reason)
        self.release()

    # --- decisions ------------------------------------------------------------------------------------------

    def reconcile(self) -> None:
        context_before = self._context
        for peer in list(self.replicas):
            self._refresh(peer)
        now = self.effects.now
        self._avoided = {peer: until for peer, until in self._avoided.items() if until > now}
        staying = {
            peer: replica
            for peer, replica in self.replicas.items()
            if not self._leaves(peer) and peer not in self._avoided
        }
        ready = {peer: replica for peer, replica in staying.items() if replica.ready}
        if ready:
            for peer in [peer for peer in self.replicas if self._leaves(peer)]:
                self._dismiss(peer, "it is paused or leaves")
        if 0 < self._context < context_before and (longer := self._longer(self._context)):
            self._add(longer)  # At once, so that clients wait for it instead of cutting their responses short.
            return
        if len(staying) < self.batch_replicas and now >= self._search_at:
            self._spread(len(staying), len(ready))
            return
        loading = [replica.begun_at for replica in staying.values() if not replica.ready]
        if loading and not ready:
            self._adopt_loaded()
        # Another PNode may load faster. More than two would only share the uplinks of the peers that have the weights.
        if len(loading) > 1 or (loading and now - loading[0] < self.effects.limits.serving_retry_s):
            return
        waiting = all(replica.state and replica.state.waiting for replica in ready.values())
        if waiting or _capacity(ready.values()) < self.inherited_load:
            if now >= self._search_at:
                self._grow()
        elif now - self._compared_at >= self.effects.limits.rebalance_every_s and not self.batch_replicas:
            self._compared_at = now
            self._rebalance(ready)

    def _adopt_loaded(self) -> None:
        """Adds a replica on a trusted PNode that has the model ready, such as one that was counted as lost for a few seconds."""
        nodes, loaded = self.effects.nodes, (self.weights.id, "ready")
        lacking = (peer for peer in nodes if all((one.serving, one.state) != loaded for one in nodes[peer].servings))
        candidate = choose_pnode(self.weights.need, self.effects, {*self.replicas, *lacking}, self.recent_failures())
        if isinstance(candidate, Node):
            self._add(candidate)

    def _grow(self) -> bool:
        """Adds a replica if a PNode can take one, and returns whether it has."""
        candidate, effects = self._best(), self.effects
        self.reason = candidate if isinstance(candidate, str) else ""
        if not isinstance(candidate, str):
            self._add(candidate)
        # A search looks at every PNode, of which there may be thousands.
        self._search_at = Instant(max(self._search_at, effects.now) + len(effects.nodes) // 100 * 0.1)
        return not isinstance(candidate, str)

    def _spread(self, count: int, ready: int) -> None:
        """Adds replicas for batch jobs to the ``count`` that there are, in waves, because all download the weights over one uplink."""
        for _ in range(count, min(self.batch_replicas, ready + max(ready, _FIRST_WAVE))):
            if not self._grow():
                return

    def _leaves(self, peer: PeerId) -> bool:
        return any(self.effects.nodes[host].leaving for host in self.replicas[peer].hosts)

    def _refresh(self, peer: PeerId) -> None:
        """Updates a replica from the heartbeats of its hosts, drops it if it has failed, and renews its lease."""
        effects, replica = self.effects, self.replicas[peer]
        states: list[m.ServingState | None] = []
        for host, incarnation in replica.hosts.items():
            node = effects.nodes.usable(host)
            if node is None or node.descriptor.incarnation != incarnation:
                effects.emit("replica_lost", None, {"peer": host, "model": self.weights.name})
                del replica.hosts[host]
                self._end(self.replicas.pop(peer))
                return
            if node.quarantine or host in effects.nodes.distrusted:
                self._dismiss(peer, "its results differ from those of others")
                return
            state = next((state for state in node.servings if state.serving == replica.serving), None)
            if state is None and node.leaving:  # Clients and standbys would wait for it as for one that loads.
                self._dismiss(peer, "it is paused or leaves")
                return
            if state is not None and state.state == "ending" and not node.leaving:
                # It can only restart after its last requests, which may take minutes.
                del replica.hosts[host]
                self._dismiss(peer, state.reason or "it has ended by itself")
                return
            if state is not None and state.state == "failed":
                self._failed[host] = Instant(effects.now + effects.limits.serving_retry_s), state.reason
                self._dismiss(peer, state.reason)
                return
            states.append(state)
        first = states[0]
        replica.state = next((state for state in states if state is None or state.state != "ready"), first)
        if first is not None and not replica.parts:
            replica.context = self.weights.need.context_on(effects.nodes[peer], effects)
        if first is not None and first.tokens_per_s > 0:
            effects.nodes[peer].speeds[self.weights.need.model] = first.tokens_per_s
        if replica.ready and first is not None:
            classes = dict.fromkeys(state.serving_class for state in states if state is not None)
            replica.state = replace(first, serving_class="+".join(classes))
        pause_s = effects.limits.resend_after_s if None in states else effects.limits.serving_ttl_s / 3
        if effects.now - replica.asked_at >= pause_s and not self._leaves(peer):
            self._send_serve(replica)

    def _rebalance(self, ready: dict[PeerId, Replica]) -> None:
        """Adds a replica on a much faster PNode, on one with a much longer context, or a spare on a second machine; or ends the slowest
        one if it is not needed any more."""
        effects, need = self.effects, self.weights.need
        speed = speeds(need, effects)
        trusted = {peer for peer in ready if trusts(effects, effects.nodes[peer])}
        order = sorted(ready, key=lambda peer: (peer not in trusted, -speed(effects.nodes[peer]), peer))
        beside = effects.nodes.beside(order[0])
        # Loading can take a minute, for which all requests would wait if the only machine with a replica were lost.
        spare = next((peer for peer in order if peer in trusted and peer not in beside), None)
        longest = min(order, key=lambda peer: (peer not in trusted, need.context_class(ready[peer].context)))
        extra = [peer for peer in order[1:] if peer not in (spare, longest)]
        room = _capacity(replica for peer, replica in ready.items() if peer not in extra[-1:])
        if not extra or sum(replica.load for replica in ready.values()) > room:
            self._needed_at = effects.now
        elif effects.now - self._needed_at >= effects.limits.serving_ttl_s:
            self._dismiss(extra[-1], "the others are enough")
            return
        candidate = self._best()
        least = effects.limits.serving_gain * speed(effects.nodes[order[0]]) if trusted else 0.0
        if isinstance(candidate, Node) and trusts(effects, candidate) and speed(candidate) > least:
            self._add(candidate)
        elif longer := self._longer(ready[longest].context):
            self._add(longer)
        elif spare is None:
            # Half of its memory stays free for training.
            twice = replace(need, size_bytes=2 * need.size_bytes)
            without = {*self.replicas, *self._avoided, *beside}
            candidate = choose_pnode(twice, effects, without, self.recent_failures(), longest=True)
            if isinstance(candidate, Node):
                self._add(candidate)

    def _longer(self, context: int) -> Node | None:
        """A trusted PNode without a replica that would serve the model's full context, or at least twice ``context``."""
        need, effects = self.weights.need, self.effects
        if context >= need.memory.longest:
            return None
        node = choose_pnode(need, effects, {*self.replicas, *self._avoided}, self.recent_failures(), longest=True)
        enough = min(2 * context, need.memory.longest)
        return node if isinstance(node, Node) and need.context_on(node, effects) >= enough else None

    def recent_failures(self) -> dict[PeerId, str]:
        """The failure reasons of the PNodes that are still in their backoff, or whose memory was yielded."""
        self._failed = {peer: one for peer, one in self._failed.items() if one[0] > self.effects.now}
        return {peer: why for peer, (_, why) in self._failed.items()} | dict.fromkeys(self._yielded, _YIELDED)

    def load_another(self, suitable: Collection[PeerId]) -> bool:
        """Adds a replica for an audit on one of these PNodes, if possible. It is ended later like any other that is not needed."""
        without = {*self.replicas, *(peer for peer in self.effects.nodes if peer not in suitable)}
        candidate = choose_pnode(self.weights.need, self.effects, without, {}, trusted=False)
        if isinstance(candidate, Node):
            self._add(candidate)
        return isinstance(candidate, Node)

    def _best(self) -> Node | Split | str:
        """Where to add a replica: a trusted PNode, else pipeline stages for the first replica or a batch job, else an untrusted PNode; or
        why nowhere. The first replica goes where the context is longest, and further ones where they are fastest."""
        need, effects, failed = self.weights.need, self.effects, self.recent_failures()
        without = {*self.replicas, *self._avoided}
        candidate = choose_pnode(need, effects, without, failed, longest=not self.replicas)
        if isinstance(candidate, str) and self._avoided and not self.replicas:
            candidate = choose_pnode(need, effects, (), failed)  # Other clients may reach it.
        if isinstance(candidate, Node):
            return candidate
        omitted = failed | {host: "" for replica in self.replicas.values() for host in replica.hosts}
        if not self.replicas or self.batch_replicas:
            split = (
                self._split_like_others(omitted)
                or self._split_as_before(omitted)
                or divide(self.weights.layout, need, effects, omitted)
            )
            if split:
                return split
        return candidate if effects.community is None else choose_pnode(need, effects, without, failed, trusted=False)

    def _split_like_others(self, omitted: Mapping[PeerId, str]) -> Split | None:
        """The stages of another replica of the same GGUF base, if this one fits beside them: equal stages map the same weights."""
        need = self.weights.need
        alike = (other for other in self.others if need.base and other.weights.need.base == need.base)
        replicas = (replica for other in alike for replica in other.replicas.values() if replica.parts)
        splits = (beside_stages(each.parts, self.weights.layout, need, self.effects, omitted) for each in replicas)
        return next(filter(None, splits), None)

    def _split_as_before(self, omitted: Mapping[PeerId, str]) -> Split | str | None:
        """The stages of the split replica that has ended last, or the reason to wait while their memory is being freed."""
        need, effects = self.weights.need, self.effects
        if (former := self.former.get(need.model)) is None:
            return None
        if split := same_stages(former.replica.parts, self.weights.layout, need, effects, omitted):
            return split
        ending = effects.now - former.left_at < effects.limits.stage_silence_s and former.stages(effects)
        return "the pipeline stages of the last replica are still ending" if ending else None

    def _add(self, candidate: Node | Split) -> None:
        effects = self.effects
        parts: tuple[m.ModelPart, ...] = ()
        if isinstance(candidate, Node):
            serving, hosts = self.weights.id, {candidate.descriptor.peer: candidate.descriptor.incarnation}
            context = self.weights.need.context_on(candidate, effects)
        else:
            # The KV caches of stages only match if they were started together, so each start gets its own id. Its beginning, which
            # is in the fingerprints of responses, is that of the unsplit model.
            parts, context = candidate.parts, candidate.context
            serving = self.weights.id[:FINGERPRINT_DIGITS] + effects.draw_key()[FINGERPRINT_DIGITS:]
            hosts = {part.host.peer: part.host.incarnation for part in parts}
        peer = next(iter(hosts))
        replica = Replica(
            serving=serving,
            parts=parts,
            hosts=hosts,
            context=context,
            positions=candidate.positions if isinstance(candidate, Split) else 0,
            token=effects.draw_key(),
            begun_at=effects.now,
            asked_at=effects.now,
        )
        self.replicas[peer] = replica
        # A PNode keeps the model for a while after its last client has gone, so for the next client nothing is added.
        held = {one.serving for one in effects.nodes[peer].servings if one.state in ("loading", "ready")}
        if serving not in held:
            effects.emit("replica_added", None, {"peer": peer, "model": self.weights.name, "pnodes": len(hosts)})
        self._send_serve(replica)

    # --- messages -------------------------------------------------------------------------------------------

    def _send_serve(self, replica: Replica) -> None:
        weights, effects = self.weights, self.effects
        replica.asked_at = effects.now
        token = effects.token(f"objects/{weights.source.id}/read")
        for number, host in enumerate(replica.hosts):
            stored = weights.manifest.states
            read = states_of(weights.network, replica.parts[number], stored) if replica.parts else stored
            message = m.ServeModel(
                serving=replica.serving,
                token=replica.token,
                definition=weights.definition,
                rewrites=weights.source.record.rewrites,
                session=weights.source.id,
                states=tuple(
                    m.StateRef(vnode=vnode, sha256=state.sha256, size_bytes=state.size_bytes, token=token)
                    for vnode, state in stored.items()
                    if vnode in read
                ),
                precision=weights.precision,
                time_to_live_s=effects.limits.serving_ttl_s,
                vocabulary=0 if weights.tokenizer is None else weights.tokenizer.vocab,
                tokenizer="" if weights.tokenizer is None else weights.tokenizer.sha256,
                name=weights.name,
                parts=replica.parts,
                positions=replica.positions,
                context=replica.context if replica.parts else weights.need.memory.longest,
                # In a batch job all PNodes of a machine compute at once, and threads that wait for a core are many times slower.
                threads=effects.nodes[host].capabilities.threads if self.batch_replicas else 0,
            )
            effects.send(host, message)

    def _dismiss(self, peer: PeerId, reason: str) -> None:
        self.effects.emit("replica_ended", None, {"peer": peer, "model": self.weights.name, "reason": reason})
        self._end(self.replicas.pop(peer))

    def _end(self, replica: Replica) -> None:
        if replica.parts:
            self.former[self.weights.need.model] = FormerSplit(replica=replica, left_at=self.effects.now)
        for host in replica.hosts:
            self.effects.send(host, m.EndServing(serving=replica.serving))
