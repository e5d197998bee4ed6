"""Checks what must happen without faults: leaving hosts hand over their VNodes or learn why not, and marks are completed.

During a fault nothing is checked, and delays are counted from its end.
"""

from __future__ import annotations

import json
import math
from dataclasses import dataclass

from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.timeline import Timeline
from dcnr.devtools.sim.violation import Violation
from dcnr.ids import SessionId, is_temporary
from dcnr.protocol import messages as m
from dcnr.session.log import Entry, Kind
from dcnr.session.recipe import Recipe

MOVE_STEPS = 8
"""Steps that may be opened before a move: while a placement is computed, during a current mark or commit, and the step whose
state is kept. Half of them may come after all that were open at once, if these are many."""
SHELVED = 3
"""Largest number of steps whose states a PNode keeps for others: the newest mark, one in progress, and one whose end it has not
learned yet."""
AUDITED = 4
"""Further ones in a community: those from which audits start, before intervals that are not settled."""


@dataclass(slots=True)
class _Marking:
    """The marks of a session since the last change of its owner or placement."""

    recipe: Recipe
    began_us: float = math.inf
    """When its first step was opened."""
    asked_us: int | None = None
    """When the mark in progress was requested."""
    asked_step: int = 0
    step: int = 0
    """The newest step for which a mark was requested, or should have been."""
    asked: bool = False
    """Whether a mark was requested, with any result."""


