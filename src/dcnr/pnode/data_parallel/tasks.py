"""Tasks for the process that computes microbatches of a session whose gradients are whole numbers, and may update the model.

They are run like those of :mod:`dcnr.pnode.tasks`, by a worker of their own (:class:`dcnr.runtime.process_worker.ProcessWorker`): microbatches
side by side, everything else in order. Credits and sums of a step that is over have no effect, and do not fail.

Objects lie in the home, by their sha256: states under the session, and sums, updates and complete weights, which others may need, under
:func:`~dcnr.ids.shared`. These three are written in slices, from 1 to :data:`dcnr.session.shards.SHARDS_MOST`, and each slice is an object.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, fields
from typing import Any

from dcnr.ids import SessionId, Sha256, VNodeId
from dcnr.ids import shared as shared
from dcnr.machine import TensorRef

Microbatches = tuple[int, ...]
"""Ascending numbers of microbatches."""
MEMBER_LOST = "a member of its group is lost"
"""The beginning of the reason for which a task fails, if that has nothing to do with the session."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Share:
    """What one machine of a group holds."""

    address: str
    """Of a member; '' = the leader."""
    vnodes: tuple[VNodeId, ...]
    threads: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Open:
    """Load the complete model as it is after ``step``. The first task of a session here. Result: :class:`Opened`.

    ``states``: the objects of VNodes. Those that are not named begin as the seed says. ``weights``: all slices of :class:`WriteWeights`,
    in their order, instead of them. It replaces a session that is open.
    """

    session: SessionId
    definition: str
    """As in the ticket, and so is the record."""
    record: str
    step: int
    states: tuple[tuple[VNodeId, Sha256], ...] = ()
    begin: bool = False
    """The states are those of another session: use only the weights."""
    weights: tuple[Sha256, ...] = ()
    updates: bool = False
    """Also keep the optimizer."""
    shares: tuple[Share, ...] = ()
    """If a group holds the model."""
    window: int = 0
    """Then: the number of microbatches that are computed at once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Opened:
    columns: tuple[str, ...]
    """Those that a microbatch needs, in their order."""
    version: str
    """As in :class:`ModelUpdated`."""
    earlier: str
    """The version that the next step reads. It is another one only with a delay."""
    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Microbatch:
    """Compute a microbatch of the step after that of the weights, or with a delay of one of the next two. Its gradient waits for :class:`Credit`. Result: :class:`MicrobatchDone`.

    It fails if the update of its step comes before it is complete: nobody needs it then.
    """

    step: int
    microbatch: int
    columns: tuple[TensorRef, ...]
    """The rows, by column as in :class:`Opened`."""
    valid_targets: tuple[int, ...]
    """For each cost, of the whole step."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MicrobatchDone:
    losses: tuple[float, ...]
    """Of each cost, unweighted."""
    squares: tuple[tuple[str, float], ...]
    """For each activation that a metric of the network names, the metric and its sum of squares."""
    finite: bool
    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Credit:
    """Of the microbatches that wait, add these to the sum of the step, and forget ``dropped``. Others stay. A repetition has no effect.
    Result: :class:`Credited`."""

    step: int
    microbatches: Microbatches
    dropped: Microbatches = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Credited:
    """``missing``: those that were neither here nor credited before, because this process has started since."""

    missing: Microbatches


