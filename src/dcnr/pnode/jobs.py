"""Jobs for a PNode's compute thread, their priorities, and the records of hosted VNode states."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from dcnr.ids import VNodeId
from dcnr.pnode import tasks
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Handle

CONTROL, BACKWARD, FORWARD = 0, 1, 2
"""Job priorities: state handling and optimizer steps first, then backward before forward (as in 1F1B); ties by (step, microbatch)."""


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
    """Record of a VNode's weights and optimizer state on this PNode. ``updates`` False: it is frozen, so it has no version."""

    ref: m.StateRef
    updates: bool
    version: int
    handle: Handle | None = None
    segments: frozenset[int] = frozenset()
    """Local segments that read this state. All must have finished every microbatch of a step before its optimizer step."""
    elsewhere: bool = False
    """Whether the state is loaded in the updater's worker process, and therefore has no handle here."""

    @property
    def here(self) -> bool:
        """Whether the state is loaded, in this process or in the updater's worker process."""
        return self.elsewhere or self.handle is not None


class Ids:
    """Generator of ids for tasks and transfers, unique in a process."""

    def __init__(self) -> None:
        self._last = 0

    def next(self) -> int:
        self._last += 1
        return self._last
