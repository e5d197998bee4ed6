"""What the releases of one base share in serving, and what each needs for its unmerged adapter."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from dcnr.ids import Sha256, VNodeId, sha256_of
from dcnr.model.lora import INT8
from dcnr.model.model import Model


def base_id(trained: Model, states: Mapping[VNodeId, Sha256], precision: str) -> str:
    """Returns the digest of a model and of its ``states`` without the adapter; '' = it shares nothing, because its adapter is merged, or
    ``precision`` is not the one that training maps."""
    if trained.merges_adapters or not (trained.gguf or precision == INT8):
        return ""
    adapters = trained.adapter_vnodes
    base = sorted(f"{vnode} {sha256}" for vnode, sha256 in states.items() if vnode not in adapters)
    return sha256_of("\n".join((trained.id, *base)).encode())


def packed_digest(objects: Collection[Sha256]) -> str:
    """Returns the digest by which heartbeats name the packed form of these weight files."""
    return sha256_of("\n".join(sorted(set(objects))).encode())


def adapter_sizes(trained: Model) -> dict[VNodeId, int]:
    """Returns the bytes of each layer's unmerged adapter, which is kept in float32."""
    adapters = {} if trained.merges_adapters else trained.adapters
    return {
        layer: 4 * sum(spec.elements for spec in trained.vnodes[adapter.vnode].parameters)
        for layer, adapter in adapters.items()
    }


def adapter_bytes(trained: Model, layers: Collection[VNodeId] | None = None) -> int:
    """Returns the memory of the unmerged adapter of ``layers`` (``None`` = all)."""
    return sum(size for layer, size in adapter_sizes(trained).items() if layers is None or layer in layers)