@dataclass(frozen=True, slots=True, kw_only=True)
class Forget:
    """Forget microbatches, whether they wait or have credit, and all sums that have some of them. They may be computed again. Result:
    :class:`Credited`."""

    step: int
    microbatches: Microbatches


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteSum:
    """Write what was credited since the last sum of the step, and begin a new one. Result: :class:`Sliced`."""

    step: int
    slices: int
    """There are exactly this many, with about equal numbers of values. All sums of a step must have the same number."""
    digests: bool = False
    """Also hash the numbers of each slice."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Written:
    """An object in the home."""

    sha256: Sha256
    size_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Sliced:
    """Something that was written in slices. Without any, there was nothing to write. ``microbatches``: of a sum."""

    slices: tuple[Written, ...]
    microbatches: Microbatches = ()
    digests: tuple[Sha256, ...] = ()
    """Other than the hashes of the objects, they do not depend on the library that codes them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AddSlices:
    """Add the same slice of several sums, and write the total, which is that slice of a sum, too. Result: :class:`Written` or
    :class:`Unusable`.

    The weights may be those of any step. Fails if two parts have a microbatch in common.
    """

    step: int
    slice: int
    """From 0."""
    slices: int
    parts: tuple[tuple[Sha256, Microbatches], ...]
    digests: tuple[Sha256, ...] = ()
    """Of the first parts, as in :class:`Sliced`; an empty one is not compared."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Unusable:
    """A part is missing or not finite, is another slice, or has other microbatches or another digest than it is said to have."""

    part: int
    """From 0. Several may name the same object."""
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class AddSum:
    """Add a slice of a sum to the gradient of the step. Its own are added in the same way. Result: :class:`Gathered`.

    A repetition has no effect. Fails if it is another slice, or has other microbatches than these, or one that this slice has already.
    """

    step: int
    slice: int
    slices: int
    sha256: Sha256
    microbatches: Microbatches


@dataclass(frozen=True, slots=True, kw_only=True)
class Gathered:
    microbatches: int
    """How many this slice of the gradient has now."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateModel:
    """Clip the gradient and update all VNodes. Result: :class:`ModelUpdated`. Fails if a slice of the gradient lacks a microbatch."""

    step: int
    slices: int
    """Of the update."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelUpdated:
    """If a VNode is not finite, the update has no slices and the version is empty."""

    update: Sliced
    """Others make the same weights from it. Equal updates may be coded differently on different machines: compare versions."""
    version: str
    """The sha256 of the step and of all newest published weights and widths. It does not depend on how a process got them."""
    grad_scale: float
    metrics: tuple[tuple[str, float], ...]
    not_finite: tuple[VNodeId, ...]
    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class ApplyUpdate:
    """Make the weights after ``step`` from those before it. Result: :class:`Applied`."""

    step: int
    slices: tuple[Sha256, ...]
    """All of the update, in their order."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Applied:
    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteStates:
    """Write the state objects of these VNodes, as they are after the newest update. Result: :class:`StatesWritten`."""

    vnodes: tuple[VNodeId, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class StatesWritten:
    """(VNode, sha256, bytes)."""

    states: tuple[tuple[VNodeId, Sha256, int], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteWeights:
    """Write what a new contributor needs: the weights of all VNodes, and the widths of the next gradients. Result: :class:`Sliced`.

    The process need not be one that updates.
    """

    slices: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Close:
    """End the session here, and the process. Result: :class:`Closed`. Tasks that are still open fail."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Closed:
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class Measure:
    """Compute a second, to find the numeric class of this process. It needs no session. Result: :class:`Measured`."""

    portable: bool
    """Whether it has the portable kernels."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Measured:
    numeric_class: str
    class_facts: tuple[str, ...]
    gflops: float
    """Of one thread."""


Task = Any

_KINDS: dict[str, type[Any]] = {
    kind.__name__: kind
    for kind in (
        *(Share, Open, Opened, Microbatch, MicrobatchDone, Credit, Credited, Forget),
        *(WriteSum, Written, Sliced, AddSlices, Unusable, AddSum, Gathered),
        *(UpdateModel, ModelUpdated, ApplyUpdate, Applied, WriteStates, StatesWritten, WriteWeights),
        *(Close, Closed, Measure, Measured),
    )
}


def pack(message: Any, content: Callable[[TensorRef], memoryview]) -> bytes:
    """A task or a result for another process: a line of JSON, then the bytes of its tensors."""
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
    """What :func:`pack` was given. ``keep`` gets the shape, the dtype and the bytes of each tensor."""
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
