"""A client's view of a model's replicas, which the orchestrator streams to it."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import Protocol

from dcnr.base.limits import Limits
from dcnr.client.ports import DataCalls
from dcnr.community.trust.readers import Audience, Privacy, Reader, may_read
from dcnr.errors import DCNRError, InvalidNetwork, Unavailable
from dcnr.ids import NetworkId, PeerId
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition, from_canonical_json
from dcnr.model.inference_memory import max_context, memory
from dcnr.model.kv_cache_support import precision_for, why_no_kv_cache
from dcnr.model.model import Model
from dcnr.model.positions import declared_length
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import Release

REJECTED_S = 600.0
"""Time for which a client excludes a replica after a wrong signature. It ends, because a broken call to the orchestrator can look alike."""


class InferenceRequests(Protocol):
    """The part of :class:`~dcnr.client.requests.Requests` that inference needs."""

    limits: Limits
    cache_secret: bytes
    """Key of the client's cache salts."""

    @property
    def data(self) -> DataCalls: ...

    def verify_signature(self, key: bytes, signature: bytes, data: bytes) -> bool: ...

    async def expect[Reply: m.Message](self, message: m.Message, kind: type[Reply], prefer: str = "") -> Reply: ...

    def stream(
        self, message: m.Message, watched: bool = False, on_begin: Callable[[str], None] | None = None
    ) -> AsyncGenerator[m.Message]: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class ServedModel:
    """A client's description of the model version that replicas serve. It changes with a newly promoted release or a newer checkpoint."""

    name: str
    """The name under which the client requested the model."""
    network: NetworkId
    definition: Definition
    context: int
    """Maximum length of prompt and completion together, in tokens: that of the replica with the longest context, which depends on its
    memory. Without a replica, it is the most that the model allows."""
    tokenizer: str
    """The sha256 of the tokenizer's file, for :meth:`~dcnr.client.requests.Requests.tokenizer_of`; '' = there is none."""
    release: Release | None
    """The release that is served, or from which the served session started. It has the chat template and the sampling defaults."""
    session: str
    """The session whose checkpoint is served; '' = the weights are those of the release."""
    step: int


def _same_weights(first: ServedModel | None, second: ServedModel | None) -> bool:
    return first is not None and second is not None and first == replace(second, context=first.context)


def analysed(definition: Definition) -> Model | Definition:
    """Analyzes a served model, unless this client lacks one of its node types: only PNodes and orchestrators need them."""
    try:
        return analyse(definition)
    except InvalidNetwork:
        return definition


def expected_context(model: Model | Definition, precision: str, nodes: Sequence[m.NodeInfo], limits: Limits) -> int:
    """The context length with which the trusted PNode with most free memory would serve a model; if none can, the least of a replica."""
    if isinstance(model, Definition):
        return declared_length(model)
    if why_no_kv_cache(model):
        return declared_length(model.definition)
    needs = memory(model, precision_for(model, precision), limits)
    lengths = [
        needs.context(free)
        for node in nodes
        if node.colour == "green" and not (node.leaving or node.untrusted or node.quarantine)
        if (free := node.memory_free_bytes + node.kept_bytes) >= needs.fixed + needs.least
    ]
    return max(lengths, default=min(needs.declared, limits.serving_positions_least))


def reads(replica: m.Replica, privacy: Privacy) -> bool:
    """Whether all PNodes of a replica may read a request."""
    return all(may_read(reader, privacy) for reader in replica.readers or [Reader(trusted=not replica.audited)])


@dataclass(frozen=True, slots=True)
class _Report:
    """A client's complaint about a PNode, which it repeats ``until`` an event loop time."""

    until: float
    unreachable: bool


