"""The files of packed weights that training, evaluation and replicas map. Each counts once in a PNode's memory, whoever uses it."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from dcnr.ids import NetworkId, Sha256, VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.int8_memory import packed_bytes
from dcnr.model.memory_budget import Demand
from dcnr.model.model import Model
from dcnr.model.packed_base import PackedBase, served_form, whole_base
from dcnr.model.shared_base import packed_digest
from dcnr.protocol import messages as m


@dataclass(frozen=True, slots=True, kw_only=True)
class PackedFile:
    """The packed form of the weight files ``objects`` of a model."""

    network: NetworkId
    objects: frozenset[Sha256]
    stage: tuple[VNodeId, ...] | None = None
    """The VNodes, if the file is that of a split replica's stage, which training does not map."""
    size_bytes: int = field(compare=False)

    def report(self, user: str) -> m.PackedWeights:
        return m.PackedWeights(
            user=user, network=self.network, size_bytes=self.size_bytes, digest=packed_digest(self.objects)
        )


def packed_base(model: Model, states: Iterable[m.StateRef]) -> PackedFile | None:
    """Returns the file that training or evaluation maps for the frozen VNodes among ``states``; ``None`` = it maps none."""
    frozen = {ref.vnode: ref.sha256 for ref in states if model.int8_base and ref.vnode in model.frozen}
    if not frozen:
        return None
    return PackedFile(network=model.id, objects=frozenset(frozen.values()), size_bytes=packed_bytes(model, frozen))


def trained_base(model: Model, states: Iterable[m.StateRef]) -> PackedBase | None:
    """Returns the file that training or evaluation maps for ``states``; ``None`` = they are not a whole int8 base."""
    frozen = {ref.vnode: ref.sha256 for ref in states if ref.vnode in model.frozen}
    if model.written is None or not model.int8_base or frozen.keys() != model.frozen:
        return None
    written = analyse(model.written)
    return whole_base(written, served_form(written, model), frozen)


def mapping(demand: Demand, file: PackedFile | None) -> Demand:
    """Returns ``demand`` with the note that its minimum includes ``file``, if there is one."""
    return demand if file is None else replace(demand, weights=file, weights_bytes=file.size_bytes)
