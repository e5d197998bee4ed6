"""Chooses what computes a model: torch or, for LoRA on an int8 base, the engine of :mod:`dcnr.compute.qlora`, which the caller injects."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol

from dcnr.compute.training.program import Program
from dcnr.compute.training.state import VNodeState
from dcnr.compute.training.tensors import Tensor
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model.model import Model, Segment
from dcnr.model.recipe.recipe import Recipe


class Engine(Protocol):
    """Computes models with an int8 base. Its programs find the packed weights in the frozen VNodes' states. Raises ``ComputeError``."""

    def program(self, model: Model, segment: Segment) -> Program: ...

    def packed(self, model: Model, vnode: VNodeId, source: bytes | None, seed: int) -> object:
        """Packs one frozen VNode's state object in memory; ``None`` = its initial values."""

    def held(self, weights: Mapping[str, Tensor]) -> object:
        """Takes over the weights of an adapter that is only evaluated. Its state holds the result like packed weights."""

    def mapped(self, model: Model, files: Mapping[VNodeId, str], most_bytes: float) -> object:
        """Maps the packed file of the frozen VNodes whose objects are ``files`` in the weight cache. Equal ``files`` share one mapping.
        A file larger than ``most_bytes`` is not written, and the weights stay in memory."""


Engines = Callable[[], Engine]
"""Function that returns the process's engine, which it creates and tests at the first call. Raises :class:`ComputeError`."""


def no_engines() -> Engine:
    raise ComputeError("this process has no kernels for LoRA on an int8 base")


def program_of(model: Model, segment: Segment, engines: Engines) -> Program:
    if model.int8_base:
        return engines().program(model, segment)
    from dcnr.compute.training.segment_program import SegmentProgram

    return SegmentProgram(model, segment)


def load_state(
    model: Model,
    recipe: Recipe,
    vnode: VNodeId,
    source: bytes | None,
    engines: Engines,
    *,
    begin: bool,
    training: bool = True,
) -> VNodeState:
    """Loads a VNode from a state object, or initializes it from the seed. ``begin``: take only the weights, of another session."""
    if model.int8_base and vnode in model.frozen:
        return VNodeState(model, recipe, vnode, {}, engines().packed(model, vnode, source, recipe.seed))
    if source is None:
        return VNodeState.initial(model, recipe, vnode, training=training)
    return (VNodeState.begin if begin else VNodeState.load)(model, recipe, vnode, source, training=training)
