"""Replaces arithmetic by hash chains: a digest stands for a tensor's bits, and depends on everything on which the real kernels depend.

:class:`HashKernels` has one formula per VNode and none per segment, so that digests do not depend on how the model is partitioned. The
simulated worker applies the formulas task by task, and the :class:`Oracle` in one loop.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from dcnr.ids import DatasetId, VNodeId
from dcnr.model.graph import json_bytes
from dcnr.model.metrics import classifier, top_k
from dcnr.model.model import Model, VNodeInfo
from dcnr.model.recipe.columns import reading
from dcnr.model.recipe.recipe import Recipe, grad_scale, step_loss
from dcnr.model.recipe.rows import microbatch_rows
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.protocol.messages import Direction

Digest = str
NAN = "~"
"""Prefix that marks the digest of a tensor with NaN, and no other digest."""


def digest(*parts: object) -> Digest:
    """Hash the parts, in order, to 32 hexadecimal characters. NaN propagates from any part to the result."""
    text = "\x1f".join(map(str, parts))
    hexdigest = hashlib.blake2b(text.encode(), digest_size=16).hexdigest()
    return NAN + hexdigest[1:] if NAN in text else hexdigest


def total(parts: Sequence[Digest]) -> Digest:
    """Sum digests in a way that is neither associative nor commutative, so that any change of order shows."""
    total = parts[0]
    for part in parts[1:]:
        total = digest("sum", total, part)
    return total


def spread(value: Digest, exponent: float) -> float:
    """Map a digest to a float between 10**-exponent and 10**exponent, so that the order of a float sum shows in its last bits."""
    if NAN in value:
        return math.nan
    share = int(value[:12], 16) / 16**12
    return float((1.0 + int(value[12:20], 16) / 16**8) * 10.0 ** ((2.0 * share - 1.0) * exponent))


def rows_digest(dataset: DatasetId, split: str, rows: Sequence[int], column: str) -> Digest:
    """Return the digest of one dataset column for some examples. It is as long as a sha256, since receipts contain it."""
    return 2 * digest("rows", dataset, split, column, *rows)


def columns_read(model: Model) -> tuple[str, ...]:
    """Return the names of the dataset columns that a model's inputs and losses read, each once."""
    inputs, costs = model.definition.inputs, model.definition.costs
    return tuple(dict.fromkeys((*(entry.column for entry in inputs), *(cost.target for cost in costs))))


@dataclass(slots=True)
class State:
    """A VNode's weights, optimizer state and gradient sums in the compute worker."""

    vnode: VNodeId
    weights: Digest
    version: int
    earlier: Digest = ""
    """The one-step-old weights that the next step reads with ``--delay 1``."""
    sums: dict[VNodeId, tuple[int, list[Digest]]] = field(default_factory=dict)
    """Accumulated gradients of these weights, per VNode that uses them: the step, and one digest per microbatch in the order added."""
    oracle: Oracle | None = field(default=None, repr=False, compare=False)
    """Oracle of the session that the state belongs to, while a worker holds it."""

    def to_bytes(self) -> bytes:
        """Serialize the state. Like a real state object it omits the VNode's name, so equal weights give equal bytes."""
        return json_bytes(
            {"weights": self.weights, "version": self.version} | ({"earlier": self.earlier} if self.earlier else {})
        )


@dataclass(slots=True)
class ForwardPass:
    """Results of a forward pass through a segment or the whole model."""

    edges: dict[int, Digest]
    seen: dict[VNodeId, tuple[Digest, Digest]] = field(default_factory=dict)
    """Weights that each VNode read, and the activations that it saved for the backward pass."""
    losses: dict[VNodeId, float] = field(default_factory=dict)
    outputs: dict[VNodeId, Digest] = field(default_factory=dict)
    """The output digest of each loss VNode, from which accuracies are derived."""


