"""The child process in which pipeline stages, evaluations and audits run the native training kernels, so that a crash ends nothing else.

``python -m dcnr.pnode.process.kernel_process THREADS``. It holds the packed weights and the activations, to which the PNode refers by
numbers, and it is ended when the PNode has dropped them all.
"""

from __future__ import annotations

import itertools
import os
import sys
import weakref
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import asdict, dataclass, fields
from types import SimpleNamespace
from typing import Any

import numpy as np

from dcnr.base.platform import children
from dcnr.compute.qlora.engine import accumulate
from dcnr.compute.training import environment
from dcnr.compute.training.engine import Engines
from dcnr.compute.training.gradients import Gradients
from dcnr.compute.training.program import Parameters, SegmentOutputs
from dcnr.compute.training.tensors import Tensor
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json, from_canonical_json
from dcnr.model.model import Model, Segment
from dcnr.model.rewrite import rewritten
from dcnr.pnode.process.int8_training import chosen_engines
from dcnr.pnode.workers.data_parallel.parcels import packed, unpacked
from dcnr.protocol.machine import Computed
from dcnr.runtime.driver import frames
from dcnr.runtime.driver.ports import Parcel
from dcnr.runtime.driver.watchdog import cpu_seconds
from dcnr.runtime.driver.worker import outcome
from dcnr.runtime.process.child import open_pipes

PROGRAM = "dcnr.pnode.process.kernel_process"


class _Child:
    """A running child process that computes with the native kernels. Only one call may run at a time."""

    def __init__(self, process: children.ChildProcess) -> None:
        self.process = process
        self.numbers = itertools.count(1)
        self.dropped: list[int] = []
        """Numbers of the objects that the process frees with the next call."""
        self.bases: weakref.WeakValueDictionary[Hashable, _Remote] = weakref.WeakValueDictionary()
        self.programs: dict[_Program, int] = {}
        weakref.finalize(self, children.end, process)

    def call(self, method: str, *arguments: object) -> Any:
        dropped = [self.dropped.pop() for _ in range(len(self.dropped))]
        try:
            frames.write_parcel(self.process.stdin, packed((dropped, method, arguments)))
            head, contents = frames.read_parcel(lambda: frames.read(self.process.stdout))
        except (OSError, EOFError):
            raise ComputeError(f"the process of the kernels has ended with code {self.process.wait()}") from None
        return unpacked((head, [bytearray(each[:]) for each in contents]))  # The caller may change the arrays.


class _Remote:
    """A reference to an object in the kernel process. It keeps that process alive."""

    def __init__(self, child: _Child) -> None:
        self.child, self.number = child, next(child.numbers)
        weakref.finalize(self, child.dropped.append, self.number)


class KernelProcess:
    """A :class:`dcnr.compute.training.engine.Engine` for one thread, whose process starts when it is needed. ``track`` gets each new process."""

    def __init__(self, threads: int, track: Callable[[children.ChildProcess], children.ChildProcess]) -> None:
        self._threads, self._track = threads, track
        self._child: Callable[[], _Child | None] = lambda: None
        self._pid = 0

    def cpu_seconds(self) -> float:
        return cpu_seconds(self._pid) if self._pid else 0.0

    def running(self) -> _Child:
        child = self._child()
        if child is None or child.process.poll() is not None:
            process = children.start(PROGRAM, (self._threads,), os.environ | environment.variables(1))
            child = _Child(self._track(process))
            self._child, self._pid = weakref.ref(child), process.pid
        return child

    def program(self, model: Model, segment: Segment) -> _Program:
        return _Program(self, model, segment)

    def packed(self, model: Model, vnode: VNodeId, source: bytes | None, seed: int) -> object:
        raise ComputeError(f"the frozen weights of VNode {vnode} are not in the weight cache", vnode)

    def held(self, weights: Mapping[str, Tensor]) -> _Remote:
        adapter = _Remote(self.running())
        adapter.child.call("hold", adapter.number, dict(weights))
        return adapter

    def mapped(self, model: Model, files: Mapping[VNodeId, str], most_bytes: float) -> _Remote:
        child, key = self.running(), (model.id, model.rewrites, frozenset(files.items()))
        if (base := child.bases.get(key)) is None:
            base = _Remote(child)
            child.call("map", base.number, *_described(model), dict(files), most_bytes)
            child.bases[key] = base
        return base


