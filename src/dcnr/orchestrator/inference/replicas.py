"""Scales and repairs the replicas of one model version.

There is one on a fast and near PNode, a spare on another machine, more while requests wait, and a replacement for each that is lost, paused
or much slower than others. An untrusted PNode only gets one for requests that it may read, and every request gets one that may read it.
None of this is logged: PNodes drop a replica whose lease no orchestrator renews. Each orchestrator decides
alone, but all use the same id (:attr:`.ModelVersion.id`), so that a PNode loads a model once for all of them.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from dcnr.community.membership.roster import Node
from dcnr.community.trust.expiry import NO_TRUSTED_PNODE
from dcnr.community.trust.readers import GUEST, TRUSTED_DATA, Privacy, may_read, strictest
from dcnr.errors import Unavailable
from dcnr.ids import PeerId
from dcnr.orchestrator.community.rules import reads, trusts
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.demand import left_out
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.replica import Replica, new_replica
from dcnr.orchestrator.inference.replica_placement import (
    UNREADABLE_WEIGHTS,
    answer_speeds,
    choose_pnode,
    room_on,
    unfit,
)
from dcnr.orchestrator.inference.speed_split import SpeedSplit
from dcnr.orchestrator.inference.splitting import Split, beside_stages, divide, same_stages, stage_rooms
from dcnr.orchestrator.inference.untrusted_split import UntrustedSplits
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.messages.inference import FINGERPRINT_DIGITS, auditor_id

_YIELDED = "training or another model needs the memory"
_UNCHECKED_FAILURE = "untrusted, and its replica has failed, for a reason that `dcnr events` shows"
"""What clients are told in place of an untrusted PNode's own words, which members would read."""
_VALID_TOKENS = 2
"""Number of an orchestrator's newest access tokens that a PNode accepts for a replica."""
_FIRST_WAVE = 4
"""Number of PNodes that load a model together for a batch job. Later waves are as large as the number of ready replicas."""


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