class HashKernels:
    """Hash formulas that stand in for the forward, backward and optimizer kernels of one model."""

    def __init__(self, model: Model, seed: int) -> None:
        self.model = model
        self.seed = seed
        self.costs = {c.node_id: c for c in model.definition.costs}
        self.updated = tuple(
            info.node.id
            for info in sorted(model.vnodes.values(), key=lambda info: info.position)
            if info.trainable and model.uses(info.node.id)
        )
        """VNodes whose weights ever change, in the order of ``nodes``."""
        self.uses = {holder: model.uses(holder) for holder in self.updated}
        self.stateful = tuple(
            info.node.id for info in sorted(model.vnodes.values(), key=lambda info: info.position) if info.parameters
        )

    def holders(self, info: VNodeInfo) -> list[VNodeId]:
        """Return the VNodes whose gradient sums this VNode's backward pass adds to: itself and the one it is tied to."""
        return [
            holder
            for holder in (info.node.id, info.tied_to)
            if holder is not None and info.node.id in self.uses.get(holder, ())
        ]

    def initial(self, vnode: VNodeId) -> Digest:
        """Return a VNode's initial weights. Constant initializations are equal for equal shapes, so two VNodes may share a state object."""
        parameters = self.model.vnodes[vnode].parameters
        shapes = [(p.name, p.shape, p.init) for p in parameters]
        if all(p.init != "normal" for p in parameters):
            return digest("init", shapes)
        return digest("init", self.seed, vnode, shapes)

    def weights_of(self, info: VNodeInfo, states: Mapping[VNodeId, Digest]) -> Digest:
        """The digest of the weights that a VNode's kernel reads: its own and those to which it is tied."""
        own = states[info.node.id] if info.parameters else "-"
        return own if info.tied_to is None else f"{own}+{states[info.tied_to]}"

    def forward(
        self,
        vnodes: Iterable[VNodeId],
        weights: Mapping[VNodeId, Digest],
        edges: Mapping[int, Digest],
        entering: Mapping[tuple[VNodeId, int], Digest],
        targets: Mapping[VNodeId, Digest],
        step: int,
        first_row: int,
    ) -> ForwardPass:
        """Compute VNodes in order, from the tensors on ``edges``, the model's inputs by VNode and slot, and the targets of losses."""
        passed = ForwardPass(dict(edges))
        for vnode in vnodes:
            info = self.model.vnodes[vnode]
            inputs = [
                entering[vnode, slot] if edge is None else passed.edges[edge] for slot, edge in enumerate(info.in_edges)
            ]
            if vnode in targets:
                inputs.append(targets[vnode])
            read = self.weights_of(info, weights)
            passed.seen[vnode] = read, digest("saved", vnode, step, first_row, *inputs)
            for slot, out in enumerate(info.out_edges):
                value = digest("out", vnode, slot, read, step, first_row, *inputs)
                if vnode in targets and slot == self.costs[vnode].slot_id:
                    passed.losses[vnode], passed.outputs[vnode] = spread(value, 3.0), value
                passed.edges.update(dict.fromkeys(out, value))
        return passed

    def backward(self, passed: ForwardPass, gradients: dict[int, Digest]) -> dict[VNodeId, Digest]:
        """Add the gradients of a forward pass's edges to ``gradients``. Returns the weight gradient of each VNode that has one."""
        of_weights = {}
        for vnode, (read, saved) in reversed(passed.seen.items()):
            info = self.model.vnodes[vnode]
            incoming = self.incoming(info, gradients)
            if incoming is None:
                continue
            for slot, edge in enumerate(info.in_edges):
                if edge is not None and edge in self.model.gradient_edges:
                    gradients[edge] = digest("grad", vnode, slot, read, saved, incoming)
            if self.holders(info):
                of_weights[vnode] = digest("weight", vnode, read, saved, incoming)
        return of_weights

    def correct(self, cost_output: Digest, top_k: int) -> tuple[int, ...]:
        """Pseudo-random numbers of correct top-1 and top-k predictions, derived from the digest of a loss VNode's output."""
        first = int(cost_output[-2:], 16)
        return (first,) if top_k == 1 else (first, first + int(cost_output[-4:-2], 16))

    def incoming(self, info: VNodeInfo, gradients: Mapping[int, Digest]) -> Digest | None:
        """Gradients of a VNode's outputs, summed per slot in the file's edge order; ``None`` = nothing comes back.

        ``gradients``: those of gradient-bearing edges. A cost starts the chain.
        """
        cost = self.costs.get(info.node.id)
        if cost is not None:
            return digest("seed", cost.name, cost.weight)
        slots = []
        for edges in info.out_edges:
            bearing = [gradients[e] for e in edges if e in self.model.gradient_edges]
            slots.append(total(bearing) if bearing else "0")
        return None if all(s == "0" for s in slots) else digest("incoming", *slots)

    def gradient(self, holder: VNodeId, sums: Mapping[VNodeId, Sequence[Digest]]) -> Digest:
        """Sum the gradient of ``holder``'s weights: over microbatches for each use, then over the uses in the order of ``nodes``."""
        return total([total(sums[use]) for use in self.uses[holder]])

    def grad_square(self, gradient: Digest) -> float:
        return spread(gradient, 2.0)

    def next_weights(self, weights: Digest, step: int, gradient: Digest, scale: float) -> Digest:
        return digest("update", weights, step, gradient, scale.hex())


