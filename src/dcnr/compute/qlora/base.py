"""The frozen weights of a model as the native kernels read them: packed matrices, in int8 or their GGUF types, and all other parameters in float32."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from dcnr.compute.inference.compiler import Weights
from dcnr.compute.inference.stored_weights import StoredWeights, packed_file
from dcnr.compute.kernels.binding import NDArray
from dcnr.compute.kernels.matrix import Matrix, Parameter, read_rows
from dcnr.compute.kernels.packing import load_matrices, pack
from dcnr.compute.training.numpy_arithmetic import initial
from dcnr.compute.training.state_object import StateObject
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model.int8_base import FUSED_HEAD
from dcnr.model.kv_cache_support import matrices_of, precision_for
from dcnr.model.lora import INT8
from dcnr.model.model import Model
from dcnr.model.packed_base import packed_rewrites, packed_vnodes, served_form


@dataclass(eq=False)
class FrozenBase:
    """The weights of some or all frozen VNodes of ``model``. Loading raises :class:`ComputeError` if they are unusable."""

    model: Model
    matrices: dict[str, Matrix] = field(default_factory=dict)
    """The packed matrices, keyed as :attr:`dcnr.compute.inference.compiler.Compiler.matrices`."""
    others: dict[str, NDArray] = field(default_factory=dict)
    """Gains, biases and learned positions, by ``<node id>.<name>``."""

    @property
    def precision(self) -> str:
        """The weight format of the matrices."""
        return precision_for(self.model, INT8)

    @staticmethod
    def mapped(written: Model, model: Model, files: Mapping[VNodeId, str], most_bytes: float = math.inf) -> FrozenBase:
        """Maps the packed weights of the VNodes that have ``files`` in the weight cache. With all, it is the file that serves the base.

        ``written``: the model as in its file. ``most_bytes``: the largest file that may be written; a larger one stays in memory.
        """
        base = FrozenBase(model)
        if not files:
            return base
        served, whole = served_form(written, model), files.keys() == model.frozen
        vnodes = [vnode for vnode in packed_vnodes(served) if whole or vnode in files]
        folder = Path(next(iter(files.values()))).parent
        cache = packed_file(written, packed_rewrites(written), files, vnodes, base.precision, folder, most_bytes)
        with _refusing():
            stored = StoredWeights(replace(model, adapters={}), files)
            sources = Weights(served, stored).matrices(served.vnodes[vnode] for vnode in vnodes)
            base.matrices.update(load_matrices(sources, base.precision, cache))
            for vnode in files:
                base._complete(vnode, stored)
        return base

    @staticmethod
    def joined(model: Model, bases: Iterable[FrozenBase]) -> FrozenBase:
        """Returns the weights of several bases, without a copy."""
        joined = FrozenBase(model)
        for base in bases:
            joined.matrices |= base.matrices
            joined.others |= base.others
        return joined

    def add(self, vnode: VNodeId, source: bytes | None, seed: int = 0) -> None:
        """Packs a VNode's state object in this process's memory; ``None`` = weights that follow from ``seed``."""
        if source is None:
            specs = self.model.vnodes[vnode].parameters
            source = StateObject({f"param.{spec.name}": initial(spec, seed, vnode) for spec in specs})[:]
        with _refusing(vnode):
            self._complete(vnode, StoredWeights(replace(self.model, adapters={}), {vnode: source}))

    def _complete(self, vnode: VNodeId, parameters: Mapping[str, Parameter]) -> None:
        """Reads all parameters of a VNode that are not packed yet."""
        info, weights = self.model.vnodes[vnode], Weights(self.model, parameters)
        matrices = (("weight",),) if info.node.type == FUSED_HEAD else matrices_of(info)
        own = [spec.name for spec in info.parameters]
        for names in matrices:
            keys = weights.keys(info, *(name for name in names if name in own))
            key = " ".join(keys)
            if keys and key not in self.matrices:
                self.matrices[key] = pack([parameters[part] for part in keys], self.precision, key)
        for key in weights.keys(info, *(name for name in own if all(name not in names for names in matrices))):
            self.others[key] = read_rows([parameters[key]], key)


@contextmanager
def _refusing(vnode: VNodeId | None = None) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError) as error:
        whose = "" if vnode is None else f" of VNode {vnode}"
        raise ComputeError(f"the frozen weights{whose} cannot be read: {error}", vnode or "") from error
