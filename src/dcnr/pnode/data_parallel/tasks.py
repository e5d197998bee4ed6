"""Tasks for the worker process of data-parallel training, which computes quantized gradients, reduces them, and may run the optimizer.

:class:`dcnr.runtime.driver.process_worker.ProcessWorker` runs microbatches concurrently and all other tasks in order. Tasks that add to or write
the sum of a finished step have no effect, and do not fail. Objects are files in the home, named by their sha256: states under the session;
gradient sums, updates and complete weights under :func:`~dcnr.ids.shared`, each as 1 to ``SHARDS_MOST`` shards (*slices*).
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, fields
from typing import Any

from dcnr.ids import SessionId, Sha256, VNodeId
from dcnr.ids import shared as shared
from dcnr.protocol.machine import TensorRef

Microbatches = tuple[int, ...]
"""Indexes of microbatches, ascending."""
MEMBER_LOST = "a member of its group is lost"
"""Prefix of a task's failure reason if a machine of the group was lost, which is not the session's fault."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Share:
    """The VNodes and threads of one machine of a group."""

    address: str
    """Address of the group machine; '' = the leader."""
    vnodes: tuple[VNodeId, ...]
    threads: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Open:
    """Load the whole model as it is after ``step``, replacing any open one. The first task of a session. Result: :class:`Opened`.

    ``states`` names state objects; other VNodes are initialized from the seed. ``weights``, the ordered shards of a :class:`WriteWeights`,
    may be given instead, for all but the frozen VNodes. ``states`` always names the release's objects of those.
    """

    session: SessionId
    definition: str
    """Canonical JSON of the model, as in the ticket. ``record`` is that of the session's record."""
    record: str
    step: int
    states: tuple[tuple[VNodeId, Sha256], ...] = ()
    begin: bool = False
    """Whether training begins from these states, which may be another session's, so that only their weights are loaded."""
    weights: tuple[Sha256, ...] = ()
    updates: bool = False
    """Whether to keep the optimizer state too, as an updater does."""
    shares: tuple[Share, ...] = ()
    """The VNodes and threads of each machine, if a group of machines holds the model together."""
    window: int = 0
    """Number of microbatches in flight, if a group holds the model."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Opened:
    columns: tuple[str, ...]
    """Dataset columns that a microbatch needs, in their order."""
    version: str
    """Version hash of the loaded weights, as in :class:`ModelUpdated`."""
    earlier: str
    """Version hash of the weights for the next step's gradients. With the one-step delay, these are older than the newest."""
    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Microbatch:
    """Run forward and backward for a microbatch of the next step (with a delay, of the next two). Result: :class:`MicrobatchDone`.

    The gradient is kept until :class:`Credit` adds it to the sum. The task fails if its step's update comes first: nobody needs it then.
    """

    step: int
    microbatch: int
    columns: tuple[TensorRef, ...]
    """The microbatch's examples: one tensor for each dataset column in ``Opened.columns``."""
    valid_targets: tuple[int, ...]
    """Number of valid targets for each loss, counted over the whole step."""
    gpu: bool = False
    """Whether the PNode's GPU may compute the microbatch."""
    gpu_failure: str = ""
    """Why the GPU is not to be used again in this session, as its owner or an earlier worker process has found; '' = it is."""
    threads: int = 1
    """Number of microbatches for which the CPU has memory. More may be in flight for a GPU."""
    spare_bytes: int = 0
    """With an int8 base, the memory beyond the session's estimate in which activations may be kept instead of being recomputed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MicrobatchDone:
    losses: tuple[float, ...]
    """Unweighted value of each of the model's losses."""
    squares: tuple[tuple[str, float], ...]
    """(metric name, sum of squares) for each activation that a metric of the model names."""
    finite: bool
    seconds: float
    gpu: bool = False
    """Whether the GPU has computed the microbatch."""
    gpu_lanes: int = 0
    """Number of microbatches in flight that keep the GPU busy; 0 = it is not used."""
    gpu_failure: str = ""
    """Why the CPU has taken over from the GPU; '' = it has not."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Credit:
    """Accumulate the gradients of ``microbatches`` into the step's sum, and discard ``dropped``. Idempotent. Result: :class:`Credited`."""

    step: int
    microbatches: Microbatches
    dropped: Microbatches = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Credited:
    """Result of :class:`Credit` and :class:`Forget`. ``missing``: microbatches whose gradients were lost in a restart of the process."""

    missing: Microbatches


