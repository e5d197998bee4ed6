"""The tasks for a PNode's worker, their order, and the states that they use."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from dcnr.ids import VNodeId
from dcnr.machine import Handle
from dcnr.pnode import tasks
from dcnr.protocol import messages as m

CONTROL, BACKWARD, FORWARD = 0, 1, 2
"""Order on a compute worker: state and updates, then backward, then forward; each by (step, microbatch)."""


@dataclass(slots=True, kw_only=True)
class Job:
    """A compute task that is ready to run. ``build`` creates it just before it starts, ``done`` takes its result."""

    rank: int
    step: int
    microbatch: int
    vnode: VNodeId
    build: Callable[[], tasks.Task]
    done: Callable[[Any], None]


@dataclass(slots=True, kw_only=True)
class HostedState:
    """A VNode's state on this PNode. ``updates`` False: it never changes, so it has no version."""

    ref: m.StateRef
    updates: bool
    version: int
    handle: Handle | None = None
    segments: frozenset[int] = frozenset()
    """Segments here that read it. All of them must have finished M microbatches before it is updated."""
    elsewhere: bool = False
    """It is in the process that updates the complete model."""

    @property
    def here(self) -> bool:
        """Whether it is loaded."""
        return self.elsewhere or self.handle is not None


class Ids:
    """Numbers for tasks and transfers, unique in a process."""

    def __init__(self) -> None:
        self._last = 0

    def next(self) -> int:
        self._last += 1
        return self._last
