"""The reference trainer: trains a model in one process, with exactly the arithmetic of the distributed run.

Its results are equal (``==``) to those of any placement: it uses the same kernel groups, sums and optimizers per VNode. ``session verify``
and the numerics tests depend on it.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Any, Protocol

import numpy as np

from dcnr.base.installation import FLOAT_TRAINING, require_torch
from dcnr.compute.datasets.tables.prepare import column_array
from dcnr.compute.qlora.engines import int8_engines
from dcnr.compute.training.engine import Engines, load_state
from dcnr.compute.training.state import VNodeState
from dcnr.compute.training.tensors import Tensor, to_array
from dcnr.compute.training.whole_model import ForwardPass, WholeModel, valid_targets
from dcnr.errors import InvalidData, UsageError
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.model.model import Model
from dcnr.model.recipe.columns import applied, choose, reading
from dcnr.model.recipe.conversion import ROUNDING_REMEDY, exactly
from dcnr.model.recipe.dataset import Column, listed
from dcnr.model.recipe.fit import conversions
from dcnr.model.recipe.recipe import Recipe, root_mean_square, step_loss
from dcnr.model.recipe.rows import microbatch_rows
from dcnr.model.rewrite import TRAINING, as_written, rewritten

logger = logging.getLogger(__name__)


class RowSource(Protocol):
    """The oracle's interface to a dataset: rows by index."""

    total: int
    """Number of rows."""

    def take(self, column: str, rows: Sequence[int]) -> np.ndarray[Any, Any]:
        """Returns the given rows of a column as an array [len(rows), ...]. Raises :class:`InvalidData` for an unknown column."""
        ...


class ArrayRows:
    """A :class:`RowSource` of columns in memory, each an array [total, ...]."""

    def __init__(self, columns: Mapping[str, np.ndarray[Any, Any]]) -> None:
        """Raises :class:`InvalidData` if there are no columns, or if their lengths differ."""
        lengths = {len(values): name for name, values in columns.items()}
        if len(lengths) != 1:
            found = listed(f"{name} {count}" for count, name in lengths.items())
            raise InvalidData(f"columns must have the same number of rows, found {found or 'none'}")
        (self.total,) = lengths
        self._columns = columns

    def take(self, column: str, rows: Sequence[int]) -> np.ndarray[Any, Any]:
        if column not in self._columns:
            raise InvalidData(f"unknown column {column!r}: expected one of {listed(self._columns)}")
        return np.ascontiguousarray(self._columns[column][np.asarray(rows, dtype=np.int64)])


@dataclass(frozen=True, slots=True, kw_only=True)
class StepResult:
    """The result of a training step. ``loss`` is the weighted sum of all losses; ``grad_scale`` is 1 unless the global norm was clipped."""

    step: int
    loss: float
    grad_scale: float
    metrics: Mapping[str, float] = field(default_factory=dict)
    """The step's values of the model's metrics, by name. Those that are not finite are left out."""


