"""The simulated driver that all worlds share: process lifecycle, timers, and the effects of :mod:`dcnr.protocol.machine` that compute nothing."""

from __future__ import annotations

import math
from abc import abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from dcnr.base.limits import Limits
from dcnr.devtools.sim.data_parallel import Home
from dcnr.devtools.sim.network import Network
from dcnr.devtools.sim.process import Process, StartArguments
from dcnr.devtools.sim.store import DataService, Store, StoreEffects, StoreQuirks
from dcnr.devtools.sim.tensors import HandleTable
from dcnr.devtools.sim.timeline import Timeline
from dcnr.devtools.sim.weight_cache import WeightCaches
from dcnr.ids import Incarnation, SessionId, Sha256
from dcnr.pnode.fence import FENCE
from dcnr.protocol import machine as e
from dcnr.protocol.messages import Refusal
from dcnr.protocol.session.grants import AccessControl

Planner = Callable[[Any], Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class Conditions:
    """The limits of a simulated world, the anomalies of its store, and the ranges from which it draws its delays."""

    limits: Limits
    latency_us: tuple[int, int]
    store_delay_us: tuple[int, int]
    store_quirks: StoreQuirks = StoreQuirks()
    compute_us: tuple[int, int] = (0, 0)
    keep_us: tuple[int, int] = (500, 30_000)
    """Range of the time to write a state to disk: from a few kilobytes to so many megabytes that steps pass meanwhile."""


class Driver(Timeline):
    """Base class of simulated worlds: starts and stops processes, arms their timers, and performs their network, store and disk effects."""

    data: DataService

    def __init__(self, conditions: Conditions, seed: int, planner: Planner, trace: bool = False) -> None:
        super().__init__(seed, conditions.limits, trace)
        self.planner = planner
        self.network = Network(self, conditions.latency_us)
        self.store = Store(self, conditions.store_delay_us, conditions.store_quirks, seed)
        self._store_effects = StoreEffects(self, self.store)
        self.weight_caches = WeightCaches(self)

    # --- lives ---------------------------------------------------------------------------------------------

    def start(self, process: Process) -> None:
        """Start or restart a process. The boot counter is fsynced before anything else, so it always grows."""
        assert process.machine is None
        process.boot += 1
        process.life += 1
        process.incarnation = Incarnation(boot=process.boot, nonce=f"{self.random.getrandbits(128):032x}")
        process.incarnations[process.life] = process.incarnation
        process.secret = self.random.randbytes(32)
        process.clock_us = self.random.randint(0, 10**9)
        process.table = HandleTable()
        self._equip(process)
        process.requests.clear()
        process.access = AccessControl(process.secret)
        process.pieces.clear()
        process.timer_us = None
        self.line(process, f"starts as boot {process.boot}")
        process.machine = process.build(
            StartArguments(
                peer=process.peer,
                incarnation=process.incarnation,
                address=process.address,
                capabilities=process.capabilities,
                fence=process.home.get(FENCE),
                secret=process.secret,
                seed=self.random.getrandbits(32),
                clock_s=process.clock_us / 1e6,
            )
        )
        self.deliver(process, e.Tick())

    @abstractmethod
    def _equip(self, process: Process) -> None:
        """Create the executors of a process that has just started."""

    def stop(self, process: Process, reason: str, slow: bool = False, flush: bool = False) -> None:
        """Stop a process, by a kill or by ``Exit``. Everything that is not durable is lost."""
        if process.machine is None:
            return
        process.machine.close()
        process.machine = None
        process.life += 1
        process.paused = False
        process.backlog = []
        callers = list(process.requests.values())
        process.requests.clear()
        self.network.died(process, slow=slow, flush=flush)
        self._died(process, slow)
        for reply in callers:
            lost = Refusal(kind="Unreachable", reason="connection lost")
            self.after(self.random.randint(1_000, 50_000), partial(reply, lost, True))

    def close(self) -> None:
        """Close the state machines of the processes that still run, before the world is discarded."""
        for process in self.live_processes():
            process.machine.close()

    @abstractmethod
    def _died(self, process: Process, slow: bool) -> None:
        """Abort any other work that the stopped process had in progress."""

    def _arm(self, process: Process) -> None:
        deadline = process.machine.deadline()
        if deadline is None:
            process.timer += 1
            process.timer_us = None
            return
        local_us = math.ceil(deadline * 1e6)
        while local_us / 1e6 < deadline:
            local_us += 1
        time_us = local_us - process.clock_us
        if process.clock_ppm:
            # The first instant at which its clock shows the deadline.
            time_us = -(-time_us * 1_000_000 // (1_000_000 + process.clock_ppm))
        time_us = max(time_us, self.now_us + 1)
        if process.timer_us == time_us:
            return
        process.timer += 1
        process.timer_us = time_us
        timer = process.timer

        def fire() -> None:
            if process.timer == timer:
                process.timer_us = None
                self.deliver(process, e.Tick())

        self.after(time_us - self.now_us, fire, process)

    # --- effects -------------------------------------------------------------------------------------------

    def _perform(self, process: Process, effect: e.Effect) -> None:
        match effect:
            case e.Send(peer=peer, message=message):
                self.network.send(process, peer, message)
            case e.Release(handles=handles):
                for handle in handles:
                    process.table.release(handle)
            case e.Dial(peer=peer, addresses=addresses):
                self.network.dial(process, peer, addresses)
            case e.Knock():
                self.network.knock(process, effect)
            case e.Close(peer=peer, reason=reason):
                self.network.close(process, peer, reason, effect.reason_code)
            case e.Emit():
                pass
            case e.Exit(reason=reason):
                self.stop(process, f"exit: {reason}", flush=True)
            case e.Download():
                self.data.download(process, effect)
            case e.Obtain():
                self.data.obtain(process, effect)
            case e.ReserveWeights():
                self.weight_caches.reserve(process, effect)
            case e.GetPiece():
                self.weight_caches.get(process, effect, self.data)
            case e.InstallWeights():
                self.weight_caches.install(process, effect)
            case e.Evict(objects=objects):
                for sha256 in objects:
                    process.weights.pop(sha256, None)
            case e.Upload():
                self.data.upload(process, effect)
            case e.StopUpload(id=id):
                self.data.stop_upload(process, id)
            case e.Fetch():
                self.data.fetch(process, effect)
            case e.Discard(session=session, keep=keep, guarded=guarded):
                folders = [process.guarded if guarded else process.snapshots]
                self._delete(process, folders, session, lambda sha256: sha256 not in keep)
            case e.Delete(session=session, objects=objects, own=own):
                folders = [process.snapshots] if own else [process.snapshots, process.guarded]
                self._delete(process, folders, session, lambda sha256: sha256 in objects)
            case e.ScanHome():
                self.after(1, lambda: self.deliver(process, _scanned(process)), process)
            case e.Admit(session=session, token=token):
                process.access.admit(session, token)
            case _ if isinstance(effect, e.StoreRequest):
                self._store_effects.perform(process, effect)
            case e.StoreDelete(keys=keys):
                self.store.delete(process, keys)
            case e.StoreHint(key=key, data=data, reported=True):
                life = process.life
                self.store.hint(process, key, data, lambda why: self.notify(process, e.HintWritten(reason=why), life))
            case e.StoreHint(key=key, data=data):
                self.store.hint(process, key, data)
            case e.Plan(id=id, problem=problem):
                answer = self.planner(problem)
                self.post(self.random.randint(1_000, 50_000), process, e.Planned(id=id, answer=answer))
            case e.Respond(id=id, message=message, last=last):
                reply = process.requests.pop(id, None) if last else process.requests.get(id)
                if reply is not None:
                    reply(message, last)
            case _:
                raise AssertionError(f"unknown effect {effect!r:.200}")

    def _delete(
        self, process: Process, folders: list[Home], session: SessionId, chosen: Callable[[Sha256], bool]
    ) -> None:
        """Delete the ``chosen`` objects of a session a moment later, unless the process has stopped by then."""
        life = process.life

        def land() -> None:
            for objects in folders if process.life == life else ():
                for key in [key for key in objects if key[0] == session and chosen(key[1])]:
                    del objects[key]

        self.after(self.random.randint(200, 5_000), land)


def _scanned(process: Process) -> e.HomeScanned:
    """Report the sessions that have files in a PNode's home. Simulated files never age."""
    names = {session for session, _ in (*process.snapshots, *process.guarded)}
    names.update(session for session, steps in process.retained.items() if steps)
    problem = "the disk of its home folder is full" if process.full else ""
    return e.HomeScanned(sessions=dict.fromkeys(sorted(names), 0.0), weights=tuple(process.weights), problem=problem)
