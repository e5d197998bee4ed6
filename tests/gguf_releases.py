"""A tiny GGUF base and adapters of it, as PNodes are ordered to serve them."""

import zlib
from dataclasses import replace

import numpy as np

from dcnr.compute.training.state_object import StateObject
from dcnr.ids import SessionId, sha256_of
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.positions import with_context
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.templates import llama
from dcnr.protocol import messages as m
from tests.gguf_types import quantized, random_bytes

_LONG = analyse(llama(layers=2, dim=64, heads=2, vocab=300, context=50_000, tied=True).definition())
DEFINITION, BASE = quantized(with_context(_LONG, 32).definition, "Q4_0")
"""A model whose responses last until a test interrupts them, and its state objects."""
WRITTEN = analyse(DEFINITION)


def order(objects, name, lora=None, size=0.002, base=BASE, **changes):
    """The order to serve the base, or an adapter with weights up to 128 * ``size``. Adds its state objects to ``objects``."""
    network, states = rewritten(WRITTEN, (*TRAINING, *filter(None, [lora]))), dict(base)
    for vnode in sorted(network.adapter_vnodes):
        specs = {f"param.{spec.name}": spec.shape for spec in network.vnodes[vnode].parameters}
        noise = {key: random_bytes(shape, zlib.crc32(f"{name} {vnode} {key}".encode())) for key, shape in specs.items()}
        states[vnode] = StateObject({key: np.float32(size * (each - 127.5)) for key, each in noise.items()})[:]
    objects.update((sha256_of(data), data) for data in states.values())
    message = m.ServeModel(
        serving=name,
        token=f"for {name}",
        definition=canonical_json(DEFINITION),
        rewrites=network.rewrites,
        session=SessionId("s"),
        states=tuple(
            m.StateRef(vnode=vnode, sha256=sha256_of(data), size_bytes=len(data), token="")
            for vnode, data in states.items()
        ),
        precision="gguf",
        time_to_live_s=60.0,
    )
    return replace(message, **changes)