@dataclass(eq=False)
class _Program:
    """A :class:`dcnr.compute.training.program.Program` in the kernel process. Its passes cannot be aborted."""

    engine: KernelProcess
    model: Model
    segment: Segment

    def forward(self, *, parameters: Parameters, inputs: Sequence[Tensor], **options: Any) -> SegmentOutputs:
        bases = {vnode: each.packed for vnode, each in parameters.items() if each.packed is not None}
        # Weights that a process has mapped are lost with it.
        child = next((base.child for base in bases.values()), None) or self.engine.running()
        if any(base.child is not child for base in bases.values()):
            raise ComputeError("the process of the kernels has ended while it loaded the weights")
        if self not in child.programs:
            number = next(child.numbers)
            child.call("compile", number, *_described(self.model), asdict(self.segment))
            child.programs[self] = number
        adapters = {vnode: dict(each.weights) for vnode, each in parameters.items() if vnode not in bases}
        numbers, saved = {vnode: base.number for vnode, base in bases.items()}, _Remote(child)
        options["inputs"] = list(map(np.asarray, inputs))
        done = child.call("forward", child.programs[self], numbers, adapters, saved.number, options)
        return SegmentOutputs(**done | {"saved": saved if done["saved"] else None})

    def backward(
        self,
        saved: _Remote,
        grads: Sequence[Tensor],
        *,
        weights: Mapping[VNodeId, Gradients],
        microbatch: int,
        **_: Any,
    ) -> tuple[Tensor, ...]:
        input_grads, of_adapters = saved.child.call("backward", saved.number, list(map(np.asarray, grads)))
        accumulate(weights, of_adapters, microbatch)
        return tuple(input_grads)


def _described(model: Model) -> tuple[bytes, tuple[str, ...]]:
    assert model.written is not None
    return canonical_json(model.written), model.rewrites


def _rebuilt(definition: bytes, rewrites: Sequence[str]) -> Model:
    return rewritten(analyse(from_canonical_json(definition)), rewrites)


class _Server:
    """Runs the calls in the child process (a :class:`dcnr.runtime.driver.ports.Executor`)."""

    def __init__(self, engines: Engines) -> None:
        self._engines = engines
        self._objects: dict[int, Any] = {}

    def execute(self, task: Parcel) -> Parcel:
        dropped, method, arguments = unpacked(task)
        for number in dropped:
            self._objects.pop(number, None)
        return packed(getattr(self, method)(*arguments))

    def map(
        self, number: int, definition: bytes, rewrites: Sequence[str], files: Mapping[VNodeId, str], most_bytes: float
    ) -> None:
        self._objects[number] = self._engines().mapped(_rebuilt(definition, rewrites), files, most_bytes)

    def hold(self, number: int, weights: Mapping[str, Tensor]) -> None:
        self._objects[number] = weights

    def compile(self, number: int, definition: bytes, rewrites: Sequence[str], segment: Mapping[str, Any]) -> None:
        self._objects[number] = self._engines().program(_rebuilt(definition, rewrites), Segment(**segment))

    def forward(
        self, program: int, bases: Mapping[VNodeId, int], adapters: Parameters, saved: int, options: Mapping[str, Any]
    ) -> dict[str, Any]:
        parameters = {vnode: SimpleNamespace(packed=self._objects[number]) for vnode, number in bases.items()}
        parameters |= {vnode: SimpleNamespace(packed=None, weights=weights) for vnode, weights in adapters.items()}
        done: SegmentOutputs = self._objects[program].forward(parameters=parameters, **options)
        self._objects[saved] = done.saved
        return {each.name: getattr(done, each.name) for each in fields(done)} | {"saved": done.saved is not None}

    def backward(self, saved: int, grads: Sequence[Tensor]) -> object:
        program, activations = self._objects.pop(saved)
        return program.backward(activations, grads)


def main() -> int:
    pipes = open_pipes()
    server = _Server(chosen_engines(int(sys.argv[1])))
    while True:
        done = outcome(server, 0, frames.read_parcel(pipes.inbox.get))
        if isinstance(done, Computed):
            frames.write_parcel(pipes.out, done.result)
        else:
            pipes.send(frames.END, data=frames.failure(done.reason, done.reason_code), flush=True)


if __name__ == "__main__":
    sys.exit(main())
