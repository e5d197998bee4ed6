"""Injects a scenario's faults. Each is triggered by an opened step, a log entry or a time, so faults also hit recoveries."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from functools import partial

from dcnr.devtools.sim.checkers import SessionChecker
from dcnr.devtools.sim.client import TrainingClient
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.scenario import PROMPT_US, Scenario, ScenarioFault
from dcnr.devtools.sim.world import World
from dcnr.ids import VNodeId
from dcnr.protocol.machine import Effect, Send
from dcnr.protocol.messages import ChangePerson, DrainNode, OpenMicrobatch, PersonList, Work
from dcnr.protocol.session.log import Kind, object_key

NOTICED_US = 15_000_000
"""Time within which a running owner detects the loss of a PNode."""
SLOW = 16
"""Factor by which the fault ``slow`` stretches a PNode's compute times."""


def owner_of(pnode: Process) -> str:
    """The name of the person who owns a member's PNode."""
    return f"owner of {pnode.name}"


class Faults:
    """Schedules a scenario's faults in a world and injects them."""

    def __init__(
        self,
        world: World,
        clients: list[TrainingClient],
        orchestrators: list[Process],
        pnodes: list[Process],
        scenario: Scenario,
    ) -> None:
        self._world = world
        self._clients = clients
        self._orchestrators = orchestrators
        self._pnodes = pnodes
        self._scenario = scenario
        self._waiting: dict[tuple[str, int], list[ScenarioFault]] = {}
        self.last_us = 0
        """Virtual time at which all faults that were injected so far are over."""
        self.struck: list[str] = []
        self.resume_due: list[TrainingClient] = []
        self.late = {pnodes[fault.first % len(pnodes)] for fault in scenario.faults if fault.kind == "join"}
        """PNodes that join late, started by the fault ``join``."""
        self._opened = 0
        for fault in scenario.faults:
            if fault.trigger == "time":
                world.at_us(fault.when, partial(self._inject, fault))
            else:
                self._waiting.setdefault((fault.trigger, fault.when), []).append(fault)
        for time_us in scenario.breaks_us:
            world.at_us(time_us, self._break_random_link)
        self._entries: Counter[tuple[str, str]] = Counter()
        """Number of durable log entries by session and kind, to trigger the faults that wait for the n-th rollback or takeover."""
        world.on_effect = self._effect
        world.on_entry = self._entry

    def token(self, number: int) -> None:
        """Trigger the faults that wait until the inference clients have received ``number`` tokens in total."""
        self._trigger("token", number)

    def _effect(self, process: Process, effect: Effect) -> None:
        if isinstance(effect, Send) and isinstance(effect.message, OpenMicrobatch | Work):
            step = effect.message.step
            if step > self._opened:
                self._opened = step
                self._trigger("step", step)

    def _entry(self, session: str, index: int, kind: str) -> None:
        self._trigger("entry", index)
        self._trigger("verdict", len(self._world.checker.of(session).state.audits.verdicts))
        self._entries[session, kind] += 1
        if kind in (Kind.ROLLBACK, Kind.ACQUIRE):
            self._trigger(kind.lower(), self._entries[session, kind])

    def _trigger(self, name: str, number: int) -> None:
        for fault in self._waiting.pop((name, number), []):
            self._world.after(fault.delay_us, partial(self._inject, fault))

    def _ends_in(self, after_us: int, *, disturbs: bool = True) -> None:
        """Record that a fault ends after ``after_us``. ``disturbs``: suspend the liveness checks until then."""
        self.last_us = max(self.last_us, self._world.now_us + after_us)
        if disturbs:
            self._world.liveness.disturb(after_us)

    def _inject(self, fault: ScenarioFault) -> None:
        world = self._world
        if self._all_sessions_ended() and fault.kind not in ("answering", "join"):
            return
        pnode = self._pnodes[fault.first % len(self._pnodes)]
        other = self._pnodes[fault.second % len(self._pnodes)]
        orchestrator = self._pick_orchestrator(fault)
        causes = 0
        match fault.kind:
            case "crash":
                causes = self._crash(pnode, fault)
            case "updater" if (updater := self._updater(fault)) is not None:
                pnode = updater
                causes = self._crash(pnode, fault)
            case "join" if not pnode.life:
                world.start(pnode)
                self._ends_in(1_000_000)
            case "slow":
                task_us = int(self._scenario.compute_us[1] * pnode.speed * SLOW)
                causes = int(task_us > 1e6 * world.limits.task_age_floor_s)  # Such a task counts as hanging.
                self._ends_in(fault.duration_us + task_us, disturbs=False)  # The last slow one may end that late.
                self._temporary(
                    fault, partial(self._slow, pnode), f"{pnode.name} is slow", f"{pnode.name} is fast again"
                )
            case "orchestrator":
                # Its hosts continue. Other faults are not noticed before it is back.
                self._crash(orchestrator, fault)
            case "answering":
                causes = self._kill_replica(fault)
            case "pause" if pnode.machine is not None and not pnode.paused:
                causes = int(fault.duration_us > (300_000 if self._links_break() else 4_000_000))
                self._pause(pnode, fault)
            case "pause_orchestrator" if orchestrator.machine is not None and not orchestrator.paused:
                causes = int(fault.duration_us > 300_000 and self._links_break())
                self._pause(orchestrator, fault)
            case "break":
                links = world.network.links()
                if links:
                    link = links[fault.first % len(links)]
                    causes = int(fault.coin or self._scenario.latency_us[1] > PROMPT_US)
                    world.line(None, f"link {link.dialler.name} - {link.acceptor.name} breaks")
                    world.network.break_link(link, "reset", slow=fault.coin)
                    self._ends_in(5_000_000)
            case "cut" if pnode is not other:
                causes = 2
                self._cut(pnode, other, fault)
            case "cut_orchestrator":
                causes = 1
                self._cut(pnode, orchestrator, fault)
            case "store":
                away = partial(setattr, world.store, "away")
                self._temporary(fault, away, "the store is away", "the store is back")
            case "read_only":
                read_only = partial(setattr, world.store, "read_only")
                self._temporary(fault, read_only, "the store takes no writes", "the store takes writes again")
            case "cut_store" if orchestrator.name not in world.store.cut_from:
                name, cut_from = orchestrator.name, world.store.cut_from
                self._temporary(
                    fault,
                    lambda on: cut_from.add(name) if on else cut_from.discard(name),
                    f"{name} does not reach the store",
                    f"{name} reaches the store again",
                )
            case "compute":
                causes = 1 + int(fault.coin)
                pnode.fail_next += causes
                self._ends_in(2_000_000)
            case "leave" if pnode.machine is not None:
                # Its VNodes move elsewhere, if there is enough time.
                causes = 1
                world.shutdown(pnode, "SIGTERM")
                self._restart(pnode, fault, disturbs=False)
            case "drain" if pnode.machine is not None:
                self._drain(pnode, orchestrator, on=True)
                world.after(fault.duration_us, lambda: self._drain(pnode, orchestrator, on=False))
                self._ends_in(fault.duration_us + 1_000_000, disturbs=False)
            case "remove" if orchestrator.machine is not None:
                causes = 1
                self._remove_owner(pnode, orchestrator)
            case "full" if not pnode.full:
                disk = f"the disk of {pnode.name}"
                self._temporary(fault, partial(setattr, pnode, "full"), f"{disk} is full", f"{disk} has room again")
                causes = int(self._scenario.recipe.lora is not None)  # An updater cannot store the base model.
            case "stop" | "stop_resume":
                client = self._clients[fault.first % len(self._clients)]
                client.control("suspend" if fault.second % 2 else "stop")
                self._ends_in(1_000_000)
                if fault.kind == "stop_resume":
                    self.resume_due.append(client)
                    self._resume(client, fault)
            case "damage":
                causes = self._damage(fault)
                self._ends_in(1_000_000)
            case _:
                return
        self.struck.append(fault.kind)
        if fault.kind in ("crash", "updater", "pause", "leave", "compute", "slow"):
            # A task fails when the PNode gets the next one. The others are noticed within seconds.
            world.checker.struck(pnode, causes, math.inf if fault.kind == "compute" else fault.duration_us + NOTICED_US)
        else:
            world.checker.causes += causes

    def _updater(self, fault: ScenarioFault) -> Process | None:
        """Pick an updater of the session, the first or the second; ``None`` if it is not placed."""
        state = self._checkers(fault).state
        peers = {spot.peer for spot in (*state.placement.values(), *state.standbys.values())}
        candidates = [pnode for pnode in self._pnodes if pnode.peer in peers]
        return candidates[fault.second % len(candidates)] if candidates else None

    def _slow(self, pnode: Process, on: bool) -> None:
        pnode.speed *= SLOW if on else 1 / SLOW

    def _pick_orchestrator(self, fault: ScenarioFault) -> Process:
        """Pick the orchestrator that a fault hits, usually the session's owner."""
        owner = self._checkers(fault).state.owner
        owning = [p for p in self._orchestrators if owner is not None and p.peer == owner.peer]
        return owning[0] if owning and fault.second % 4 else self._orchestrators[fault.first % len(self._orchestrators)]

    def _checkers(self, fault: ScenarioFault) -> SessionChecker:
        """Return the checker of the session that the fault targets."""
        return self._clients[fault.first % len(self._clients)].checkers

    def _all_sessions_ended(self) -> bool:
        return all(client.ended for client in self._clients)

    def _links_break(self) -> bool:
        """Whether the scenario breaks links. A paused process then cannot reconnect in time, so its pause may cost a rollback."""
        return bool(self._scenario.breaks_us) or any(
            f.kind in ("break", "cut_orchestrator") for f in self._scenario.faults
        )

    def _break_random_link(self) -> None:
        links = self._world.network.links()
        if links and not self._all_sessions_ended():
            link = links[self._world.random.randrange(len(links))]
            self._world.line(None, f"link {link.dialler.name} - {link.acceptor.name} breaks")
            self._world.network.break_link(link, "reset")
            self._ends_in(2_000_000)

    def _temporary(
        self, fault: ScenarioFault, switch: Callable[[bool], None], begins: str, ends: str, *, more_us: int = 0
    ) -> None:
        """Inject a fault by calling ``switch(True)`` now and ``switch(False)`` at its end. Its effects last ``more_us`` longer."""

        def end() -> None:
            self._world.line(None, ends)
            switch(False)

        self._world.line(None, begins)
        switch(True)
        self._world.after(fault.duration_us, end)
        self._ends_in(fault.duration_us + more_us)

    def _pause(self, process: Process, fault: ScenarioFault) -> None:
        world, life = self._world, process.life
        world.pause(process)
        world.after(fault.duration_us, lambda: world.unpause(process) if process.life == life else None)
        self._ends_in(fault.duration_us)

    def _crash(self, process: Process, fault: ScenarioFault) -> int:
        if process.machine is None:
            return 0
        # After a power failure, sockets are not closed.
        self._world.stop(process, "killed", slow=fault.coin and fault.duration_us > 300_000)
        self._restart(process, fault)
        return 1

    def _kill_replica(self, fault: ScenarioFault) -> int:
        """Kill a PNode with running inference requests, or only its serving process. Returns the rollbacks that this may cost."""
        candidates = [(pnode, serving) for pnode in self._pnodes for serving in pnode.servings.values() if serving.open]
        if not candidates:
            return 0
        pnode, serving = candidates[fault.first % len(candidates)]
        if fault.second % 2:
            return self._crash(pnode, fault)
        self._world.line(None, f"the process of {pnode.name} that answers questions is killed")
        self._world.servings.end(pnode, serving, "it was killed")
        return 0

    def _drain(self, pnode: Process, orchestrator: Process, *, on: bool) -> None:
        """Drain a PNode as a user does. The request to undo it is repeated until it arrives."""
        if orchestrator.machine is not None:
            self._world.request(orchestrator, DrainNode(peer=pnode.peer, on=on), lambda reply, last: None)

        def poll() -> None:
            if self._world.liveness.is_leaving(pnode):
                self._drain(pnode, orchestrator, on=False)

        if not on:
            self._world.after(1_000_000, poll)

    def _remove_owner(self, pnode: Process, orchestrator: Process) -> None:
        """Remove the person who owns a PNode, if it has one, as an organizer does."""

        def answered(reply: object, last: bool) -> None:
            if isinstance(reply, PersonList):
                self._world.checker.readers.removed(pnode, orchestrator)
                self._world.checker.questions.removed(pnode)

        self._world.checker.readers.doomed.add(pnode.peer)
        self._world.request(orchestrator, ChangePerson(action="remove", name=owner_of(pnode)), answered)
        self._ends_in(NOTICED_US)

    def _restart(self, process: Process, fault: ScenarioFault, *, disturbs: bool = True) -> None:
        life = process.life

        def start() -> None:
            if process.machine is None:
                self._world.start(process)
            elif process.life == life:
                # Its VNodes are moving elsewhere, or it was paused and has not received the request yet.
                self._restart(process, fault, disturbs=disturbs)

        self._world.after(fault.duration_us, start)
        self._ends_in(fault.duration_us, disturbs=disturbs)

    def _cut(self, a: Process, b: Process, fault: ScenarioFault) -> None:
        network, both = self._world.network, f"{a.name} and {b.name}"
        self._temporary(
            fault,
            lambda on: network.cut(a, b) if on else network.heal(a, b),
            f"{both} are cut off from each other",
            f"{both} reach each other again",
            more_us=3_000_000,
        )

    def _resume(self, client: TrainingClient, fault: ScenarioFault) -> None:
        def poll() -> None:
            if client.ended in ("stopped", "suspended"):
                self.resume_due.remove(client)
                client.control("resume")
                # Earlier failures are not counted any more, so the same one may cost a rollback again.
                self._world.checker.causes += int(self._scenario.not_finite)
                self._ends_in(1_000_000)
            elif client.ended:
                self.resume_due.remove(client)
            else:
                self._world.after(200_000, poll)

        self._world.after(fault.duration_us, poll)

    def _damage(self, fault: ScenarioFault) -> int:
        """Delete or corrupt a state object of the newest checkpoint. Returns the number of rollbacks that this may cost."""
        checkers = self._checkers(fault)
        commits = checkers.state.commits
        if not commits or checkers.session is None or commits[-1].manifest is None:
            return 0
        states = checkers.manifests[commits[-1].manifest].states
        vnode = VNodeId(sorted(states)[fault.first % len(states)])
        key = object_key(checkers.session, states[vnode].sha256)
        if key in self._world.store.damaged or key not in self._world.store.objects:
            return 0
        self._world.line(None, f"{key} is damaged")
        self._world.store.damage(key, missing=fault.coin)
        return len(commits)
