"""Decides which of a PNode's serving processes may use its GPU, and with how much memory.

A GPU on unified memory only borrows what the budget leaves, or else the memory of the CPU's copy of the weights. So no other work waits for
it: whatever is admitted takes the memory back, and the CPU serves meanwhile.
"""

from __future__ import annotations

from collections.abc import Mapping

from dcnr.base.limits import Limits
from dcnr.base.sizes import mb
from dcnr.ids import PeerId
from dcnr.model.memory_budget import memory_option
from dcnr.pnode.inference.local_replica import LocalReplica, Reservation
from dcnr.pnode.memory import PNodeMemory
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, GpuGrant, GrantGpu, Instant

_NOT_PERMITTED = "the charter demands validated responses, or no orchestrator is new enough to allow it"


class GpuGrants:
    """The grants of a PNode's GPU. ``models`` is a live view of its replicas. Effects are appended to ``out``."""

    def __init__(
        self,
        peer: PeerId,
        gpu: m.ServingGpu,
        models: Mapping[str, LocalReplica],
        memory: PNodeMemory,
        limits: Limits,
        out: list[Effect],
    ) -> None:
        self._gpu, self._models, self._memory, self._limits, self._out = gpu, models, memory, limits, out
        self._untrusted = (
            f"only trusted PNodes serve on a GPU. A governor trusts this one with `dcnr trust issue {peer}`"
        )
        self._fault = ""
        """What the GPU has computed wrongly. It is then not used again."""

    def advance(self, now: Instant, *, trusted: bool, trains: bool, trains_on_gpu: bool) -> None:
        """Changes the grants that no longer fit the PNode's other work. Call it after every event."""
        processes: dict[Reservation, list[LocalReplica]] = {}
        for model in sorted(self._models.values(), key=lambda model: not model.message.current):
            if model.status.gpu and model.status.gpu.faulty:
                self._fault = self._fault or model.status.gpu.status
            if model.memory is not None:
                processes.setdefault(model.memory, []).append(model)
        alone = not trains and sum(map(len, processes.values())) == 1
        gpu_bytes, self._memory.lent = self._gpu.memory_bytes, {}
        for memory, models in processes.items():
            if memory.gpu_needs is None:
                continue
            if self._fault:
                grant = GpuGrant(reason=self._fault, lasting=True, faulty=True)
            elif not any(model.gpu_permits & model.leases.keys() for model in models):
                grant = GpuGrant(reason=_NOT_PERMITTED if trusted else self._untrusted)
            elif trains_on_gpu:
                grant = GpuGrant(reason="training has the memory of --gpu-memory")
            else:
                grant = self._fitting(now, memory, gpu_bytes, alone=alone)
            memory.gpu_grant, gpu_bytes = grant, gpu_bytes - grant.size_bytes
            if grant.size_bytes and self._gpu.unified:
                freed_bytes = self._cpu_bytes(memory) if grant.exclusive else 0
                self._memory.lent[f"{memory.message.name}, whenever it is on the GPU"] = (
                    grant.size_bytes + memory.block_bytes - freed_bytes
                )
            for model in models:
                if model.status.state == "ready" and model.gpu_grant != grant:
                    model.gpu_grant = grant
                    self._out.append(GrantGpu(serving=model.message.serving, grant=grant))

    def _fitting(self, now: Instant, memory: Reservation, gpu_bytes: int, *, alone: bool) -> GpuGrant:
        """The grant that the GPU's remaining ``gpu_bytes`` and the PNode's budget allow. ``alone``: the PNode has no other work."""
        needs, held = memory.gpu_needs, memory.gpu_grant
        assert needs is not None
        least_bytes = needs.fixed + needs.least
        if least_bytes > gpu_bytes:
            return GpuGrant(
                reason=f"the model needs {mb(least_bytes)} on the GPU, and --gpu-memory leaves {mb(gpu_bytes)}",
                lasting=least_bytes > self._gpu.memory_bytes,
            )
        rooms = {False: gpu_bytes}  # By whether the grant is exclusive.
        if self._gpu.unified:
            free_bytes = self._memory.unreserved_bytes() - memory.block_bytes
            rooms[False] = min(gpu_bytes, free_bytes)
            if alone:
                rooms[True] = min(gpu_bytes, free_bytes + self._cpu_bytes(memory))
        for exclusive, room_bytes in rooms.items():
            if held.size_bytes and held.exclusive == exclusive and held.size_bytes <= room_bytes:
                return held  # Another size would load the model again.
            if least_bytes <= room_bytes and now >= memory.gpu_returns_at:
                size_bytes = needs.fixed + needs.cache_bytes(room_bytes)
                return GpuGrant(size_bytes=size_bytes, exclusive=exclusive, return_s=self._limits.gpu_return_s)
        if least_bytes <= max(rooms.values()):
            return held if not held.size_bytes else GpuGrant(reason="other work has needed its memory")
        if not alone:
            memory.gpu_returns_at = Instant(now + self._limits.gpu_return_s)
            return GpuGrant(
                reason="training, a vote or another model needs the memory, which holds only one copy of the weights"
            )
        enough = memory_option(self._memory.limit_bytes + least_bytes - rooms[True] - memory.parser_bytes)
        reason = f"the GPU's memory is that of the machine, and the model needs {enough} for it"
        return GpuGrant(reason=reason, lasting=True)

    def _cpu_bytes(self, memory: Reservation) -> int:
        """The memory that a serving process frees by unloading its weights and KV cache."""
        return memory.needs.fixed - self._limits.serving_overhead_bytes + memory.cache_bytes
