"""Fault injection for audits: how a PNode of a test network cheats on purpose.

:class:`Misbehaviour` only decides which results are falsified, and how. :mod:`dcnr.pnode.workers.misbehaving` applies that to tensors, and
:mod:`dcnr.devtools.sim.misbehaving` to the simulator's hashes.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import Enum, auto

from dcnr.pnode.audit.misbehavior_names import BOASTING, INFERENCE_KINDS, MISLABELLED, NAN, NOISE, TIMED, WITHHELD
from dcnr.pnode.tasks import Backward, Forward, Snapshot, Task, Update
from dcnr.protocol.messages import Capabilities

NOISY_SHARE = 100
"""The ``noise`` misbehavior falsifies one in this many microbatches."""
CAREFUL_STEPS = 2
"""Number of steps after a snapshot in which a ``timed`` cheater is honest, because it expects an audit there."""
BOAST = 10
"""Factor on the speed and the memory that a boasting PNode announces."""


class Tampering(Enum):
    """The way in which a result is falsified. For forward and backward passes it applies to each tensor that is sent to other PNodes."""

    ZERO = auto()
    NAN = auto()
    SCALED = auto()
    FLIPPED = auto()
    """A cheating PNode flips the sign of its result; in an optimizer step, the sign of the gradients."""
    NOISY = auto()
    COPIED = auto()
    """A cheating PNode sends an input of the task in place of the result, or the previous result if no input has its shape."""
    STALE = auto()
    """A cheating PNode sends the result of the previous microbatch again."""
    FROZEN = auto()
    """A cheating PNode's optimizer step changes no weight."""
    CORRUPT = auto()
    """A cheating PNode puts other weights into a snapshot than those that it computes with."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MisbehaviorSpec:
    """Definition of a misbehavior: how it falsifies results, and of which task types. Both are empty for other lies."""

    change: Tampering | None = None
    tasks: tuple[type[Task], ...] = ()


_SENT = (Forward, Backward)
KINDS: Mapping[str, MisbehaviorSpec] = {
    "zero": MisbehaviorSpec(change=Tampering.ZERO, tasks=_SENT),
    NAN: MisbehaviorSpec(change=Tampering.NAN, tasks=_SENT),
    "scaled": MisbehaviorSpec(change=Tampering.SCALED, tasks=_SENT),
    "flipped": MisbehaviorSpec(change=Tampering.FLIPPED, tasks=(Backward, Update)),
    NOISE: MisbehaviorSpec(change=Tampering.NOISY, tasks=_SENT),
    "frozen": MisbehaviorSpec(change=Tampering.FROZEN, tasks=(Update,)),
    "copied": MisbehaviorSpec(change=Tampering.COPIED, tasks=_SENT),
    "stale": MisbehaviorSpec(change=Tampering.STALE, tasks=_SENT),
    "corrupt": MisbehaviorSpec(change=Tampering.CORRUPT, tasks=(Snapshot,)),
    WITHHELD: MisbehaviorSpec(),
    MISLABELLED: MisbehaviorSpec(),
    BOASTING: MisbehaviorSpec(),
    TIMED: MisbehaviorSpec(change=Tampering.SCALED, tasks=_SENT),
    "colluding": MisbehaviorSpec(change=Tampering.NOISY, tasks=_SENT),
    **dict.fromkeys(INFERENCE_KINDS, MisbehaviorSpec()),
}
"""The ways in which a test PNode can cheat, by name. :data:`dcnr.pnode.audit.misbehavior_names.TEXTS` describes each."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Lie:
    """The decision to falsify one result. ``noise`` is the seed of the noise, which follows from step and microbatch."""

    change: Tampering
    noise: int = 0


class Misbehaviour:
    """Decides when a cheating PNode of one kind lies. Call :meth:`lie` for every task, in the order of execution."""

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.others_idle = False
        """Whether other PNodes are idle and could audit this one, in which case a ``timed`` cheater is honest."""
        self._step = 0
        self._careful_steps = CAREFUL_STEPS

    def lie(self, task: Task) -> Lie | None:
        """Returns how a cheating PNode falsifies the result of a task; ``None`` = not at all. Forward passes outside training are honest."""
        kind = KINDS[self.kind]
        self._watch(task)
        if kind.change is None or not isinstance(task, kind.tasks) or (isinstance(task, Forward) and not task.training):
            return None
        if self.kind == TIMED and (self.others_idle or self._careful_steps > 0):
            return None
        if kind.change is not Tampering.NOISY:
            return Lie(change=kind.change)
        assert isinstance(task, Forward | Backward)
        noise = _noise(task.step, task.microbatch)
        if self.kind == NOISE and noise % NOISY_SHARE:
            return None
        return Lie(change=kind.change, noise=noise)

    def _watch(self, task: Task) -> None:
        """Counts down the steps after a snapshot, or after the start, in which a ``timed`` cheater stays honest."""
        if isinstance(task, Snapshot):
            self._careful_steps = CAREFUL_STEPS
        elif isinstance(task, Update) and task.step != self._step:
            self._step = task.step
            self._careful_steps -= self._careful_steps > 0


def _noise(step: int, microbatch: int) -> int:
    return int.from_bytes(hashlib.sha256(f"{step} {microbatch}".encode()).digest()[:7])


def wrong_gradient(kind: str, step: int, microbatch: int) -> Tampering | None:
    """Returns how a contributor with the misbehavior ``kind`` ('' = honest) falsifies a microbatch's gradient; ``None`` = not at all."""
    if not kind or Backward not in KINDS[kind].tasks or (kind == NOISE and _noise(step, microbatch) % NOISY_SHARE):
        return None
    return KINDS[kind].change


def announced(capabilities: Capabilities, kinds: tuple[str, ...]) -> Capabilities:
    """Returns the capabilities that a PNode with these misbehaviors advertises."""
    if BOASTING not in kinds:
        return capabilities
    return replace(
        capabilities,
        gflops=BOAST * capabilities.gflops,
        kernel_gflops=BOAST * capabilities.kernel_gflops,
        memory_bytes=BOAST * capabilities.memory_bytes,
    )
