"""Maps the model names that clients subscribe to onto replica sets, and rolls them over to new weights.

A name's weights change when a release is promoted or a session has a newer checkpoint. New weights are loaded beside the old ones, which
serve until then. A name without subscribers causes no work.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from dcnr.community.trust.readers import GUEST, TRUSTED_DATA
from dcnr.errors import DCNRError, Refused, Unavailable, UnknownName, UsageError
from dcnr.ids import PeerId, SessionId
from dcnr.model.weight_formats import DEFAULT_FORMAT, GGUF_FORMAT, precisions
from dcnr.orchestrator.audit.responses.audit_queue import AuditQueue
from dcnr.orchestrator.community.distrust import Distrust
from dcnr.orchestrator.community.rules import believes_client, lacks_trusted, reader_of
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference import contenders, demand
from dcnr.orchestrator.inference.claims import OngoingSessions, TrainingClaims
from dcnr.orchestrator.inference.memory_advice import why_hopeless
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.replica import Replica
from dcnr.orchestrator.inference.replicas import FormerSplit, ReplicaSet
from dcnr.orchestrator.inference.turns import UNLOAD_S, Loaded, Turns, Waiter
from dcnr.orchestrator.pace import Poll
from dcnr.orchestrator.placement.problem import Problem
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.machine.flow import Flow
from dcnr.protocol.session.release import CURRENT

FindVersion = Callable[[str, str], Flow[ModelVersion]]
"""Resolves a name and a precision to the newest model version. Raises :class:`DCNRError`."""
_View = tuple[Any, ...]
"""Summary of a model's replicas, by which changes are found that subscribers must hear of. It starts with the model version's id."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Subscription:
    """A model name that clients subscribe to, with the replicas that serve it."""

    name: str
    precision: str
    """As the clients have asked for it; '' = the default, which depends on the PNodes."""
    served: ReplicaSet
    next: ReplicaSet | None = None
    """The replica set of newer weights, until it can take over."""
    renewed_at: Instant
    followers: dict[int, _View | None] = field(default_factory=dict)
    """The subscribers' request ids, each with a summary of the replica list that it was last sent; ``None`` = nothing yet."""
    batch_jobs: dict[int, int] = field(default_factory=dict)
    """The request ids of the subscribers that are batch jobs, each with the number of replicas that it has asked for."""
    loads: dict[int, int] = field(default_factory=dict)
    """The request ids of the subscribers whose reports are believed, each with the number of its requests."""
    requests: dict[int, m.FollowReplicas] = field(default_factory=dict)
    """The subscribers' requests, by their ids."""

    @property
    def is_preemptible(self) -> bool:
        """Whether all subscribers only keep the model loaded."""
        return all(request.preemptible for request in self.requests.values())

    @property
    def sets(self) -> list[ReplicaSet]:
        return [self.served] if self.next is None else [self.served, self.next]


