"""The memory of a PNode's serving processes: their demands on its budget, and the resizing of their KV caches."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from dataclasses import replace

from dcnr.base.limits import Limits
from dcnr.ids import PeerId, VNodeId
from dcnr.model.audit_memory import Blocks, auditor_memory
from dcnr.model.gpu_memory import gpu_memory
from dcnr.model.inference_memory import max_context
from dcnr.model.inference_memory import memory as memory_needs
from dcnr.model.memory_budget import NO_CACHES, Budget, Caches, Demand, Priority
from dcnr.model.model import Model
from dcnr.model.positions import declared_length
from dcnr.model.shared_base import base_id
from dcnr.pnode.hosting.tickets import Hosts
from dcnr.pnode.inference.local_replica import LocalReplica, Reservation
from dcnr.pnode.links import LinkManager
from dcnr.pnode.packed_files import PackedFile, mapping
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Instant, ResizeCaches

_AUDITOR_CACHE_SCALE = 1 / 2
"""Beyond its minimum, an auditor takes half of what a replica would."""
_PARSER_EXTRA_BYTES = 256 << 20
"""Most memory that a replica reserves for grammars beyond ``parser_least_bytes``. A long string with ``maxLength``
takes 50 MB."""


class ReplicaMemory:
    """The :class:`~dcnr.pnode.memory.MemoryUsers` for inference. ``models`` is a live view of the PNode's replicas, and ``announce``
    tells the orchestrators of a change. Effects are appended to ``out``."""

    def __init__(
        self,
        peer: PeerId,
        models: Mapping[str, LocalReplica],
        hosts: Hosts,
        links: LinkManager,
        limits: Limits,
        out: list[Effect],
        announce: Callable[[], None],
        gpu: m.ServingGpu | None = None,
    ) -> None:
        self._gpu = gpu
        self._models, self._hosts, self._links, self._memory = models, hosts, links, hosts.memory
        self._peer, self._limits, self._out, self._announce = peer, limits, out, announce
        self.contended_at = Instant(0.0)
        """The last time at which this PNode had training work, or admitted a replica."""

    def reservation(
        self, message: m.ServeModel, model: Model, trained: Model, own: tuple[VNodeId, ...] | None
    ) -> Reservation:
        """Returns the reservation of the process that has the replica's base, or a new and empty one for its VNodes ``own``."""
        states = {ref.vnode: ref.sha256 for ref in message.states if ref.vnode not in trained.adapter_vnodes}
        mapped_base = base_id(trained, states, message.precision)
        base = "" if message.parts or message.audits else mapped_base
        if base and (shared := next((other for other in self._reservations().values() if other.base == base), None)):
            return shared
        longest = min(message.context or declared_length(model.definition), max_context(model))
        needs, packed = memory_needs(model, message.precision, self._limits, own, message.positions, longest), None
        if mapped_base:
            size_bytes = needs.fixed - self._limits.serving_overhead_bytes
            packed = PackedFile(network=model.id, objects=frozenset(states.values()), stage=own, size_bytes=size_bytes)
        if message.audits:
            return self._auditor_reservation(message, model, packed)
        reservation = Reservation(needs=needs, message=message, base=base, packed=packed)
        if self._gpu is not None and not message.parts:
            reservation.gpu_needs = gpu_memory(model, message.precision, self._limits)
            reservation.block_bytes = Blocks(model, message.precision).block_bytes
        return reservation

    def _auditor_reservation(self, message: m.ServeModel, model: Model, packed: PackedFile | None) -> Reservation:
        """An auditor holds one block of the ``packed`` weights at a time. If other work has mapped them, it downloads none."""
        largest = max((state.size_bytes for state in message.states), default=0)
        needs = auditor_memory(model, message.precision, self._limits, object_bytes=largest)
        beside = auditor_memory(model, message.precision, self._limits, mapped=True)
        if self._is_mapped(packed):
            needs = replace(beside, fixed=needs.fixed)
        block = packed and replace(packed, size_bytes=needs.fixed - beside.fixed)
        return Reservation(needs=needs, message=message, base="", packed=None, block=block)

    def _sharing(self, memory: Reservation) -> list[LocalReplica]:
        return [model for model in self._models.values() if model.memory is memory]

    def _reservations(self) -> dict[str, Reservation]:
        """The memory of each serving process, by its oldest replica, which reports it."""
        memories = dict.fromkeys(model.memory for model in self._models.values())
        return {self._sharing(memory)[0].message.serving: memory for memory in memories if memory is not None}

    def packed(self) -> dict[str, PackedFile]:
        """The files of packed weights that replicas have reserved, by replica."""
        return {serving: memory.packed for serving, memory in self._reservations().items() if memory.packed}

    def sizes(self) -> tuple[dict[str, int], dict[str, int]]:
        """The reserved and the spare bytes of each process, by its oldest replica. Weights that a training session or an older replica
        has are not counted again."""
        counted, reserved, spare = set(self._hosts.packed().values()), {}, {}
        for serving, memory in self._reservations().items():
            reserved[serving] = self._own_bytes(memory)
            if memory.packed is not None and memory.packed in counted:
                reserved[serving] -= memory.packed.size_bytes
            spare[serving] = self._spare_bytes(memory)
            counted.update(filter(None, [memory.packed]))
        return reserved, spare

    # --- the budget ----------------------------------------------------------------------------------------------

    def plan(self, model: LocalReplica, memory: Reservation, adapter_bytes: int) -> tuple[Budget[Hashable], Demand]:
        """Returns the budget if a new replica joined the process of ``memory``, and that process's demand. Nothing changes yet."""
        demand = self._demand(memory, [*self._sharing(memory), model])
        demand = replace(demand, least_bytes=demand.least_bytes + adapter_bytes, pinned=False)
        return self._memory.plan(memory, demand), demand

    def demands(self) -> dict[Hashable, Demand]:
        return {memory: self._demand(memory, self._sharing(memory)) for memory in self._reservations().values()}

    def _demand(self, memory: Reservation, models: list[LocalReplica]) -> Demand:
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
                most=Caches(memory.needs.most - memory.needs.least, _PARSER_EXTRA_BYTES if parses else 0),
                cache_scale=_AUDITOR_CACHE_SCALE if memory.message.audits else 1.0,
                held=memory.caches,
            )
            if self._gpu is not None and self._gpu.unified:
                demand = self._with_room_for_gpu(demand, memory)
        return mapping(demand, memory.packed)

    def _with_room_for_gpu(self, demand: Demand, memory: Reservation) -> Demand:
        """Sizes a process's caches so that its copy on the GPU fits beside the CPU's, or else in place of its weights and KV cache."""
        if memory.gpu_needs is None:
            return demand
        gpu_bytes = memory.gpu_needs.fixed + memory.gpu_needs.least + memory.block_bytes
        unreserved_bytes = self._memory.limit_bytes - demand.least_bytes
        if gpu_bytes <= unreserved_bytes:
            return replace(demand, cache_scale=1 - gpu_bytes / unreserved_bytes)
        spare_bytes = (
            unreserved_bytes + memory.needs.fixed + memory.needs.least - self._limits.serving_overhead_bytes - gpu_bytes
        )
        if 0 <= spare_bytes < demand.most.parser_bytes:
            return replace(demand, most=demand.most._replace(parser_bytes=spare_bytes))
        return demand

    def _own_bytes(self, memory: Reservation) -> int:
        """The memory of a process, without an auditor's block for as long as other work has reserved the whole file."""
        if memory.block is not None and self._is_mapped(memory.block):
            return memory.reserved_bytes - memory.block.size_bytes
        return memory.reserved_bytes

    def _is_mapped(self, file: PackedFile | None) -> bool:
        return file in (*self.packed().values(), *self._hosts.packed().values())

    def is_preemptible(self, model: LocalReplica) -> bool:
        for_standbys = bool(model.leases) and all(map(self._links.is_standby, model.leases))
        return model.preempted or model.message.preemptible or for_standbys

    def _priority(self, model: LocalReplica) -> Priority:
        if self.is_preemptible(model):
            return Priority.PREEMPTIBLE
        return Priority.of_model(current=model.message.current, auditor=bool(model.message.audits))

    def _is_resizable(self, memory: Reservation) -> bool:
        """Whether a process is new, or its caches can get another size. The stages of a split replica must keep equal ones."""
        return memory.caches is None or not memory.message.parts

    def _spare_bytes(self, memory: Reservation) -> int:
        """The reserved memory that a process can do without."""
        return sum(memory.caches or NO_CACHES) if self._is_resizable(memory) else 0

    def open_passes(self) -> int:
        return 0

    def obey(self, plan: Budget[Hashable]) -> None:
        """Resizes the caches that get another size. Eviction takes a while, so admission does that."""
        for memory in self._reservations().values():
            grant = plan.grants.get(memory)
            if grant is None or grant.caches == memory.caches or not self._is_resizable(memory):
                continue
            shrinks, memory.caches = sum(grant.caches) < sum(memory.caches or NO_CACHES), grant.caches
            for model in self._sharing(memory):
                if model.started:
                    self._resize(model, memory, shrinks=shrinks)
            self._announce()

    def _resize(self, model: LocalReplica, memory: Reservation, *, shrinks: bool) -> None:
        serving = model.message.serving
        if shrinks and model.status.state == "ready":  # Before that, it has put nothing into its caches.
            self._memory.shrinking.setdefault(serving, Instant(self._hosts.now + self._limits.response_finish_s))
        self._out.append(
            ResizeCaches(
                serving=serving,
                cache_bytes=memory.cache_bytes,
                parser_bytes=memory.parser_bytes,
                context=memory.context,
            )
        )

    def grow_caches(self, now: Instant) -> None:
        """Enlarges the KV caches of ready replicas, when no other work has asked for memory for a while."""
        if self._hosts or self._hosts.contributing():
            self.contended_at = now
        if now - self.contended_at < self._limits.kv_cache_restore_s or self._memory.shrinking:
            return
        for memory in self._reservations().values():
            models = self._sharing(memory)
            if any(model.state != "ready" for model in models):
                continue
            plan = self._memory.plan(memory, replace(self._demand(memory, models), held=None, pinned=True))
            if memory.needs.least + plan.grants[memory].caches.kv_bytes > memory.cache_bytes:
                self._memory.apply(plan)
