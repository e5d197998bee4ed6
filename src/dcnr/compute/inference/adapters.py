"""LoRA adapters that are served beside the weights of their base, as in Punica (Chen et al., 2023): each token of a batch has its own."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Final

import numpy as np

from dcnr.compute.inference.compiler import AdapterSite
from dcnr.compute.kernels.adapters import expand_owned, shrink_owned
from dcnr.compute.kernels.binding import NDArray, aligned, blocks
from dcnr.compute.kernels.language import LANES
from dcnr.compute.kernels.matrix import Parameter, read_rows
from dcnr.compute.kernels.program import Operation, programs
from dcnr.compute.kernels.target import Target
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model.declarations import AdapterPart
from dcnr.model.model import Model

KNOWN_ANSWER: Final = "774073e823e1"
"""Digest of the known-answer test of the adapters' kernels. The fingerprints of unmerged adapters stand for it, so it never changes."""


@dataclass(frozen=True, slots=True)
class ServedPair:
    """One pair of LoRA matrices as the kernels read it."""

    part: AdapterPart
    a: NDArray
    """A times the adapter's scale, [rank, columns]."""
    b: NDArray
    """B as [chunks of its rows, rank, LANES], so that it is read from front to back."""


ServedAdapter = Mapping[VNodeId, Sequence[ServedPair]]
"""An adapter's matrices, by the layer that they adapt."""


def read_adapter(trained: Model, weights: Mapping[str, Parameter], skipped: Collection[VNodeId] = ()) -> ServedAdapter:
    """Reads the adapter of ``trained``, without the layers ``skipped``. Raises :class:`ComputeError` unless its weights are finite."""

    def read(layer: VNodeId, part: AdapterPart) -> ServedPair:
        adapter = trained.adapters[layer]
        a, b = (read_rows([weights[key]], key) for key in (f"{adapter.vnode}.{part.a}", f"{adapter.vnode}.{part.b}"))
        pair = ServedPair(part, aligned(a.shape, a.dtype), aligned((blocks(part.rows, LANES), len(b), LANES), b.dtype))
        np.multiply(a, np.float32(adapter.scale), out=pair.a)
        pair.b[:] = np.pad(b, ((0, 0), (0, -part.rows % LANES))).reshape(len(b), -1, LANES).swapaxes(0, 1)
        return pair

    layers = (layer for layer in trained.adapters if layer not in skipped)
    return {layer: [read(layer, part) for part in trained.adapters[layer].parts] for layer in layers}


def adapter_operations(
    adapter: ServedAdapter, sites: Sequence[AdapterSite], owners: NDArray, owner: int, target: Target
) -> Iterator[tuple[int, Operation]]:
    """Yields the operations that add an adapter's products for the tokens whose entry in ``owners`` is ``owner``, each with the index of
    the base's operation that it follows. Raises :class:`ComputeError` if an adapted matrix has no site."""
    by_matrix = {(site.vnode, name): site for site in sites for name in site.firsts}
    lows: dict[tuple[int, int], NDArray] = {}
    for layer, pairs in adapter.items():
        for pair in pairs:
            if (site := by_matrix.get((layer, pair.part.matrix))) is None:
                raise ComputeError(f"the adapter of VNode {layer} cannot be served beside its weights: merge it")
            first, repeats = site.firsts[pair.part.matrix] + pair.part.first, len(site.x) // len(owners)
            y = site.y[:, first : first + pair.part.rows]
            if (shape := (len(y), len(pair.a))) not in lows:
                lows[shape] = aligned(shape, np.float32)
            common: dict[str, NDArray | int] = {
                "owners": owners,
                "owner": owner,
                "repeats": repeats,
                "low": lows[shape],
            }
            yield site.after, shrink_owned.bind(target, **common, x=site.x, matrix=pair.a)
            yield site.after, expand_owned.bind(target, **common, matrix=pair.b, y=y)


@cache
def known_answer(target: Target) -> str:
    """Returns the digest of a fixed adapter's products, with sizes that leave partial chunks."""
    numbers = np.frombuffer(hashlib.shake_128(b"DCNR").digest(4 * 288), np.int8).reshape(4, 288) / np.float32(7)
    a, x, y = (row[:210].reshape(3, 70) for row in numbers[:3])
    pair = ServedPair(AdapterPart("", "", 0, 70, 70), a, numbers[3].reshape(3, 3, LANES))
    site = AdapterSite(VNodeId(""), {"": 0}, x, y, 0)
    operations = adapter_operations({site.vnode: [pair]}, [site], np.array([1, 0, 1], np.int64), 1, target)
    programs([operation for _, operation in operations], len(x), 1, target)[0](len(x))
    return hashlib.sha256(y.tobytes()).hexdigest()[:12]