class ReplicaTracker:
    """Subscribes to the replicas of one model while the client uses them."""

    def __init__(
        self,
        client: InferenceRequests,
        target: str,
        precision: str,
        replicas: int = 0,
        *,
        preemptible: bool = False,
        load: int = 0,
        audience: Audience = Audience.TRUSTED,
    ) -> None:
        """``audience``: that of the client's own prompts, for which the model is loaded before any request is announced."""
        self.loading: tuple[m.Replica, ...] = ()
        """The model's replicas that will accept requests when they have loaded the weights."""
        self.ready: tuple[m.Replica, ...] = ()
        """The model's replicas that accept inference requests now, according to the orchestrator's newest update."""
        self.distrusted: frozenset[PeerId] = frozenset()
        """PNodes whose results the orchestrator has recently found wrong; the client abandons responses that they are streaming."""
        self._rejected: dict[str, float] = {}
        """Ids of the PNodes and pipelines that have not signed a response correctly, with the loop time until which they are excluded."""
        self.unaudited = ""
        """Why nothing can audit the untrusted replicas, and what would help; '' = something can, or there are none."""
        self.reason = ""
        """The orchestrator's reason why no replica of the model is ready or loading; '' = one is."""
        self.unserved = ""
        """The orchestrator's reason why some requests have no replica that may read them, although there are others."""
        self.privacy = Privacy(audience=audience)
        """The privacy of the client's own prompts. On a member's machine, her machines may read them, except those of a batch job."""
        self._announced: dict[Privacy, float] = {}
        """The privacies of other recent requests, each with the loop time until which the orchestrator is told of it."""
        self._changed_standings: dict[PeerId, Reader] = {}
        self.queued = self.too_large = False
        """Whether the model waits for its turn on the PNodes, and whether it fits on none of them."""
        self._reason_code = self._last_reason_code = ""
        """The codes of :attr:`reason` or :attr:`unserved`, and of :attr:`last_reason`."""
        self.last_reason = ""
        """The newest :attr:`reason` since a replica was ready. It stays while a PNode tries to load the model again."""
        self.orchestrator = ""
        """Address of the orchestrator that has named the replicas, and so audits their responses."""
        self.updated_at = 0.0
        """Event loop time of the orchestrator's newest update."""
        self.moved_at = 0.0
        """Event loop time of the last progress towards a ready replica. Each restarts the timeout of requests that wait for one."""
        self._restarted_at = 0.0
        """Event loop time at which the weights have last changed, or the wait for a turn has ended."""
        self.interruptions = 0
        """Number of times that no orchestrator has answered."""
        self._failed_at: dict[PeerId, float] = {}
        """The progress at which each PNode has failed to load the model, since a replica was ready. To get that far again is none."""
        self._client = client
        self._request = m.FollowReplicas(
            target=target, precision=precision, replicas=replicas, preemptible=preemptible, load=load
        )
        self._avoided: dict[PeerId, _Report] = {}
        """The PNodes that a new subscription reports as not responding, each with the loop time until which it does."""
        self._model: ServedModel | None = None
        self._error: DCNRError | None = None
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._replaced: set[asyncio.Task[None]] = set()
        """Earlier subscriptions. They last until the new one has begun, because an orchestrator forgets a model without subscribers."""
        self._users = 0
        self._idle_timer: asyncio.TimerHandle | None = None

    @contextlib.contextmanager
    def used(self) -> Iterator[None]:
        """Keeps the subscription to the model's replicas open during the block, and for ``serving_ttl_s`` after the last use."""
        if self._idle_timer is not None:
            self._idle_timer.cancel()
            self._idle_timer = None
        if self._task is None or self._task.done():
            self._start()
        self._users += 1
        try:
            yield
        finally:
            self._users -= 1
            if not self._users:
                self._idle_timer = asyncio.get_running_loop().call_later(self._client.limits.serving_ttl_s, self._stop)

    async def close(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        tasks = [*self._replaced, *filter(None, [self._task])]
        self._stop()
        if tasks:
            await asyncio.wait(tasks)

    @property
    def context(self) -> int:
        """The longest context of the ready and loading replicas, in tokens; 0 = none is known."""
        return max((replica.context for replica in (*self.ready, *self.loading)), default=0)

    async def model(self) -> ServedModel:
        """Waits for the served model version. Raises the orchestrator's refusal, or :class:`Unavailable` after ``client_patience_s``."""
        end = asyncio.get_running_loop().time() + self._client.limits.client_patience_s
        while self._model is None:
            left_s = end - asyncio.get_running_loop().time()
            if left_s <= 0:
                raise Unavailable(f"no orchestrator names the replicas of {self._request.target!r}")
            await self.changed(left_s)
        return self._model

    async def changed(self, within_s: float) -> None:
        """Waits up to ``within_s`` for the orchestrator's next update on the model's replicas. Raises its refusal."""
        if self._error is not None:
            raise self._error
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                await self._changed.wait()

    def avoid(self, peer: PeerId, *, unreachable: bool = False) -> None:
        """Reports a PNode that does not respond to this client, so that the orchestrator adds another replica. The report expires.
        ``unreachable``: the connection has failed, or the PNode was silent."""
        if self._request.replicas:
            return  # A batch job has all replicas that it can get.
        self._avoided[peer] = _Report(
            asyncio.get_running_loop().time() + self._client.limits.serving_retry_s, unreachable
        )
        self._subscribe_again()

    def readable(self, privacy: Privacy) -> list[m.Replica]:
        """The ready and loading replicas that may read a request."""
        return [replica for replica in (*self.ready, *self.loading) if reads(replica, privacy)]

    def moved_at_for(self, privacy: Privacy) -> float:
        """Like :attr:`moved_at`, but the progress of replicas is none for a request that none of them may read."""
        is_left_out = (self.ready or self.loading) and not self.readable(privacy)
        return self._restarted_at if is_left_out else self.moved_at

    def why_unserved(self, privacy: Privacy) -> str:
        """Why no ready or loading replica may read a request; '' = one may, or the orchestrator has not said why."""
        return "" if self.readable(privacy) else self.reason or self.unserved

    def unserved_code(self, privacy: Privacy) -> str:
        """The reason code for a request that has no replica. It says which machines would help."""
        cause = self._reason_code if self.why_unserved(privacy) else self._last_reason_code
        if cause not in ("left_out", "members_left_out") and (not self.ready or self.readable(privacy)):
            reason_code = "no_machine"
        elif not privacy.person:  # As for a chat under a charter that keeps documents on trusted machines.
            reason_code = "no_trusted_machine"
        elif cause == "members_left_out" and privacy.audience is Audience.TRUSTED:
            reason_code = "closed_questions"
        else:
            reason_code = "no_own_machine"
        return reason_code

    def announce(self, privacy: Privacy) -> None:
        """Tells the orchestrator of a request, so that it loads the model on machines that may read it. That lasts for ``serving_ttl_s``."""
        wanted = [Privacy(audience=privacy.audience)]
        # Her own machines, which need no auditor, only matter while no trusted replica has room.
        if privacy.person and all(replica.audited or replica.waiting for replica in self.ready):
            wanted.append(replace(privacy, audience=Audience.TRUSTED))
        now, before = asyncio.get_running_loop().time(), self._privacies()
        self._announced = {known: until for known, until in self._announced.items() if until > now}
        self._announced |= dict.fromkeys(wanted, now + self._client.limits.serving_ttl_s)
        if self._task is not None and self._privacies() != before:
            self._subscribe_again()

    def _privacies(self) -> tuple[Privacy, ...]:
        return tuple(dict.fromkeys((Privacy(audience=self.privacy.audience), *self._announced)))

    def _subscribe_again(self) -> None:
        if self._task is not None:
            self._replaced.add(self._task)
            self._task.add_done_callback(self._replaced.discard)
        self._start()

    def reached(self, peer: PeerId) -> None:
        """Stops repeating the report that a PNode is unreachable."""
        if peer in self._avoided and self._avoided[peer].unreachable:
            del self._avoided[peer]

    def reject(self, replica: m.Replica) -> None:
        """Excludes a replica that has not signed correctly. In a pipeline, any stage may be at fault, so its PNodes stay usable."""
        until = asyncio.get_running_loop().time() + REJECTED_S
        self._rejected[replica.serving if replica.pipeline else replica.peer] = until
        if self._task is not None:
            self.avoid(replica.peer)

    def excludes(self, replica: m.Replica) -> bool:
        """Whether this client has rejected a replica, or one of its stages is distrusted, or has another standing by now."""
        hosts = replica.peer, *replica.later_stages
        if any(
            self._changed_standings.get(host, was) != was for host, was in zip(hosts, replica.readers, strict=False)
        ):
            return True
        rejected = not self._still_rejected().keys().isdisjoint((replica.peer, replica.serving))
        return rejected or not self.distrusted.isdisjoint(hosts)

    def _still_rejected(self) -> dict[str, float]:
        now = asyncio.get_running_loop().time()
        self._rejected = {id: until for id, until in self._rejected.items() if until > now}
        return self._rejected

    def _start(self) -> None:
        self._error = None
        self._task = asyncio.create_task(self._follow(), name=f"replicas of {self._request.target}")

    def _stop(self) -> None:
        """Ends the subscription to the model's replicas, and forgets them, because the list would become stale."""
        if self._task is not None:
            self._task.cancel()
        self._end_replaced()
        self._task = self._model = None
        self.ready, self.loading, self._avoided, self._announced = (), (), {}, {}

    def _end_replaced(self) -> None:
        for task in self._replaced:
            task.cancel()

    async def _follow(self) -> None:
        limits = self._client.limits
        pause_s = limits.redial_first_s
        while True:
            now = asyncio.get_running_loop().time()
            self._avoided = {peer: report for peer, report in self._avoided.items() if report.until > now}
            unreachable = tuple(peer for peer, report in self._avoided.items() if report.unreachable)
            request = replace(
                self._request, avoid=tuple(self._avoided), unreachable=unreachable, privacies=self._privacies()
            )
            try:
                stream = self._client.stream(request, watched=True, on_begin=self._subscribed)
                async with aclosing(stream):
                    async for update in stream:
                        assert isinstance(update, m.Replicas)
                        pause_s = limits.redial_first_s
                        self._apply(update)
                        if asyncio.current_task() is self._task:
                            self._end_replaced()
            except Unavailable:
                self.interruptions += 1
                self.queued = self.too_large = False  # Replicas keep serving without an orchestrator.
                # A report would be stale when the orchestrator is back, and its relay may have been the cause.
                self._avoided = {}
            except DCNRError as error:
                self._error = error
                self._notify()
                return
            if asyncio.current_task() is not self._task:
                return
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, limits.redial_most_s)

    def _subscribed(self, address: str) -> None:
        self.orchestrator = address

    def _apply(self, update: m.Replicas) -> None:
        self.updated_at, known = asyncio.get_running_loop().time(), self._progress()
        before_model = self._model
        if update.definition:  # The definition is only sent when the weights change, and to a new subscription.
            self._model = ServedModel(
                name=update.target,
                network=update.network,
                definition=from_canonical_json(update.definition),
                context=update.context,
                tokenizer=update.tokenizer,
                release=Release.from_bytes(update.description) if update.description else None,
                session=update.session,
                step=update.step,
            )
        is_new = bool(update.definition) and not _same_weights(before_model, self._model)
        replicas = [replace(replica, context=replica.context or update.context) for replica in update.replicas]
        self.ready = tuple(replica for replica in replicas if replica.state == "ready")
        before, self.loading = self.loading, tuple(replica for replica in replicas if replica.state == "loading")
        if self._model is not None:
            if not (context := self.context):
                model = analysed(self._model.definition)
                context = max_context(model) if isinstance(model, Model) else update.context
            self._model = replace(self._model, context=context)
        self.reason, self.unaudited = update.reason, update.unaudited
        if self.queued and not update.queued:  # The wait for a turn does not count towards a request's timeout.
            self.moved_at = self._restarted_at = self.updated_at
        self.queued, self.too_large = update.queued, update.too_large
        self.distrusted = frozenset(update.distrusted)
        self._changed_standings = {change.peer: change.reader for change in update.changed}
        self.unserved, self._reason_code = update.unserved, update.reason_code
        if not self._request.replicas:  # The results of a batch job decide between models, so none is unchecked.
            self.privacy = replace(self.privacy, person=update.person)
        for one in before:
            if all(one.peer != other.peer for other in self.loading):
                self._failed_at[one.peer] = max(one.progress, self._failed_at.get(one.peer, 0.0))
        if is_new:
            self._restarted_at = self.updated_at
        if self.ready or is_new:
            self._failed_at, self.last_reason, self._last_reason_code = {}, "", ""
        further = not self._failed_at or any(one.progress > self._failed_at.get(one.peer, -1.0) for one in self.loading)
        if further and (is_new or self._progress() != known):  # A change of the load is no progress.
            self.moved_at = self.updated_at
        if update.reason:
            self.last_reason, self._last_reason_code = update.reason, update.reason_code
        self._notify()

    def _progress(self) -> tuple[object, ...]:
        return self.reason, *((one.peer, one.state, one.progress) for one in (*self.ready, *self.loading))

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()