@dataclass(frozen=True, slots=True, kw_only=True)
class Forget:
    """Discard the gradients of microbatches, and all sums with any of them, so that they can be recomputed. Result: :class:`Credited`."""

    step: int
    microbatches: Microbatches


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteSum:
    """Write the step's open gradient sum to the home as shards, and start a new sum. Result: :class:`Sliced`."""

    step: int
    slices: int
    """Number of shards, of about equal length, into which the gradient sum is split. It must be the same for all sums of a step."""
    digests: bool = False
    """Whether to also hash the integers of each shard, for a receipt."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Written:
    """Hash and size of an object that a task has written to the home."""

    sha256: Sha256
    size_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Sliced:
    """The shards that a task has written; none = there was nothing to write. ``microbatches`` are those in a gradient sum."""

    slices: tuple[Written, ...]
    microbatches: Microbatches = ()
    digests: tuple[Sha256, ...] = ()
    """Hash of each shard's integers. Unlike the object's hash, it does not depend on the compression library."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AddSlices:
    """Reduce: add the same shard of several gradient sums, and write the total as a shard. Result: :class:`Written` or :class:`Unusable`.

    It does not depend on the loaded weights. It fails if two inputs have a microbatch in common.
    """

    step: int
    slice: int
    """Index, from 0, of the shard of the gradient that the reducer adds up."""
    slices: int
    parts: tuple[tuple[Sha256, Microbatches], ...]
    digests: tuple[Sha256, ...] = ()
    """Expected hash of the integers (``Sliced.digests``) of each of the first shards to be added; an empty one is not checked."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Unusable:
    """A reduction has failed, because an input is missing, not finite, another shard, or has other microbatches or digest than declared."""

    part: int
    """Index in ``AddSlices.parts`` of the gradient shard that the reducer could not add. Several entries may name the same object."""
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CompareSums:
    """Measure the distance of another PNode's sum of an open step from this PNode's own, for an audit. Result: :class:`Compared`.

    It fails if a shard is missing, is another one, or has another digest than its contributor has signed.
    """

    step: int
    microbatches: Microbatches
    own: tuple[Sha256, ...]
    claimed: tuple[Sha256, ...]
    digests: tuple[Sha256, ...]
    loss: float
    """Mean loss of the sum's examples, on which the tolerance depends."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Compared:
    distance: float
    """Distance of two gradient sums, as a multiple of the tolerance."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AddSum:
    """Add a shard of a gradient sum, even the updater's own, to the step's total gradient. Idempotent. Result: :class:`Gathered`.

    It fails if the object is another shard, has other microbatches than declared, or has one that was already added.
    """

    step: int
    slice: int
    slices: int
    sha256: Sha256
    microbatches: Microbatches


@dataclass(frozen=True, slots=True, kw_only=True)
class Gathered:
    microbatches: int
    """Number of microbatches that this shard of the total gradient now contains."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateModel:
    """Clip the total gradient and run the optimizer step. Fails if a shard lacks a microbatch. Result: :class:`ModelUpdated`."""

    step: int
    slices: int
    """Number of shards in which the weight update is written."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelUpdated:
    """Result of the optimizer step. If a VNode's weights are not finite, the update has no shards and the version is empty."""

    update: Sliced
    """The quantized weight update, which contributors apply. Its compressed bytes may differ between machines: compare versions."""
    version: str
    """Hash of the step and of the newest weights and quantization scales. It does not depend on how a process got them."""
    grad_scale: float
    metrics: tuple[tuple[str, float], ...]
    not_finite: tuple[VNodeId, ...]
    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class ApplyUpdate:
    """Apply the updater's quantized weight update of ``step`` to the local weights. Result: :class:`Applied`."""

    step: int
    slices: tuple[Sha256, ...]
    """Hashes of all shards of the update, in their order."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Applied:
    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteStates:
    """Write the state objects of these VNodes, as they are after the newest update. Result: :class:`StatesWritten`."""

    vnodes: tuple[VNodeId, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class StatesWritten:
    """Result of :class:`WriteStates`: (VNode, sha256, size in bytes) of each state object."""

    states: tuple[tuple[VNodeId, Sha256, int], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteWeights:
    """Write the weights and quantization scales of all but the frozen VNodes as shards, for a new contributor. Result: :class:`Sliced`."""

    slices: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Close:
    """Close the session and end the worker process. Tasks that are still running fail. Result: :class:`Closed`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Closed:
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class Measure:
    """Run kernels for about a second to find the process's numeric class and speed. Needs no session. Result: :class:`Measured`."""

    portable: bool
    """Whether the process uses the portable kernels."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Measured:
    numeric_class: str
    class_facts: tuple[str, ...]
    gflops: float
    """Measured speed of one thread."""


Task = Any

_KINDS: dict[str, type[Any]] = {
    kind.__name__: kind
    for kind in (
        *(Share, Open, Opened, Microbatch, MicrobatchDone, Credit, Credited, Forget),
        *(WriteSum, Written, Sliced, AddSlices, Unusable, CompareSums, Compared, AddSum, Gathered),
        *(UpdateModel, ModelUpdated, ApplyUpdate, Applied, WriteStates, StatesWritten, WriteWeights),
        *(Close, Closed, Measure, Measured),
    )
}


def pack(message: Any, content: Callable[[TensorRef], memoryview]) -> bytes:
    """Serializes a task or a result for another process: a line of JSON, then the bytes of its tensors."""
    tensors: list[memoryview] = []

    def plain(value: Any) -> Any:
        if isinstance(value, tuple):
            return [plain(each) for each in value]
        if isinstance(value, TensorRef):
            tensors.append(content(value))
            return {"shape": value.shape, "dtype": value.dtype, "bytes": len(tensors[-1])}
        if type(value).__name__ in _KINDS:
            return {"kind": type(value).__name__} | {
                field.name: plain(getattr(value, field.name)) for field in fields(value)
            }
        return value

    return b"".join((json.dumps(plain(message)).encode(), b"\n", *tensors))


def _no_tensor(shape: tuple[int, ...], dtype: str, data: memoryview) -> TensorRef:
    raise ValueError("results have no tensors")


def unpack(data: bytes, keep: Callable[[tuple[int, ...], str, memoryview], TensorRef] = _no_tensor) -> Any:
    """Deserializes the output of :func:`pack`. ``keep`` gets the shape, the dtype and the bytes of each tensor."""
    head, _, _ = data.partition(b"\n")
    rest, at = memoryview(data), len(head) + 1

    def made(value: Any) -> Any:
        nonlocal at
        if isinstance(value, list):
            return tuple(made(each) for each in value)
        if not isinstance(value, dict):
            return value
        if "kind" in value:
            return _KINDS[value.pop("kind")](**{name: made(each) for name, each in value.items()})
        first, at = at, at + value["bytes"]
        return keep(tuple(value["shape"]), value["dtype"], rest[first:at])

    return made(json.loads(head))
