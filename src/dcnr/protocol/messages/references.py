"""Values that several messages contain: references to examples, states, VNodes and PNodes, and inline tensors."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import DatasetId, Incarnation, PeerId, Sha256, VNodeId
from dcnr.protocol.messages.base import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class RowsRef(Message):
    """A reference to examples of a dataset. Columns are returned as tensors of shape [rows, ...] in the given order. A text dataset gives
    ``tokens`` and ``targets``, int64 [rows, context], ``targets[i] = tokens[i+1]``."""

    dataset: DatasetId
    split: str
    """``train`` or ``validation``."""
    context: int
    """Sequence length in tokens; 0 for column datasets."""
    rows: tuple[int, ...]
    columns: tuple[str, ...]
    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StateRef(Message):
    """The source of a VNode's state: a stored object or, with an empty ``sha256``, init(seed)."""

    vnode: VNodeId
    sha256: Sha256
    size_bytes: int
    token: str
    holder: tuple[Neighbour, ...] = ()
    """PNodes that hold the object, in the order in which to ask; empty = it is in the store. Earlier releases only ask the first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Location(Message):
    """The PNode and worker that host a VNode."""

    vnode: VNodeId
    peer: PeerId
    worker: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Neighbour(Message):
    """A PNode to connect to: its id, incarnation and addresses."""

    peer: PeerId
    incarnation: Incarnation
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class CostTargets(Message):
    """Number of valid targets of the whole step at one cost VNode: the divisor of its mean loss."""

    vnode: VNodeId
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class InlineTensor(Message):
    """A small input tensor by value (generation's prefix, explicit tensors). ``data`` is little endian, row-major."""

    column: str
    """Name of the model's input."""
    shape: tuple[int, ...]
    dtype: str
    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class OutputRef(Message):
    vnode: VNodeId
    slot: int
    last_position: bool = False
    """Whether only the last position of axis 1 is returned, as generation needs."""
