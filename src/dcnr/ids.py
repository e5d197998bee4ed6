"""Types for names and ids.

A name alone does not identify something that can restart or be placed again. Such things also have an
:class:`Incarnation` (one start of a process), an :data:`Epoch` (which orchestrator may command) or an :data:`Instance`
(which placement of a VNode is valid). The last two are indexes of a session's log.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import NewType

PeerId = NewType("PeerId", str)
"""Id of a PNode or orchestrator: 40 hexadecimal characters derived from its key, or 32 random ones in homes of the first release."""
VNodeId = NewType("VNodeId", str)
"""The id of a node in the model file."""
NetworkId = NewType("NetworkId", str)
"""sha256 of a model's definition, in hexadecimal."""
DatasetId = NewType("DatasetId", str)
"""sha256 of a dataset's manifest, in hexadecimal."""
SessionId = NewType("SessionId", str)
"""Id of a training run; with the prefix ``serve-``, of a read-only placement for inference; with ``audit-``, of a recomputation."""
Sha256 = NewType("Sha256", str)
"""A SHA-256 digest as 64 hexadecimal characters."""
LogIndex = NewType("LogIndex", int)
"""Position of an entry in a session's log, from 1."""
Epoch = NewType("Epoch", int)
"""Index of the newest ``Acquire`` entry: fences the commands of orchestrators."""
Instance = NewType("Instance", int)
"""Index of the entry that placed a VNode: fences frames, snapshots and caches."""

SERVING, AUDIT = "serve-", "audit-"


def sha256_of(data: bytes | bytearray | memoryview) -> Sha256:
    return Sha256(hashlib.sha256(data).hexdigest())


def is_hexadecimal(text: str, characters: int) -> bool:
    return len(text) == characters and set(text) <= set("0123456789abcdef")


def is_sha256(text: object) -> bool:
    return isinstance(text, str) and is_hexadecimal(text, 64)


def is_temporary(session: str) -> bool:
    """Whether a session id is that of an inference placement or an audit, which have no log of their own, not of a training run."""
    return session.startswith((SERVING, AUDIT))


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Incarnation:
    """One start of a process. A higher ``boot`` of a known peer means that the older process has ended and lost everything in its memory; a
    lower one is refused. ``nonce`` (32 hexadecimal characters) distinguishes copies of one home."""

    boot: int
    nonce: str


SHARED = "-shared"


def shared(session: SessionId) -> SessionId:
    """The name under which homes keep what contributors and updaters of the session send each other."""
    return SessionId(f"{session}{SHARED}")