class Calm:
    """See the module's docstring. ``patience_us``: allowed delay of a mark; 0 = not checked. ``move_us``: allowed delay of a
    move, if :data:`MOVE_STEPS` were opened meanwhile."""

    def __init__(self, world: Timeline, patience_us: int, move_us: int, community: bool) -> None:
        self._world = world
        self._community = community
        self._patience_us = patience_us
        self._move_us = move_us
        self.troubled_until_us = 0
        self._drained: set[tuple[str, int]] = set()
        self._hosted: dict[tuple[str, int], dict[SessionId, tuple[int, int]]] = {}
        """Leaving PNodes by (process, life): their sessions, since when these are late, and their step at that time."""
        self._opened_step: dict[SessionId, int] = {}
        self._at_once: dict[SessionId, int] = {}
        """Steps that may be open at the same time."""
        self._marking: dict[SessionId, _Marking] = {}
        self._no_marks: set[SessionId] = set()
        """Sessions with a failed mark, which may have marks less often."""
        self.whole = 0
        """Number of completed marks."""

    def trouble(self, lasts_us: int = 0) -> None:
        self.troubled_until_us = max(self.troubled_until_us, self._world.now_us + lasts_us)

    # --- leaving -------------------------------------------------------------------------------------------

    def is_leaving(self, process: Process) -> bool:
        """Whether the process leaves: it got a signal, or its newest heartbeat says so."""
        key = (process.name, process.life)
        return key in self._drained or key in self._hosted

    def drain(self, process: Process, *, on: bool) -> None:
        """The process is drained, or available again."""
        if on:
            self._drained.add((process.name, process.life))
        else:
            self._drained.discard((process.name, process.life))

    def told_to_end(self, process: Process) -> None:
        """Check that no leaving process waits too long for its VNodes to move."""
        life, limits = process.life, self._world.limits

        def look() -> None:
            if process.life == life:
                raise Violation("Leaver", f"{process.name} got a signal more than {limits.leave_patience_s:g} s ago")

        self._world.after(int(1.1e6 * limits.leave_patience_s) + 1_000_000, look, process)

    def heartbeat(self, process: Process, beat: m.Heartbeat) -> None:
        key, now_us = (process.name, process.life), self._world.now_us
        before = self._hosted.pop(key, {})
        if not beat.leaving and key not in self._drained:
            return
        hosted = self._hosted[key] = {}
        for session in (p.session for p in beat.progress if not is_temporary(p.session)):
            step = self._opened_step.get(session, 0)
            since_us, since_step = hosted[session] = before.get(session, (now_us, step))
            if since_us <= self.troubled_until_us:
                hosted[session] = (now_us, step)
            elif (
                self._patience_us
                and now_us - since_us > self._move_us
                and step - since_step >= self._move_steps(session)
            ):
                raise Violation("Leaver", f"session {session} opens {step - since_step} more steps without an answer")

    def _move_steps(self, session: SessionId) -> int:
        return max(MOVE_STEPS, MOVE_STEPS // 2 + self._at_once.get(session, 0))

    def move_refused(self, process: Process, session: SessionId) -> None:
        """The process learns why it still hosts the session."""
        self._hosted.get((process.name, process.life), {}).pop(session, None)

    def move_given_up(self, session: SessionId) -> None:
        """The owner gave up a move because the session had to stop for too long. It will try again."""
        for hosted in self._hosted.values():
            hosted.pop(session, None)

    # --- marks ---------------------------------------------------------------------------------------------

    def entry(self, session: SessionId, entry: Entry, recipe: Recipe) -> None:
        """Start again, because the owner or the placement has changed."""
        if entry.kind not in (Kind.COMMIT, Kind.DROP, Kind.INVALIDATE):
            self._marking[session] = _Marking(recipe)

    def sent(self, process: Process, message: m.Message) -> None:
        match message:
            case m.SnapshotAt(session=session, step=step, guard=guard):
                marking = self._marking[session]
                marking.step = max(marking.step, step)
                if guard and marking.asked_us is None:
                    marking.asked, marking.asked_us, marking.asked_step = True, self._world.now_us, step
            case m.Marked(session=session, step=step) if process.role == "orchestrator":
                marking = self._marking[session]
                if step and marking.asked_us is not None and step >= marking.asked_step:
                    self.whole += 1
                    marking.asked_us = None
            case m.Abandoned(session=session):
                self._marking[session].asked_us = None
                self._no_marks.add(session)
            case m.SnapshotFailed(session=session) | m.SnapshotAnswer(session=session, accepted=False):
                self._no_marks.add(session)
            case m.Tickets(session=session, window=window) if session in self._marking:
                self._at_once[session] = -(-window // self._marking[session].recipe.microbatches)
            case m.Work(session=session, step=step):
                self._opened_step[session] = step
            case m.OpenMicrobatch(session=session, step=step):
                self._opened(process, session, step)

    def _opened(self, owner: Process, session: SessionId, step: int) -> None:
        """MarksWhole: a requested mark is completed, and the next one is requested as soon as it is due."""
        marking, world = self._marking[session], self._world
        self._opened_step[session] = step
        if marking.began_us == math.inf:
            marking.began_us, marking.step = world.now_us, max(marking.step, step)
            return
        late_us = world.now_us - max(marking.asked_us or 0, self.troubled_until_us)
        if marking.asked_us is not None and 0 < self._patience_us < late_us:
            raise Violation("MarksWhole", f"a mark of session {session} is neither complete nor given up")
        recipe = marking.recipe
        due = step == recipe.steps or (recipe.checkpoint_every > 0 and step % recipe.checkpoint_every == 0)
        if step <= marking.step or due:
            return
        marking.step = step
        calm = self._patience_us > 0 and self.troubled_until_us < marking.began_us and session not in self._no_marks
        least_us = 1.1e6 * world.limits.peer_snapshot_least_s
        hosts = [p for p in world.processes if p.role == "pnode"]
        ready = len(hosts) > 1 and all(p.machine is not None and owner.peer in p.links for p in hosts)
        ready = ready and not any(self.is_leaving(p) for p in hosts)
        if calm and ready and not marking.asked and world.now_us - marking.began_us > least_us:
            raise Violation("MarksWhole", f"step {step} of session {session} is opened, and no mark was requested yet")

    def shelved(self, keeper: Process, session: SessionId) -> None:
        """ShelfBounded: PNodes drop superseded states that they kept for others."""
        kept = (json.loads(data) for (of, _), data in keeper.guarded.items() if of == session)
        steps = {value["version"] if "version" in value else value["name"][1] for value in kept}  # The step of a sum.
        if self._patience_us > 0 and len(steps) > SHELVED + AUDITED * self._community:
            raise Violation("ShelfBounded", f"{keeper.name} keeps states of steps {sorted(steps)} for others")