class ServedModels:
    """The models that an orchestrator has replicas of, and the clients that subscribe to them."""

    def __init__(self, effects: Effects, distrust: Distrust | None = None, ongoing: OngoingSessions = dict) -> None:
        """``distrust``: in a community, no replica is named before this has read the store."""
        self._effects, self._distrust = effects, distrust
        self._subscriptions: dict[tuple[str, str], _Subscription] = {}
        self._served: dict[str, ReplicaSet] = {}
        """Replica sets by the id of their model version. Several names may mean the same release or checkpoint."""
        self.audits = AuditQueue(effects, self._served)
        self._former: dict[str, FormerSplit] = {}
        self._timer_set = False
        """Whether the next regular :meth:`reconcile` is scheduled."""
        self._resolving: set[int] = set()
        """Ids of the requests whose model name is being resolved."""
        self._lingering: dict[str, tuple[ReplicaSet, Instant]] = {}
        """The replica sets that have lost their last subscriber, each with the time until which PNodes may keep its replicas."""
        self._ongoing, self._claims = ongoing, TrainingClaims(effects, ongoing)
        self.turns = Turns(effects, ongoing, self._loaded)
        self._yielded: dict[PeerId, Instant] = {}
        """The PNodes that splits for speed and models without requests must leave to other work, each with the time until which they do."""
        self._changed_until: dict[PeerId, float] = {}
        """The PNodes whose standing has changed, each with the time until which a response that began before could still run."""
        self._watching = False
        """Whether :meth:`_watch_claims` runs."""

    # --- clients --------------------------------------------------------------------------------------------

    async def follow(self, request: int, message: m.FollowReplicas, find: FindVersion) -> None:
        """Streams a model's replicas to a client, now and after every change. Raises the errors of ``find``, and :class:`UsageError`."""
        precision = message.precision
        if precision and precision not in precisions():
            raise UsageError(
                f"precision: expected one of {', '.join(precisions())}, found {precision!r}", argument="precision"
            )
        key = message.target, precision
        if key not in self._subscriptions:
            self._resolving.add(request)
            try:
                weights = await self._resolve(*key, find)
            finally:
                connected = request in self._resolving
                self._resolving.discard(request)
            if not connected:
                return
            demand.check_asker(message.reader, weights.source)
            if key not in self._subscriptions:
                served, now = self._replica_set(weights), self._effects.now
                subscription = _Subscription(name=message.target, precision=precision, served=served, renewed_at=now)
                self._subscriptions[key] = subscription
                self._effects.flows.start(self._renew(subscription, find))
        subscription = self._subscriptions[key]
        demand.check_asker(message.reader, subscription.served.weights.source)
        subscription.followers[request], subscription.requests[request] = None, message
        is_believed = believes_client(self._effects, message.reporter)
        if message.replicas > 0 and (is_believed or (message.reader is not None and message.reader.trusted)):
            subscription.batch_jobs[request] = message.replicas
        if is_believed:
            subscription.loads[request] = max(message.load, 0)
            subscription.served.mark_unreachable(message.unreachable)
        if not self._watching:
            self._effects.flows.start(self._watch_claims())
        subscription.served.avoid(message.avoid)
        if self._timer_set:
            self.reconcile()
        else:
            self._reconcile_regularly()

    async def _resolve(self, name: str, precision: str, find: FindVersion) -> ModelVersion:
        if self._distrust is not None:
            await self._distrust.wait_until_read()
        weights = await find(name, precision)
        if weights.model.gguf:
            return weights.in_precision(GGUF_FORMAT.name)
        return weights.in_precision(precision or DEFAULT_FORMAT.name)

    def gone(self, request: int) -> None:
        """Unsubscribes a client that has closed its stream."""
        self._resolving.discard(request)
        for key, subscription in list(self._subscriptions.items()):
            subscription.requests.pop(request, None)
            subscription.loads.pop(request, None)
            batch_job = subscription.batch_jobs.pop(request, 0)
            if subscription.followers.pop(request, self) is not self and not subscription.followers:
                del self._subscriptions[key]
                # The job's next model may need the memory.
                unload = partial(ReplicaSet.end, reason="its evaluation has ended")
                self._forget_unused(unload if batch_job else ReplicaSet.release)

    def standing_changed(self, peer: PeerId) -> None:
        """Acts on a machine's new trust or owner. Its own subscriptions begin again, and clients cancel their requests on it. Unless it is
        trusted now, its replicas end too, because their prefix caches have prompts that it may no longer read."""
        effects, reader, node = self._effects, self._reader(peer), self._effects.nodes[peer]
        for subscription in list(self._subscriptions.values()):
            for request in [id for id, message in subscription.requests.items() if message.reporter == peer]:
                if subscription.requests[request].reader != reader:
                    effects.refuse(request, Unavailable("the standing of this machine has changed"))
                    self.gone(request)
        hosting = [served for served in self._loaded_sets() if any(peer in replica.hosts for replica in served.offered)]
        if not (hosting or node.servings):  # As for each PNode that has just connected.
            return
        self._changed_until[peer] = effects.now + effects.limits.response_finish_s
        if not reader.trusted:
            for served in hosting:
                served.reject(peer, "its standing in the community has changed", effects.limits.stage_silence_s)
        self.reconcile()

    def revoke_tokens(self) -> None:
        """Replaces the access tokens for private weights, because a machine may have lost the right to read them.
        It may have got a token at any time, also without a PNode."""
        private = [served for served in self._loaded_sets() if served.is_private]
        for served in private:
            served.replace_tokens()
        if private:
            self.reconcile()

    def _loaded_sets(self) -> list[ReplicaSet]:
        """The replica sets with subscribers, and those whose replicas PNodes may still keep."""
        return [*self._served.values(), *(served for served, _ in self._lingering.values())]

    def _reader(self, peer: PeerId) -> m.Reader:
        node = self._effects.nodes.get(peer)
        return GUEST if node is None else reader_of(self._effects, node)

    def is_served(self, release: str) -> bool:
        """Whether the release with this id is served, or about to be."""
        versions = [served.weights for served in self._served.values()]
        return any(one.released and one.release is not None and one.release.id == release for one in versions)

    def sizes(self) -> list[tuple[str, int]]:
        """The name of each served model, and the least memory of a replica."""
        return [(served.weights.name, served.weights.need.size_bytes) for served in self._served.values()]

    def comparisons(self) -> tuple[m.SplitComparison, ...]:
        """The decision on a split for speed, for each name that clients follow."""
        return tuple(each.served.speed_split.comparison(each.name) for each in self._subscriptions.values())

    def unaudited(self) -> tuple[m.UnauditedModel, ...]:
        """The models with untrusted replicas that nothing can audit, or whose recent responses could not be audited."""
        reasons = (
            (each.weights.name, each.unaudited or self.audits.recent_trouble(each)) for each in self._served.values()
        )
        by_name = {name: m.UnauditedModel(name=name, reason=reason) for name, reason in reasons if reason}
        return tuple(by_name.values())

    def replica_warnings(self) -> tuple[str, ...]:
        """The operator's warnings about replicas. Newer weights may have none while they wait for the memory of those that answer."""
        answering = {subscription.served for subscription in self._subscriptions.values()}
        warnings = []
        for served in self._served.values():
            is_queued = self.turns.is_queued(served.weights.id)
            warnings.append(_replica_warning(served, is_queued) if served in answering else served.split_warning)
        return tuple(filter(None, warnings))

    def without_auditor(self) -> list[str]:
        """The names of the models with an untrusted replica that no trusted PNode is able to audit."""
        return [served.weights.name for served in self._served.values() if served.unaudited]

    def _replica_set(self, weights: ModelVersion) -> ReplicaSet:
        if weights.id not in self._served:
            self._lingering.pop(weights.id, None)
            self._served[weights.id] = ReplicaSet(
                effects=self._effects, weights=weights, others=self._served.values(), former=self._former
            )
        return self._served[weights.id]

    def _forget_unused(self, leave: Callable[[ReplicaSet], None]) -> None:
        used = {one for each in self._subscriptions.values() for one in each.sets}
        for id, served in list(self._served.items()):
            if served not in used:
                del self._served[id]
                leave(served)
                if served.replicas:
                    self._lingering[id] = served, Instant(self._effects.now + self._effects.limits.serving_ttl_s)

    # --- new weights ----------------------------------------------------------------------------------------

    async def _renew(self, subscription: _Subscription, find: FindVersion) -> None:
        """Polls for newer weights for as long as the name has subscribers."""
        limits, poll = self._effects.limits, Poll(self._effects.pace)
        while True:
            await self._effects.pause(limits.serving_poll_s)
            if self._subscriptions.get((subscription.name, subscription.precision)) is not subscription:
                return
            newest = subscription.next or subscription.served
            rest_s = 0.0 if newest.weights.released or newest.failing else limits.serving_renewal_s
            if self._effects.now - subscription.renewed_at < rest_s or not poll.is_due():
                continue
            try:
                weights = await self._resolve(subscription.name, subscription.precision, find)
            except UnknownName as error:
                self._end(subscription, error)
                return
            except DCNRError:
                continue  # The current weights can still be served.
            subscription.renewed_at = self._effects.now
            if subscription.followers and weights.id != newest.weights.id:
                subscription.next = None if weights.id == subscription.served.weights.id else self._replica_set(weights)
                self._forget_unused(ReplicaSet.end)
                self.reconcile()

    def end_all(self, error: DCNRError) -> None:
        """Ends all subscriptions and their replicas."""
        for subscription in list(self._subscriptions.values()):
            self._end(subscription, error)

    def _end(self, subscription: _Subscription, error: DCNRError) -> None:
        """Ends the subscriptions to a name that no longer exists."""
        self._subscriptions.pop((subscription.name, subscription.precision), None)
        for request in subscription.followers:
            self._effects.refuse(request, error)
        self._forget_unused(ReplicaSet.end)

    # --- models that are only kept loaded -------------------------------------------------------------------

    def _idle(self) -> list[ReplicaSet]:
        """The replica sets whose subscribers are all preemptible."""
        asked = (each for each in self._subscriptions.values() if not each.is_preemptible)
        used = {served for each in asked for served in each.sets}
        return [served for served in self._served.values() if served not in used]

    def kept(self) -> Counter[PeerId]:
        """The bytes that yield to other work on each PNode: those of splits for speed, and of idle replica sets with their auditors, spares first."""
        kept, nodes, idle = Counter[PeerId](), self._effects.nodes, self._idle()
        for served in self._served.values():
            for replica in reversed(served.offered if served in idle else served.speed_split.offered()):
                for host in replica.hosts:
                    if state := replica.state_on(nodes[host]):
                        kept[host] += state.reserved_bytes
            if served in idle and (auditors := self.audits.models.get(served.weights.id)):
                kept.update(auditors.reserved_bytes())
        return kept

    async def make_room(self, session: SessionId, problem: Problem) -> bool:
        """Frees the :meth:`kept` memory with which a placement would fit. Returns whether the PNodes have reported it as free."""
        effects, kept = self._effects, self.kept()
        staying = {peer: effects.nodes[peer].foreign_bytes - size for peer, size in kept.items()}
        claimed = await self._claims.claim(session, problem, kept)
        if not claimed:
            return False
        self._yield(claimed)
        deadline = effects.now + UNLOAD_S
        while effects.now < deadline:
            await effects.pause(effects.limits.heartbeat_interval_s)
            if all(effects.nodes[peer].foreign_bytes <= staying[peer] for peer in claimed & effects.nodes.keys()):
                return True
        return False

    def _yield(self, peers: set[PeerId]) -> None:
        """Leaves PNodes to other work. They stay so for a while, for the next session of a series."""
        self._yielded |= dict.fromkeys(sorted(peers), Instant(self._effects.now + self._effects.limits.serving_retry_s))

    async def _watch_claims(self) -> None:
        """Finds the memory that sessions need, while there are subscribers."""
        effects, self._watching = self._effects, True
        while self._subscriptions:
            kept = self.kept()
            reclaimable = self.turns.reclaimable(contenders.is_model)
            served = {peer: max(kept[peer], reclaimable[peer]) for peer in (*kept, *reclaimable)}
            self._yield(await self._claims.claimed(kept, served))
            await effects.pause(effects.limits.serving_poll_s)
        self._watching = False

    # --- turns ----------------------------------------------------------------------------------------------

    def _loaded(self) -> Iterator[Loaded]:
        idle, due = self._idle(), self.audits.due()
        for served in self._served.values():
            yield from contenders.loaded_replicas(served, requested=served not in idle)
        for served, _ in self._lingering.values():
            yield from contenders.loaded_replicas(served, requested=False)
        for auditors in self.audits.models.values():
            yield from contenders.loaded_auditors(auditors, due=auditors in due)

    def _waiters(self) -> Iterator[Waiter]:
        idle, owners = self._idle(), self._ongoing()
        for served in dict.fromkeys(subscription.served for subscription in self._subscriptions.values()):
            # A turn lasts until heartbeats show the new replica's memory.
            starts = self.turns.is_queued(served.weights.id) and not any(replica.state for replica in served.offered)
            if served not in idle and (starts or served.unserved):
                yield contenders.waiting_model(served)
        for auditors in self.audits.models.values():
            if auditors.awaited is not None:
                yield contenders.waiting_auditor(auditors)
        if self._subscriptions:
            for session, needs in self._claims.waiting().items():
                yield contenders.waiting_session(owners[session], needs)

    # --- reconciling ----------------------------------------------------------------------------------------

    def reconcile(self) -> None:
        """Reconciles all replica sets, and sends changes to subscribers. Runs regularly, and after every event that cannot wait."""
        idle = self._idle()
        self._yielded = {peer: until for peer, until in self._yielded.items() if until > self._effects.now}
        self._lingering = {id: entry for id, entry in self._lingering.items() if entry[1] > self._effects.now}
        self._changed_until = {peer: until for peer, until in self._changed_until.items() if until > self._effects.now}
        for served in self._served.values():
            served.batch_replicas, served.client_load, served.current = 0, 0, False
            served.privacies = self._privacies(served)
            served.yield_memory(self._yielded, idle=served in idle)
        for subscription in self._subscriptions.values():
            served = subscription.served
            served.batch_replicas = max((served.batch_replicas, *subscription.batch_jobs.values()))
            served.client_load += sum(subscription.loads.values())
            for version in subscription.sets:
                version.current |= subscription.name == CURRENT
            if subscription.next is not None:
                subscription.next.inherited_load = subscription.served.load
        for served in list(self._served.values()):
            served.reconcile()
        if self._effects.community is not None:
            self.audits.reconcile()
        self.turns.advance(list(self._waiters()))
        for subscription in list(self._subscriptions.values()):
            newer = subscription.next
            # Without memory for both, the old weights have to go first, when they have no requests. They stay if the new ones cannot be
            # loaded for another reason, or if other work would get the memory.
            promised = self._effects.nodes.promised.keys()
            stays = any(replica.load or promised & replica.hosts.keys() for replica in subscription.served.offered)
            if newer is not None and (newer.sufficient or (not newer.replicas and not newer.failing and not stays)):
                newer.inherited_load = 0
                subscription.served, subscription.next = newer, None
                self._forget_unused(ReplicaSet.end)
            self._refuse_non_readers(subscription)
            self._notify(subscription)

    def _refuse_non_readers(self, subscription: _Subscription) -> None:
        """Ends the subscriptions of those who may not read the weights that a name means by now."""
        for request, message in list(subscription.requests.items()):
            try:
                demand.check_asker(message.reader, subscription.served.weights.source)
            except Refused as error:
                self._effects.refuse(request, error)
                self.gone(request)

    def _privacies(self, served: ReplicaSet) -> list[m.Privacy]:
        subscriptions = (each for each in self._subscriptions.values() if served in each.sets)
        requests = (request for each in subscriptions for request in each.requests.values())
        effects = self._effects
        return demand.distinct(effects, (one for request in requests for one in demand.announced(effects, request)))

    def _reconcile_regularly(self) -> None:
        self._timer_set = bool(self._subscriptions or self._effects.nodes.promised or self.audits.due())
        if self._timer_set:
            self.reconcile()
            self._effects.after(self._effects.limits.heartbeat_interval_s, self._reconcile_regularly)

    def _notify(self, subscription: _Subscription) -> None:
        served = subscription.served
        weights, release = served.weights, served.weights.release
        nodes = self._effects.nodes
        known = [self._replica(replica.peer, replica) for replica in served.offered if nodes[replica.peer].has_route]
        replicas = tuple(replica for replica in known if replica.state != "ending")
        why = served.reason or "another PNode is being looked for"
        if served.offered and not known:
            why = f"clients cannot reach its PNode, because {nodes.route_problem(nodes[served.offered[0].peer])}"
        reason = "" if replicas else f"{why}. It will answer when that has changed"
        unserved = why if replicas and served.unserved else ""
        queued, too_large = bool(unserved or not replicas) and self.turns.is_queued(weights.id), ""
        if queued and not replicas:
            reason = f"{why}. It takes turns with the work that has the memory, and will answer then"
        elif not replicas:
            too_large = why_hopeless(weights)
            reason = too_large or reason
        reason_code = served.reason_code if why == served.reason and (reason or unserved) and not too_large else ""
        distrusted = tuple(sorted({*nodes.distrusted, *(peer for peer, node in nodes.items() if node.quarantine)}))
        changed = tuple(m.ChangedStanding(peer=peer, reader=self._reader(peer)) for peer in self._changed_until)
        coarse = (
            weights.id,
            reason,
            served.unaudited,
            tuple(map(_coarse, replicas)),
            distrusted,
            unserved,
            queued,
            changed,
        )
        loads = tuple(
            (replica.open, replica.prefill_tokens, replica.tokens_per_s, replica.prefill_per_s, replica.gpu)
            for replica in replicas
        )
        for request, sent in subscription.followers.items():
            asked = subscription.requests[request]
            routes = len(replicas) > 1 and not (request in subscription.batch_jobs or asked.preemptible)
            view = (*coarse, loads) if routes else coarse
            if sent == view:
                continue
            # The definition and the release only change with the weights.
            new_weights = sent is None or sent[0] != view[0]
            subscription.followers[request] = view
            update = m.Replicas(
                target=subscription.name,
                release=release.id if release is not None and weights.released else "",
                session=SessionId("") if weights.released else weights.source.id,
                step=weights.step,
                network=weights.source.written.id,
                tokenizer="" if weights.tokenizer is None else weights.tokenizer.sha256,
                context=weights.need.memory.declared,
                definition=weights.definition if new_weights else b"",
                description=release.to_bytes() if release is not None and new_weights else b"",
                replicas=replicas,
                reason=reason,
                distrusted=distrusted,
                unaudited=served.unaudited,
                queued=queued,
                too_large=bool(too_large),
                unserved=unserved,
                reason_code=reason_code,
                person="" if asked.reader is None else asked.reader.person,
                changed=changed,
            )
            self._effects.respond(request, update if asked.privacies else _for_older_client(update), last=False)

    def _replica(self, peer: PeerId, replica: Replica) -> m.Replica:
        node, state = self._effects.nodes[peer], replica.state
        offered = [self._effects.nodes[host].capabilities.features for host in replica.hosts]
        return m.Replica(
            serving=replica.serving,
            peer=peer,
            addresses=node.descriptor.addresses,
            token=replica.token,
            serving_class="" if state is None else state.serving_class,
            state="loading" if state is None else state.state,
            progress=0.0 if state is None else state.progress,
            tokens_per_s=0.0 if state is None else state.tokens_per_s,
            open=0 if state is None else state.open,
            waiting=0 if state is None else state.waiting,
            latency_s=node.latency_s,
            audited=not replica.trusted(self._effects),
            features=tuple(name for name in offered[0] if all(name in features for features in offered)),
            context=replica.context,
            prefill_per_s=0.0 if state is None else state.prefill_per_s,
            prefill_tokens=0 if state is None else state.prefill_tokens,
            later_stages=tuple(replica.hosts)[1:],
            pipeline=replica.pipeline,
            unaudited=replica.unaudited,
            gpu=replica.gpu(self._effects),
            readers=tuple(map(self._reader, replica.hosts)),
        )


