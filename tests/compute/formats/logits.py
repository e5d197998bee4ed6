"""Logits of a model and its weight objects, computed as a PNode does."""

import numpy as np
import torch

from dcnr.compute.training.segment_program import SegmentProgram
from dcnr.model.analysis import analyse
from dcnr.model.rewrite import SERVING, rewritten
from tests.compute.formats.objects import tensors_of


def logits(definition, objects, tokens):
    """``objects``: weight objects by VNode. ``tokens`` [rows, context]. Returns an array [rows, context, vocab]."""
    network = rewritten(analyse(definition), SERVING)
    (output,) = network.results
    taking_part = network.upstream([output.node_id])
    (segment,) = network.segments(dict.fromkeys(network.order, "here"), only=taking_part)
    weights = {vnode: tensors_of(data) for vnode, data in objects.items()}

    def reader(vnode):
        return lambda name, dtype: torch.tensor(weights[vnode][name]).to(dtype)

    done = SegmentProgram(network, segment).forward(
        parameters={vnode: reader(vnode) for vnode in weights},
        inputs=[torch.from_numpy(tokens)] * len(network.definition.inputs),
        valid_targets=[],
        seed=0,
        step=0,
        first_row=0,
        training=False,
        results=[(output.node_id, output.slot_id, False)],
    )
    return np.asarray(done.results[0])
