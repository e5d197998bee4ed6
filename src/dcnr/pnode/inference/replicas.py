"""The replicas and streaming auditors that this PNode hosts: their memory, the access tokens of their clients, and their leases from orchestrators."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field, replace

from dcnr.config import Limits
from dcnr.errors import DCNRError
from dcnr.ids import PeerId, SessionId, Sha256, VNodeId
from dcnr.machine import FETCHED, HUNG, Effect, Emit, Instant, Permit, Serve, Served, StopServing
from dcnr.model.analysis import analyse
from dcnr.model.audit_memory import auditor_memory
from dcnr.model.graph import from_canonical_json
from dcnr.model.inference_memory import InferenceMemory, max_context
from dcnr.model.inference_memory import memory as memory_needs
from dcnr.model.kv_cache_support import why_no_kv_cache
from dcnr.model.lora import is_lora
from dcnr.model.memory import mb
from dcnr.model.memory_budget import NO_CACHES, Budget, Caches, Demand, Priority
from dcnr.model.network import Network
from dcnr.model.positions import declared_length
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.shared_base import adapter_bytes, base_id
from dcnr.model.weight_formats import WEIGHT_FORMATS
from dcnr.pnode.data_parallel.worker_process import Restarted
from dcnr.pnode.hosting.tickets import Hosts
from dcnr.pnode.links import LinkManager
from dcnr.pnode.packed_files import PackedFile, mapping
from dcnr.pnode.weight_cache import Need
from dcnr.protocol import messages as m

_NOT_NEEDED = "no orchestrator needs it any more"
_AUDITOR_CACHE_SCALE = 1 / 2
"""Beyond its minimum, an auditor takes half of what a replica would."""
_LEAST_GROWTH = 1.25
"""Factor by which a KV cache must be able to grow to be worth a restart of its replica."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Reservation:
    """The memory of a serving process without adapters. The replicas of one base share it."""

    needs: InferenceMemory
    message: m.ServeModel
    """The command that started the replica for which the process was sized."""
    base: str
    """Id of the base by which further replicas find the process; '' = it is not shared."""
    packed: PackedFile | None
    """The file of packed weights that ``reserved_bytes`` includes, if training or another process could map it too."""
    block: PackedFile | None = None
    """The file that an auditor streams, with the size of the one block that ``reserved_bytes`` includes."""
    caches: Caches | None = None
    """The memory that the process has beyond its minimum; ``None`` = it is not admitted yet."""

    @property
    def reserved_bytes(self) -> int:
        return self.needs.fixed + self.needs.least + sum(self.caches or NO_CACHES)

    @property
    def cache_bytes(self) -> int:
        return self.needs.least + (self.caches or NO_CACHES).kv_bytes

    @property
    def context(self) -> int:
        """Longest sequence for which the process has memory, in tokens."""
        return self.needs.longest if self.message.positions else self.needs.context_with(self.cache_bytes)


@dataclass(slots=True, kw_only=True, eq=False)
class _LocalReplica:
    message: m.ServeModel
    memory: _Reservation | None = None
    """The memory of the replica's process; ``None`` = the replica has failed."""
    adapter_bytes: int = 0
    """The memory that the replica has reserved for its LoRA adapter."""
    resizing: bool = False
    """Whether the replica finishes its requests, to start again with a KV cache of another size."""
    status: Served
    """The newest state that the replica's serving process has reported."""
    leases: dict[PeerId, Instant] = field(default_factory=dict)
    """Per orchestrator that needs the replica, the time at which its lease expires."""
    tokens: dict[PeerId, tuple[str, ...]] = field(default_factory=dict)
    permitted: Permit | None = None
    source: PeerId = PeerId("")
    """The orchestrator from which the weights are downloaded."""
    read: str = ""
    """Newest access token for downloading the weights."""
    started: bool = False
    """Whether the serving process was started. Before that, the replica waits for its weights."""
    ending: str = ""
    """The reason why the replica accepts no new requests; '' = it does."""
    preempted: bool = False
    """Whether the replica ends because the store's orchestrator needs its memory."""
    restarts: int = 0
    tokens_per_s: float = 0.0
    """Decode speed, as measured when the serving process became ready."""

    @property
    def failed(self) -> bool:
        return self.status.state == "failed"

    @property
    def state(self) -> str:
        if self.failed:
            return self.status.state
        if self.ending:
            return "ending"
        return "loading" if self.resizing else self.status.state


