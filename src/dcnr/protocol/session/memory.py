"""The memory that a session's recipe needs on a PNode. Orchestrators place by this estimate, and PNodes accept tickets by it."""

from collections.abc import Collection, Iterable

from dcnr.ids import VNodeId
from dcnr.model.int8_memory import SECOND_WORKER_BYTES, packed_bytes
from dcnr.model.memory import memory, state_bytes
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import Recipe


def hosted_bytes(
    model: Model,
    recipe: Recipe,
    vnodes: Iterable[VNodeId],
    rows: int,
    window: int,
    training: bool,
    data_parallel: bool = False,
) -> int:
    """Estimates the memory for hosting ``vnodes``, with ``window`` microbatches of ``rows`` examples in flight."""
    return memory(
        model,
        vnodes,
        rows=rows,
        window=window,
        training=training,
        delay=recipe.delay,
        weight_prediction=recipe.weight_prediction,
        optimizer=recipe.optimizer.kind,
        momentum=recipe.optimizer.momentum,
        weight_gradients=recipe.weight_gradients,
        gradient_bits=recipe.gradient_bits,
        data_parallel=data_parallel,
    ).total


def stored_state_bytes(model: Model, recipe: Recipe, vnodes: Iterable[VNodeId]) -> int:
    """Estimates the size of the state objects of ``vnodes``."""
    return state_bytes(
        model,
        vnodes,
        optimizer=recipe.optimizer.kind,
        momentum=recipe.optimizer.momentum,
        delay=recipe.delay,
        weight_prediction=recipe.weight_prediction,
    )


def evaluation_bytes(model: Model, recipe: Recipe, vnodes: Collection[VNodeId]) -> int:
    """Estimates the memory that an evaluation of ``vnodes`` takes beside their training, which has mapped their int8 base."""
    whole_bytes = hosted_bytes(model, recipe, vnodes, recipe.rows, 1, training=False)
    return whole_bytes - packed_bytes(model, vnodes) + SECOND_WORKER_BYTES
