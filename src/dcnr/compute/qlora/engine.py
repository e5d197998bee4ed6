"""Connects the native kernels to the executors of :mod:`dcnr.compute.training` (a :class:`dcnr.compute.training.engine.Engine`)."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any
from weakref import WeakValueDictionary

import numpy as np

from dcnr.compute.inference.compiler import Backend
from dcnr.compute.qlora.base import FrozenBase
from dcnr.compute.qlora.program import KernelProgram
from dcnr.compute.qlora.workspace import Workspace
from dcnr.compute.training.gradients import Gradients
from dcnr.compute.training.program import Parameters, SegmentOutputs
from dcnr.compute.training.quantization import QuantizedGradients, SmallGradient, add_stacked
from dcnr.compute.training.tensors import Tensor
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.model import Model, Segment


@dataclass(frozen=True, kw_only=True, eq=False)
class _Packed:
    """What the state of a frozen VNode holds. The programs that read its weights are kept here, so that they are freed with them."""

    base: FrozenBase
    programs: dict[Hashable, KernelProgram] = field(default_factory=dict)
    lock: threading.Lock = field(default_factory=threading.Lock)


class KernelEngine:
    """Packs frozen weights and makes programs, which share one workspace."""

    def __init__(self, backend: Backend, check: Callable[[Model], None] = lambda network: None) -> None:
        """``check`` raises :class:`ComputeError` for a model that this machine must not compute."""
        self._workspace, self._check = Workspace(backend), check
        self._mapped: WeakValueDictionary[Hashable, _Packed] = WeakValueDictionary()

    def program(self, model: Model, segment: Segment) -> _Program:
        self._check(model)
        return _Program(model, segment, self._workspace)

    def packed(self, model: Model, vnode: VNodeId, source: bytes | None, seed: int) -> _Packed:
        base = FrozenBase(model)
        base.add(vnode, source, seed)
        return _Packed(base=base)

    def held(self, weights: Mapping[str, Tensor]) -> Mapping[str, Tensor]:
        return weights

    def mapped(self, model: Model, files: Mapping[VNodeId, str], most_bytes: float) -> _Packed:
        key = model.id, model.rewrites, frozenset(files.items())
        if (packed := self._mapped.get(key)) is None:
            assert model.written is not None
            base = FrozenBase.mapped(analyse(model.written), model, files, most_bytes)
            packed = self._mapped[key] = _Packed(base=base)
        return packed


class _Program:
    """A segment's :class:`~dcnr.compute.training.program.Program`. Its kernel calls are bound to the frozen weights of the first pass with them."""

    def __init__(self, model: Model, segment: Segment, workspace: Workspace) -> None:
        self._model, self._segment, self._workspace = model, segment, workspace
        self._frozen = [vnode for vnode in segment.states if vnode in model.frozen]
        self._adapters = [vnode for vnode in segment.states if vnode not in model.frozen]
        self._no_weights = _Packed(base=FrozenBase(model))

    def _bound(self, parameters: Parameters) -> KernelProgram:
        first, *others = dict.fromkeys(parameters[vnode].packed for vnode in self._frozen) or [self._no_weights]
        key = self._model.rewrites, self._segment, *others
        with first.lock:
            if key not in first.programs:
                base = FrozenBase.joined(self._model, [each.base for each in (first, *others)])
                first.programs[key] = KernelProgram(self._model, self._segment, base, self._workspace)
        program: KernelProgram = first.programs[key]
        return program

    def forward(
        self,
        *,
        parameters: Parameters,
        inputs: Sequence[Tensor],
        deferred: bool = False,
        results: Sequence[tuple[VNodeId, int, bool]] = (),
        **options: Any,
    ) -> SegmentOutputs:
        if results:
            raise ComputeError("a model with an int8 base returns only its loss")
        program = self._bound(parameters)
        adapters = {vnode: parameters[vnode].packed or parameters[vnode].weights for vnode in self._adapters}
        done = program.forward(adapters=adapters, inputs=[np.asarray(each) for each in inputs], **options)
        return replace(done, saved=None if done.saved is None else (program, done.saved))

    def backward(
        self,
        saved: tuple[KernelProgram, Any],
        grads: Sequence[Tensor],
        *,
        weights: Mapping[VNodeId, Gradients],
        microbatch: int,
        check: Callable[[], None] = lambda: None,
    ) -> tuple[Tensor, ...]:
        program, activations = saved
        input_grads, of_adapters = program.backward(activations, [np.asarray(each) for each in grads], check)
        # The workspace is free again, so the next microbatch runs while these gradients are quantized.
        accumulate(weights, of_adapters, microbatch)
        return tuple(input_grads)


def accumulate(
    weights: Mapping[VNodeId, Gradients], of_adapters: dict[VNodeId, dict[str, Any]], microbatch: int
) -> None:
    """Moves the gradients of a microbatch's adapters into their accumulators, so that each is freed as soon as it is quantized."""
    quantized = list[SmallGradient]()
    while of_adapters:
        vnode, gradients = of_adapters.popitem()
        into = weights[vnode]
        if isinstance(into, QuantizedGradients):
            quantized += (SmallGradient(into, vnode, name, gradient) for name, gradient in gradients.items())
            continue
        earlier = into.sums.get(vnode, {}) if microbatch else {}
        for name, gradient in gradients.items():
            if name in earlier:
                gradient += earlier[name]
            into.keep(microbatch, vnode, name, None, gradient, ())
    add_stacked(microbatch, (quantized.pop() for _ in range(len(quantized))))
