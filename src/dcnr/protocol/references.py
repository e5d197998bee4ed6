"""Values that several messages contain: references to examples, states, VNodes and PNodes, and inline tensors."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import DatasetId, Incarnation, PeerId, Sha256, VNodeId
from dcnr.protocol.base import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class RowsRef(Message):
    """A reference to rows of a dataset. Columns are returned as tensors of shape [rows, ...] in the given order.

    A text dataset gives ``tokens`` and ``targets``, int64 [rows, context], ``targets[i] = tokens[i+1]``.
    """

    dataset: DatasetId
    split: str
    """``train`` or ``validation``."""
    context: int
    """0 for column datasets."""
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
    """PNodes that keep the object, the one to ask first; empty = it is in the store. Earlier releases only ask the first one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Location(Message):
    """The place of a VNode, with the addresses of its PNode."""

    vnode: VNodeId
    peer: PeerId
    worker: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Neighbour(Message):
    """A PNode of the placement, with its incarnation."""

    peer: PeerId
    incarnation: Incarnation
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class CostTargets(Message):
    """Valid targets of the whole step at one cost VNode: the divisor of its mean."""

    vnode: VNodeId
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class InlineTensor(Message):
    """A small input tensor by value (generation's prefix, explicit tensors). ``data`` is little endian, row-major."""

    column: str
    """The name of the network's input."""
    shape: tuple[int, ...]
    dtype: str
    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class OutputRef(Message):
    vnode: VNodeId
    slot: int
    last_position: bool = False
    """Only the last position of axis 1 is wanted (generation)."""