class LocalReplicas:
    """The state machine of a PNode's replicas. ``announce`` tells the orchestrators of a change, and ``need`` asks the weight cache for
    objects. Effects are appended to ``out``."""

    def __init__(
        self,
        peer: PeerId,
        hosts: Hosts,
        links: LinkManager,
        limits: Limits,
        out: list[Effect],
        announce: Callable[[], None],
        restarted: Restarted,
        need: Callable[[Need], None],
    ) -> None:
        self._peer, self._links, self._restarted, self._need = peer, links, restarted, need
        self._hosts, self._limits, self._out, self._announce = hosts, limits, out, announce
        self._models: dict[str, _LocalReplica] = {}
        self._memory = hosts.memory
        self._contended_at = Instant(0.0)
        """The last time at which this PNode had training work, or admitted a replica."""
        self._reserved_until = Instant(0.0)
        """The time until which no preemptible replica starts, because memory is being freed for the store's orchestrator."""

    @property
    def compute(self) -> bool:
        """Whether this PNode has an inference replica that has not failed, whose process may slow down its training tasks."""
        return any(not model.failed for model in self._models.values())

    @property
    def _training(self) -> bool:
        return bool(self._hosts or self._hosts.contributing())

    def weights(self) -> set[Sha256]:
        """The hashes of the weight files of all replicas here."""
        return {state.sha256 for model in self._models.values() for state in model.message.states}

    def neighbours(self) -> set[PeerId]:
        """The PNodes with the next pipeline stage of each split model here."""
        peers = set()
        for model in self._models.values():
            hosts = [part.host.peer for part in model.message.parts]
            if hosts and not model.failed:
                peers.add(hosts[(hosts.index(self._peer) + 1) % len(hosts)])
        return peers

    def _sharing(self, memory: _Reservation) -> list[_LocalReplica]:
        return [model for model in self._models.values() if model.memory is memory]

    def _reservations(self) -> dict[str, _Reservation]:
        """The memory of each serving process, by its oldest replica, which reports it."""
        memories = dict.fromkeys(model.memory for model in self._models.values())
        return {self._sharing(memory)[0].message.serving: memory for memory in memories if memory is not None}

    def packed(self) -> dict[str, PackedFile]:
        """The files of packed weights that replicas have reserved, by replica."""
        return {serving: memory.packed for serving, memory in self._reservations().items() if memory.packed}

    # --- memory --------------------------------------------------------------------------------------------------

    def demands(self) -> dict[Hashable, Demand]:
        return {memory: self._demand(memory, self._sharing(memory)) for memory in self._reservations().values()}

    def _demand(self, memory: _Reservation, models: list[_LocalReplica]) -> Demand:
        """The demand of a serving process with these replicas."""
        priority, names = min(map(self._priority, models)), ", ".join(model.message.name for model in models)
        demand = Demand(
            name=f"auditor of {names}" if memory.message.audits else names,
            priority=priority,
            least_bytes=self._own_bytes(memory) + sum(model.adapter_bytes for model in models),
            pinned=priority is not Priority.PREEMPTIBLE,
        )
        if self._is_resizable(memory):
            # The first pipeline stage computes the token masks.
            parses = not memory.message.parts or memory.message.parts[0].host.peer == self._peer
            demand = replace(
                demand,
                least_bytes=demand.least_bytes - self._spare_bytes(memory),
                most=Caches(memory.needs.most - memory.needs.least, self._limits.parser_extra_bytes if parses else 0),
                cache_scale=_AUDITOR_CACHE_SCALE if memory.message.audits else 1.0,
                held=memory.caches,
            )
        return mapping(demand, memory.packed)

    def _own_bytes(self, memory: _Reservation) -> int:
        """The memory of a process, without an auditor's block for as long as other work has reserved the whole file."""
        if memory.block is not None and self._is_mapped(memory.block):
            return memory.reserved_bytes - memory.block.size_bytes
        return memory.reserved_bytes

    def _is_mapped(self, file: PackedFile | None) -> bool:
        return file in (*self.packed().values(), *self._hosts.packed().values())

    def _priority(self, model: _LocalReplica) -> Priority:
        if self._is_preemptible(model):
            return Priority.PREEMPTIBLE
        return Priority.of_model(current=model.message.current, auditor=bool(model.message.audits))

    def _is_resizable(self, memory: _Reservation) -> bool:
        """Whether a process is new, or could start again. The stages of a split replica must keep equal caches."""
        if memory.caches is None:
            return True
        return not memory.message.parts and not all(model.ending for model in self._sharing(memory))

    def _spare_bytes(self, memory: _Reservation) -> int:
        """The reserved memory that a process can do without."""
        return sum(memory.caches or NO_CACHES) if self._is_resizable(memory) else 0

    def open_passes(self) -> int:
        return 0

    def obey(self, plan: Budget[Hashable]) -> None:
        """Restarts the replicas whose caches get another size. :meth:`_preempt` evicts, because that takes a while."""
        for memory in self._reservations().values():
            grant = plan.grants.get(memory)
            if grant is None or grant.caches == memory.caches or not self._is_resizable(memory):
                continue
            memory.caches = grant.caches
            for model in self._sharing(memory):
                if model.started and not model.resizing and not model.ending:
                    model.resizing = True
                    self._out.append(
                        StopServing(serving=model.message.serving, patience_s=self._limits.response_finish_s)
                    )
            self._announce()

    def _grow_caches(self, now: Instant) -> None:
        """Enlarges the KV caches of replicas without requests, when no other work has asked for memory for a while."""
        if self._training:
            self._contended_at = now
        if now - self._contended_at < self._limits.kv_cache_restore_s:
            return
        for memory in self._reservations().values():
            models = self._sharing(memory)
            if any(model.state != "ready" or model.status.open or model.status.waiting for model in models):
                continue
            plan = self._memory.plan(memory, replace(self._demand(memory, models), held=None, pinned=True))
            if memory.needs.least + plan.grants[memory].caches.kv_bytes > _LEAST_GROWTH * memory.cache_bytes:
                self._memory.apply(plan)

    # --- reports -------------------------------------------------------------------------------------------------

    def states(self) -> tuple[m.ServingState, ...]:
        """Returns the replicas' states for orchestrators. Memory that a training session or an older replica has is not counted again."""
        counted, reserved, spare = set(self._hosts.packed().values()), {}, {}
        for serving, memory in self._reservations().items():
            reserved[serving] = self._own_bytes(memory)
            if memory.packed is not None and memory.packed in counted:
                reserved[serving] -= memory.packed.size_bytes
            spare[serving] = self._spare_bytes(memory)
            counted.update(filter(None, [memory.packed]))
        return tuple(
            m.ServingState(
                serving=serving,
                state=model.state,
                progress=model.status.progress,
                reason=model.ending or model.status.reason,
                serving_class=model.status.serving_class,
                tokens_per_s=model.status.tokens_per_s,
                open=model.status.open,
                waiting=model.status.waiting,
                slots=model.status.slots,
                reserved_bytes=reserved.get(serving, 0) + model.adapter_bytes,
                spare_bytes=spare.get(serving, 0),
                context=0 if model.memory is None else model.memory.context,
                name=model.message.name,
                base="" if model.memory is None else model.memory.base,
                preemptible=self._is_preemptible(model),
                prefill_per_s=model.status.prefill_per_s,
                prefill_tokens=model.status.prefill_tokens,
                mean_prompt_tokens=model.status.mean_prompt_tokens,
                mean_completion_tokens=model.status.mean_completion_tokens,
            )
            for serving, model in self._models.items()
        )

    def activity(self) -> tuple[m.ServingState, ...]:
        """Returns the replicas' states for the volunteer's display, with the speed measured at their start, so that it does not flicker."""
        speeds = (model.tokens_per_s for model in self._models.values())
        return tuple(replace(state, tokens_per_s=speed) for state, speed in zip(self.states(), speeds, strict=True))

    # --- orchestrators' messages ---------------------------------------------------------------------------------

    def serve(self, now: Instant, peer: PeerId, message: m.ServeModel, away: str) -> None:
        """Starts a replica, or renews its lease. ``away``: why this PNode takes nothing new; '' = it does."""
        model = self._models.get(message.serving)
        standby = self._links.is_standby(peer)
        if model is None:
            yields = standby or message.preemptible
            if away or (yields and now < self._reserved_until):
                return  # The orchestrators know it, or ask again.
            model, self._contended_at = self._admit(now, peer, message), now
            if model is None:
                self._reserved_until = Instant(now + 3 * self._limits.resend_after_s)
                return  # The orchestrator repeats its order.
            self._models[message.serving] = model
            for part in message.parts:
                if part.host.peer != self._peer:
                    self._links.know(part.host)
            self._announce()
        elif not model.failed:
            model.message = message
            # A standby's first order says that the store is away, although a frozen one keeps its link.
            source_lost = model.source not in self._links.orchestrators() or (standby and peer not in model.leases)
            if source_lost and peer != model.source and not (model.started or model.ending):
                self._start(peer, model)
        if peer == model.source and model.status.state == "loading":
            model.read = next((state.token for state in message.states), "")
        model.leases[peer] = Instant(now + message.time_to_live_s)
        before = [token for token in model.tokens.get(peer, ()) if token != message.token]
        model.tokens[peer] = (*before[-1:], message.token)

    def _is_preemptible(self, model: _LocalReplica) -> bool:
        for_standbys = bool(model.leases) and all(map(self._links.is_standby, model.leases))
        return model.preempted or model.message.preemptible or for_standbys

    def _preempt(self, plan: Budget[Hashable]) -> bool:
        """Ends the preemptible replicas to which ``plan`` grants nothing. Returns whether there are any."""
        models = [model for model in self._models.values() if model.memory in plan.missing]
        for model in models:
            model.leases, model.preempted = {}, True
        return bool(models)

    def end(self, peer: PeerId, serving: str) -> None:
        if (model := self._models.get(serving)) is not None:
            model.leases.pop(peer, None)

    def _admit(self, now: Instant, peer: PeerId, message: m.ServeModel) -> _LocalReplica | None:
        """Returns a new replica that starts or has failed; ``None`` = preempted replicas have to end first."""
        model = _LocalReplica(message=message, status=Served(serving=message.serving, state="failed"))
        model.leases[peer] = Instant(now + message.time_to_live_s)
        try:
            written = analyse(from_canonical_json(message.definition))
            network = rewritten(written, SERVING)
            trained = rewritten(written, message.rewrites) if any(map(is_lora, message.rewrites)) else network
            reason = why_no_kv_cache(network)
            part = next((part for part in message.parts if part.host.peer == self._peer), None)
            own = None if part is None else part.vnodes
            if message.precision not in WEIGHT_FORMATS:
                reason = f"this PNode does not know the precision {message.precision!r:.40}, upgrade it"
            if message.parts and part is None:
                reason = "no pipeline stage of the model is for this PNode"
        except (DCNRError, ValueError, KeyError, TypeError) as error:
            reason = f"the definition cannot be used: {error}"
        if reason:
            model.status = replace(model.status, reason=reason)
            return model
        memory, own_bytes = self._reservation(message, network, trained, own), adapter_bytes(trained, own)
        self._hosts.drop_idle_audits()
        demand = self._demand(memory, [*self._sharing(memory), model])
        demand = replace(demand, least_bytes=demand.least_bytes + own_bytes, pinned=False)
        plan = self._memory.plan(memory, demand)
        if memory in plan.missing:
            free_bytes = demand.least_bytes - plan.missing[memory]
            reason = f"the model needs {mb(demand.least_bytes)}, and {mb(free_bytes)} are free"
            model.status = replace(model.status, reason=reason)
            return model
        if self._preempt(plan):
            return None
        self._memory.apply(plan)
        if memory.caches is None:
            memory.caches = plan.grants[memory].caches
        model.memory, model.adapter_bytes = memory, own_bytes
        self._start(peer, model)
        return model

    def _reservation(
        self, message: m.ServeModel, network: Network, trained: Network, own: tuple[VNodeId, ...] | None
    ) -> _Reservation:
        """Returns the reservation of the process that has the replica's base, or a new and empty one for its VNodes ``own``."""
        states = {ref.vnode: ref.sha256 for ref in message.states if ref.vnode not in trained.adapter_vnodes}
        mapped_base = base_id(trained, states, message.precision)
        base = "" if message.parts or message.audits else mapped_base
        if base and (shared := next((each for each in self._reservations().values() if each.base == base), None)):
            return shared
        longest = min(message.context or declared_length(network.definition), max_context(network))
        needs, packed = memory_needs(network, message.precision, self._limits, own, message.positions, longest), None
        if mapped_base:
            size_bytes = needs.fixed - self._limits.serving_overhead_bytes
            packed = PackedFile(
                network=network.id, objects=frozenset(states.values()), stage=own, size_bytes=size_bytes
            )
        if message.audits:
            return self._auditor_reservation(message, network, packed)
        return _Reservation(needs=needs, message=message, base=base, packed=packed)

    def _auditor_reservation(self, message: m.ServeModel, network: Network, packed: PackedFile | None) -> _Reservation:
        """An auditor holds one block of the ``packed`` weights at a time. If other work has mapped them, it downloads none."""
        largest = max((state.size_bytes for state in message.states), default=0)
        needs = auditor_memory(network, message.precision, self._limits, object_bytes=largest)
        beside = auditor_memory(network, message.precision, self._limits, mapped=True)
        if self._is_mapped(packed):
            needs = replace(beside, fixed=needs.fixed)
        block = packed and replace(packed, size_bytes=needs.fixed - beside.fixed)
        return _Reservation(needs=needs, message=message, base="", packed=None, block=block)

    def _start(self, peer: PeerId, model: _LocalReplica, *, resized: bool = False) -> None:
        model.status = Served(serving=model.message.serving, state="loading", progress=1.0 if resized else 0.0)
        model.permitted, model.source, model.started, model.resizing = None, peer, False, False
        serving = model.message.serving

        def wanted() -> bool:
            return self._models.get(serving) is model and model.source == peer and not (model.started or model.failed)

        def progress(share: float) -> None:
            model.status = replace(model.status, progress=max(FETCHED * share, model.status.progress))

        def then(problem: str) -> None:
            if problem:
                self.served(Served(serving=serving, state="failed", reason=problem))
                return
            model.started, memory = True, model.memory
            assert memory is not None
            assert memory.caches is not None
            hosts = [part.host.peer for part in model.message.parts]
            part = hosts.index(self._peer) if hosts else 0
            self._out.append(
                Serve(
                    model=model.message,
                    peer=peer,
                    cache_bytes=memory.cache_bytes,
                    part=part,
                    context=memory.context,
                    parser_bytes=memory.caches.parser_bytes,
                    base=memory.base,
                    resized=resized,
                )
            )

        objects = {state.sha256: state.size_bytes for state in model.message.states}
        self._need(Need(peer=peer, objects=objects, wanted=wanted, then=then, progress=progress))

    # --- serving processes -------------------------------------------------------------------------------------

    def served(self, event: Served) -> None:
        model = self._models[event.serving]
        before, model.status = model.status, event
        if event.state == before.state:
            model.status = replace(event, progress=max(event.progress, before.progress))
            return
        if event.state == "ready":
            model.tokens_per_s = event.tokens_per_s
        elif event.state == "failed":
            self._out.append(Emit(kind="serving_failed", data={"serving": event.serving, "reason": event.reason}))
            if event.reason.startswith(HUNG):
                self._restarted(SessionId(""), f"{event.reason}, while serving {model.message.name!r}")
            if (
                before.state == "ready"
                and not model.message.parts  # The other stages cannot continue without this one's KV cache.
                and model.leases
                and not model.ending
                and model.restarts < self._limits.serving_restarts
            ):
                model.restarts += 1
                self._start(next(iter(model.leases)), model)
            else:
                self._free(model)
        elif event.state == "ended" and model.resizing and model.leases and not model.ending:
            self._start(next(iter(model.leases)), model, resized=True)
        elif event.state == "ended":
            self._free(model)
            del self._models[event.serving]
        self._announce()

    def _free(self, model: _LocalReplica) -> None:
        """Releases the memory of a replica's adapter, and that of its process if no other replica uses it."""
        model.memory, model.adapter_bytes = None, 0

    # --- time ----------------------------------------------------------------------------------------------------

    def skip(self, gap_s: float) -> None:
        """Extends all leases by the time for which this process was suspended."""
        for model in self._models.values():
            model.leases = {peer: Instant(until + gap_s) for peer, until in model.leases.items()}

    def deadline(self) -> list[Instant]:
        return [until for model in self._models.values() if not model.ending for until in model.leases.values()]

    def time_passed(self, now: Instant, away: str) -> None:
        """Ends replicas without a lease, or all if this PNode is leaving, and passes changed access tokens to the others."""
        limits = self._limits
        for serving, model in list(self._models.items()):
            model.leases = {peer: until for peer, until in model.leases.items() if until > now}
            ending = away or ("" if model.leases else _NOT_NEEDED)
            if model.failed:
                if ending:
                    del self._models[serving]
                continue
            if model.ending:
                continue
            if not model.started:
                if ending:
                    self.served(Served(serving=serving, state="ended"))
                elif model.source not in model.leases:  # Another orchestrator must order the rest of the weights.
                    self._start(next(iter(model.leases)), model)
                continue
            if ending:
                model.ending = ending
                patience_s = limits.leave_patience_s if away else limits.response_finish_s
                # The later stages of a split model end at once, so the first one could not finish its requests. Audits take minutes.
                at_once = model.message.parts or model.message.audits
                self._out.append(StopServing(serving=serving, patience_s=0.0 if at_once else patience_s))
                self._announce()
                continue
            tokens = tuple(token for peer in model.leases for token in model.tokens[peer])
            source = None if model.source in model.leases else next(iter(model.leases))
            permit = Permit(serving=serving, tokens=tokens, read=model.read, source=source)
            if permit != model.permitted:
                model.permitted = permit
                self._out.append(permit)
        self._grow_caches(now)
