"""Liveness checks: leaving hosts hand over their VNodes or learn why not, and peer snapshots ("marks" in the invariants) complete.

During a fault nothing is checked, and delays are counted from its end.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable
from dataclasses import dataclass

from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.timeline import Timeline
from dcnr.devtools.sim.violation import Violation
from dcnr.ids import PeerId, SessionId, is_temporary
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol import messages as m
from dcnr.protocol.session.log import Entry, Kind

MOVE_STEPS = 8
"""Steps that a session may begin before it hands over a leaving host's VNodes: during the placement search, during a running snapshot or
checkpoint, and the step whose state moves. If many steps are in flight at once, half of this number may follow them."""
HELD_STEPS = 3
"""Most steps whose states a replica holder may keep: the newest peer snapshot, one in progress, and one whose end it has not learned yet."""
HELD_FOR_AUDITS = 4
"""Additional steps whose states a replica holder may keep in a community, because pending audits recompute from them."""


@dataclass(slots=True)
class _PeerSnapshots:
    """Progress of a session's peer snapshots since its owner or placement last changed."""

    recipe: Recipe
    owner: PeerId
    began_us: float = math.inf
    """Time at which the session began its first step after its owner or placement last changed."""
    requested_us: int | None = None
    """Time at which the running peer snapshot was requested."""
    requested_step: int = 0
    step: int = 0
    """Newest step for which a peer snapshot was requested, or should have been."""
    requested: bool = False
    """Whether any peer snapshot was requested since the session's owner or placement last changed, whatever its result."""


