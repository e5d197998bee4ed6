"""The known-answer test of LoRA on an int8 base, whose digest is the numeric class :data:`dcnr.model.int8_base.INT8_CLASS`.

That test has the base kernel family. Each further family has a digest of its own, which concerns only the models that use it.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

import numpy as np

from dcnr.compute.inference.layers import kernel_family
from dcnr.compute.training import philox
from dcnr.compute.training.engine import Engine, load_state
from dcnr.compute.training.state_object import StateObject
from dcnr.compute.training.tensors import Array
from dcnr.compute.training.whole_model import WholeModel
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.declarations import BASE_KERNELS
from dcnr.model.lora import INT8, LoRA
from dcnr.model.model import Model
from dcnr.model.recipe.dataset import IGNORED_TARGET
from dcnr.model.recipe.recipe import SGD, Adam, AdamW, Muon, Recipe
from dcnr.model.rewrite import rewritten

_CONTEXT, _VOCABULARY, _DIM = 37, 300, 70
_FIRST: Final = Recipe(steps=3, batch_size=2, microbatches=1, clip_norm=0.1, lora=LoRA(3, base_precision=INT8))
_RECIPES: Final = (
    replace(_FIRST, optimizer=AdamW(lr=0.01), gradient_bits=8),
    replace(_FIRST, optimizer=Adam(lr=0.01, weight_decay=0.1), gradient_bits=16),
    replace(_FIRST, optimizer=SGD(lr=0.1, momentum=0.9, weight_decay=0.1)),
    replace(_FIRST, optimizer=Muon(lr=0.01, weight_decay=0.1)),
)
_EXACT: Final = replace(_FIRST, optimizer=SGD(lr=0.1, momentum=0.9))
"""The recipe for further kernel families. Its momentum keeps every bit of the gradients."""


def known_answer(engine: Engine, family: str = BASE_KERNELS) -> str:
    """Trains a small fixed model with a kernel family's layers for two steps, and returns the sha256 of the losses and the adapters' states.

    The test of the base family covers every optimizer.
    """
    graph = Graph("known answer")
    x = graph.embedder(graph.input("tokens", [_CONTEXT], "int64"), vocab_size=_VOCABULARY, dim=_DIM)
    if family != BASE_KERNELS:
        x = graph.linear(x, out_dim=_DIM)  # Its adapter needs the input gradients of all later layers.
    tested = kernel_family(family)
    logits = graph.linear(
        graph.dropout(tested.test_layers(graph, x), rate=0.1), out_dim=_VOCABULARY, id=None, **tested.test_head
    )
    graph.cost("ce_logits", logits, target="targets")
    model = rewritten(analyse(graph.definition()), _FIRST.rewrites)
    base = {
        vnode: load_state(model, _FIRST, vnode, source, lambda: engine, begin=True)
        for vnode, source in fixed_base(model).items()
    }
    tokens = np.arange(2 * _CONTEXT, dtype=np.int64).reshape(2, -1) ** 2 % _VOCABULARY
    columns = {"tokens": tokens, "targets": np.where(tokens % 5, tokens * 7 % _VOCABULARY, IGNORED_TARGET)}
    valid, digest = [int(np.count_nonzero(tokens % 5))], hashlib.sha256()
    for recipe in _RECIPES if family == BASE_KERNELS else (_EXACT,):
        whole = WholeModel(model, recipe, engines=lambda: engine)
        adapters = {vnode: load_state(model, recipe, vnode, None, whole.engines, begin=True) for vnode in whole.owned}
        for step in (1, 2):
            weights = {vnode: state.reader(training=True) for vnode, state in (base | adapters).items()}
            passed = whole.forward(weights, columns, valid, step=step, first_row=0, training=True)
            whole.backward(passed, {vnode: state.gradients(step) for vnode, state in adapters.items()}, microbatch=0)
            factor = whole.update(adapters, step).grad_scale
            digest.update(np.array([*passed.losses, factor, recipe.learning_rate(step)]).tobytes())
        for state in adapters.values():
            digest.update(state.to_bytes())
    return digest.hexdigest()


def fixed_base(model: Model) -> Mapping[VNodeId, bytes]:
    """Returns state objects of a model's frozen VNodes, with pseudo-random weights that are the same on all machines."""

    def weight(vnode: VNodeId, name: str, shape: tuple[int, ...]) -> Array:
        bound, mean = (2.0 / math.sqrt(shape[-1]), 0.0) if len(shape) > 1 else (0.5, float("bias" not in name))
        values: Array = philox.uniform(seed=0, vnode=vnode, parameter=name, shape=shape, bound=bound) + mean
        return values

    return {
        vnode: StateObject({f"param.{spec.name}": weight(vnode, spec.name, spec.shape) for spec in info.parameters})[:]
        for vnode, info in model.vnodes.items()
        if vnode in model.frozen
    }
