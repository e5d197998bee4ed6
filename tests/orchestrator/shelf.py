"""A store without a world around it: for one set of effects, or for a whole orchestrator."""

from __future__ import annotations

import weakref
from typing import Any, Protocol

from dcnr.base.limits import LIMITS
from dcnr.ids import Incarnation, PeerId
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.protocol import machine
from dcnr.protocol.machine import (
    Effect,
    Emit,
    Event,
    Instant,
    StoreChecked,
    StoreCreate,
    StoreCreated,
    StoreDelete,
    StoreFailed,
    StoreGet,
    StoreGot,
    StoreList,
    StoreListed,
    StoreTaken,
    Tick,
)
from dcnr.protocol.session.lineage import Lineage


class Caller(Protocol):
    """Emits effects, and gets the answers."""

    out: list[Effect]

    def answer(self, id: int, event: Any) -> None: ...


class Shelf:
    """A store that answers at once."""

    def __init__(self, effects: Caller, objects: dict[str, bytes]) -> None:
        self.effects = effects
        self.objects = objects
        self.read: list[str] = []
        self.failing: list[type[Effect]] = []
        """The next call of each of these kinds fails."""
        self.others: list[Effect] = []
        """Effects that are not for a store."""

    def settle(self) -> None:
        while self.effects.out:
            self.perform(self.effects.out.pop(0))

    def perform(self, effect: Effect) -> None:
        match effect:
            case StoreGet(id=id) | StoreCreate(id=id) | StoreList(id=id) if type(effect) in self.failing:
                self.failing.remove(type(effect))
                self.effects.answer(id, StoreFailed(id=id, reason="it does not answer"))
            case StoreList(id=id, prefix=prefix):
                keys = tuple(sorted(key for key in self.objects if key.startswith(prefix)))
                self.effects.answer(id, StoreListed(id=id, keys=keys))
            # Released versions run with this file too, and lack the next two classes.
            case Effect(id=id, keys=keys) if type(effect).__name__ == "StoreMeasure":
                size_bytes = sum(len(self.objects.get(key, b"")) for key in keys)
                self.effects.answer(id, machine.StoreMeasured(id=id, size_bytes=size_bytes))
            case StoreDelete(keys=keys):
                for key in keys:
                    self.objects.pop(key, None)
            case Effect(id=id, dataset=dataset) if type(effect).__name__ == "StoreDeleteDataset":
                self.objects.pop(f"datasets/{dataset}/manifest.json", None)
                self.effects.answer(id, StoreChecked(id=id, damaged={}))
            case StoreGet(id=id, key=key):
                self.read.append(key)
                self.effects.answer(id, StoreGot(id=id, data=self.objects.get(key)))
            case StoreCreate(id=id, key=key, data=data) if key in self.objects:
                self.effects.answer(id, StoreTaken(id=id, data=self.objects[key]))
            case StoreCreate(id=id, key=key, data=data):
                self.objects[key] = data
                self.effects.answer(id, StoreCreated(id=id))
            case _:
                self.others.append(effect)


class Alone:
    """An orchestrator that has just started. Nobody is connected to it, and its store answers at once."""

    def __init__(self, peer: PeerId, objects: dict[str, bytes], lineage: Lineage | None = None) -> None:
        self.out: list[Effect] = []
        self.now = Instant(0.0)
        self.store = Shelf(self, objects)
        self._machine = OrchestratorMachine(
            peer=peer,
            incarnation=Incarnation(boot=99, nonce="alone"),
            addresses=("alone:1",),
            secret=bytes(32),
            limits=LIMITS,
            seed=1,
            lineage=lineage,
        )
        weakref.finalize(self, self._machine.close)
        self.answer(0, Tick())
        self.store.settle()

    def answer(self, id: int, event: Event) -> None:
        self.out += self._machine.handle(self.now, event)

    def run_for(self, seconds: float) -> None:
        end = self.now + seconds
        while self.now < end:
            self.now = Instant(self._machine.deadline() or self.now)
            self.answer(0, Tick())
            self.store.settle()

    def told(self, kind: str) -> list[Emit]:
        """Its events of this kind."""
        return [effect for effect in self.store.others if isinstance(effect, Emit) and effect.kind == kind]