class LivenessChecker:
    """Checks the invariants Leaver, MarksWhole and ShelfBounded. ``patience_us``: allowed delay of a peer snapshot; 0 = not checked.
    ``move_us``: allowed delay of a move, if :data:`MOVE_STEPS` steps were opened meanwhile."""

    def __init__(self, world: Timeline, patience_us: int, move_us: int, community: bool) -> None:
        self._world = world
        self._community = community
        self._patience_us = patience_us
        self._move_us = move_us
        self.disturbed_until_us = 0
        self.may_read: Callable[[Process], bool] = lambda pnode: True
        """Whether a PNode may keep the sessions' states."""
        self._drained: set[tuple[str, int]] = set()
        self._hosted: dict[tuple[str, int], dict[SessionId, tuple[int, int]]] = {}
        """Sessions that each leaving PNode still hosts, with the time and step from which the delay of their move is counted."""
        self._opened_step: dict[SessionId, int] = {}
        self._open_steps_most: dict[SessionId, int] = {}
        """Per session, the number of steps that its pipeline may have in flight at once."""
        self._snapshots: dict[SessionId, _PeerSnapshots] = {}
        self._snapshot_failed: set[SessionId] = set()
        """Sessions in which a peer snapshot has failed, so that they may back off."""
        self.completed = 0
        """Number of completed peer snapshots."""

    def disturb(self, lasts_us: int = 0) -> None:
        self.disturbed_until_us = max(self.disturbed_until_us, self._world.now_us + lasts_us)

    # --- leaving -------------------------------------------------------------------------------------------

    def is_leaving(self, process: Process) -> bool:
        """Whether a PNode is to hand over its VNodes: it is drained, or its newest heartbeat says that it leaves."""
        key = (process.name, process.life)
        return key in self._drained or key in self._hosted

    def drain(self, process: Process, *, on: bool) -> None:
        """Record that a PNode is drained, or available again."""
        if on:
            self._drained.add((process.name, process.life))
        else:
            self._drained.discard((process.name, process.life))

    def on_shutdown(self, process: Process) -> None:
        """Check that a PNode that got a shutdown signal exits within ``leave_patience_s``."""
        life, limits = process.life, self._world.limits

        def check_ended() -> None:
            if process.life == life:
                raise Violation("Leaver", f"{process.name} got a signal more than {limits.leave_patience_s:g} s ago")

        self._world.after(int(1.1e6 * limits.leave_patience_s) + 1_000_000, check_ended, process)

    def heartbeat(self, process: Process, heartbeat: m.Heartbeat) -> None:
        key, now_us = (process.name, process.life), self._world.now_us
        before = self._hosted.pop(key, {})
        if not heartbeat.leaving and key not in self._drained:
            return
        hosted = self._hosted[key] = {}
        for session in (p.session for p in heartbeat.progress if not is_temporary(p.session)):
            step = self._opened_step.get(session, 0)
            since_us, since_step = hosted[session] = before.get(session, (now_us, step))
            if since_us <= self.disturbed_until_us:
                hosted[session] = (now_us, step)
            elif (
                self._patience_us
                and now_us - since_us > self._move_us
                and step - since_step >= self._move_steps(session)
            ):
                raise Violation("Leaver", f"session {session} opens {step - since_step} more steps without an answer")

    def _move_steps(self, session: SessionId) -> int:
        return max(MOVE_STEPS, MOVE_STEPS // 2 + self._open_steps_most.get(session, 0))

    def move_refused(self, process: Process, session: SessionId) -> None:
        """Record that a leaving PNode was told why it must keep hosting the session."""
        self._hosted.get((process.name, process.life), {}).pop(session, None)

    def move_given_up(self, session: SessionId) -> None:
        """Record that the owner abandoned a move that paused the session for too long. It will retry."""
        for hosted in self._hosted.values():
            hosted.pop(session, None)

    # --- peer snapshots ------------------------------------------------------------------------------------

    def entry(self, session: SessionId, entry: Entry, recipe: Recipe) -> None:
        """Reset the tracking of peer snapshots if a log entry changes the session's owner or placement."""
        if entry.kind not in (Kind.COMMIT, Kind.DROP, Kind.INVALIDATE):
            self._snapshots[session] = _PeerSnapshots(recipe, entry.author.peer)

    def sent(self, process: Process, message: m.Message) -> None:
        match message:
            case m.SnapshotAt(session=session, step=step, guard=guard):
                snapshots = self._snapshots[session]
                snapshots.step = max(snapshots.step, step)
                if guard and snapshots.requested_us is None:
                    snapshots.requested = True
                    snapshots.requested_us, snapshots.requested_step = self._world.now_us, step
            case m.Marked(session=session, step=step) if process.role == "orchestrator":
                snapshots = self._snapshots[session]
                if step and snapshots.requested_us is not None and step >= snapshots.requested_step:
                    self.completed += 1
                    snapshots.requested_us = None
            case m.Abandoned(session=session):
                self._snapshots[session].requested_us = None
                self._snapshot_failed.add(session)
            case m.SnapshotFailed(session=session) | m.SnapshotAnswer(session=session, accepted=False):
                self._snapshot_failed.add(session)
            case m.Tickets(session=session, window=window) if session in self._snapshots:
                self._open_steps_most[session] = -(-window // self._snapshots[session].recipe.microbatches)
            case m.Work(session=session, step=step):
                self._opened_step[session] = step
            case m.OpenMicrobatch(session=session, step=step):
                self._opened(process, session, step)

    def _opened(self, owner: Process, session: SessionId, step: int) -> None:
        """Check MarksWhole: a requested peer snapshot completes, and the next one is requested as soon as it is due."""
        snapshots, world = self._snapshots[session], self._world
        self._opened_step[session] = step
        if owner.peer != snapshots.owner:
            return  # It is deposed, and its steps say nothing about the schedule of its successor.
        if snapshots.began_us == math.inf:
            snapshots.began_us, snapshots.step = world.now_us, max(snapshots.step, step)
            return
        late_us = world.now_us - max(snapshots.requested_us or 0, self.disturbed_until_us)
        if snapshots.requested_us is not None and 0 < self._patience_us < late_us:
            raise Violation("MarksWhole", f"a mark of session {session} is neither complete nor given up")
        recipe = snapshots.recipe
        due = step == recipe.steps or (recipe.checkpoint_every > 0 and step % recipe.checkpoint_every == 0)
        if step <= snapshots.step or due:
            return
        snapshots.step = step
        undisturbed = self.disturbed_until_us < snapshots.began_us and session not in self._snapshot_failed
        calm = self._patience_us > 0 and undisturbed
        least_us = 1.1e6 * world.limits.peer_snapshot_least_s
        hosts = [p for p in world.processes if p.role == "pnode" and self.may_read(p)]
        ready = len(hosts) > 1 and all(p.machine is not None and owner.peer in p.links for p in hosts)
        ready = ready and not any(self.is_leaving(p) for p in hosts)
        if calm and ready and not snapshots.requested and world.now_us - snapshots.began_us > least_us:
            raise Violation("MarksWhole", f"step {step} of session {session} is opened, and no mark was requested yet")

    def on_snapshot_held(self, holder: Process, session: SessionId) -> None:
        """Check ShelfBounded: a replica holder drops superseded states from its snapshot store."""
        kept = (json.loads(data) for (of, _), data in holder.guarded.items() if of == session)
        steps = {value["version"] if "version" in value else value["name"][1] for value in kept}  # The step of a sum.
        steps_most = HELD_STEPS + HELD_FOR_AUDITS if self._community else HELD_STEPS
        if self._patience_us > 0 and len(steps) > steps_most:
            raise Violation("ShelfBounded", f"{holder.name} keeps states of steps {sorted(steps)} for others")