def _are_too_few(replicas: Iterable[Replica], load: int) -> bool:
    """Whether ``load`` requests exceed what these replicas run. One with a queue can run no more than it does, whatever its slots."""
    states = [replica.state for replica in replicas if replica.state]
    return load > sum(state.open if state.waiting else state.slots for state in states)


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
    speed_split: SpeedSplit = field(init=False)
    """The split for speed, which is not among ``replicas``: it counts neither as capacity nor as a spare."""
    untrusted: UntrustedSplits = field(init=False)
    reason: str = ""
    """The reason why no further replica could be added."""
    reason_code: str = ""
    privacies: Sequence[Privacy] = (TRUSTED_DATA,)
    """The privacies of the requests that clients have announced, the strictest first."""
    current: bool = False
    """Whether clients follow this model version as ``current``."""
    has_due_audits: bool = False
    """Whether required or drawn audits of responses still need the model's auditors."""
    inherited_load: int = 0
    """Number of requests on the previous model version. This set needs capacity for as many before it takes over."""
    client_load: int = 0
    """Number of requests that clients say they have. Replicas report neither those in a gateway's queue, nor those that are under way."""
    batch_replicas: int = 0
    """Number of replicas that batch jobs have asked for, whatever the load is."""
    _claimed: Collection[PeerId] = ()
    """PNodes whose memory other work needs, which get no stage of a split for speed."""
    yielded: Collection[PeerId] = ()
    """PNodes whose memory this model version leaves to other work."""
    _failed: dict[PeerId, tuple[Instant, str]] = field(default_factory=dict)
    """PNodes on which a replica failed: the end of their backoff, and the reason."""
    _rejected_at: dict[PeerId, Instant] = field(default_factory=dict)
    """The PNodes of ``_failed`` that could serve, but were replaced; each with the time of that."""
    _avoided: dict[PeerId, Instant] = field(default_factory=dict)
    """PNodes that did not respond to a client, each with the time until which its replica is not counted as capacity."""
    _needed_at: Instant = Instant(0.0)
    """The last time at which no replica was surplus. The slowest one is ended when this is ``serving_ttl_s`` ago."""
    _compared_at: Instant = Instant(0.0)
    _search_at: Instant = Instant(0.0)
    _made_room_at: float = -math.inf
    """The last time at which an untrusted replica was ended for a trusted one."""

    def __post_init__(self) -> None:
        self._needed_at = self._compared_at = self.effects.now
        self.speed_split, self.untrusted = SpeedSplit(self.weights), UntrustedSplits(self.weights)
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
        covers = all(self._reading(ready, privacy) for privacy in self.privacies)
        return bool(ready) and ((covers and _capacity(ready) >= self.inherited_load) or not growing)

    @property
    def unserved(self) -> list[Privacy]:
        """The privacies of the requests that no ready or loading replica may read."""
        return [privacy for privacy in self.privacies if not self._reading(self.replicas.values(), privacy)]

    def _reading(self, replicas: Iterable[Replica], privacy: Privacy) -> list[Replica]:
        return [replica for replica in replicas if replica.reads(self.effects, privacy)]

    def no_substitutes(self, replica: Replica) -> dict[PeerId, str]:
        """The PNodes that cannot take the place of a replica's host: they have recently failed, or may not read its requests."""
        privacy = next((one for one in self.privacies if replica.reads(self.effects, one)), TRUSTED_DATA)
        return left_out(self.effects, privacy) | self.recent_failures()

    @property
    def load(self) -> int:
        return sum(replica.load for replica in self.offered)

    @property
    def offered(self) -> list[Replica]:
        """The replicas that clients are told of."""
        return [*self.replicas.values(), *self.speed_split.offered()]

    @property
    def unaudited(self) -> str:
        """Why nothing can audit one of the untrusted replicas, and what would help; or ''."""
        return next((replica.unaudited for replica in self.offered if replica.unaudited), "")

    @property
    def is_private(self) -> bool:
        """Whether some machines of a community may not ask these replicas."""
        return self.effects.community is not None and not may_read(GUEST, self.weights.source.privacy)

    @property
    def failing(self) -> bool:
        """Whether this model version has no replica after recent failures, for example because its weights were deleted."""
        return not self.replicas and bool(self._failed)

    @property
    def making_room(self) -> bool:
        """Whether a trusted replica waits for the memory of the model's streaming auditors and signing stages."""
        return not self.replicas and self.effects.now - self._made_room_at < self.effects.limits.stage_silence_s

    @property
    def split_warning(self) -> str:
        """The operator's warning if a split with untrusted stages fails, and no spare PNode can replace a suspect; or ''."""
        replicas = self.replicas.values()
        if suspects := self.untrusted.irreplaceable_suspects(replicas):
            problem = f"has failed because of one of the PNodes {', '.join(peer[:12] for peer in suspects)}"
        elif replicas and all(one.pipeline and one.peer in self._avoided for one in replicas):
            problem = f"gives a client no valid responses from its first stage, PNode {next(iter(self.replicas))[:12]}"
        else:
            return ""
        return f"The split of {self.weights.name!r} {problem}. Nobody is accused: add a PNode that can take a stage."

    @property
    def _context(self) -> int:
        """The longest context of any replica; 0 = there is none."""
        return max((replica.context for replica in self.replicas.values()), default=0)

    def avoid(self, peers: Collection[PeerId]) -> None:
        """Records that a client gets no responses from these PNodes."""
        for peer in peers:
            if peer in self.effects.nodes:
                self._avoided[peer] = Instant(self.effects.now + self.effects.limits.serving_retry_s)

    def mark_unreachable(self, peers: Collection[PeerId]) -> None:
        """Records that a client cannot reach these PNodes, which everybody is shown."""
        for node in filter(None, map(self.effects.nodes.get, peers)):
            if any(state.serving.startswith(self.weights.id[:FINGERPRINT_DIGITS]) for state in node.servings):
                node.unanswered_at = self.effects.now

    def reject(self, host: PeerId, reason: str, for_s: float) -> None:
        """Ends the replicas on a PNode, and places none there for some time, unless no other PNode can serve."""
        self._rejected_at[host] = self.effects.now
        self._failed[host] = Instant(self.effects.now + for_s), reason
        for peer in [peer for peer, replica in self.replicas.items() if host in replica.hosts]:
            self._dismiss(peer, reason)

    def replace_tokens(self) -> None:
        """Revokes the access tokens of all replicas. Subscribers get the new ones."""
        for replica in (one for one in self.offered if one.hosts.keys() <= self.effects.nodes.keys()):
            for _ in range(_VALID_TOKENS):
                self._lease_with_new_token(replica)

    def _lease_with_new_token(self, replica: Replica) -> None:
        replica.token, is_preemptible = self.effects.draw_key(), replica not in self.replicas.values()
        replica.lease(self.weights, batch_job=self.batch_replicas > 0, preemptible=is_preemptible, current=self.current)

    def yield_memory(self, peers: Collection[PeerId], *, idle: bool) -> None:
        """Keeps the split for speed off these PNodes until the next call, and all replicas if the model is ``idle``."""
        self._claimed, self.yielded = peers, peers if idle else ()
        for peer, replica in list(self.replicas.items()):
            if any(host in self.yielded for host in replica.hosts):
                self._dismiss(peer, _YIELDED)

    def give_way(self, peer: PeerId) -> None:
        """Ends the replica that receives its requests on a PNode, because its turn is over."""
        self._dismiss(peer, _YIELDED)

    def release(self) -> None:
        """Unpins the checkpoint when the last subscriber has left. PNodes keep their replicas for a while, for the next request."""
        self.speed_split.undo("no client follows these weights any more")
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
        self._avoid_without_route()
        staying = {
            peer: replica
            for peer, replica in self.replicas.items()
            if not self._leaves(peer) and peer not in self._avoided
        }
        ready = {peer: replica for peer, replica in staying.items() if replica.ready}
        excluded = dict.fromkeys(self._avoided, "a client does not reach it") | self.recent_failures()
        excluded |= dict.fromkeys(self._claimed, _YIELDED)
        self.speed_split.reconcile(list(staying.values()), excluded, batch_job=self.batch_replicas > 0)
        if ready:
            for peer in [peer for peer in self.replicas if self._leaves(peer)]:
                self._dismiss_leaving(peer)
        if 0 < self._context < context_before and (longer := self._longer(self._context)):
            self._add(longer)  # At once, so that clients wait for it instead of cutting their responses short.
            return
        if len(staying) < self.batch_replicas and now >= self._search_at:
            self._spread(len(staying), len(ready))
            return
        unserved = [privacy for privacy in self.privacies if not self._reading(staying.values(), privacy)]
        if staying and unserved and now >= self._search_at and (self._grow(unserved) or self._end_wider(unserved)):
            return
        loading = [replica.begun_at for replica in staying.values() if not replica.ready]
        if loading and not ready:
            self._adopt_loaded()
        # Another PNode may load faster. More than two would only share the uplinks of the peers that have the weights.
        if len(loading) > 1 or (loading and now - loading[0] < self.effects.limits.serving_retry_s):
            return
        overloaded = self._overloaded(ready.values(), ready.values())
        if overloaded or not ready or _capacity(ready.values()) < self.inherited_load:
            self._needed_at = now
            if now >= self._search_at:
                self._grow(overloaded or self.privacies)
        elif now - self._compared_at >= self.effects.limits.rebalance_every_s and not self.batch_replicas:
            self._compared_at = now
            self._rebalance(ready)

    def _overloaded(self, ready: Collection[Replica], remaining: Collection[Replica]) -> list[Privacy]:
        """The privacies whose requests on the ``ready`` replicas exceed what those of the ``remaining`` ones run that may read them."""
        overloaded = []
        for privacy in self.privacies:
            readers = self._reading(ready, privacy)
            load = max(sum(replica.credible_load(self.effects) for replica in readers), self.client_load)
            if readers and _are_too_few(self._reading(remaining, privacy), load):
                overloaded.append(privacy)
        return overloaded

    def _end_wider(self, unserved: Sequence[Privacy]) -> bool:
        """Ends an idle split whose PNodes are needed for one that may read the ``unserved`` requests too. Returns whether it has."""
        for replica in [one for one in self.replicas.values() if one.pipeline and not one.load]:
            served = [privacy for privacy in self.privacies if replica.reads(self.effects, privacy)]
            for privacy in unserved:
                omitted = left_out(self.effects, privacy) | self.recent_failures()
                serves_all = all(strictest(privacy, other) == privacy for other in served)
                if not serves_all or self.has_due_audits:
                    continue
                # While the new split must wait after a failure, the wider one would be placed again at once.
                if isinstance(self.untrusted.place(omitted, replica.parts, replica.serving), Split):
                    self._dismiss(replica.peer, "some requests are too private for one of its PNodes")
                    return True
        return False

    def _avoid_without_route(self) -> None:
        """Stops counting the replicas on PNodes that have had no route for longer than it takes to attach to a relay again."""
        now, limits = self.effects.now, self.effects.limits
        for peer in self.replicas:
            node = self.effects.nodes[peer]
            if not node.has_route and now - node.moved_at >= limits.relay_silence_s:
                self._avoided[peer] = Instant(now + limits.relay_silence_s)

    def _adopt_loaded(self) -> None:
        """Adds a replica on a trusted PNode that has the model ready, such as one that was counted as lost for a few seconds."""
        nodes, loaded = self.effects.nodes, (self.weights.id, "ready")
        lacking = (peer for peer in nodes if all((one.serving, one.state) != loaded for one in nodes[peer].servings))
        candidate = choose_pnode(self.weights.need, self.effects, {*self.replicas, *lacking}, self.recent_failures())
        if isinstance(candidate, Node):
            self._add(candidate)

    def _grow(self, privacies: Sequence[Privacy]) -> bool:
        """Adds a replica for the first of these privacies for which a PNode can take one, and returns whether it has."""
        effects, candidates = self.effects, map(self._best, privacies)
        candidate = strictest_reason = next(candidates)
        self.reason = self.reason_code = ""
        if isinstance(strictest_reason, Unavailable):
            self.reason, self.reason_code = str(strictest_reason), strictest_reason.reason_code
            candidate = next((other for other in candidates if not isinstance(other, Unavailable)), strictest_reason)
        if not isinstance(candidate, Unavailable):
            self._add(candidate)
        elif not self.replicas:
            self._readmit_rejected()
            self._end_orphans()
        # A search looks at every PNode, of which there may be thousands.
        self._search_at = Instant(max(self._search_at, effects.now) + len(effects.nodes) // 100 * 0.1)
        return not isinstance(candidate, Unavailable)

    def _readmit_rejected(self) -> None:
        """Lets the rejected PNodes serve again, except those whose substitutes may still wait for the memory of ending stages."""
        for peer, rejected_at in list(self._rejected_at.items()):
            if self.effects.now - rejected_at >= self.effects.limits.stage_silence_s:
                del self._rejected_at[peer]
                self._failed.pop(peer, None)

    def _end_orphans(self) -> None:
        """Ends the stages that have outlived their replica, for their memory: this orchestrator has restarted, or their PNode was away
        when they were told to end. Leases of other orchestrators stay."""
        id = self.weights.id
        for peer, node in self.effects.nodes.items():
            for state in node.servings:
                if state.serving.startswith(id[:FINGERPRINT_DIGITS]) and state.serving != id and not state.preemptible:
                    self.effects.send(peer, m.EndServing(serving=state.serving))

    def _spread(self, count: int, ready: int) -> None:
        """Adds replicas for batch jobs to the ``count`` that there are, in waves, because all download the weights over one uplink."""
        for _ in range(count, min(self.batch_replicas, ready + max(ready, _FIRST_WAVE))):
            if not self._grow(self.privacies):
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
                self.untrusted.failed(replica, host)
                del replica.hosts[host]
                self._end(self.replicas.pop(peer))
                return
            if reason := replica.why_barred(node, effects) or self._why_replaced(replica, host):
                self.untrusted.failed(replica, host, reason if host in self._avoided else "")
                self._dismiss(peer, reason)
                return
            if node.operator_known and not reads(effects, node, self.weights.source.privacy):
                self._dismiss(peer, f"PNode {host[:12]} is {UNREADABLE_WEIGHTS}")
                return
            state = replica.state_on(node)
            if state is None and node.leaving:  # Clients and standbys would wait for it as for one that loads.
                self._dismiss_leaving(peer)
                return
            if state is not None and state.state == "ending" and not node.leaving:
                # It can only restart after its last requests, which may take minutes.
                self.untrusted.failed(replica, host)
                del replica.hosts[host]
                self._dismiss(peer, state.reason or "it has ended by itself")
                return
            if state is not None and state.state == "failed":
                has_run = host in replica.were_ready or state.reason_code in ("stage_refused", "stage_unusable")
                self.untrusted.failed(replica, host, state.reason if has_run else "", state.reason_code)
                # Two orders may have counted on the same memory. The model then waits for its turn, and not for a backoff.
                crowded = not has_run and not replica.parts and self.weights.need.missing_on(node, effects) > 0
                if not (replica.pipeline and has_run) and not crowded:
                    why = state.reason if trusts(effects, node) else _UNCHECKED_FAILURE
                    self._failed[host] = Instant(effects.now + effects.limits.serving_retry_s), why
                unproven = f"nobody is accused, but the stage on PNode {host[:12]} reports that {state.reason}"
                self._dismiss(peer, unproven if replica.pipeline and has_run else state.reason)
                return
            states.append(state)
        if (first := states[0]) is not None and not replica.parts:
            node, need = effects.nodes[peer], self.weights.need
            replica.context = need.context_on(node, effects)
            if first.tokens_per_s > 0:
                node.speeds[need.model] = first.tokens_per_s
            if first.gpu and first.gpu.speedup > 0:
                # A PNode without the replica does not try its GPU again, so most failures must expire here.
                has_expiry = first.gpu.speedup <= 1 and not first.gpu.faulty
                expires_at = effects.now + effects.limits.gpu_retry_most_s if has_expiry else math.inf
                node.gpu_speedups[need.model] = first.gpu.speedup, expires_at
            if first.prefill_per_s > 0 and trusts(effects, node):
                node.prefill_speeds[need.model] = max(first.prefill_per_s, node.prefill_speeds.get(need.model, 0.0))
        if replica.update(states, effects) and not self._leaves(peer):
            replica.lease(self.weights, batch_job=self.batch_replicas > 0, current=self.current)

    def _why_replaced(self, replica: Replica, host: PeerId) -> str:
        """Why another PNode takes a stage that reports no failure, or ''."""
        if not (replica.pipeline and replica.ready and host == replica.peer and host in self._avoided):
            return ""
        reported_at = self._avoided[host] - self.effects.limits.serving_retry_s
        replaced = self.untrusted.heeds(replica, reported_at, self.no_substitutes(replica))
        return "a client does not reach it" if replaced else ""

    def _rebalance(self, ready: dict[PeerId, Replica]) -> None:
        """Adds a replica on a much faster PNode, on one with a much longer context, or a spare on a second machine; or ends the slowest
        one if it is not needed any more."""
        effects, need = self.effects, self.weights.need
        speed = answer_speeds(need, effects)
        trusted = {peer for peer in ready if ready[peer].trusted(effects)}
        rivals, omitted = [ready[peer] for peer in trusted], self._omitted()
        signing = next((one for one in self.replicas.values() if one.pipeline and not one.trusted(effects)), None)
        fast = signing.peer if signing and signing.ready and self.untrusted.proves_faster(signing, rivals) else None
        unread = {peer for peer in ready if not any(ready[peer].reads(effects, one) for one in self.privacies)}
        order = sorted(ready, key=lambda peer: (peer not in trusted, peer in unread, -speed(effects.nodes[peer]), peer))
        beside = effects.nodes.beside(order[0])
        # Loading can take a minute, for which all requests would wait if the only machine with a replica were lost.
        spare = next((peer for peer in order if peer in trusted and peer not in beside), None)
        longest = min(
            order, key=lambda peer: (peer not in trusted, peer in unread, need.context_class(ready[peer].context))
        )
        firsts = [next((peer for peer in order if ready[peer].reads(effects, one)), None) for one in self.privacies]
        extra = [peer for peer in order[1:] if peer in unread or peer not in (spare, longest, fast, *firsts)]
        remaining = [replica for peer, replica in ready.items() if peer not in extra[-1:]]
        if not extra or self._overloaded(ready.values(), remaining):
            self._needed_at = effects.now
        elif effects.now - self._needed_at >= effects.limits.serving_ttl_s:
            self._dismiss(extra[-1], "the others are enough")
            return
        candidate, closed = self._best(TRUSTED_DATA), left_out(effects, self.privacies[-1])
        least = effects.limits.serving_gain * speed(effects.nodes[order[0]]) if trusted else 0.0
        if isinstance(candidate, Node) and trusts(effects, candidate) and speed(candidate) > least:
            self._add(candidate)
        elif longer := self._longer(ready[longest].context):
            self._add(longer)
        elif not trusted:
            self._move_to_trusted()
        elif not signing and (
            split := self.untrusted.faster(rivals, {*omitted, *closed, *self._avoided, *self._claimed})
        ):
            self._add(split)
        elif spare is None:
            # Half of its memory stays free for training.
            twice = replace(need, size_bytes=2 * need.size_bytes)
            without = {*self.replicas, *self._avoided, *beside}
            node = choose_pnode(twice, effects, without, self.recent_failures(), longest=True)
            if isinstance(node, Node):
                self._add(node)

    def _move_to_trusted(self) -> None:
        """Splits a model that only untrusted PNodes serve between trusted ones. If those only suffice with the memory of the model's
        auditors and stages, its single idle replica ends to make room."""
        layout, need, effects = self.weights.layout, self.weights.need, self.effects
        if split := divide(layout, need, effects, stage_rooms(need, effects, self._omitted())):
            self._add(split)
            return
        replica, *others = self.replicas.values()
        if others or replica.load or self.has_due_audits:
            return
        # An attempt fails if another orchestrator leases the auditor too.
        if effects.now - self._made_room_at <= effects.limits.serving_renewal_s:
            return
        omitted = {*self.recent_failures(), *self._avoided}
        free = stage_rooms(need, effects, omitted, [replica.serving, auditor_id(need.serving)])
        before = stage_rooms(need, effects, omitted)
        whole_bytes = need.size_bytes - effects.limits.serving_overhead_bytes
        if any(before[peer] < whole_bytes <= free[peer] for peer in free) or divide(layout, need, effects, free):
            self._made_room_at = effects.now
            self._dismiss(replica.peer, "trusted PNodes suffice now")

    def _omitted(self) -> set[PeerId]:
        """The PNodes that get no stage of a further split."""
        return {*self.recent_failures(), *(host for replica in self.replicas.values() for host in replica.hosts)}

    def _longer(self, context: int) -> Node | None:
        """A trusted PNode without a replica that would serve the model's full context, or at least twice ``context``."""
        need, effects = self.weights.need, self.effects
        if context >= need.memory.longest:
            return None
        node = choose_pnode(need, effects, {*self.replicas, *self._avoided}, self.recent_failures(), longest=True)
        enough = min(2 * context, need.memory.longest)
        return node if isinstance(node, Node) and need.context_on(node, effects) >= enough else None

    def recent_failures(self) -> dict[PeerId, str]:
        """The failure reasons of the PNodes that are still in their backoff, or whose memory is left to other work."""
        self._failed = {peer: one for peer, one in self._failed.items() if one[0] > self.effects.now}
        taken = *self.yielded, *self.effects.nodes.promised_to_others(self.weights.id)
        return {peer: why for peer, (_, why) in self._failed.items()} | dict.fromkeys(taken, _YIELDED)

    def shortfall(self, freed: Mapping[PeerId, int]) -> dict[PeerId, int]:
        """The PNodes that would have room for a first replica if they ``freed`` these bytes, each with the memory that it lacks now. The
        order of preference is that of :meth:`_best`."""
        need, effects, nodes = self.weights.need, self.effects, self.effects.nodes
        untrusted = [(False, {*self._failed, *left_out(effects, one)}) for one in self.unserved or self.privacies]
        for trusted, omitted in ((True, set(self._failed)), *untrusted):
            rooms, gains = stage_rooms(need, effects, omitted, trusted=trusted), {}
            for peer in filter(rooms.__contains__, (*freed, *rooms)):
                emptied_bytes = nodes.free_bytes(nodes[peer], None) + freed.get(peer, 0)
                missing_bytes = need.missing_on(nodes[peer], effects)
                if emptied_bytes >= need.size_bytes or missing_bytes <= 0:
                    return {peer: missing_bytes}
                if not trusted and trusts(effects, nodes[peer]):  # A split with untrusted stages needs its auditor.
                    own = (state for state in nodes[peer].servings if state.serving == auditor_id(need.serving))
                    emptied_bytes -= sum(state.reserved_bytes for state in own)
                gains[peer] = max(emptied_bytes - room_on(nodes[peer], effects, need.serving), 0)
            for added in (dict.fromkeys(gains, 0), gains):
                if trusted:
                    split = divide(
                        self.weights.layout, need, effects, {peer: rooms[peer] + added[peer] for peer in rooms}
                    )
                else:
                    split = self.untrusted.with_freed(added, omitted)
                if split is not None:
                    return {part.host.peer: added[part.host.peer] for part in split.parts}
        return {}

    def load_another(self, suitable: Collection[PeerId]) -> bool:
        """Adds a replica on one of these PNodes, if possible, to audit or as a substitute. It is ended later like any other that is not needed."""
        without = {*self.replicas, *(peer for peer in self.effects.nodes if peer not in suitable)}
        candidate = choose_pnode(self.weights.need, self.effects, without, {}, trusted=False)
        if isinstance(candidate, Node):
            self._add(candidate)
        return isinstance(candidate, Node)

    def _best(self, privacy: Privacy) -> Node | Split | Unavailable:
        """Where to add a replica for requests of a privacy: a trusted PNode, else pipeline stages for the first replica or a batch job,
        else the same with the untrusted PNodes that may read them; or why nowhere. The first replica goes where the context is longest, and
        further ones where they are fastest."""
        need, effects, failed = self.weights.need, self.effects, self.recent_failures()
        without, is_first = {*self.replicas, *self._avoided}, not self._reading(self.replicas.values(), privacy)
        candidate = choose_pnode(need, effects, without, failed, longest=is_first)
        if isinstance(candidate, str) and self._avoided and not self.replicas:
            candidate = choose_pnode(need, effects, (), failed)  # Other clients may reach it.
        if isinstance(candidate, Node):
            return candidate
        splits, omitted = is_first or self.batch_replicas, self._omitted()
        if splits:
            free, layout = stage_rooms(need, effects, omitted), self.weights.layout
            if (
                split := self._split_like_others(free)
                or self._split_as_before(free)
                or divide(layout, need, effects, free)
            ):
                return Unavailable(split) if isinstance(split, str) else split
        if effects.community is None or self.making_room:
            return Unavailable(candidate)
        closed = left_out(effects, privacy)
        candidate = choose_pnode(need, effects, without, failed | closed, trusted=False)
        if isinstance(candidate, Node):
            return candidate
        reason_code = "left_out" if any(effects.nodes[peer].usable for peer in closed.keys() - without) else ""
        if not splits:
            return Unavailable(candidate, reason_code=reason_code)
        former = self.former.get(need.model)
        if not any(node.usable and node.operator and not node.leaving for node in effects.nodes.values()):
            candidate = f"{candidate}; {NO_TRUSTED_PNODE}"
        elif self._members_could_serve(closed):
            candidate = f"{candidate}; a trusted PNode could audit the machines of members"
            reason_code = "members_left_out"
        placed = self.untrusted.place({*omitted, *closed}, former.replica.parts if former else ())
        if isinstance(placed, str):
            return Unavailable(placed)
        return placed or Unavailable(candidate, reason_code=reason_code)

    def _members_could_serve(self, closed: Collection[PeerId]) -> bool:
        """Whether one of these PNodes, which may not read some requests, is a member's that could serve under audit."""
        need, effects = self.weights.need, self.effects
        able = [
            node for node in effects.nodes.values() if node.usable and not unfit(need, effects, node, trusted=False)
        ]
        has_auditor = any(trusts(effects, node) for node in able) and not self.unaudited
        return has_auditor and any(node.person and node.descriptor.peer in closed for node in able)

    def _split_like_others(self, free: Mapping[PeerId, int]) -> Split | None:
        """The stages of another replica of the same base, if this one fits beside them: equal stages map the same weights."""
        need = self.weights.need
        alike = (other for other in self.others if need.base and other.weights.need.base == need.base)
        replicas = (replica for other in alike for replica in other.replicas.values() if replica.parts)
        splits = (beside_stages(each.parts, self.weights.layout, need, self.effects, free) for each in replicas)
        return next(filter(None, splits), None)

    def _split_as_before(self, free: Mapping[PeerId, int]) -> Split | str | None:
        """The stages of the split replica that has ended last, or the reason to wait while their memory is being freed."""
        need, effects = self.weights.need, self.effects
        if (former := self.former.get(need.model)) is None:
            return None
        if split := same_stages(former.replica.parts, self.weights.layout, need, effects, free):
            return split
        ending = effects.now - former.left_at < effects.limits.stage_silence_s and former.stages(effects)
        return "the pipeline stages of the last replica are still ending" if ending else None

    def _add(self, candidate: Node | Split) -> None:
        replica = new_replica(self.weights, candidate)
        self.replicas[replica.peer] = replica
        replica.lease(self.weights, batch_job=self.batch_replicas > 0, current=self.current)
        if self.is_private:  # A PNode that has kept the model still accepts its last token, perhaps a revoked one.
            self._lease_with_new_token(replica)

    # --- messages -------------------------------------------------------------------------------------------

    def _dismiss(self, peer: PeerId, reason: str) -> None:
        self.effects.emit("replica_ended", None, {"peer": peer, "model": self.weights.name, "reason": reason})
        self._end(self.replicas.pop(peer))

    def _dismiss_leaving(self, peer: PeerId) -> None:
        host = next(host for host in self.replicas[peer].hosts if self.effects.nodes[host].leaving)
        subject = "it" if host == peer else f"PNode {host[:12]}, which has a later stage,"
        self._dismiss(peer, f"{subject} is paused or leaves")

    def _end(self, replica: Replica) -> None:
        if replica.parts:
            self.former[self.weights.need.model] = FormerSplit(replica=replica, left_at=self.effects.now)
        for host in replica.hosts:
            self.effects.send(host, m.EndServing(serving=replica.serving))
