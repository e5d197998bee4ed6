"""Computes a model's segments as PNodes do, for :mod:`dcnr.devtools.bench.tolerance`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from dcnr.community.trust.tolerance import tolerance
from dcnr.compute.oracle import Trainer, model_of
from dcnr.compute.training.backend import DTYPES, NAMES, canonical, from_array, view
from dcnr.compute.training.segment_program import SegmentProgram
from dcnr.compute.training.state import VNodeState
from dcnr.compute.training.whole_model import valid_targets
from dcnr.devtools.bench.harness import random_tokens
from dcnr.ids import VNodeId
from dcnr.model.model import Model, Segment
from dcnr.model.recipe.columns import reading
from dcnr.model.recipe.recipe import AdamW, Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.pnode.workers.deviation import deviation
from dcnr.protocol.messages import Direction

ROWS = 4
Key = tuple[int, int, Direction, int]
"""Identifies a sent tensor: (number of pipeline stages, microbatch, direction, edge)."""
Sent = tuple[Segment, Key, float, Tensor]
"""A sent tensor with its segment, its key, and the loss of its microbatch."""

_TENSOR = ".tensor"


class Segments:
    """Records or recomputes one step of a model that is split into two pipeline stages, and again into as many as possible."""

    def __init__(self, model: Any, wider: Any, folder: Path, steps: int, microbatches: int) -> None:
        """Prepare the step after ``steps`` steps of training. ``wider``: the model that is computed, ``model`` or one of a higher
        precision. ``folder`` holds the recorded tensors and states."""
        rows = ROWS * microbatches
        folder.mkdir(exist_ok=True)
        self._folder, self._steps, self._microbatches = folder, steps, microbatches
        self._recipe = Recipe(steps=steps + 1, batch_size=rows, microbatches=microbatches, optimizer=AdamW(lr=1e-3))
        self._data = _data(model, rows)
        self._model, self._trained, self._computed = model, self._of(model), self._of(wider)
        self._kept: dict[Key, Tensor] = {}
        self._states: dict[VNodeId, bytes] = {}

    def _of(self, model: Any) -> Model:
        """Return the model with the rewrites that a training session applies."""
        return reading(rewritten(model_of(model), TRAINING), self._recipe.columns)

    def record(self) -> None:
        trainer = Trainer(self._model, self._recipe, self._data)
        trainer.run(self._steps)
        self._states = trainer.state_objects()
        for _, key, _, tensor in self._sent():
            self._kept[key] = tensor.clone()  # Two edges may carry the same tensor.
        for vnode, data in self._states.items():
            (self._folder / vnode).write_bytes(data)
        for (parts, microbatch, direction, edge), tensor in self._kept.items():
            shape = "x".join(map(str, tensor.shape))
            name = f"{parts}-{microbatch}-{direction.value}-{edge}-{NAMES[tensor.dtype]}-{shape}{_TENSOR}"
            (self._folder / name).write_bytes(view(tensor))

    def compare(self) -> Iterator[dict[str, Any]]:
        """Yield each tensor's deviation from the recorded one, and its tolerance. ``slope``: the part of the deviation that is a scaling."""
        self._states = {
            v: (self._folder / v).read_bytes() for v, info in self._trained.vnodes.items() if info.parameters
        }
        for file in self._folder.glob(f"*{_TENSOR}"):
            *numbers, dtype, shape = file.name.removesuffix(_TENSOR).split("-")
            parts, microbatch, direction, edge = map(int, numbers)
            tensor = torch.empty(tuple(map(int, shape.split("x"))), dtype=DTYPES[dtype])
            view(tensor)[:] = file.read_bytes()
            self._kept[parts, microbatch, Direction(direction), edge] = tensor
        for segment, key, loss, tensor in self._sent():
            parts, _, direction, edge = key
            ours, theirs = tensor.double().flatten(), self._kept[key].double().flatten()
            yield {
                "parts": parts,
                "edge": edge,
                "forward": direction is Direction.FORWARD,
                "vnodes": len(segment.vnodes),
                "cost": bool(segment.costs),
                "loss": loss,
                "error": deviation(tensor, self._kept[key]).error,
                "slope": (torch.dot(theirs - ours, theirs) / torch.dot(ours, ours)).item(),
                "tolerance": tolerance(self._trained, segment, direction, loss),
            }

    def _sent(self) -> Iterator[Sent]:
        model = self._computed
        for parts in (2, len(model.groups)):
            placement = {
                v: str(group.index * parts // len(model.groups)) for group in model.groups for v in group.vnodes
            }
            segments = model.segments(placement)
            for microbatch in range(self._microbatches):
                yield from self._microbatch(model, segments, parts, microbatch)

    def _microbatch(self, model: Model, segments: tuple[Segment, ...], parts: int, microbatch: int) -> Iterator[Sent]:
        definition, recipe, step = model.definition, self._recipe, self._steps + 1
        columns = {name: from_array(values) for name, values in self._data.items()}
        rows = slice(microbatch * ROWS, (microbatch + 1) * ROWS)
        costs = [(cost, model.vnodes[cost.node_id]) for cost in definition.costs]
        valid = [valid_targets(info.node.type, info.settings, columns[cost.target]) for cost, info in costs]
        states = {v: VNodeState.load(self._trained, recipe, v, data, training=True) for v, data in self._states.items()}

        def entering(direction: Direction, edge: int) -> Tensor:
            source = definition.edges[edge]
            dtype = model.vnodes[source.source].outputs[source.source_slot].dtype
            return self._kept[parts, microbatch, direction, edge].to(DTYPES[dtype])

        done = []
        for segment in segments:
            program = SegmentProgram(model, segment)
            entries = [definition.inputs[index] for index in segment.inputs]
            result = program.forward(
                parameters={v: state.reader(training=False) for v, state in states.items()},
                inputs=[
                    *(entering(Direction.FORWARD, edge) for edge in segment.in_edges),
                    *(canonical(columns[entry.column][rows].to(DTYPES[entry.dtype])) for entry in entries),
                    *(canonical(columns[definition.costs[index].target][rows]) for index in segment.costs),
                ],
                valid_targets=[valid[index] for index in segment.costs],
                seed=recipe.seed,
                step=step,
                first_row=rows.start,
                training=True,
            )
            loss = self._microbatches * min(result.losses, default=0.0)
            done.append((segment, program, result.saved, loss))
            for edge, tensor in zip(segment.out_edges, result.outputs, strict=True):
                yield segment, (parts, microbatch, Direction.FORWARD, edge), loss, canonical(tensor)
        gradients = {v: state.gradients(step) for v, state in states.items()}
        for segment, program, saved, loss in reversed(done):
            if saved is None:
                continue
            incoming = [entering(Direction.BACKWARD, edge) for edge in segment.grads_in]
            outgoing = program.backward(saved, incoming, weights=gradients, microbatch=0)
            for edge, tensor in zip(segment.grads_out, outgoing, strict=True):
                yield segment, (parts, microbatch, Direction.BACKWARD, edge), loss, tensor


def _data(model: Any, rows: int) -> dict[str, Any]:
    (entry,) = model.definition().inputs
    if entry.dtype == "int64":
        return random_tokens(256, entry.shape[0], rows)
    draw = np.random.default_rng(0)
    return {"x": draw.standard_normal((rows, *entry.shape)).astype(entry.dtype), "y": draw.integers(0, 10, rows)}