@dataclass(frozen=True, slots=True, kw_only=True)
class DatasetInfo:
    """Id and number of training examples of the simulated dataset."""

    dataset: DatasetId
    rows_train: int


def trained(model: Model, recipe: Recipe) -> Model:
    """Return a model with the rewrites that a recipe asks for, such as LoRA, unless it has them already."""
    applied = set(recipe.rewrites) <= {*model.rewrites, model.lora}
    return model if applied else rewritten(model, (*TRAINING, *recipe.rewrites))


class Oracle:
    """The reference run: computes a session's expected values in one loop, without processes or faults. Steps are computed lazily."""

    def __init__(self, model: Model, recipe: Recipe, rows: DatasetInfo) -> None:
        model = trained(model, recipe)
        self.model, self.recipe, self.rows = reading(model, recipe.columns), recipe, rows
        self.kernels = HashKernels(self.model, recipe.seed)
        self.states: list[dict[VNodeId, Digest]] = [{v: self.kernels.initial(v) for v in self.kernels.stateful}]
        self.tensors: dict[tuple[int, Direction, int, int], Digest] = {}
        """Expected digest of each tensor, by (edge, direction, step, microbatch)."""
        self.losses: dict[tuple[VNodeId, int, int], float] = {}
        """Expected losses, by (loss VNode, step, microbatch)."""
        self.grad_squares: dict[tuple[VNodeId, int], float] = {}
        self.scales: dict[int, float] = {}

    def state(self, step: int) -> Mapping[VNodeId, Digest]:
        """The reference run's weight digests after ``step``, by VNode; step 0 = the initial weights."""
        while len(self.states) <= step:
            self._step(len(self.states))
        return self.states[step]

    def stored(self, vnode: VNodeId, step: int) -> State:
        """The state of a VNode that a checkpoint of ``step`` must contain, according to the reference run."""
        delayed = self.recipe.delay and vnode not in self.model.frozen
        earlier = self.state(self.recipe.forward_version(step + 1))[vnode] if delayed else ""
        return State(vnode=vnode, weights=self.state(step)[vnode], version=self.version(vnode, step), earlier=earlier)

    def version(self, vnode: VNodeId, step: int) -> int:
        """How many updates a VNode's weights have seen after ``step``."""
        return step if vnode in self.kernels.updated else 0

    def loss(self, step: int) -> float:
        """Return the loss of a whole step, as reported to clients."""
        self.state(step)
        costs = self.model.definition.costs
        losses = [
            [self.losses[cost.node_id, step, microbatch] for microbatch in range(self.recipe.microbatches)]
            for cost in costs
        ]
        return step_loss(losses, [cost.weight for cost in costs])

    def _step(self, step: int) -> None:
        recipe, kernels = self.recipe, self.kernels
        weights = self.states[recipe.forward_version(step)]
        sums: dict[VNodeId, list[Digest]] = {}
        for microbatch in range(recipe.microbatches):
            _, passed, gradients, of_weights = self._pass(step, microbatch, weights)
            for direction, tensors in ((Direction.FORWARD, passed.edges), (Direction.BACKWARD, gradients)):
                self.tensors |= {(edge, direction, step, microbatch): value for edge, value in tensors.items()}
            self.losses |= {(vnode, step, microbatch): loss for vnode, loss in passed.losses.items()}
            for use, value in of_weights.items():
                sums.setdefault(use, []).append(value)
        for vnode in kernels.updated:
            self.grad_squares[vnode, step] = kernels.grad_square(kernels.gradient(vnode, sums))
        after, self.scales[step] = self.updated(step, self.states[step - 1], sums)
        self.states.append(after)

    def updated(
        self, step: int, before: Mapping[VNodeId, Digest], sums: Mapping[VNodeId, Sequence[Digest]]
    ) -> tuple[dict[VNodeId, Digest], float]:
        """The weights after a step, and its clipping factor. ``sums``: by use, the gradients of all microbatches in their order."""
        recipe, kernels = self.recipe, self.kernels
        gradient = {v: kernels.gradient(v, sums) for v in kernels.updated}
        squares = {v: kernels.grad_square(gradient[v]) for v in kernels.updated}
        scale = grad_scale(list(squares.values()), recipe.clip_norm) if recipe.clips_globally else 1.0
        after = dict(before)
        for vnode in kernels.updated:
            own = grad_scale([squares[vnode]], recipe.clip_norm) if recipe.clips_vnode else scale
            after[vnode] = kernels.next_weights(after[vnode], step, gradient[vnode], own)
        return after, scale

    def computed(
        self, step: int, microbatch: int, weights: Mapping[VNodeId, Digest]
    ) -> tuple[tuple[float, ...], dict[VNodeId, Digest], tuple[Digest, ...]]:
        """Compute a microbatch as a contributor does. Returns its losses, the gradient of each use of a weight, and the columns read."""
        rows, passed, _, of_weights = self._pass(step, microbatch, weights)
        return (
            tuple(passed.losses[cost.node_id] for cost in self.model.definition.costs),
            of_weights,
            tuple(rows_digest(self.rows.dataset, "train", rows, name) for name in columns_read(self.model)),
        )

    def evaluation(self, step: int, rows: int) -> tuple[float, tuple[float, ...]]:
        """Return the validation loss and accuracies after ``step``, over the first ``rows`` examples of the split."""
        weights, size = self.state(step), self.recipe.rows
        batches = [
            self._forward(weights, "validation", range(first, min(first + size, rows)), number, 0)
            for number, first in enumerate(range(0, rows, size), start=1)
        ]
        costs = self.model.definition.costs
        loss = sum(c.weight * sum(batch.losses[c.node_id] for batch in batches) for c in costs)
        cost, k = classifier(self.model), top_k(self.model, self.recipe.eval_top_k)
        if cost is None:
            return loss, ()
        counts = [self.kernels.correct(batch.outputs[cost.node_id], k) for batch in batches]
        targets = rows * self.model.cost_targets()[costs.index(cost)].elements
        return loss, tuple(sum(column) / targets for column in zip(*counts, strict=True))

    def _forward(
        self, weights: Mapping[VNodeId, Digest], split: str, rows: Sequence[int], step: int, first_row: int
    ) -> ForwardPass:
        definition, column = self.model.definition, partial(rows_digest, self.rows.dataset, split, rows)
        entering = {(entry.node_id, entry.slot_id): column(entry.column) for entry in definition.inputs}
        targets = {cost.node_id: column(cost.target) for cost in definition.costs}
        return self.kernels.forward(self.model.order, weights, {}, entering, targets, step, first_row)

    def _pass(
        self, step: int, microbatch: int, weights: Mapping[VNodeId, Digest]
    ) -> tuple[tuple[int, ...], ForwardPass, dict[int, Digest], dict[VNodeId, Digest]]:
        """Run a microbatch forward and backward. Returns its examples, the forward pass, and the gradients of edges and of weights."""
        recipe = self.recipe
        rows = microbatch_rows(
            step=step,
            microbatch=microbatch,
            batch_size=recipe.batch_size,
            rows=recipe.rows,
            total=self.rows.rows_train,
            seed=recipe.seed,
        )
        passed = self._forward(weights, "train", rows, step, microbatch * recipe.rows)
        gradients: dict[int, Digest] = {}
        return rows, passed, gradients, self.kernels.backward(passed, gradients)