def _replica_warning(served: ReplicaSet, is_queued: bool) -> str:
    """The operator's warning if the replicas of a model cannot answer all requests; or ''."""
    effects, name, replicas = served.effects, served.weights.name, served.replicas
    if warning := served.split_warning:
        return warning
    if not replicas and is_queued:
        return f"{name!r} takes turns with other work for memory, and its requests wait. Add a PNode, or give one more memory."
    if not replicas:
        is_missed = served.reason and not served.yielded and any(node.usable for node in effects.nodes.values())
        advice = "" if lacks_trusted(effects) else " Add a PNode, or give one more memory."
        return f"Nothing serves {name!r}: {served.reason}.{advice}" if is_missed else ""
    if TRUSTED_DATA in served.unserved:
        return (
            f"Only untrusted PNodes serve {name!r}, and they may not read private requests: {served.reason}. "
            "Add a trusted PNode, or give one more memory."
        )
    return ""


def _for_older_client(update: m.Replicas) -> m.Replicas:
    """Hides the untrusted replicas from a client of 0.6.0, which would send them any request."""
    usable = tuple(one for one in update.replicas if not one.audited)
    distrusted = *update.distrusted, *(change.peer for change in update.changed if not change.reader.trusted)
    update = replace(update, distrusted=distrusted)
    if usable or not update.replicas:
        return replace(update, replicas=usable)
    reason = "only untrusted PNodes serve this model, and this client or gateway is too old to use them: upgrade it"
    return replace(update, replicas=(), reason=reason)


def _coarse(replica: m.Replica) -> _View:
    """The fields of a replica whose change every subscriber must hear of. Loads change all the time, and only matter for routing."""
    progress = int(20 * replica.progress)
    gpu_class = None if replica.gpu is None else replica.gpu.serving_class
    abilities = replica.serving_class, replica.context, replica.readers, replica.unaudited, gpu_class
    route = replica.peer, replica.addresses, replica.token
    return replica.serving, route, abilities, replica.state, progress, replica.waiting > 0
