"""What the releases of one GGUF base share in serving, and what each needs for itself. Their adapters are not merged."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from dcnr.ids import Sha256, VNodeId, sha256_of
from dcnr.model.network import Network


def base_id(trained: Network, states: Mapping[VNodeId, Sha256]) -> str:
    """Returns the digest of a model and of its ``states`` without the adapter; '' = it has no GGUF weights, and shares nothing."""
    adapters = trained.adapter_vnodes
    base = sorted(f"{vnode} {sha256}" for vnode, sha256 in states.items() if vnode not in adapters)
    return sha256_of("\n".join((trained.id, *base)).encode()) if trained.gguf else ""


def adapter_sizes(trained: Network) -> dict[VNodeId, int]:
    """Returns the bytes of each layer's unmerged adapter, which is kept in float32."""
    adapters = trained.adapters if trained.gguf else {}
    return {
        layer: 4 * sum(spec.elements for spec in trained.vnodes[adapter.vnode].parameters)
        for layer, adapter in adapters.items()
    }


def adapter_bytes(trained: Network, layers: Collection[VNodeId] | None = None) -> int:
    """Returns the memory of the unmerged adapter of ``layers`` (``None`` = all)."""
    return sum(size for layer, size in adapter_sizes(trained).items() if layers is None or layer in layers)