class Trainer:
    """Trains a model in this process. ``steps_done`` counts finished steps.

    ``model``: a definition, a ``dcnr.Graph`` or another object with ``definition()``, or an analyzed model. ``rewrites`` and those of the
    recipe, such as LoRA, are applied as for a new session. ``placement`` maps VNodes to hosts; it only decides how kernel groups are joined
    into segments, and never changes a bit. To compare bits with a PNode's, first call :func:`dcnr.compute.training.environment.prepare`.
    ``engines`` compute a recipe with an int8 base; by default on one thread.
    """

    def __init__(
        self,
        model: Any,
        recipe: Recipe,
        data: RowSource | Mapping[str, np.ndarray[Any, Any]],
        *,
        placement: Mapping[VNodeId, str] | None = None,
        rewrites: Sequence[str] = TRAINING,
        engines: Engines | None = None,
    ) -> None:
        """Raises :class:`~dcnr.errors.InvalidNetwork`, :class:`InvalidData` if there are fewer rows than a batch needs, and
        :class:`UsageError` for a model without cost or a delay that is not supported."""
        recipe.check_delay()
        names = dict.fromkeys((*rewrites, *recipe.rewrites))
        self.model = reading(rewritten(model_of(model), names), recipe.columns)
        if not self.model.definition.costs:
            raise UsageError(f"model {self.model.definition.name!r} has no cost, which training needs")
        if not self.model.int8_base:
            require_torch(FLOAT_TRAINING)
        self.recipe = recipe
        self.steps_done = 0
        self.spare_bytes = 0
        """Memory in which an int8 base may keep activations for the backward pass, instead of computing them again. It changes no bit."""
        self._rows: RowSource = self._array_rows(data) if isinstance(data, Mapping) else data
        if self._rows.total < recipe.batch_size:
            raise InvalidData(f"found {self._rows.total} rows, expected at least a batch of {recipe.batch_size}")
        self._whole = WholeModel(self.model, recipe, placement, engines or int8_engines(1))

    @cached_property
    def _states(self) -> dict[VNodeId, VNodeState]:
        """The state of each VNode with parameters. It is drawn from the seed at its first use, unless weights were loaded before."""
        return self._loaded({}, begin=True)

    def _loaded(self, objects: Mapping[VNodeId, bytes], *, begin: bool) -> dict[VNodeId, VNodeState]:
        return {
            vnode: load_state(self.model, self.recipe, vnode, objects.get(vnode), self._whole.engines, begin=begin)
            for vnode in self._whole.holders
        }

    def step(self) -> StepResult:
        """Train one step."""
        step, recipe = self.steps_done + 1, self.recipe
        rows_of = partial(
            microbatch_rows, batch_size=recipe.batch_size, rows=recipe.rows, total=self._rows.total, seed=recipe.seed
        )
        batch = [self._take(self._rows, rows_of(step=step, microbatch=index)) for index in range(recipe.microbatches)]
        valid = self._valid(batch)
        losses = []
        activations: dict[str, list[float]] = {}
        for microbatch, columns in enumerate(batch):
            passed = self._forward(columns, valid, step=step, first_row=microbatch * recipe.rows, training=True)
            losses.append(passed.losses)
            for name, square in passed.squares:
                activations.setdefault(name, []).append(square)
            self._backward(passed, step=step, microbatch=microbatch)
        stepped = self._whole.update(self._states, step)
        self.steps_done = step
        return StepResult(
            step=step,
            loss=step_loss(list(zip(*losses, strict=True)), self._weights),
            grad_scale=stepped.grad_scale,
            metrics=self._measured(dict(stepped.metrics), activations),
        )

    def run(self, steps: int) -> list[StepResult]:
        """Train ``steps`` more steps."""
        return [self.step() for _ in range(steps)]

    def loss(self, columns: Mapping[str, np.ndarray[Any, Any]]) -> float:
        """The loss of given rows as one batch, without dropout and updates. Raises :class:`InvalidData` for an unknown column."""
        rows = self._array_rows(columns)
        tensors = self._take(rows, range(rows.total))
        passed = self._forward(tensors, self._valid([tensors]), step=self.steps_done, first_row=0, training=False)
        return step_loss([(loss,) for loss in passed.losses], self._weights)

    def state_dict(self) -> dict[str, np.ndarray[Any, Any]]:
        """Weights by ``<node id>.<name>``, as in the file. A tied weight appears once, at its holder. bfloat16 becomes float32. Of a
        model with an int8 base, only the adapters are returned."""
        run = {
            f"{vnode}.{name}": to_array(tensor).copy()
            for vnode, state in self._states.items()
            for name, tensor in state.parameters.items()
        }
        if self.model.int8_base:
            return run
        return as_written(self.model, run, lambda tensor, first, last: tensor[first:last])

    def state_objects(self) -> dict[VNodeId, bytes]:
        """State objects of the current step, as a session writes them: one per VNode with parameters, except frozen ones."""
        return {vnode: self._states[vnode].to_bytes() for vnode in self._whole.owned}

    def load_weights(self, objects: Mapping[VNodeId, bytes]) -> None:
        """Start with the weights of a release's or another session's objects, and a new optimizer state. Missing LoRA adapters follow
        from the seed. Raises :class:`UsageError` if another is missing, and :class:`~dcnr.errors.ComputeError` for one of another model."""
        self._expect({*objects, *self.model.adapter_vnodes})
        self._states = self._loaded(objects, begin=True)
        self.steps_done = 0

    def load_states(self, step: int, objects: Mapping[VNodeId, bytes]) -> None:
        """Continue after ``step`` from all objects that a checkpoint names. Raises the same errors as :meth:`load_weights`."""
        self._expect(objects)
        self._states = self._loaded(objects, begin=False)
        self.steps_done = step

    def _expect(self, given: Iterable[VNodeId]) -> None:
        missing = sorted(set(self._whole.holders).difference(given))
        if missing:
            raise UsageError(f"missing state objects of VNodes {', '.join(missing)}")

    @property
    def _weights(self) -> tuple[float, ...]:
        return tuple(cost.weight for cost in self.model.definition.costs)

    def _array_rows(self, columns: Mapping[str, np.ndarray[Any, Any]]) -> ArrayRows:
        """Chooses and converts columns as a session would, and returns them under the names that the model asks for."""
        taken = {name: column_array(name, values) for name, values in columns.items()}
        definition = self.model.definition
        # The columns that a stored model's file names are unknown. Sessions of the first version then read the first one.
        unknown = [i.name for i in definition.inputs if i.column_given is None and i.column == i.name not in taken]
        found_columns = [
            Column(name=name, dtype=str(array.dtype), shape=array.shape[1:]) for name, array in taken.items()
        ]
        choice = choose(
            definition,
            found_columns,
            source="the data",
            text=False,
            wanted=dict.fromkeys(unknown, next(iter(taken), "")),
            convertible=True,
        )
        for name, column in conversions(self.model, found_columns, choice.columns).items():
            made = exactly(f"column {name!r}", taken[name], np.dtype(column.dtype), ROUNDING_REMEDY)
            taken[name] = made.reshape(len(made), *column.shape)
        for remark in choice.remarks:
            logger.warning(remark)
        mapped = applied(definition, choice.columns)
        names = {old.column: new.column for old, new in zip(definition.inputs, mapped.inputs, strict=True)}
        names |= {old.target: new.target for old, new in zip(definition.costs, mapped.costs, strict=True)}
        return ArrayRows(taken | {name: taken[column] for name, column in names.items() if column in taken})

    def _take(self, source: RowSource, rows: Sequence[int]) -> dict[str, Tensor]:
        arrays = {name: source.take(name, rows) for name in self._whole.columns}
        if self.model.int8_base:
            return arrays
        from dcnr.compute.training.backend import from_array

        return {name: from_array(array) for name, array in arrays.items()}

    def _measured(self, metrics: dict[str, float], activations: Mapping[str, Sequence[float]]) -> dict[str, float]:
        """Returns the step's finite metrics in the model's order. ``activations``: for each RMS metric, its sums of squares by microbatch."""
        for metric in self.model.definition.metrics:
            if metric.type == "activation_rms":
                elements = self.model.vnodes[metric.node_id].outputs[metric.slot_id].elements
                metrics[metric.name] = root_mean_square(activations[metric.name], elements * self.recipe.batch_size)
        values = ((m.name, metrics.get(m.name, math.nan)) for m in self.model.definition.metrics)
        return {name: value for name, value in values if math.isfinite(value)}

    def _valid(self, batch: Sequence[Mapping[str, Tensor]]) -> tuple[int, ...]:
        """Returns the number of targets of each cost that count in the loss, over the complete step."""
        counts = []
        for cost in self.model.definition.costs:
            info = self.model.vnodes[cost.node_id]
            counts.append(sum(valid_targets(info.node.type, info.settings, columns[cost.target]) for columns in batch))
        return tuple(counts)

    def _forward(
        self, columns: Mapping[str, Tensor], valid: tuple[int, ...], *, step: int, first_row: int, training: bool
    ) -> ForwardPass:
        parameters = {vnode: state.reader(training=training) for vnode, state in self._states.items()}
        return self._whole.forward(
            parameters, columns, valid, step=step, first_row=first_row, training=training, spare_bytes=self.spare_bytes
        )

    def _backward(self, passed: ForwardPass, *, step: int, microbatch: int) -> None:
        weights = {vnode: state.gradients(step) for vnode, state in self._states.items()}
        self._whole.backward(passed, weights, microbatch=microbatch)
        # Compute deferred weight gradients now, because one process has no pipeline bubbles to fill.
        for gradients in weights.values():
            gradients.multiply()


def model_of(model: Any) -> Model:
    """Returns the analyzed model of a definition or a graph; an analyzed one is returned as it is."""
    if isinstance(model, Model):
        return model
    definition = model if isinstance(model, Definition) else model.definition()
    return analyse(definition)
