"""Runs a segment as one program: one autograd graph forward, and one call of ``torch.autograd.grad`` backward.

The bits do not depend on how kernel groups are joined into segments: every edge between two groups passes through
:func:`~dcnr.compute.training.fanout.fan_out`, also inside a segment, and each use of a tied weight is a separate leaf.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

import torch

# The first call of torch.autograd.backward would load this and 500 modules of sympy, seconds after the machine was offered.
import torch.fx.experimental.symbolic_shapes
from torch import Tensor

from dcnr.compute.library import LIBRARY, TorchLibrary
from dcnr.compute.training.backend import DTYPES, NAMES, canonical, sum_of_squares
from dcnr.compute.training.fanout import fan_out
from dcnr.compute.training.gradients import Gradients, Term
from dcnr.compute.training.lora import adapted_linears
from dcnr.compute.training.node_probes import require_probe
from dcnr.compute.training.padding import of_length, trained_positions, trimmed
from dcnr.compute.training.program import Parameters, SegmentOutputs
from dcnr.compute.training.weight_gradients import DeferringFunctional, memory_of
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model.catalogue.lora import Adapter
from dcnr.model.model import Model, Segment, VNodeInfo
from dcnr.model.node_type import Call, Kernel, Library, compute_dtype
from dcnr.model.types import CATALOGUE

TENSOR_ERRORS = (RuntimeError, IndexError, ValueError, TypeError)
"""Exceptions that torch raises for tensors that do not fit a kernel."""
KERNEL_ERRORS = (*TENSOR_ERRORS, LookupError, AttributeError, ArithmeticError, AssertionError)
"""Exceptions that count as a kernel's failure: torch's, and those of faulty kernels from installed packages."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Leaf:
    """The use of a parameter by one VNode, which has its own gradient sum."""

    holder: VNodeId
    use: VNodeId
    name: str
    trained: bool
    dtype: torch.dtype
    """Dtype in which the kernel reads the parameter."""
    wide: torch.dtype
    """Dtype in which the parameter's gradient is accumulated."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _NodeCall:
    """A VNode's kernel call in a compiled segment, with the sources of its inputs, its parameters and the consumers of its outputs."""

    info: VNodeInfo
    kernel: Kernel
    dtype: torch.dtype
    """Dtype of the computation, to which floating inputs are cast."""
    sources: tuple[tuple[bool, int], ...]
    """Source of each input slot: (True, edge inside the segment) or (False, position among the segment's input tensors)."""
    leaves: tuple[_Leaf, ...]
    consumers: tuple[tuple[tuple[int, ...], tuple[bool, ...]], ...]
    """Consumers of each output slot: the edges that read it, in the model file's order, and which of them cross kernel groups."""
    cost: int | None
    """Index of this node among the segment's losses; ``None`` = it is not a loss."""
    measured: tuple[tuple[int, str], ...]
    """(output slot, metric name) for each activation that a metric of the model names."""
    adapter: Adapter | None
    """This layer's LoRA adapter, if it has one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Saved:
    """The roots and leaves of a forward pass's autograd graph, saved for the backward pass."""

    roots: tuple[Tensor, ...]
    """Tensors at which backward starts: one per edge of ``segment.grads_in``, then the losses."""
    seeds: tuple[Tensor, ...]
    """Initial gradient of each loss, which is its weight in the total loss."""
    edges: tuple[Tensor, ...]
    """Input activations whose gradients are sent back, one per edge of ``segment.grads_out``."""
    leaves: tuple[tuple[_Leaf, Tensor, list[Term]], ...]
    """Each use of a parameter, its leaf tensor, and the list for its deferred weight gradients (empty if none are deferred)."""
    deferred: bool
    """Whether weight gradients are deferred, instead of being computed in the backward pass."""


