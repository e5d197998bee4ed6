"""The state that a PNode keeps for each of its replicas and streaming auditors, and for the memory of their processes."""

from __future__ import annotations

from dataclasses import dataclass, field

from dcnr.ids import PeerId
from dcnr.model.inference_memory import InferenceMemory
from dcnr.model.memory_budget import NO_CACHES, Caches
from dcnr.model.packed_base import PackedBase
from dcnr.pnode.packed_files import PackedFile
from dcnr.protocol import messages as m
from dcnr.protocol.machine import GpuGrant, Instant, Permit, Served


@dataclass(slots=True, kw_only=True, eq=False)
class Reservation:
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
    gpu_needs: InferenceMemory | None = None
    """The memory of the model on the PNode's GPU; ``None`` = there is none, or the process has no whole replica."""
    block_bytes: int = 0
    """The memory with which the CPU streams the model, to check the GPU."""
    gpu_grant: GpuGrant = field(default_factory=GpuGrant)
    gpu_returns_at: Instant = Instant(0.0)
    """The time before which the GPU gets no new grant, because other work has just needed its memory."""

    @property
    def reserved_bytes(self) -> int:
        return self.needs.fixed + self.needs.least + sum(self.caches or NO_CACHES)

    @property
    def cache_bytes(self) -> int:
        return self.needs.least + (self.caches or NO_CACHES).kv_bytes

    @property
    def parser_bytes(self) -> int:
        return (self.caches or NO_CACHES).parser_bytes

    @property
    def context(self) -> int:
        """Longest sequence for which the process has memory, in tokens."""
        return self.needs.longest if self.message.positions else self.needs.context_with(self.cache_bytes)


@dataclass(slots=True, kw_only=True, eq=False)
class LocalReplica:
    message: m.ServeModel
    memory: Reservation | None = None
    """The memory of the replica's process; ``None`` = the replica has failed."""
    packed: PackedBase | None = None
    """The packed file through which alone the replica reads the matrices of its base; ``None`` = it needs all its
    weight files."""
    adapter_bytes: int = 0
    """The memory that the replica has reserved for its LoRA adapter."""
    status: Served
    """The newest state that the replica's serving process has reported."""
    leases: dict[PeerId, Instant] = field(default_factory=dict)
    """Per orchestrator that needs the replica, the time at which its lease expires."""
    tokens: dict[PeerId, tuple[str, ...]] = field(default_factory=dict)
    permitted: Permit | None = None
    gpu_permits: set[PeerId] = field(default_factory=set)
    """The orchestrators whose newest lease has allowed the GPU."""
    gpu_grant: GpuGrant | None = None
    """The grant that the replica's process has got through it."""
    source: PeerId = PeerId("")
    """The orchestrator from which the weights are downloaded."""
    read: str = ""
    """Newest access token for downloading the weights."""
    waits_for_memory: bool = False
    """Whether the replica had its weights while caches were shrinking."""
    started: bool = False
    """Whether the serving process was started. Before that, the replica waits for its weights, and then for shrinking caches."""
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
        return "ending" if self.ending and not self.failed else self.status.state
