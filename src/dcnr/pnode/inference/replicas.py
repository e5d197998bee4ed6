"""The replicas and streaming auditors that this PNode hosts: their admission, the access tokens of their clients, and their leases from orchestrators."""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable
from dataclasses import replace

from dcnr.base.limits import Limits
from dcnr.base.sizes import mb
from dcnr.errors import DCNRError
from dcnr.ids import PeerId, SessionId
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
from dcnr.model.kv_cache_support import why_no_kv_cache
from dcnr.model.lora import is_lora
from dcnr.model.memory_budget import Budget
from dcnr.model.packed_base import whole_base
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.shared_base import adapter_bytes, base_id
from dcnr.model.weight_formats import WEIGHT_FORMATS
from dcnr.pnode.data_parallel.worker_process import Restarted
from dcnr.pnode.hosting.tickets import Hosts
from dcnr.pnode.inference.gpu_grants import GpuGrants
from dcnr.pnode.inference.local_replica import LocalReplica
from dcnr.pnode.inference.replica_memory import ReplicaMemory
from dcnr.pnode.links import LinkManager
from dcnr.pnode.weight_cache import Need, Use
from dcnr.protocol import messages as m
from dcnr.protocol.machine import FETCHED, CachesResized, Effect, Emit, Instant, Permit, Serve, Served, StopServing

_NOT_NEEDED = "no orchestrator needs it any more"
_NOT_SHRUNK = "its responses have kept memory that other work needs"