class SegmentProgram:
    """The compiled form of a segment. It has no weights and no state, so calls are independent."""

    def __init__(self, model: Model, segment: Segment) -> None:
        self._segment = segment
        self._definition = model.definition
        self._trims = model.trims_padding
        inside = frozenset(segment.vnodes)
        leaving = frozenset(segment.out_edges)
        entering = {edge: position for position, edge in enumerate(segment.in_edges)}
        first_input = len(segment.in_edges)
        columns = {
            (model.definition.inputs[index].node_id, model.definition.inputs[index].slot_id): first_input + position
            for position, index in enumerate(segment.inputs)
        }
        self._first_target = first_input + len(segment.inputs)
        costs = {model.definition.costs[index].node_id: position for position, index in enumerate(segment.costs)}
        self._weights = tuple(model.definition.costs[index].weight for index in segment.costs)
        self._needs_grad = frozenset(segment.grads_out)
        arriving = (model.definition.edges[index] for index in segment.in_edges)
        specs = [model.vnodes[edge.source].outputs[edge.source_slot] for edge in arriving]
        self._dtypes = tuple(spec.dtype for spec in specs)
        self._sequences = (
            *(place for place, spec in enumerate(specs) if spec.shape[:1] == model.definition.inputs[0].shape),
            *range(first_input, self._first_target),
        )
        """Positions of the inputs that are sequences, which in a trimmed microbatch must all have the same length. Tokens come last."""
        trained = frozenset(segment.gradient_vnodes)
        calls = []
        for vnode in segment.vnodes:
            info = model.vnodes[vnode]
            kind, dtype = CATALOGUE[info.node.type], DTYPES[compute_dtype(info.settings)]
            if kind.probe is not None and kind.probe.covers(info.settings):
                require_probe(kind)
            sources = []
            for slot, edge in enumerate(info.in_edges):
                if edge is None:
                    sources.append((False, columns[vnode, slot]))
                elif edge in entering:
                    sources.append((False, entering[edge]))
                else:
                    sources.append((True, edge))
            read = [(info, spec) for spec in info.parameters]
            if info.tied_to is not None:
                holder = model.vnodes[info.tied_to]
                read += [(holder, spec) for spec in holder.parameters if spec.name == kind.tensor]
            leaves = [
                _Leaf(
                    holder=holder.node.id,
                    use=vnode,
                    name=spec.name,
                    trained=vnode in trained and holder.trainable,
                    dtype=dtype if kind.casts_weights else DTYPES[spec.dtype],
                    wide=DTYPES[spec.wide_dtype],
                )
                for holder, spec in read
            ]
            consumers = []
            for edges in info.out_edges:
                live = tuple(e for e in edges if e in leaving or model.definition.edges[e].target in inside)
                targets = (model.vnodes[model.definition.edges[e].target] for e in live)
                consumers.append((live, tuple(target.group != info.group for target in targets)))
            calls.append(
                _NodeCall(
                    info=info,
                    kernel=kind.kernel,
                    dtype=dtype,
                    sources=tuple(sources),
                    leaves=tuple(leaves),
                    consumers=tuple(consumers),
                    cost=costs.get(vnode),
                    measured=tuple(
                        (metric.slot_id, metric.name)
                        for metric in model.metrics.get(vnode, ())
                        if metric.type == "activation_rms"
                    ),
                    adapter=model.adapters.get(vnode),
                )
            )
        self._calls = tuple(calls)

    def forward(
        self,
        *,
        parameters: Parameters,
        inputs: Sequence[Tensor],
        valid_targets: Sequence[int],
        seed: int,
        step: int,
        first_row: int,
        training: bool,
        deferred: bool = False,
        results: Sequence[tuple[VNodeId, int, bool]] = (),
        top_k: int = 0,
        microbatches: int = 1,
        spare_bytes: int = 0,
        check: Callable[[], None] = lambda: None,
    ) -> SegmentOutputs:
        """Runs the segment's forward pass on one microbatch. Raises :class:`ComputeError` naming the VNode.

        ``microbatches``: the inputs have so many, concatenated, and each loss is returned once for each. The rest is as in
        :class:`~dcnr.compute.training.program.Program`; all activations are kept, whatever ``spare_bytes`` are.
        """
        segment = self._segment
        grad = training and segment.backward
        for position, dtype in enumerate(self._dtypes):
            if NAMES.get(inputs[position].dtype) != dtype:
                edge = self._definition.edges[segment.in_edges[position]]
                raise ComputeError(
                    f"VNode {edge.target}: input slot {edge.target_slot} takes {dtype}, got {inputs[position].dtype}",
                    edge.target,
                )
        taken = list(inputs)
        if self._trims:
            columns = slice(len(segment.in_edges), self._first_target)
            taken[columns] = map(trimmed, taken[columns])
            for position in self._sequences:
                taken[position] = of_length(taken[position], taken[self._sequences[-1]])
        edge_leaves: dict[int, Tensor] = {}
        if grad:
            for position, edge_index in enumerate(segment.in_edges):
                if edge_index in self._needs_grad:
                    taken[position] = edge_leaves[edge_index] = taken[position].detach().requires_grad_()
        values: dict[int, Tensor] = {}
        losses: list[Tensor] = [torch.empty(0)] * len(segment.costs)
        correct: list[tuple[int, ...]] = [()] * len(segment.costs)
        leaves: list[tuple[_Leaf, Tensor, list[Term]]] = []
        library, deferring = LIBRARY, None
        if grad and deferred:
            deferring = DeferringFunctional()
            library = TorchLibrary(deferring)
        squares: list[tuple[str, float]] = []
        weight_memory: set[int] = set()
        weights_of: dict[VNodeId, dict[str, Tensor]] = {}
        requested: dict[tuple[VNodeId, int], Tensor] = {(vnode, slot): torch.empty(0) for vnode, slot, _ in results}
        with torch.set_grad_enabled(grad):
            for call in self._calls:
                check()
                vnode = call.info.node.id
                weights = weights_of[vnode] = {}
                for leaf in call.leaves:
                    tensor = parameters[leaf.holder](leaf.name, leaf.dtype).detach()
                    weight_memory.add(memory_of(tensor))
                    if deferring is not None:
                        deferring.read(tensor)
                    if grad and leaf.trained:
                        terms = [] if deferring is None else deferring.watch(tensor)
                        leaves.append((leaf, tensor.requires_grad_(), terms))
                        # Autograd then casts each microbatch's gradient and sums in this dtype.
                        tensor.grad_dtype = leaf.wide
                    weights[leaf.name] = tensor
                its_library = library
                if call.adapter is not None:
                    its_library = TorchLibrary(linears=adapted_linears(call.adapter, weights_of[call.adapter.vnode]))
                given = [values.pop(index) if internal else taken[index] for internal, index in call.sources]
                target, valid, gradient = None, 0, 0.0
                if call.cost is not None:
                    target, valid = taken[self._first_target + call.cost], valid_targets[call.cost]
                    # If backward waited for others, each open microbatch would keep gradients as large as the weights.
                    if grad and not segment.grads_in:
                        gradient = self._weights[call.cost]
                context = Call(
                    vnode=vnode,
                    settings=call.info.settings,
                    seed=seed,
                    step=step,
                    first_row=first_row,
                    training=training,
                    target=target,
                    valid=valid,
                    gradient=gradient,
                    ranked=top_k > 0 and call.cost is not None,
                )
                if target is not None and microbatches > 1:
                    pieces = zip(*(each.chunk(microbatches) for each in (*given, target)), strict=True)
                    each_loss = (
                        self._run(call, its_library, xs, weights, replace(context, target=y))[0] for *xs, y in pieces
                    )
                    outputs: tuple[Tensor, ...] = (torch.stack(list(each_loss)),)
                else:
                    outputs = self._run(call, its_library, given, weights, context)
                if call.cost is not None:
                    losses[call.cost] = outputs[0]
                    # Losses without classes, and those of packages that do not know ``ranked``, return no ranks.
                    if context.ranked and len(outputs) > 1:
                        outputs, ranks = outputs[:1], outputs[1]
                        correct[call.cost] = tuple(int((ranks < k).sum()) for k in sorted({1, top_k}))
                if training:
                    squares += [(name, sum_of_squares([outputs[slot]])) for slot, name in call.measured]
                for slot, ((edges, crossing), output) in enumerate(zip(call.consumers, outputs, strict=True)):
                    if (vnode, slot) in requested:
                        requested[vnode, slot] = output.detach()
                    if edges:
                        values.update(zip(edges, fan_out(output, crossing), strict=True))

        def leaving(tensor: Tensor) -> Tensor:
            # A node may return a weight, which its next update changes in place while others still read the output.
            return tensor.clone() if memory_of(tensor) in weight_memory else tensor

        saved = None
        if grad:
            saved = Saved(
                roots=(*(values[edge] for edge in segment.grads_in), *losses),
                seeds=tuple(torch.full_like(loss, w) for loss, w in zip(losses, self._weights, strict=True)),
                edges=tuple(edge_leaves[edge] for edge in segment.grads_out),
                leaves=tuple(leaves),
                deferred=deferred,
            )
        return SegmentOutputs(
            outputs=tuple(leaving(canonical(values[edge].detach())) for edge in segment.out_edges),
            results=tuple(
                leaving(canonical(requested[vnode, slot][:, -1:] if last else requested[vnode, slot]))
                for vnode, slot, last in results
            ),
            losses=tuple(value for loss in losses for value in loss.detach().cpu().view(-1).tolist()),
            correct=tuple(correct),
            saved=saved,
            squares=tuple(squares),
        )

    def _run(
        self, call: _NodeCall, library: Library, given: list[Tensor], weights: dict[str, Tensor], context: Call
    ) -> tuple[Tensor, ...]:
        """Calls a VNode's kernel. Raises :class:`ComputeError` naming the VNode."""
        if context.target is not None and self._trims:
            given[0], target = trained_positions(given[0], context.target)
            context = replace(context, target=target)
        try:
            return call.kernel(library, tuple(_cast(x, call.dtype) for x in given), weights, context)
        except KERNEL_ERRORS as error:
            # The message alone may say little, such as only a missing key.
            detail = str(error) if isinstance(error, TENSOR_ERRORS) else f"{type(error).__name__}: {error}"
            if call.cost is not None and "out of bounds" in detail:
                advice = "Classes are integers from 0, and the model must have an output for each"
                detail = f"{detail.rstrip('.')}. {advice}"
            raise ComputeError(f"VNode {context.vnode}: {detail}", context.vnode) from error

    def backward(
        self,
        saved: Saved,
        grads: Sequence[Tensor],
        *,
        weights: Mapping[VNodeId, Gradients],
        microbatch: int,
        check: Callable[[], None] = lambda: None,
    ) -> tuple[Tensor, ...]:
        """Runs the backward pass: returns the gradients per ``segment.grads_out``, and accumulates weight gradients in ``weights``.

        ``grads`` per ``segment.grads_in``, canonical. Microbatch 0 starts the sums of the uses here. Consumes the graph of ``saved``.
        Raises :class:`ComputeError`, after which ``weights`` are invalid.
        """
        check()
        roots, seeds = [], []
        for root, seed in zip(saved.roots, (*grads, *saved.seeds), strict=True):
            if root.requires_grad:
                roots.append(root)
                seeds.append(of_length(seed, root) if self._trims else seed)
        # Autograd adds gradients in place to an existing sum. This sums over microbatches in their order without a second
        # copy of all gradients. A leaf is one use of one parameter, so nothing else changes its sum.
        for leaf, tensor, _ in saved.leaves:
            # A weight whose gradients are all deferred has no sum here.
            tensor.grad = None if microbatch == 0 else weights[leaf.holder].sums.get(leaf.use, {}).get(leaf.name)
        requested = [*saved.edges, *(tensor for _, tensor, _ in saved.leaves)]
        try:
            torch.autograd.backward(roots, seeds, inputs=requested)
        except KERNEL_ERRORS as error:
            raise ComputeError(f"backward of VNodes {', '.join(self._segment.vnodes)}: {error}") from error
        input_grads = tuple(_gradient(tensor) for tensor in saved.edges)
        taken = {memory_of(gradient) for gradient in (*input_grads, *grads)}
        for leaf, tensor, terms in saved.leaves:
            total = None
            if tensor.grad is not None or not terms:
                total = _gradient(tensor)
                # The next microbatch adds to the sum in place, and autograd may have made it a view of a gradient that is still
                # to be sent, that is kept as a factor, or that is another parameter's sum.
                if microbatch == 0:
                    if saved.deferred or memory_of(total) in taken:
                        total = total.clone()
                    taken.add(memory_of(total))
            weights[leaf.holder].keep(microbatch, leaf.use, leaf.name, leaf.wide, total, terms)
        return input_grads


def _gradient(leaf: Tensor) -> Tensor:
    """The gradient of a leaf after backward; zero if there was no path to it."""
    return torch.zeros_like(leaf, dtype=leaf.grad_dtype) if leaf.grad is None else canonical(leaf.grad)


def _cast(tensor: Tensor, dtype: torch.dtype) -> Tensor:
    """Convert a floating tensor to ``dtype``. Other tensors are returned as they are."""
    return tensor.to(dtype) if tensor.is_floating_point() else tensor
