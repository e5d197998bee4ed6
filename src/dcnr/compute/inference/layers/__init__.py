"""The native implementations of the node types, for inference and for LoRA. Each appends operations on buffers [tokens, ..] to a :class:`Compiler`.

A kernel family is the module of its name, with a :class:`KernelFamily` as ``FAMILY``; its larger layers have modules of their own. A node type
without one runs in torch (:mod:`dcnr.compute.inference.torch_layers`), which is imported only then.
"""

from __future__ import annotations

import importlib
from collections.abc import Sequence
from typing import Final

from dcnr.compute.inference.compiler import Backend, Backward, Compiler, KernelFamily, Layer
from dcnr.compute.kernels.binding import NDArray
from dcnr.model.kv_cache_support import kernel_families
from dcnr.model.model import VNodeInfo

VIEWS: Final = ("broadcast", "dropout", "reshape")
"""Node types whose outputs in inference are their input, perhaps in another shape. They need no layer."""


def kernel_family(name: str) -> KernelFamily:
    """Returns the kernel family of this name, which is imported only when a model uses it."""
    family: KernelFamily = importlib.import_module(f"{__name__}.{name}").FAMILY
    return family


def is_view(info: VNodeInfo) -> bool:
    return info.node.type in VIEWS and bool(kernel_families(info))


def runs_in_torch(info: VNodeInfo, backend: Backend) -> bool:
    """Whether a VNode is computed by the torch code of its type, which training uses."""
    return not is_view(info) and _layer(info, backend) is None


def add_layer(
    compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], outputs: Sequence[NDArray]
) -> Backward | None:
    """Appends the operations of a VNode that is no view. Returns its backward pass, if it has one."""
    if (layer := _layer(info, compiler.backend)) is None:
        from dcnr.compute.inference import torch_layers

        compiler.operations.append(torch_layers.by_training_kernel(compiler, info, inputs, outputs))
        return None
    return layer(compiler, info, inputs, *outputs)


def _layer(info: VNodeInfo, backend: Backend) -> Layer | None:
    """Returns a VNode's layer, which the first of its kernel families has; ``None`` = it runs in torch."""
    if not (names := kernel_families(info)):
        return None
    family, kind = kernel_family(names[0]), info.node.type
    return family.layers[kind] if backend.target is not None or kind in family.without_kernels else None