def _gpu_class(status: Served) -> str:
    return status.gpu.serving_class if status.gpu else ""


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
        gpu: m.ServingGpu | None = None,
    ) -> None:
        """``gpu``: the one for serving, if it works."""
        self._peer, self._links, self._restarted, self._need = peer, links, restarted, need
        self._hosts, self._limits, self._out, self._announce = hosts, limits, out, announce
        self._models: dict[str, LocalReplica] = {}
        self.memory = ReplicaMemory(peer, self._models, hosts, links, limits, out, announce, gpu)
        self.gpu = None if gpu is None else GpuGrants(peer, gpu, self._models, hosts.memory, limits, out)
        self._reserved_until = Instant(0.0)
        """The time until which no preemptible replica starts, because memory is being freed for the store's orchestrator."""

    @property
    def compute(self) -> bool:
        """Whether this PNode has an inference replica that has not failed, whose process may slow down its training tasks."""
        return any(not model.failed for model in self._models.values())

    def weights(self) -> list[Use]:
        """The weight files of all replicas here."""
        return [(state.sha256, model.packed) for model in self._models.values() for state in model.message.states]

    def neighbours(self) -> set[PeerId]:
        """The PNodes with the next pipeline stage of each split model here."""
        peers = set()
        for model in self._models.values():
            hosts = [part.host.peer for part in model.message.parts]
            if hosts and not model.failed:
                peers.add(hosts[(hosts.index(self._peer) + 1) % len(hosts)])
        return peers

    # --- reports -------------------------------------------------------------------------------------------------

    def states(self) -> tuple[m.ServingState, ...]:
        """Returns the replicas' states for orchestrators."""
        reserved, spare = self.memory.sizes()
        return tuple(
            m.ServingState(
                serving=serving,
                state=model.state,
                progress=model.status.progress,
                reason=model.ending or model.status.reason,
                reason_code=model.status.reason_code,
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
                preemptible=self.memory.is_preemptible(model),
                prefill_per_s=model.status.prefill_per_s,
                prefill_tokens=model.status.prefill_tokens,
                mean_prompt_tokens=model.status.mean_prompt_tokens,
                mean_completion_tokens=model.status.mean_completion_tokens,
                gpu=model.status.gpu,
            )
            for serving, model in self._models.items()
        )

    def activity(self) -> tuple[m.ServingState, ...]:
        """Returns the replicas' states for the volunteer's display, with the speed measured at their start, so that it does not flicker."""
        return tuple(
            replace(
                state,
                tokens_per_s=model.tokens_per_s,
                gpu=state.gpu and replace(state.gpu, tokens_per_s=0, prefill_per_s=0),
            )
            for state, model in zip(self.states(), self._models.values(), strict=True)
        )

    # --- orchestrators' messages ---------------------------------------------------------------------------------

    def serve(self, now: Instant, peer: PeerId, message: m.ServeModel, away: str) -> None:
        """Starts a replica, or renews its lease. ``away``: why this PNode takes nothing new; '' = it does."""
        model = self._models.get(message.serving)
        standby = self._links.is_standby(peer)
        if model is None:
            yields = standby or message.preemptible
            if away or (yields and now < self._reserved_until):
                return  # The orchestrators know it, or ask again.
            model, self.memory.contended_at = self._admit(now, peer, message), now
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
        (model.gpu_permits.add if message.gpu else model.gpu_permits.discard)(peer)
        before = [token for token in model.tokens.get(peer, ()) if token != message.token]
        model.tokens[peer] = (*before[-1:], message.token)

    def _preempt(self, plan: Budget[Hashable]) -> bool:
        """Ends the preemptible replicas to which ``plan`` grants nothing. Returns whether there are any."""
        models = [model for model in self._models.values() if model.memory in plan.missing]
        for model in models:
            model.leases, model.preempted = {}, True
        return bool(models)

    def end(self, peer: PeerId, serving: str) -> None:
        if (model := self._models.get(serving)) is not None:
            model.leases.pop(peer, None)

    def end_all(self) -> None:
        """Ends the leases of all replicas, as if each orchestrator had."""
        for model in self._models.values():
            model.leases = {}

    def _admit(self, now: Instant, peer: PeerId, message: m.ServeModel) -> LocalReplica | None:
        """Returns a new replica that starts or has failed; ``None`` = preempted replicas have to end first."""
        model = LocalReplica(message=message, status=Served(serving=message.serving, state="failed"))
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
        base = {ref.vnode: ref.sha256 for ref in message.states if ref.vnode not in trained.adapter_vnodes}
        # A GPU's copy is written from the weight files, at any time.
        if base_id(trained, base, message.precision) and not message.parts and (message.audits or self.gpu is None):
            model.packed = whole_base(written, network, base)
        memory, own_bytes = self.memory.reservation(message, network, trained, own), adapter_bytes(trained, own)
        self._hosts.drop_idle_audits()
        plan, demand = self.memory.plan(model, memory, own_bytes)
        if memory in plan.missing:
            free_bytes = demand.least_bytes - plan.missing[memory]
            reason = f"the model needs {mb(demand.least_bytes)}, and {mb(free_bytes)} are free"
            model.status = replace(model.status, reason=reason)
            return model
        if self._preempt(plan):
            return None
        self._hosts.memory.apply(plan)
        if memory.caches is None:
            memory.caches = plan.grants[memory].caches
        model.memory, model.adapter_bytes = memory, own_bytes
        self._start(peer, model)
        return model

    def _start(self, peer: PeerId, model: LocalReplica) -> None:
        model.status = Served(serving=model.message.serving, state="loading")
        model.permitted, model.source, model.waits_for_memory, model.started = None, peer, False, False
        model.gpu_grant, serving = None, model.message.serving

        def wanted() -> bool:
            return self._models.get(serving) is model and model.source == peer and not (model.started or model.failed)

        def progress(share: float) -> None:
            model.status = replace(model.status, progress=max(FETCHED * share, model.status.progress))

        def then(problem: str) -> None:
            if problem:
                self.served(Served(serving=serving, state="failed", reason=problem))
            elif self._hosts.memory.shrinking:
                # Clients wait longer for a replica that reports all progress.
                model.waits_for_memory, model.status = True, replace(model.status, progress=1.0)
            else:
                self._start_process(model)

        objects = {state.sha256: state.size_bytes for state in model.message.states}
        self._need(Need(peer=peer, objects=objects, wanted=wanted, then=then, progress=progress))

    def _start_process(self, model: LocalReplica) -> None:
        model.started, memory = True, model.memory
        assert memory is not None
        hosts = [part.host.peer for part in model.message.parts]
        self._out.append(
            Serve(
                model=model.message,
                peer=model.source,
                cache_bytes=memory.cache_bytes,
                most_cache_bytes=0 if hosts else memory.needs.most,
                part=hosts.index(self._peer) if hosts else 0,
                context=memory.context,
                parser_bytes=memory.parser_bytes,
                base=memory.base,
                gpu=memory.gpu_needs is not None,
            )
        )

    # --- serving processes -------------------------------------------------------------------------------------

    def resized(self, event: CachesResized) -> None:
        """Takes a process's confirmation of a resize. That of an earlier and larger size frees nothing."""
        model = self._models.get(event.serving)
        if model and model.memory and event.size_bytes <= model.memory.cache_bytes + model.memory.parser_bytes:
            self._has_shrunk(event.serving)

    def _has_shrunk(self, serving: str) -> None:
        """Notes that a replica holds no memory of other work. If it was the last one that did, that work begins."""
        shrinking = self._hosts.memory.shrinking
        was_last = shrinking.keys() == {serving}
        shrinking.pop(serving, None)
        if was_last:
            self._hosts.memory_returned()
            for model in self._models.values():
                if model.waits_for_memory and not (model.started or model.failed):
                    model.status = replace(model.status, progress=FETCHED)
                    self._start_process(model)

    def served(self, event: Served) -> None:
        model = self._models[event.serving]
        before, model.status = model.status, event
        if event.state == before.state:
            model.status = replace(event, progress=max(event.progress, before.progress))
            if _gpu_class(event) != _gpu_class(before):
                self._announce()
            return
        if event.state == "ready":
            model.tokens_per_s = event.tokens_per_s
        elif event.state == "failed":
            self._out.append(Emit(kind="serving_failed", data={"serving": event.serving, "reason": event.reason}))
            if event.reason_code == "worker_hung":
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
        elif event.state == "ended":
            self._free(model)
            del self._models[event.serving]
        self._has_shrunk(event.serving)  # A replica that was ready has lost its caches.
        self._announce()

    def _free(self, model: LocalReplica) -> None:
        """Releases the memory of a replica's adapter, and that of its process if no other replica uses it."""
        model.memory, model.adapter_bytes = None, 0

    # --- time ----------------------------------------------------------------------------------------------------

    def skip(self, gap_s: float) -> None:
        """Extends all leases, and the time for shrinking, by the time for which this process was suspended."""
        shrinking = self._hosts.memory.shrinking
        shrinking.update({serving: Instant(until + gap_s) for serving, until in shrinking.items()})
        for model in self._models.values():
            model.leases = {peer: Instant(until + gap_s) for peer, until in model.leases.items()}

    def deadline(self) -> list[Instant]:
        return [until for model in self._models.values() if not model.ending for until in model.leases.values()]

    def time_passed(self, now: Instant, away: str) -> None:
        """Ends replicas without a lease, or all if this PNode is leaving, and passes changed access tokens to the others."""
        limits = self._limits
        for serving, model in list(self._models.items()):
            model.leases = {peer: until for peer, until in model.leases.items() if until > now}
            is_overdue = self._hosts.memory.shrinking.get(serving, math.inf) <= now
            ending = away or ("" if model.leases else _NOT_NEEDED) or (_NOT_SHRUNK if is_overdue else "")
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
                at_once = model.message.parts or model.message.audits or is_overdue
                self._out.append(StopServing(serving=serving, patience_s=0.0 if at_once else patience_s))
                self._announce()
                continue
            tokens = tuple(token for peer in model.leases for token in model.tokens[peer])
            source = None if model.source in model.leases else next(iter(model.leases))
            permit = Permit(serving=serving, tokens=tokens, read=model.read, source=source)
            if permit != model.permitted:
                model.permitted = permit
                self._out.append(permit)
        self.memory.grow_caches(now)
