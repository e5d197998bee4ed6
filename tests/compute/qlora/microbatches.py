"""Runs one microbatch of a model with an int8 base, with random weights."""

import numpy as np

from dcnr.compute.inference.compiler import Backend
from dcnr.compute.kernels.target import find_target
from dcnr.compute.qlora.base import FrozenBase
from dcnr.compute.qlora.program import KernelProgram
from dcnr.compute.qlora.workspace import Workspace
from dcnr.model import state_format
from dcnr.model.analysis import analyse
from dcnr.model.lora import INT8_BASE, LoRA
from dcnr.model.rewrite import TRAINING, rewritten

ALL = 1 << 40
"""Spare bytes with which nothing is recomputed."""


def model_of(graph, lora=None):
    return rewritten(analyse(graph.definition()), (*TRAINING, lora or LoRA(rank=3), INT8_BASE, "trim_padding"))


def random_weights(network, seed=0):
    draw = np.random.default_rng(seed)

    def values(spec):
        noise = draw.normal(size=spec.shape)
        return (noise / np.sqrt(spec.shape[-1]) if len(spec.shape) > 1 else 0.3 * noise + (spec.init == "ones")).astype(
            "f4"
        )

    return {
        v: {spec.name: values(spec) for spec in info.parameters}
        for v, info in network.vnodes.items()
        if info.parameters
    }


def state_object(parameters):
    if isinstance(parameters, bytes):
        return parameters
    tensors = sorted((f"param.{name}", values) for name, values in parameters.items())
    header = state_format.encode_header([(key, "F32", values.shape) for key, values in tensors])
    return header + b"".join(values.tobytes() for _, values in tensors)


def base_of(network, weights):
    base = FrozenBase(network)
    for vnode in network.frozen:
        base.add(vnode, state_object(weights[vnode]))
    return base


def dequantized(network, weights):
    """The weights with each frozen matrix as it is packed."""
    found = {vnode: dict(parameters) for vnode, parameters in weights.items()}
    holders = {head: vnode for vnode, heads in network.heads.items() for head in heads}
    for key, matrix in base_of(network, weights).matrices.items():
        rows = matrix.rows(np.arange(matrix.outputs))
        parts = (part.split(".", 1) for part in key.split())
        for vnode, name in dict.fromkeys((holders.get(node, node), name) for node, name in parts):
            found[vnode][name], rows = np.split(rows, [len(weights[vnode][name])])
    return found


def examples(lengths, context, vocabulary, seed=0):
    """Returns tokens and targets, padded. The first third of each example is a prompt, which has no targets."""
    tokens, targets = np.random.default_rng(seed).integers(0, vocabulary, (2, len(lengths), context))
    for row, length in enumerate(lengths):
        tokens[row, length:] = targets[row, length:] = targets[row, : length // 3] = -100
    return tokens, targets


class Pipeline:
    """A model on one host, or with each kernel group on the host that ``host_of`` names for its index."""

    def __init__(self, network, weights, *, host_of=lambda group: "", threads=1, target="native"):
        self.adapters = {vnode: weights[vnode] for vnode in network.adapter_vnodes}
        self.segments = network.segments({vnode: host_of(info.group) for vnode, info in network.vnodes.items()})
        base, workspace = base_of(network, weights), Workspace(Backend(target=find_target(target), threads=threads))
        self.programs = [KernelProgram(network, segment, base, workspace) for segment in self.segments]

    def forward(self, tokens, targets, training=True, **options):
        edges, passes, valid = {}, [], int((targets != -100).sum())
        for segment, program in zip(self.segments, self.programs, strict=True):
            inputs = (
                [edges[edge] for edge in segment.in_edges]
                + [tokens] * len(segment.inputs)
                + [targets] * len(segment.costs)
            )
            passes.append(
                program.forward(
                    adapters=self.adapters,
                    inputs=inputs,
                    valid_targets=[valid],
                    seed=1,
                    step=2,
                    first_row=3,
                    training=training,
                    **options,
                )
            )
            edges.update(zip(segment.out_edges, passes[-1].outputs, strict=True))
        return passes

    def backward(self, passes):
        """Returns the loss, and the gradients by (VNode, parameter)."""
        edges, gradients = {}, {}
        for segment, program, done in reversed(list(zip(self.segments, self.programs, passes, strict=True))):
            if segment.backward:
                sent, own = program.backward(done.saved, [edges[edge] for edge in segment.grads_in])
                edges.update(zip(segment.grads_out, sent, strict=True))
                gradients |= {(vnode, name): values for vnode in own for name, values in own[vnode].items()}
        return passes[-1].losses[0], gradients

    def run(self, tokens, targets, **options):
        return self.backward(self.forward(tokens, targets, **options))
