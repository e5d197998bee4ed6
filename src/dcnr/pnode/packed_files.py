"""The files of packed weights that training, evaluation and replicas map. Each counts once in a PNode's memory, whoever uses it."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Protocol

from dcnr.ids import NetworkId, Sha256, VNodeId
from dcnr.model.int8_memory import packed_bytes
from dcnr.model.network import Network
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
        return m.PackedWeights(user=user, network=self.network, size_bytes=self.size_bytes)


class Replicas(Protocol):
    """The inference replicas with which hosts share the PNode's memory."""

    def packed(self) -> dict[str, PackedFile]: ...

    def spare_bytes(self) -> int: ...

    def shrink(self, missing_bytes: int) -> None: ...


def packed_base(network: Network, states: Iterable[m.StateRef]) -> PackedFile | None:
    """Returns the file that training or evaluation maps for the frozen VNodes among ``states``; ``None`` = it maps none."""
    frozen = {ref.vnode: ref.sha256 for ref in states if network.int8_base and ref.vnode in network.frozen}
    if not frozen:
        return None
    return PackedFile(network=network.id, objects=frozenset(frozen.values()), size_bytes=packed_bytes(network, frozen))


def shared_bytes(uses: Iterable[PackedFile | None]) -> int:
    """Returns the bytes that reservations with these files count more than once."""
    files = [file for file in uses if file is not None]
    return sum(file.size_bytes for file in files) - sum(file.size_bytes for file in set(files))
